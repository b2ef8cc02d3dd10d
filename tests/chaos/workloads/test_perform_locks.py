"""Leases, locks, watches and recipes as scripts ask for them, against a real state machine."""

import asyncio
from functools import partial
from random import Random

import pytest
import pytest_asyncio

from kvraft.core.format.commands import Entry, Outcome, Reason, Resolve
from kvraft.replica.outcomes import RequestFailure
from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.cluster.http_channel import HttpNodes
from kvraft_chaos.history.events import Recorder
from kvraft_chaos.run.clients import Process
from kvraft_chaos.workloads import perform
from kvraft_chaos.workloads.keys import Watch
from kvraft_chaos.workloads.locks import Lease
from kvraft_chaos.workloads.perform import Performer
from kvraft_chaos.workloads.recipes import Recipe
from kvraft_chaos.workloads.script import Call
from kvraft_client import AsyncClient
from tests.support.nodes.http_node import serving
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

NAME = "lock/a"
MS = 1_000_000
EVENTS = 500


@pytest.fixture
def node():
    return ScriptedNode().form()


@pytest_asyncio.fixture(params=["grpc", "http"])
async def client(node, request):
    """Makes clients that use one of the node's ports."""
    async with serving(node=node) as served:
        if request.param == "grpc":
            yield partial(AsyncClient, served.grpc.address)
        else:
            yield partial(AsyncClient, served.address, network=HttpNodes(), sessions=False)


@pytest_asyncio.fixture
async def performer(client):
    async with client(timeout=0.5, clock=asyncio.get_running_loop().time) as kv:
        made = Performer(kv)
        yield made
        await made.drop()


@pytest.fixture
def passing(node, monkeypatch):
    """Pauses pass in the store's time, and take none; its leader ticks."""

    async def pause(call):
        node.time_ms += call.argument["ms"]
        applied = node.machine.apply_whole(node.store.index + 1, Entry(node.time_ms, ()))
        node.watches.feed(applied.changes)

    monkeypatch.setattr(perform, "_pause", pause)


async def told(performer, f, key=None, **argument):
    """The result of a call that must be answered."""
    answer = await performer.perform(Call(f, key, argument))
    assert answer.ok, answer
    return answer.result


async def refused(performer, f, key=None, **argument):
    answer = await performer.perform(Call(f, key, argument))
    assert answer.type == "fail", answer
    return answer.error


# -- leases


async def test_a_lease_lives_as_long_as_it_is_renewed(performer, node):
    lease_id = (await told(performer, "grant", ttl_ms=1_000))["lease_id"]
    node.time_ms = 900
    assert await told(performer, "keep_alive", lease_id=lease_id) == {"alive": True}
    node.time_ms = 1_800
    put = await told(performer, "put_leased", "k", value="v", lease_id=lease_id)
    assert await told(performer, "get", "k") == {"value": "v", **put}
    node.time_ms = 1_900
    assert await told(performer, "keep_alive", lease_id=lease_id) == {"alive": False}
    assert await told(performer, "get", "k") == {"value": None}
    error = await refused(performer, "put_leased", "k", value="v", lease_id=lease_id)
    assert "LEASE_NOT_FOUND" in error


async def test_a_revoked_lease_takes_its_keys(performer):
    lease_id = (await told(performer, "grant", ttl_ms=1_000))["lease_id"]
    for key in ("a", "b"):
        await told(performer, "put_leased", key, value="v", lease_id=lease_id)
    assert await told(performer, "revoke", lease_id=lease_id) == {"deleted": 2}
    assert "LEASE_NOT_FOUND" in await refused(performer, "revoke", lease_id=lease_id)


# -- locks


async def test_a_lock_is_held_until_its_release(performer, client):
    token = (await told(performer, "acquire", NAME, wait_ms=0, ttl_ms=1_000))["token"]
    assert await told(performer, "check_fence", NAME, token=token) == {"held": True}
    assert await told(performer, "hold", NAME, token=token, ms=1) == {"held": True}
    await told(performer, "fenced_put", "k", value="v", lock=NAME, token=token)
    async with client() as other:
        asking = refused(Performer(other), "acquire", NAME, wait_ms=0, ttl_ms=1_000)
        assert "LockTimeout" in await asyncio.create_task(asking)  # who asks is another owner
    let_go = await told(performer, "release", NAME, token=token)
    assert let_go == {"held": True, "released": True}


async def test_a_write_with_an_old_token_is_refused(performer):
    token = (await told(performer, "acquire", NAME, wait_ms=0, ttl_ms=1_000))["token"]
    await told(performer, "release", NAME, token=token)
    assert await told(performer, "check_fence", NAME, token=token) == {"held": False}
    error = await refused(performer, "fenced_put", "k", value="v", lock=NAME, token=token)
    assert "STALE_FENCE" in error
    again = await told(performer, "release", NAME, token=token)
    assert again == {"held": False, "released": False}


async def test_a_lock_on_a_shared_lease_ends_with_that_lease(passing, performer, node):
    lease_id = (await told(performer, "grant", ttl_ms=1_000))["lease_id"]
    granted = await told(performer, "acquire", NAME, wait_ms=0, lease_id=lease_id)
    token = granted["token"]
    assert await told(performer, "hold", NAME, token=token, ms=900) == {"held": None}
    await told(performer, "fenced_put", "k", value="v", lock=NAME, token=token)
    await told(performer, "pause", ms=100)
    assert node.time_ms == 1_000
    assert await refused(performer, "fenced_put", "k", value="w", lock=NAME, token=token)


async def test_an_unanswered_release_is_unknown_and_retried(performer, node, monkeypatch):
    monkeypatch.setattr(perform, "RELEASE_SECONDS", 0.1)
    token = (await told(performer, "acquire", NAME, wait_ms=0, ttl_ms=10_000))["token"]
    node.hold = True
    let_go = await told(performer, "release", NAME, token=token)
    assert let_go == {"held": True, "released": None}
    node.hold = False
    node.release()
    assert await told(performer, "check_fence", NAME, token=token) == {"held": False}


async def test_locks_are_released_when_the_process_ends(client, node):
    async with client() as kv:
        dying = Performer(kv)
        token = (await told(dying, "acquire", NAME, wait_ms=0, ttl_ms=10_000))["token"]
        await told(dying, "watch", "w/", **{"from": 1}, events=0, ms=100)
        lease_id = (await told(dying, "grant", ttl_ms=1_000))["lease_id"]
        granted = await told(dying, "acquire", "lock/b", wait_ms=0, lease_id=lease_id)
        await dying.drop()
        assert await told(dying, "check_fence", NAME, token=token) == {"held": False}
        # Nobody writes down that it was given up, so it must end as its lease does.
        assert await told(dying, "check_fence", "lock/b", **granted) == {"held": True}
    async with asyncio.timeout(10):
        while node.watches:  # by HTTP, the node finds out by itself that the client has gone
            await asyncio.sleep(0.001)


# -- watches


async def watched(performer, begins, **argument):
    argument = {"from": begins, "events": 1, "ms": 2_000, **argument}
    return await told(performer, "watch", "w/", **argument)


async def test_a_watch_continues_where_the_previous_call_ended(performer):
    await told(performer, "put", "w/a", value="1")
    await told(performer, "put", "x", value="another")
    first = await watched(performer, 1)
    assert first == {"from": 1, "events": [[2, "w/a", "1"]], "through": first["through"]}
    before = performer._resources.watches["w/"]
    await told(performer, "delete", "w/a")
    await told(performer, "txn", then=[["put", "w/a", "2"], ["put", "w/b", "3"]])
    second = await watched(performer, first["through"] + 1, events=3)
    assert second["events"] == [[4, "w/a", None], [5, "w/a", "2"], [5, "w/b", "3"]]
    assert performer._resources.watches["w/"] is before


@pytest.mark.parametrize("how", ["another place", "anew"])
async def test_a_watch_restarts_on_request_or_at_another_revision(performer, how):
    await told(performer, "put", "w/a", value="1")
    first = await watched(performer, 1)
    before = performer._resources.watches["w/"]
    begins = 1 if how == "another place" else first["through"] + 1
    again = await watched(performer, begins, events=0, ms=500, anew=how == "anew")
    assert again["from"] == begins
    assert performer._resources.watches["w/"] is not before


async def test_a_watch_from_now_on_reports_its_first_revision(performer):
    await told(performer, "put", "w/a", value="1")
    empty = await watched(performer, None, events=0)
    assert (empty["from"], empty["events"], empty["through"]) == (3, [], 2)
    await told(performer, "put", "w/a", value="2")
    assert (await watched(performer, 3))["events"] == [[3, "w/a", "2"]]


async def test_a_watch_without_events_returns_an_empty_answer(performer):
    await watched(performer, 1, events=0)  # it has begun, however slow the machine is
    assert await watched(performer, 2, ms=50) == {"from": 2, "events": [], "through": 1}


async def test_a_watch_that_cannot_begin_has_failed(performer, node):
    node.hold = True
    argument = {"from": None, "events": 0, "ms": 100}
    assert "was not established in time" in await refused(performer, "watch", "w/", **argument)
    node.hold = False
    node.release()
    assert (await watched(performer, None, events=0))["from"] == 2


# -- recipes


STEPS = {
    "seats_take": ("seats/0", {"guest": "bob"}),
    "seats_give_back": ("seats/0", {"guest": "ann"}),
    "quota_spend": ("quota", {"region": "eu", "amount": 1, "request": "r"}),
    "queue_add": ("queue", {"of": "red", "item": "x"}),
}
TAKEN = [("seats/0/free", "0"), ("seats/0/guests/ann", ""), ("seats/0/guests/bob", "")]
OPEN = [("seats/0/free", "1"), ("seats/0/guests/ann", "")]


async def unanswered(performer, node, step, *, applied, then=()):
    """Until it is asked what became of it; what was sent is applied then, or never. `then`: what
    the node says to what comes next.
    """
    key, argument = STEPS[step]
    node.hold = True
    asking = asyncio.create_task(performer.perform(Call(step, key, argument)))
    while not any(isinstance(command, Resolve) for command, _ in node.held):
        await node.until_held(len(node.held) + 1)
    node.held = [each for each in node.held if applied or isinstance(each[0], Resolve)]
    node.hold, node.script = False, list(then)
    node.release()
    return await asking


@pytest.mark.parametrize(
    ("step", "applied", "result", "stands"),
    [
        ("seats_take", True, {"seated": True}, TAKEN),
        ("seats_take", False, {"seated": True}, TAKEN),
        ("seats_give_back", True, {"freed": True}, [("seats/0/free", "2")]),
        ("seats_give_back", False, None, OPEN),
        ("quota_spend", True, {"spent": True}, [("quota/spent/eu", "1")]),
        ("quota_spend", False, None, []),
        ("queue_add", True, {}, [("queue/red/x", "x")]),
        ("queue_add", False, None, []),
    ],
)
async def test_an_unanswered_recipe_step_is_resolved(
    performer, node, step, applied, result, stands
):
    await told(performer, "seats_open", "seats/0", seats=2)
    await told(performer, "seats_take", "seats/0", guest="ann")
    await told(performer, "quota_open", "quota", region="eu", total=10)
    answer = await unanswered(performer, node, step, applied=applied)
    assert (answer.type, answer.result) == ("fail" if result is None else "ok", result), answer
    prefix = {"quota": "quota/spent"}.get(STEPS[step][0], STEPS[step][0])
    listed = (await performer.perform(Call("list", f"{prefix}/"))).result
    assert [(key, value) for key, value, _ in listed["entries"]] == stands


async def test_an_applied_step_without_its_answer_is_unknown(performer, node):
    await told(performer, "seats_open", "seats/0", seats=2)
    no = RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "no leader")
    answer = await unanswered(performer, node, "seats_take", applied=True, then=[no] * 1_000)
    assert answer.type == "info", answer


# -- whole workloads


@pytest.mark.tier("release")
@pytest.mark.parametrize("workload", [Recipe, Watch, Lease])
async def test_a_workload_on_a_correct_store_is_valid(passing, client, node, workload):
    run, recorder = workload(), Recorder(now_ns=lambda: node.time_ms * MS)

    async def follow(script, ended):
        async with client() as kv:
            performer = Performer(kv)
            await Process(performer, recorder).follow(script, ended)
            await performer.drop()

    await follow(run.setup(), lambda: False)
    scripts = (run.script(number, Random(number)) for number in range(run.clients))
    await asyncio.gather(
        *(follow(each, lambda: len(recorder.events) >= EVENTS) for each in scripts)
    )
    await follow(run.finals(), lambda: False)
    findings = workload().check(recorder.events)
    assert [finding.verdict for finding in findings] == [Verdict.VALID] * len(findings), findings
