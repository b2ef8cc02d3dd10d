"""Plans and clients of the negative controls, without a cluster."""

import asyncio
import importlib.util
import json
import sys
from dataclasses import asdict

import pytest

from kvraft_chaos.cluster.local import KVRAFT
from kvraft_chaos.negatives.catalogue import NEGATIVES, BlindRetries, CheckThenSet, ordinary
from kvraft_chaos.nemesis.plan import parse_plan
from kvraft_chaos.run_options import Request
from kvraft_chaos.workloads.catalogue import WORKLOADS
from kvraft_chaos.workloads.perform import Performer
from kvraft_chaos.workloads.script import Answer, Call
from kvraft_client import AsyncClient

UNKNOWN = Answer("info", error="no answer")


@pytest.mark.parametrize("name", NEGATIVES)
def test_the_plan_of_each_control_can_be_read_again(name):
    plan = Request(negative=name, seed=3).build_plan()
    assert plan.negative == name
    assert plan.workload in WORKLOADS
    as_read = json.loads(json.dumps(asdict(plan)))
    assert parse_plan(as_read, "plan.json") == plan


@pytest.mark.parametrize("name", NEGATIVES)
def test_each_control_starts_honest_nodes_or_an_existing_replacement(name):
    command = NEGATIVES[name].command
    if command == KVRAFT:
        return
    assert command[:3] == (sys.executable, "-P", "-m")
    assert importlib.util.find_spec(command[3]) is not None


def test_controls_with_a_server_bug_use_ordinary_clients():
    with_server_bug = [each for each in NEGATIVES.values() if each.command != KVRAFT]

    assert {(each.connect, each.performer) for each in with_server_bug} == {(ordinary, Performer)}


def test_each_control_uses_the_clients_of_its_workload():
    for negative in NEGATIVES.values():
        for step in negative.steps:
            client = step.arguments.get("client", 0)
            assert client < WORKLOADS[negative.workload].clients, negative.name


class Store:
    """Answers in the place of `Performer.perform`, from a list; keeps what it was asked."""

    def __init__(self, monkeypatch, *answers):
        self.asked = []
        self._answers = iter(answers)
        store = self

        async def perform(self, call):
            store.asked.append(call)
            return next(store._answers)

        monkeypatch.setattr(Performer, "perform", perform)

    def perform(self, performer, call):
        async def alone():
            async with AsyncClient("127.0.0.1:1") as client:
                return await performer(client).perform(call)

        return asyncio.run(alone())


def cas(expect):
    return Call("cas", "k", {"value": "new", "expect": expect})


def test_clients_without_request_ids_retry_until_they_get_an_answer(monkeypatch):
    call = Call("update", "k", {"append": "1;"})
    store = Store(
        monkeypatch, UNKNOWN, UNKNOWN, Answer("fail", error="unreachable"), Answer("ok", {})
    )
    assert store.perform(BlindRetries, call).ok
    assert store.asked == [call] * 4


def test_a_definite_refusal_is_not_sent_again(monkeypatch):
    store = Store(monkeypatch, Answer("fail", error="no"))
    assert store.perform(BlindRetries, Call("put", "k", {"value": "v"})).type == "fail"


@pytest.mark.parametrize(
    ("expect", "found"),
    [
        ({"absent": True}, {"value": None}),
        ({"mod_revision": 7}, {"value": "old", "mod_revision": 7}),
    ],
)
def test_check_then_set_reads_and_then_writes(monkeypatch, expect, found):
    store = Store(monkeypatch, Answer("ok", found), Answer("ok", {"mod_revision": 9}))
    answer = store.perform(CheckThenSet, cas(expect))
    assert answer == Answer("ok", {"succeeded": True, "mod_revision": 9})
    assert [call.f for call in store.asked] == ["get", "put"]


@pytest.mark.parametrize(
    ("expect", "found", "current"),
    [
        ({"absent": True}, {"value": "x", "mod_revision": 8}, {"value": "x", "mod_revision": 8}),
        ({"mod_revision": 7}, {"value": "x", "mod_revision": 8}, {"value": "x", "mod_revision": 8}),
        ({"mod_revision": 7}, {"value": None}, None),
    ],
)
def test_check_then_set_respects_the_value_it_read(monkeypatch, expect, found, current):
    store = Store(monkeypatch, Answer("ok", found))
    answer = store.perform(CheckThenSet, cas(expect))
    assert answer == Answer("ok", {"succeeded": False, "current": current})


def test_check_then_set_leaves_an_unknown_write_unknown(monkeypatch):
    store = Store(monkeypatch, Answer("ok", {"value": None}), UNKNOWN)
    assert store.perform(CheckThenSet, cas({"absent": True})) == UNKNOWN
