"""Transactions queue after a conflict, and go on without a turn that they cannot get."""

import asyncio
from contextlib import suppress

import grpc
import pytest

from kvraft_client import (
    AsyncClient,
    Client,
    ConditionFailed,
    TransactionConflict,
    Unavailable,
    actions,
    operations,
)
from kvraft_client._async import reruns as async_reruns
from kvraft_client._policy import lines, turns
from kvraft_client._policy.lines import Contender, Lines
from kvraft_client._sync import reruns
from kvraft_client.conditions import exists
from tests.harness.waiting import eventually, until
from tests.support.client.fake_node import deny
from tests.support.client.locked_changes import increment

pytestmark = pytest.mark.tier("slow")


@pytest.fixture(autouse=True)
def _steady(monkeypatch):
    """No pause of the machine cools a key down, outlasts a turn, or looks like a late read."""
    for module in turns, lines, reruns, async_reruns:
        monkeypatch.setattr(module, "TURN_S", 60.0)
    for name, value in ("HOT_S", 60.0), ("PAUSE_SHARE", 0.0), ("LATE_READ_S", 60.0):
        monkeypatch.setattr(turns, name, value)


@pytest.fixture
def node(start):
    return start()


@pytest.fixture
def kv(node):
    with Client(node.endpoint) as client:
        yield client


def add(t):
    t.put("n", increment((entry := t.get("n")) and entry.value))


def losing(node, times, write=add):
    """Return a function that loses its first runs to another writer."""

    def function(t):
        function.runs.append(t)
        t.get_many(["n", "other"])
        if len(function.runs) <= times:
            with Client(node.endpoint) as rival:
                rival.update("n", actions.add(1))
        (add if len(function.runs) <= times else write)(t)

    function.runs = []
    return function


def calls_after_the_grant(node):
    names = [name for name, _ in node.calls]
    return [it for it in names[names.index("Acquire") + 1 :] if it in ("Get", "Txn", "Release")]


def test_after_two_losses_the_grant_carries_the_reads_and_the_commit_ends_the_turn(node, kv):
    kv.run_transaction(losing(node, 1))
    assert node.named("Acquire") == []
    kv.run_transaction(losing(node, 2))
    assert (calls_after_the_grant(node), list(node.store.lock_requests)) == (["Txn"], [])
    assert kv.get("n").value == b"5"
    kv.modify("n", increment)
    assert len(node.named("Acquire")) == 2, "modify shares the hot keys"


def test_a_holder_that_loses_retries_once_from_the_entries_of_its_conflict(node, kv):
    kv.run_transaction(losing(node, 3))
    assert (calls_after_the_grant(node), kv.get("n").value) == (["Txn", "Txn"], b"4")


@pytest.mark.parametrize("has_lapsed", [False, True])
@pytest.mark.parametrize(
    "change",
    [
        operations.put("n", "7"),
        operations.update("n", actions.add(0)),
        operations.update("n", actions.append("")),
        operations.update("n", actions.delete()),
        operations.delete("n"),
        operations.txn(when=exists("a"), orelse=[operations.put("n", "7")]),
    ],
    ids=["put", "add", "append", "deleting-update", "delete", "nested"],
)
def test_a_commit_in_a_turn_reports_its_own_revision(node, kv, change, has_lapsed):
    def write(t):
        node.store.advance(1.0 if has_lapsed else 0.0)
        t.write(change)
        before.append(node.header().revision)

    before = []
    kv.run_transaction(function := losing(node, 2, write))
    assert function.runs[-1].result.revision == before[0] + 1
    until(lambda: not node.store.lock_requests)
    assert kv._turns.hot.suits_transactions(b"n", kv._caller.now())


@pytest.mark.parametrize("write", [lambda _: None, lambda t: t.require(exists("absent"))])
def test_a_run_that_commits_nothing_releases_its_turn_and_its_queue_position(node, kv, write):
    with suppress(ConditionFailed):
        kv.run_transaction(losing(node, 2, write))
    until(lambda: not node.store.lock_requests)
    assert (len(node.named("Release")), kv._turns.lines._lines) == (1, {})


@pytest.mark.parametrize("read", ["list", "count"])
def test_a_run_that_a_grant_cannot_serve_takes_no_turn(node, kv, read):
    function = losing(node, 3)
    kv.run_transaction(lambda t: (getattr(t, read)("seats/"), function(t)))
    assert node.named("Acquire") == []


def test_a_call_with_a_lock_takes_no_turn(node, kv):
    kv.run_transaction(losing(node, 3), lock="l")
    assert [list(each.names) for each in node.named("Acquire")] == [[b"l"]]


def test_a_function_that_outlasts_a_turn_or_reads_late_takes_none(node, monkeypatch):
    monkeypatch.setattr(turns, "LATE_READ_S", 0.0)
    now = [0.0]

    def pass_time(seconds):
        now[0] += seconds

    with Client(node.endpoint, clock=lambda: now[0], timeout=3600) as kv:
        slow, late = losing(node, 3), losing(node, 3)
        kv.run_transaction(lambda t: (slow(t), pass_time(61)))
        kv.run_transaction(lambda t: (pass_time(0.05), late(t)))
    assert node.named("Acquire") == []


def test_a_refused_turn_raises_nothing(node, kv):
    node.script["Acquire"] = [deny(grpc.StatusCode.PERMISSION_DENIED, "PERMISSION_DENIED")]
    kv.run_transaction(losing(node, 4))
    assert len(node.named("Acquire")) == 1


def test_a_node_that_ignores_the_turn_gets_a_release_and_no_further_request(node, kv):
    def as_release_2_0(request, _context):
        request.ClearField("turn")

    node.script["Txn"] = [as_release_2_0] * 3
    kv.run_transaction(losing(node, 2))
    until(lambda: not node.store.lock_requests)
    kv.run_transaction(losing(node, 2))
    assert (len(node.named("Acquire")), len(node.named("Release"))) == (1, 1)


class Burst:
    """Tasks that all read a key before the first one commits. Later runs wait for `resume`."""

    def __init__(self, kv, size, read="get"):
        self.runs, self.resume, self.error = 0, asyncio.Event(), None
        self.admitted = set()
        self._size, self._barrier, self._read = size, asyncio.Barrier(size), read
        self.tasks = [asyncio.create_task(kv.run_transaction(self._add)) for _ in range(size)]

    async def _add(self, t):
        self.runs += 1
        is_first = self.runs <= self._size
        if not is_first:
            self.admitted.add(asyncio.current_task())
        await getattr(t, self._read)("n")
        entry = await t.get("n")
        await (self._barrier if is_first else self.resume).wait()
        if self.error and not is_first:
            self.resume.clear()
            raise self.error
        t.put("n", increment(entry and entry.value))


@pytest.mark.asyncio
@pytest.mark.parametrize("read", ["get", "list"])
async def test_a_burst_commits_in_two_runs_each_although_a_waiter_is_cancelled(kvraft_store, read):
    async with AsyncClient(kvraft_store.endpoints, timeout=60) as kv:
        burst = Burst(kv, 12, read)
        await eventually(lambda: len(kv._turns.lines._lines.get(b"n", ())) == 11 and burst.admitted)
        next(it for it in burst.tasks if not (it.done() or it in burst.admitted)).cancel()
        burst.resume.set()
        await asyncio.wait(burst.tasks)
        assert (burst.runs, (await kv.get("n")).value) == (22, b"11")
        assert kv._turns.lines._lines == {}


@pytest.mark.asyncio
async def test_a_long_wait_in_the_line_ends_in_a_conflict(kvraft_store, monkeypatch):
    monkeypatch.setattr(async_reruns, "LINE_S", -1e6)
    async with AsyncClient(kvraft_store.endpoints, timeout=60) as kv:
        burst = Burst(kv, 3)
        await eventually(lambda: sum(each.done() for each in burst.tasks) == 2)
        burst.resume.set()
        with pytest.raises(TransactionConflict, match="in a queue"):
            await asyncio.gather(*burst.tasks)
        await asyncio.wait(burst.tasks)
        assert (await kv.get("n")).value == b"2"


@pytest.mark.asyncio
async def test_an_outage_reaches_all_waiters_at_once(kvraft_store):
    async with AsyncClient(kvraft_store.endpoints, timeout=60) as kv:
        burst = Burst(kv, 5, "list")
        await eventually(lambda: len(kv._turns.lines._lines.get(b"n", ())) == 4)
        burst.error = Unavailable("no leader")
        burst.resume.set()
        await eventually(lambda: burst.runs == 9)
        for each in burst.tasks:
            each.cancel()
        await asyncio.gather(*burst.tasks, return_exceptions=True)


def test_a_line_admits_a_second_contender_only_among_turns_and_drops_a_stalled_one():
    line, woken = Lines(), []
    places = [Contender(b"k", takes_turn=each) for each in (True, True, False, True)]
    for number, place in enumerate(places):
        line.enter(place, lambda number=number: woken.append(number), 0.0)
    assert woken == [0, 1]
    line.leave(places[0], 0.0)
    assert (woken, line.advance(b"k", 1.0)) == ([0, 1], lines.TURN_S)
    line.advance(b"k", lines.TURN_S)
    assert woken == [0, 1, 2]
