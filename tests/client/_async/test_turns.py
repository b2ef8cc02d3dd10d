"""`modify` takes turns on a hot key, and goes on without a turn that it cannot get."""

import asyncio
from contextlib import suppress

import grpc
import pytest

from kvraft.v1 import lock_pb2
from kvraft_client import AsyncClient, Client
from kvraft_client._policy import turns
from kvraft_client._policy.turns import HotKeys, Turn, rival_pause_s, turn_patience_s, turn_wait_s
from kvraft_client._sync import modifying
from tests.harness.waiting import eventually
from tests.support.client.fake_node import deny
from tests.support.client.fixtures import idle_until
from tests.support.client.locked_changes import increment


def occupy(node, key=b"n"):
    """Give the turn to another client. The node's clock stands still, so that it never lapses."""
    turn = lock_pb2.LOCK_MODE_TURN
    node.store.execute(lock_pb2.AcquireRequest(key=b"rival", names=[key], mode=turn, wait_ms=0))


def losing(rival, times, result=increment):
    """Return a function that loses its first runs to another writer."""
    left = list(range(times))

    def change(value):
        if not left:
            return result(value)
        left.pop()
        rival.update("n", "value += 1")
        return increment(value)

    return change


@pytest.fixture
def node(start):
    return start()


@pytest.fixture
def rival(node):
    with Client(node.endpoint) as kv:
        yield kv


@pytest.fixture(autouse=True)
def _steady(monkeypatch):
    """No pause of the machine cools a key down or outlasts a turn, and no turn has a pause."""
    for name, value in (("HOT_S", 60.0), ("TURN_S", 60.0), ("HOLD_S", 60.0), ("PAUSE_SHARE", 0.0)):
        monkeypatch.setattr(turns, name, value)


def test_after_two_losses_the_grant_carries_the_read_and_the_write_ends_the_turn(
    node, rival, connect
):
    kv = connect(node)
    assert kv.modify("n", losing(rival, 1)).attempts == 2
    assert node.named("Acquire") == []
    assert kv.modify("n", losing(rival, 2)).attempts == 3
    node.calls.clear()

    assert kv.modify("n", increment).entry.value == b"6"

    assert [name for name, _ in node.calls] == ["Acquire", "CompareAndSet"]
    assert (list(node.store.lock_requests), kv.metrics().locks) == ([], 0)


def test_a_write_in_a_turn_is_an_ordinary_event_and_keeps_the_callers_fence(kv):
    kv.put("n", "0")
    with kv.watch("n") as watch, kv.lock("n") as lock:
        kv.modify("n", losing(kv, 2))
        kv.modify("n", increment, fence=lock)
        assert [next(watch).cause for _ in range(4)] == ["request"] * 3 + ["fenced"]
        assert lock.held


def test_a_client_that_always_wins_notices_the_turns_of_others(node, connect):
    kv = connect(node)
    occupy(node)
    kv.modify("n", increment)
    node.store.release(b"rival")
    kv.modify("n", increment)
    assert len(node.named("Acquire")) == 1


@pytest.mark.parametrize("result", [lambda _: None, lambda _: 1 / 0], ids=["none", "raises"])
def test_a_call_that_writes_nothing_releases_its_turn(node, rival, connect, result):
    kv = connect(node)
    with suppress(ZeroDivisionError):
        assert not kv.modify("n", losing(rival, 2, result)).applied
    idle_until(kv, lambda: not node.store.lock_requests)
    assert [each.of_turn for each in node.named("Release")] == [True]


@pytest.mark.parametrize(
    ("code", "reason"),
    [
        (grpc.StatusCode.FAILED_PRECONDITION, "UPGRADE_PENDING"),
        (grpc.StatusCode.INVALID_ARGUMENT, "INVALID"),
        (grpc.StatusCode.PERMISSION_DENIED, "PERMISSION_DENIED"),
        (grpc.StatusCode.RESOURCE_EXHAUSTED, "TOO_MANY_WAITERS"),
    ],
)
def test_after_a_refusal_the_client_races_and_does_not_ask_again(node, rival, code, reason):
    node.script["Acquire"] = [deny(code, reason)]
    with Client(node.endpoint) as kv:
        assert kv.modify("n", losing(rival, 2)).applied
        assert kv.modify("n", losing(rival, 3)).applied
    assert len(node.named("Acquire")) == 1


def test_a_call_races_after_waiting_for_most_of_its_time(node, rival):
    occupy(node)
    timed_out = lock_pb2.AcquireResponse(header=node.header(), ended="ACQUISITION_END_TIMED_OUT")
    node.script["Acquire"] = [lambda *_: timed_out]
    with Client(node.endpoint) as kv:
        assert kv.modify("n", losing(rival, 1), timeout=10).applied
    (asked,) = node.named("Acquire")
    assert 5_000 < asked.wait_ms <= 8_000


def test_a_lost_turn_raises_nothing(node, rival):
    def after_the_lapse(value):
        node.store.advance(1.0)
        assert not node.store.lock_requests
        return increment(value)

    with Client(node.endpoint) as kv:
        assert kv.modify("n", losing(rival, 2, after_the_lapse)).attempts == 3


@pytest.mark.tier("slow")
@pytest.mark.asyncio
async def test_a_call_with_a_short_timeout_ends_the_wait_of_the_call_ahead(node):
    occupy(node)
    node.notifies_waiters = False
    async with AsyncClient(node.endpoint) as kv:
        await kv.modify("n", increment)
        patient = asyncio.create_task(kv.modify("n", increment, timeout=60))
        await eventually(lambda: node.named("Acquire"))
        assert (await kv.modify("n", increment, timeout=2)).entry.value == b"3"
        await patient


@pytest.mark.asyncio
async def test_the_tasks_of_one_client_share_a_turn_and_a_cancelled_call_leaves_no_request(node):
    occupy(node)
    node.notifies_waiters = False
    async with AsyncClient(node.endpoint, timeout=60) as kv:
        await kv.modify("n", increment)
        cancelled = asyncio.create_task(kv.modify("n", increment))
        await eventually(lambda: len(node.store.lock_requests) == 2)
        cancelled.cancel()
        await eventually(lambda: len(node.store.lock_requests) == 1)
        node.store.release(b"rival")
        kv._lines._window_max = 1  # the fake node answers in any order
        await asyncio.gather(*(kv.modify("n", increment) for _ in range(8)))
    assert (len(node.named("Acquire")), list(node.store.lock_requests)) == (2, [])


def test_turns_are_listed_apart_from_locks(node, rival):
    occupy(node)
    with rival.lock("l"):
        assert [each.name for each in rival.list_locks()] == [b"l"]
        (hot,) = rival.list_locks(turns=True)
        assert (hot.name, hot.holders[0].mode) == (b"n", "turn")
        old = node.store.execute(lock_pb2.LockServiceListRequest())
        node.script["ListLocks"] = [lambda *_: old]
        assert list(rival.list_locks(turns=True)) == []


def test_keys_cool_down_and_their_number_is_bounded():
    hot = HotKeys()
    for number in range(turns.HOT_KEYS_MAX + 1):
        hot.note_contention(b"%d" % number, 0.0)
    assert (hot.is_hot(b"0", 1.0), hot.is_hot(b"1", 1.0)) == (False, True)
    assert (hot.is_hot(b"1", turns.HOT_S), hot.until) == (False, {})
    hot.refused(100.0)
    for now in (100.0, 100.0 + turns.REFUSED_S):
        hot.note_contention(b"k", now)
        assert hot.is_hot(b"k", now) == (now > 100.0)


def test_a_client_that_misses_most_turns_on_a_key_races_for_a_while_on_that_key_only():
    hot = HotKeys()

    def is_hot_after(*misses, key=b"k", now=0.0):
        for has_missed in misses:
            hot.waited(key, now, has_missed=has_missed)
        hot.note_contention(key, now)
        return hot.is_hot(key, now)

    assert is_hot_after(*[True, False] * 20)
    assert not is_hot_after(True, True, True, True)
    assert is_hot_after(key=b"other")
    assert is_hot_after(False, now=turns.REFUSED_S)


def test_a_function_that_has_outlasted_a_turn_takes_none_in_the_next_call(node, monkeypatch):
    def slow(value):
        now[0] += 1.5
        return increment(value)

    now = [0.0]
    monkeypatch.setattr(modifying, "TURN_S", 1.0)
    occupy(node)
    with Client(node.endpoint, clock=lambda: now[0], timeout=60) as kv:
        for _ in range(2):
            kv.modify("n", slow)
    assert node.named("Acquire") == []


@pytest.mark.parametrize(
    ("keys", "is_useful", "is_mild"), [(20, False, True), (20, True, False), (1, False, False)]
)
def test_contention_is_mild_if_turns_change_keys_and_find_few_callers(keys, is_useful, is_mild):
    hot = HotKeys()
    for number in range(10):
        hot.note_contention(key := b"%d" % (number % keys), 0.0)
        goes_on = hot.granted(key, is_useful=is_useful)
    usual = goes_on, hot.is_hot(key, 0.0), hot.is_contended(turns.HOT_LOSSES), hot.joins(0.5)
    assert usual == (not is_mild,) * 4
    assert (hot.is_contended(turns.STARVING_LOSSES), hot.joins(0.0)) == (True, True)
    assert [hot.granted(b"hot", is_useful=True) for _ in range(5)][-1]


def test_a_turn_allows_one_retry_and_is_passed_on_in_time():
    turn = Turn(0.0, 3, b"key")
    assert turn.admit(0.0)
    assert not turn.is_last_write(0.0, has_waiters=True)
    assert turn.is_last_write(turns.HOLD_S, has_waiters=True)
    for is_retried in (True, False):
        turn.failed()
        assert turn.admit(0.0) == is_retried
    assert (turn.end(0.0), turn.end(0.0)) == (True, False)


def test_waits_and_pauses_are_bounded(monkeypatch):
    monkeypatch.undo()
    assert [turn_wait_s(*each, 0.0) for each in ((3.0, 0.5), (60.0, 0), (60.0, 1.0))] == [2, 10, 0]
    assert [turn_wait_s(5.0, 0.0, attempt_s) for attempt_s in (0.1, 1.0, 9.0)] == [4, 3, 2.5]
    assert [turn_patience_s(2.0, attempt_s) for attempt_s in (0.1, 0.75, 9.0)] == [1, 1.5, 2]
    pauses = [rival_pause_s(0.01, each) for each in (0.0, turns.PAUSE_SHARE / 2, 0.5)]
    assert pauses == [turns.PAUSE_MAX_S, 0.04, 0.0]
