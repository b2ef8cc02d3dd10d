"""Streams that follow acquisitions: messages, signs of life, and their end."""

from dataclasses import replace

import pytest

from kvraft.core.format.commands import (
    Attach,
    Confirm,
    LeaseKeepAlive,
    LeaseRevoke,
    Outcome,
    Reason,
    Release,
)
from kvraft.core.format.limits import RequestLimits
from kvraft.core.format.results import Ending, Refused
from kvraft.core.machine import StateMachine
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.replica.streams import locks
from kvraft.scheduling.scheduler import Handler, Origin
from tests.support.core.states import install
from tests.support.nodes.lock_hub_harness import (
    LOST,
    REFUSED,
    SMALL,
    LockHubHarness,
    acquire,
    shown,
)

GRANTED = ("granted", [(b"l", 1)])


def test_granted_at_once(harness: LockHubHarness) -> None:
    stream = harness.open(acquire(b"a"))
    assert stream.take() is None
    harness.log()
    assert harness.calls == [1]
    assert shown(stream.take()) == GRANTED
    assert stream.take() is None
    assert stream.revision == harness.machine.store.revision == 2


def test_queued_then_granted(held: LockHubHarness) -> None:
    stream = held.begin(acquire(b"a"))
    queued = stream.take()
    assert shown(queued) == ("queued", 0)
    assert queued is not None
    assert queued.holders == (1,)
    held.release_holder()
    assert held.calls == [2]
    assert shown(stream.take()) == ("granted", [(b"l", 2)])


def test_only_the_newest_state_is_kept_until_it_is_taken(held: LockHubHarness) -> None:
    stream = held.begin(acquire(b"a"))
    held.release_holder()
    held.apply(Release(key=b"a"))
    held.tick()
    assert shown(stream.take()) == ("ended", Ending.RELEASED)
    assert stream.take() is None


def test_the_stream_reports_how_the_lock_request_ended(held: LockHubHarness) -> None:
    short = held.begin(acquire(b"short", wait_ms=1_000))
    with_lease = held.begin(acquire(b"revoked"))
    queued = with_lease.take()
    assert queued is not None
    held.apply(LeaseRevoke(queued.lease_id))
    held.time += 1.0
    held.apply()
    held.tick()
    assert shown(short.take()) == ("ended", Ending.TIMED_OUT)
    assert shown(with_lease.take()) == ("ended", Ending.LEASE_REVOKED)


def test_a_refusal_ends_the_stream_without_a_release(harness: LockHubHarness) -> None:
    harness.apply(acquire(b"a"))
    stream = harness.begin(acquire(b"a", b"another"))
    assert isinstance(stream.ended, Answer)
    assert isinstance(stream.ended.result, Refused)
    assert stream.ended.result.reason is Reason.KEY_REUSED
    stream.close()
    harness.wait()
    assert (harness.submitted(), len(harness.hub), harness.hub.is_busy) == ([], 0, False)


@pytest.mark.parametrize("denied", [LOST, REFUSED])
def test_a_denial_ends_the_stream_without_a_release(harness, denied) -> None:
    """An open stream that hears UNKNOWN is opened again elsewhere, with the same key."""
    stream = harness.open(acquire(b"a"))
    harness.deny(denied)
    assert stream.ended is denied
    assert harness.calls == [1]
    stream.close()
    harness.tick(2)
    assert (harness.submitted(), harness.hub.is_busy) == ([], False)


def test_a_denial_in_the_same_loop_iteration(harness: LockHubHarness) -> None:
    harness.hub._submit = lambda command, deadline, done: done(REFUSED)
    stream = harness.open(acquire(b"a"))
    assert stream.ended is REFUSED


# -- positions


def test_positions_are_reported_at_most_once_a_second(held: LockHubHarness) -> None:
    ahead = [acquire(b"%d" % number) for number in range(4)]
    for command in ahead:
        held.apply(command)
    stream = held.begin(acquire(b"a"))
    assert shown(stream.take()) == ("queued", 4)
    held.apply(Release(key=b"0"))
    held.apply(Release(key=b"1"))
    held.tick(0.9)
    assert stream.take() is None
    held.tick(0.2)
    assert shown(stream.take()) == ("queued", 2)
    held.tick(1.1)
    assert stream.take() is None
    assert held.calls == [2]
    held.apply(Release(key=b"2"))
    held.tick(1.1)
    assert shown(stream.take()) == ("queued", 1)


def test_with_many_streams_positions_are_reported_less_often() -> None:
    harness = LockHubHarness(replace(SMALL, lock_pause_ms=1_000.0))
    harness.apply(acquire(b"holder"))
    streams = [harness.begin(acquire(b"%d" % number)) for number in range(4)]
    for stream in streams:
        stream.take()
    harness.apply(Release(key=b"0"))
    harness.tick(1.1)
    assert streams[3].take() is None
    harness.tick(3.0)
    assert shown(streams[3].take()) == ("queued", 2)


def test_streams_are_woken_over_several_loop_iterations(held: LockHubHarness) -> None:
    for number in range(5):
        held.begin(acquire(b"%d" % number, b"l%d" % number, b"l"))
    held.tick()
    held.calls = [0] * 5
    held.woken = 0
    for number in range(5):
        held.apply(Release(key=b"%d" % number))
    assert sum(held.calls) == 2  # with the entries that did it
    assert held.woken
    held.tick()
    assert sum(held.calls) == 4
    held.tick()
    assert held.calls == [1] * 5


# -- a node that lags


def test_an_answer_newer_than_this_nodes_state_counts(harness: LockHubHarness) -> None:
    harness.lag()
    harness.apply(acquire(b"holder"))
    stream = harness.begin(acquire(b"a"))
    assert harness.machine.store.index == 0
    assert shown(stream.take()) == ("queued", 0)
    harness.apply(Release(key=b"holder"))
    harness.catch_up()
    harness.tick()
    assert shown(stream.take()) == ("granted", [(b"l", 2)])


def test_an_answer_older_than_this_nodes_state_is_replaced(harness: LockHubHarness) -> None:
    harness.apply(acquire(b"holder"))
    stream = harness.open(acquire(b"a"))
    ((command, _, done),) = harness.waiting
    answer = harness.apply(command)
    harness.apply(Release(key=b"holder"))
    done(answer)
    assert shown(stream.take()) == ("granted", [(b"l", 2)])


def test_states_before_the_streams_own_request_are_not_reported(harness: LockHubHarness) -> None:
    """It waited here before, and only the leader knows that it is granted by now."""
    harness.lag()
    for command in (acquire(b"holder"), acquire(b"a"), Release(key=b"holder")):
        harness.apply(command)
    stream = harness.begin(acquire(b"a"))
    assert shown(stream.take()) == ("granted", [(b"l", 2)])
    harness.catch_up()
    harness.tick()
    assert stream.take() is None
    assert harness.calls == [1]


# -- signs of life


def test_one_attach_keeps_all_waiting_lock_requests_alive(held: LockHubHarness) -> None:
    waiting = [held.begin(acquire(b"%d" % number)) for number in range(3)]
    held.begin(acquire(b"free", b"other"))
    places = tuple(sorted(stream.acquisition.place for stream in waiting if stream.acquisition))
    held.tick(3.2)
    assert held.submitted() == []
    held.tick(0.2)
    assert held.submitted() == [Attach(places)]
    held.log()
    held.tick(3.2)
    assert held.submitted() == []
    held.tick(0.2)
    assert held.submitted() == [Attach(places)]


def test_a_lock_request_waits_for_as_long_as_its_stream_is_open(held: LockHubHarness) -> None:
    stream = held.begin(acquire(b"a"))
    stream.take()
    for _ in range(200):
        held.tick(0.2)
        held.log()
        held.apply()
    assert stream.is_queued
    assert stream.take() is None
    assert held.time > 85


@pytest.mark.parametrize("waiters", [10, 1_000])
def test_lock_requests_whose_leases_are_renewed_need_no_attach(waiters: int) -> None:
    """Each renewal is a sign of life, so the node adds none."""
    harness = LockHubHarness(ReplicaLimits())
    harness.apply(acquire(b"holder"), Confirm(b"holder"))
    waiting = [harness.begin(acquire(b"%d" % each, ttl_ms=10_000)) for each in range(waiters)]
    leases = [stream.acquisition.lease_id for stream in waiting if stream.acquisition]
    for _ in range(4):
        harness.tick(3.4)
        assert harness.submitted() == []
        harness.apply(*map(LeaseKeepAlive, leases))
    assert all(stream.is_queued for stream in waiting)


def test_without_renewals_a_lock_request_ends_with_its_lease(held: LockHubHarness) -> None:
    """Control of the test above: without renewals the place has ended by then."""
    stream = held.begin(acquire(b"a", ttl_ms=10_000))
    held.tick(9.9)
    held.apply()
    assert stream.is_queued
    held.tick(0.2)
    held.apply()
    held.tick()
    assert shown(stream.take()) == ("ended", Ending.LEASE_EXPIRED)


def test_without_a_stream_a_lock_request_ends(held: LockHubHarness) -> None:
    """Control of the test above."""
    held.apply(acquire(b"a"))
    held.time += 10.1
    held.apply()
    found = held.machine.store.acquisition(b"a")
    assert found is not None
    assert found.ending is Ending.UNATTENDED


def test_a_refused_attach_is_proposed_again_soon(held: LockHubHarness) -> None:
    held.begin(acquire(b"a"))
    held.tick(3.4)
    held.deny(REFUSED)
    held.tick(0.4)
    assert held.submitted() == []
    held.tick(0.2)
    assert [type(each) for each in held.submitted()] == [Attach]


def test_an_attach_is_no_larger_than_allowed(held: LockHubHarness, monkeypatch) -> None:
    assert RequestLimits().attached_places == locks.ATTACHED_PLACES
    monkeypatch.setattr(locks, "ATTACHED_PLACES", 2)
    for number in range(5):
        held.begin(acquire(b"%d" % number))
    held.tick(3.4)
    assert [len(each.places) for each in held.submitted() if isinstance(each, Attach)] == [2, 2, 1]


# -- a node that cannot go on


def test_without_a_leader_streams_end_and_their_lock_requests_stay(held: LockHubHarness) -> None:
    stream = held.begin(acquire(b"a"))
    held.tick()
    held.tick(2.9, is_led=False)
    assert stream.ended is None
    held.tick(0.2, is_led=False)
    assert isinstance(stream.ended, RequestFailure)
    assert (stream.ended.reason, stream.ended.outcome) == (Reason.NO_QUORUM, Outcome.UNKNOWN)
    stream.close()
    held.waiting.clear()
    held.tick(2)
    assert (held.submitted(), held.waiter_count(), len(held.hub)) == ([], 1, 0)


def test_an_installed_snapshot_ends_the_streams(held: LockHubHarness) -> None:
    stream = held.begin(acquire(b"a"))
    held.begin(acquire(b"b")).close()
    install(held, StateMachine())
    held.hub.replaced()
    assert isinstance(stream.ended, RequestFailure)
    assert (stream.ended.reason, stream.ended.outcome) == (Reason.UNKNOWN_RESULT, Outcome.UNKNOWN)
    stream.close()
    held.tick(2)
    assert (held.submitted(), held.hub.is_busy) == ([], False)


def test_a_stopping_node_ends_its_streams_and_accepts_none(held: LockHubHarness) -> None:
    stream = held.begin(acquire(b"a"))
    held.hub.stop("n1 is shutting down", "n2")
    assert isinstance(stream.ended, RequestFailure)
    assert (stream.ended.reason, stream.ended.outcome, stream.ended.leader) == (
        Reason.SHUTTING_DOWN,
        Outcome.UNKNOWN,
        "n2",
    )
    stream.close()
    held.tick(2)
    assert held.submitted() == []
    denied = held.hub.acquire(acquire(b"b"), held.time + 1, lambda: None)
    assert isinstance(denied, RequestFailure)
    assert (denied.reason, denied.outcome) == (Reason.SHUTTING_DOWN, Outcome.NOT_APPLIED)


def test_a_connection_that_fills_the_streams_leaves_a_reserve_to_the_others() -> None:
    harness = LockHubHarness(replace(SMALL, lock_streams=256))
    harness.log(acquire(b"holder"))
    harness.scheduler.handler = Handler(Origin("leaking"))
    for number in range(256):
        harness.open(acquire(b"%d" % number))

    assert isinstance(harness.hub.acquire(acquire(b"x"), harness.time, int), RequestFailure)
    harness.scheduler.handler = Handler(Origin("healthy"))
    harness.open(acquire(b"x"))


def test_streams_of_a_node_are_bounded(held: LockHubHarness) -> None:
    streams = [held.begin(acquire(b"%d" % number)) for number in range(5)]
    denied = held.hub.acquire(acquire(b"x"), held.time + 1, lambda: None)
    assert isinstance(denied, RequestFailure)
    assert (denied.reason, denied.outcome) == (Reason.OVERLOAD, Outcome.NOT_APPLIED)
    assert "on this node (limit 5)" in denied.message
    free = held.begin(acquire(b"free", b"another"))
    assert shown(free.take()) == ("granted", [(b"another", 2)])
    free.finish()
    free.close()
    streams[0].close()
    assert held.begin(acquire(b"x")).is_queued
