"""The official client against a real service and state machine, as scripts see it."""

import asyncio
from random import Random

import pytest
import pytest_asyncio

from kvraft.core.format.commands import Outcome, Reason
from kvraft.replica.outcomes import RequestFailure
from kvraft_chaos.cluster.http_channel import HttpNodes
from kvraft_chaos.workloads import perform
from kvraft_chaos.workloads.keys import Append, Bank, Mix, Register, UniqueSet
from kvraft_chaos.workloads.perform import Performer
from kvraft_chaos.workloads.script import Call
from kvraft_client import AsyncClient
from tests.support.chaos.sequential_store import SequentialStore
from tests.support.nodes.http_node import serving
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

SHORT_SECONDS = 0.3
"""For calls that are not answered: their bounds are patched to this."""


@pytest.fixture
def node():
    return ScriptedNode().form()


@pytest_asyncio.fixture(params=["grpc", "http"])
async def reached(node, request):
    """The arguments of a client that uses one of the node's ports."""
    async with serving(node=node) as served:
        clock = asyncio.get_running_loop().time
        if request.param == "grpc":
            yield {"endpoints": served.grpc.address, "clock": clock}
        else:
            by_http = {"network": HttpNodes(), "sessions": False}
            yield {"endpoints": served.address, "clock": clock, **by_http}


@pytest_asyncio.fixture
async def client(reached):
    async with AsyncClient(**reached) as kv:
        yield kv


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(perform, "CALL_SECONDS", SHORT_SECONDS)
    monkeypatch.setattr(perform, "SETTLE_SECONDS", SHORT_SECONDS)


@pytest.fixture
def hurried(monkeypatch):
    """Enough for a call to arrive, wherever the machine halts."""
    monkeypatch.setattr(perform, "CALL_SECONDS", 1.0)


async def asked(performer, f, key="k", argument=None):
    return await performer.perform(Call(f, key, argument))


def calls_of(scripts, store, count):
    """Calls of several clients in turn, as a store in memory answers them."""
    last = dict.fromkeys(scripts)
    for number in range(count):
        script = scripts[number % len(scripts)]
        call = next(script) if last[script] is None else script.send(last[script])
        last[script] = store.perform(call)
        yield call, last[script]


@pytest.mark.parametrize("workload", [Register, Mix, Bank, Append, UniqueSet])
async def test_the_store_answers_like_the_specification(client, workload):
    performer, store, run = Performer(client), SequentialStore(), workload()
    scripts = [run.setup(), *(run.script(number, Random(number)) for number in range(3))]
    opening = [script for script in scripts[:1] if workload is Bank]
    for call, answer in calls_of(opening, store, len(opening)):
        assert await performer.perform(call) == answer
    for call, answer in calls_of(scripts[1:], store, 300):
        assert await performer.perform(call) == answer, call
    for call in run.finals():
        assert await performer.perform(call) == store.perform(call), call


async def test_clauses_and_steps_agree_with_the_specification(client):
    performer, store = Performer(client), SequentialStore()
    for key, value in (("a", "5"), ("b", "text")):
        await asked(performer, "put", key, {"value": value})
        store.perform(Call("put", key, {"value": value}))
    clauses = [["absent", "a"], ["absent", "z"], ["exists", "a"], ["exists", "z"]]
    clauses += [["number", "a", each, 5] for each in ("==", "!=", "<", "<=", ">", ">=")]
    clauses += [["value", "b", each, "text"] for each in ("==", "!=")]
    clauses += [["mod_revision", key, "==", 2] for key in "abz"]
    clauses += [["value", "z", "!=", "x"], ["number", "z", "<", 5]]
    then = [["get", "a"], ["append", "b", "x"], ["add", "n", 2], ["put", "new", "v"], ["list", ""]]
    orelse = [["delete", "new"], ["delete", "none"], ["get", "new"]]
    for clause in clauses:
        call = Call("txn", "", {"when": [clause], "then": then, "orelse": orelse})
        assert await performer.perform(call) == store.perform(call), clause
    both = {"when": [["exists", "a"], ["absent", "a"]], "then": [["put", "a", "1"]]}
    assert await performer.perform(Call("txn", "", both)) == store.perform(Call("txn", "", both))


async def test_a_log_has_every_change_of_its_prefix_in_order(client):
    performer = Performer(client)
    for key, value in (("a/1", "x"), ("b/1", "y"), ("a/1", "z")):
        await asked(performer, "put", key, {"value": value})
    await asked(performer, "delete", "a/1")
    answer = await asked(performer, "log", "a/")
    assert answer.result == [[2, "a/1", "x"], [4, "a/1", "z"], [5, "a/1", None]]
    again = await asked(performer, "log", "")
    assert [row[0] for row in again.result] == [2, 3, 4, 5]


async def test_a_repeated_request_has_one_effect(node, client):
    performer = Performer(client)
    await asked(performer, "put", "k", {"value": "a"})
    lost = RequestFailure(Reason.UNKNOWN_RESULT, Outcome.UNKNOWN, "leadership was lost")
    node.script = [lost, lost]
    answer = await asked(performer, "update", "k", {"append": "b"})
    assert answer.result == {"mod_revision": 3, "value": "ab"}


async def test_an_unanswered_write_is_unknown_and_an_unanswered_read_has_failed(
    node, client, impatient
):
    performer = Performer(client)
    await asked(performer, "put", "k", {"value": "a"})
    node.hold = True
    write = await asked(performer, "put", "k", {"value": "b"})
    assert write.type == "info"
    assert "resolving the outcome failed" in write.error
    assert (await asked(performer, "get")).type == "fail"
    assert (await asked(performer, "list", "")).type == "fail"
    assert (await asked(performer, "log", "")).type == "fail"


class Settling(AsyncClient):
    """Does something just before it asks what became of a call."""

    before = staticmethod(lambda: None)

    async def outcome(self, identity, *, timeout=None):  # noqa: ASYNC109 - as the client's
        self.before()
        return await super().outcome(identity, timeout=timeout)


@pytest.mark.tier("release")
@pytest.mark.parametrize(
    ("f", "argument", "arrives", "kind", "result"),
    [
        ("put", {"value": "b"}, True, "ok", {"mod_revision": 3}),
        ("put", {"value": "b"}, False, "fail", None),
        ("update", {"append": "b"}, True, "ok", {"mod_revision": 3, "value": "ab"}),
        ("update", {"add": 1}, True, "fail", None),
        ("delete", None, True, "ok", {"deleted": True, "revision": 3}),
        ("delete", None, False, "fail", None),
        (
            "cas",
            {"value": "b", "expect": {"mod_revision": 2}},
            True,
            "ok",
            {"succeeded": True, "mod_revision": 3},
        ),
        (
            "cas",
            {"value": "b", "expect": {"absent": True}},
            True,
            "ok",
            {"succeeded": False, "current": {"value": "a", "mod_revision": 2}},
        ),
        (
            "txn",
            {"when": [["exists", "k"]], "then": [["put", "k", "b"]]},
            True,
            "ok",
            {"succeeded": True, "revision": 3, "results": [{}]},
        ),
    ],
)
async def test_an_unknown_outcome_is_resolved_with_the_store(
    node, reached, hurried, f, argument, arrives, kind, result
):
    async with Settling(**reached) as client:
        performer = Performer(client)
        await asked(performer, "put", "k", {"value": "a"})
        node.hold = True

        def come_or_not():
            node.hold = False
            if not arrives:
                node.held.clear()
            node.release()

        client.before = come_or_not
        answer = await asked(performer, f, "k", argument)
    assert (answer.type, answer.result) == (kind, result)


async def test_a_refusal_has_no_effect(node, client, reached, impatient):
    performer = Performer(client)
    await asked(performer, "put", "k", {"value": "text"})
    answer = await asked(performer, "update", "k", {"add": 1})
    assert (answer.type, answer.error.split(":")[0]) == ("fail", "WrongType")
    node.script = [RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "no quorum")] * 1_000
    answer = await asked(performer, "put", "k", {"value": "v"})
    # Over HTTP, a node cannot rule out an earlier attempt with the same idempotency key.
    expected = ("info", "OutcomeUnknown") if "network" in reached else ("fail", "NoQuorum")
    assert (answer.type, answer.error.split(":")[0]) == expected


async def test_an_unknown_operation_is_an_error(client):
    with pytest.raises(ValueError, match="unknown operation 'fly'"):
        await asked(Performer(client), "fly")
    with pytest.raises(ValueError, match="a get needs a key"):
        await Performer(client).perform(Call("get"))


async def test_reading_the_log_has_a_time_limit(client, monkeypatch):
    monkeypatch.setattr("kvraft_chaos.workloads.perform.LOG_SECONDS", SHORT_SECONDS)
    performer = Performer(client)
    await asked(performer, "put", "k", {"value": "v"})
    monkeypatch.setattr("kvraft_chaos.workloads.perform.FIRST_REVISION", 1_000)
    async with asyncio.timeout(10):
        assert (await asked(performer, "log", "")).type == "fail"
