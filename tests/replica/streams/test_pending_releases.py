"""Streams that close early: their places are released, unless a client returns for them."""

from dataclasses import replace

import pytest

from kvraft.core.format.commands import Confirm, Release
from tests.support.nodes.lock_hub_harness import LOST, REFUSED, LockHubHarness, acquire, shown

RELEASE = Release(key=b"a", end_lease=True, unless_confirmed=True)
GRANTED = ("granted", [(b"l", 1)])


def test_the_lock_request_of_a_closed_stream_is_released(held: LockHubHarness) -> None:
    stream = held.begin(acquire(b"a"))
    stream.take()
    stream.close()
    stream.close()
    held.work(0.9)
    assert held.submitted() == []
    held.work(0.6)
    assert held.submitted() == [RELEASE]
    held.log()
    held.work(5)
    assert (held.waiter_count(), held.submitted(), held.hub.is_busy) == (0, [], False)
    assert held.machine.store.leases.granted_count == 1


def test_a_lease_that_the_client_brought_is_not_ended(held: LockHubHarness) -> None:
    lease = held.machine.store.acquisition(b"holder")
    assert lease is not None
    command = replace(acquire(b"a"), ttl_ms=None, lease_id=lease.lease_id)
    held.begin(command).close()
    held.work(1.5)
    assert held.submitted() == [Release(key=b"a", unless_confirmed=True)]


def test_a_stream_closed_before_its_answer(held: LockHubHarness) -> None:
    stream = held.open(acquire(b"a"))
    stream.close()
    held.work(2)
    assert len(held.waiting) == 1
    held.log()
    held.work(1.5)
    assert held.submitted() == [RELEASE]


def test_a_stream_closed_whose_answer_is_lost(held: LockHubHarness) -> None:
    stream = held.open(acquire(b"a"))
    stream.close()
    held.deny(LOST)
    held.work(1.5)
    assert held.submitted() == [RELEASE]


def test_a_stream_closed_whose_acquire_was_not_proposed(held: LockHubHarness) -> None:
    held.open(acquire(b"a")).close()
    held.deny(REFUSED)
    held.wait()
    assert (held.submitted(), held.hub.is_busy) == ([], False)


def test_a_grant_whose_stream_closed_before_the_last_message_is_released(
    harness: LockHubHarness,
) -> None:
    stream = harness.begin(acquire(b"a"))
    assert shown(stream.take()) == GRANTED
    stream.close()
    harness.work(1.5)
    assert harness.submitted() == [RELEASE]


def test_a_grant_that_the_client_may_know_is_kept(harness: LockHubHarness) -> None:
    stream = harness.begin(acquire(b"a"))
    stream.take()
    stream.finish()
    stream.close()
    harness.wait()
    assert harness.submitted() == []
    assert harness.machine.store.locks.holds(b"l", 1)


def test_a_second_stream_of_a_holder_releases_nothing(held: LockHubHarness) -> None:
    held.begin(acquire(b"holder")).close()
    held.wait()
    assert (held.submitted(), held.hub.is_busy) == ([], False)


def test_a_client_that_returns_to_this_node_keeps_its_lock_request(held: LockHubHarness) -> None:
    held.begin(acquire(b"a")).close()
    held.work(0.5)
    again = held.begin(acquire(b"a"))
    held.work(2)
    assert held.submitted() == []
    held.release_holder()
    assert shown(again.take()) == ("granted", [(b"l", 2)])


def test_a_client_that_goes_to_another_node_keeps_its_lock_request(held: LockHubHarness) -> None:
    held.begin(acquire(b"a")).close()
    held.work(0.5)
    held.apply(acquire(b"a"))
    held.wait()
    assert (held.submitted(), held.hub.is_busy) == ([], False)


@pytest.mark.parametrize("stall_s", [0.3, 1, 3])
@pytest.mark.parametrize("stall_from_s", [0, 0.1, 0.3, 0.6, 0.8, 0.99])
def test_a_retry_that_waits_for_a_stalled_leader_keeps_its_lock_request(
    held: LockHubHarness, stall_from_s: float, stall_s: float
) -> None:
    held.begin(acquire(b"a")).close()
    held.work(stall_from_s)
    for _ in range(round(stall_s / 0.1)):
        held.tick(0.1)
    held.work(0.2)  # the leader takes the retry only after this node's commands
    assert held.submitted() == []
    held.apply(acquire(b"a"))
    held.wait()
    assert (held.submitted(), held.hub.is_busy) == ([], False)


def test_a_failover_starts_the_grace_period_again(held: LockHubHarness) -> None:
    held.begin(acquire(b"a")).close()
    held.work(0.9)
    held.tick(0.3)
    held.probes.pop()(LOST)
    held.work(1.2)
    assert held.submitted() == []
    held.work(0.6)
    assert held.submitted() == [RELEASE]


def test_closed_streams_share_their_probes(held: LockHubHarness) -> None:
    for number in range(4):
        held.begin(acquire(b"%d" % number)).close()
    before = held.machine.store.index
    held.work(1.5)
    assert (held.machine.store.index - before, len(held.submitted())) == (6, 4)


def test_an_old_stream_that_breaks_late_releases_nothing(held: LockHubHarness) -> None:
    stream = held.begin(acquire(b"a"))
    held.apply(acquire(b"a"))
    held.work(1)
    stream.close()
    held.work(2)
    assert held.submitted() == []


def test_a_lock_request_is_released_after_the_last_of_its_streams(held: LockHubHarness) -> None:
    first = held.begin(acquire(b"a"))
    last = held.begin(acquire(b"a"))
    first.close()
    held.work(2)
    assert held.submitted() == []
    last.close()
    held.work(1.5)
    assert held.submitted() == [RELEASE]


def test_a_release_is_proposed_until_it_is_applied(held: LockHubHarness) -> None:
    held.begin(acquire(b"a")).close()
    held.work(1.5)
    for denied in (REFUSED, LOST, REFUSED):
        assert [type(each) for each in held.submitted()] == [Release]
        held.deny(denied)
        held.work(1)
        assert held.submitted() == []
        held.work(0.7)
    held.log()
    held.work(5)
    assert (held.submitted(), held.hub.is_busy) == ([], False)


def test_a_release_is_given_up_once_the_lock_request_must_have_ended(held: LockHubHarness) -> None:
    held.begin(acquire(b"a")).close()
    for _ in range(100):
        held.work(0.12)
        held.deny(REFUSED)
    assert not held.hub.is_busy


def test_a_release_is_given_up_if_the_cluster_stays_stalled(held: LockHubHarness) -> None:
    held.begin(acquire(b"a")).close()
    held.tick(9)
    assert held.hub.is_busy
    held.tick(2)
    assert (held.submitted(), held.hub.is_busy) == ([], False)


def test_a_lock_request_that_has_ended_needs_no_release(held: LockHubHarness) -> None:
    held.begin(acquire(b"a", wait_ms=500)).close()
    held.time += 0.6
    held.apply()
    held.work(1.5)
    assert (held.submitted(), held.hub.is_busy) == ([], False)


def test_closed_streams_leave_nothing_behind(held: LockHubHarness) -> None:
    for number in range(4):
        held.begin(acquire(b"%d" % number)).close()
    held.work(1.5)
    held.log()
    hub = held.hub
    assert (hub._by_key, hub._waiters, hub._pending.by_key) == ({}, {}, {})
    assert len(hub._position_checks) == 0
    assert len(held.machine.store.locks) == 1


def test_a_late_apply_of_the_streams_own_request_is_no_second_request(
    harness: LockHubHarness,
) -> None:
    harness.lag()
    harness.apply(acquire(b"holder"))
    harness.begin(acquire(b"a")).close()
    harness.catch_up()
    harness.work(1.5, catches_up=True)
    assert harness.submitted() == [RELEASE]


@pytest.mark.parametrize("answered_first", [True, False])
def test_a_grant_that_this_node_applies_late_is_released(
    harness: LockHubHarness, *, answered_first: bool
) -> None:
    harness.lag()
    stream = harness.open(acquire(b"a"))
    if answered_first:
        harness.log()
    stream.close()
    harness.log()
    harness.catch_up()
    harness.work(1.5, catches_up=True)
    assert harness.submitted() == [RELEASE]
    harness.log()
    assert (len(harness.elsewhere.store.locks), len(harness.hub)) == (0, 0)


def test_a_finished_stream_is_forgotten_at_once(harness: LockHubHarness) -> None:
    """Otherwise a lagging node would keep thousands a second."""
    harness.lag()
    stream = harness.begin(acquire(b"a"))
    stream.finish()
    stream.close()
    assert len(harness.hub) == 0


def test_a_second_stream_at_a_lagging_node_releases_nothing(harness: LockHubHarness) -> None:
    harness.lag()
    harness.apply(acquire(b"a"))
    harness.catch_up()
    harness.open(acquire(b"a")).close()
    harness.log()
    harness.catch_up()
    harness.work(5, catches_up=True)
    assert (harness.submitted(), harness.hub.is_busy) == ([], False)


def test_a_stream_closed_whose_entry_comes_with_a_snapshot(harness: LockHubHarness) -> None:
    harness.lag()
    harness.open(acquire(b"a")).close()
    harness.log()
    harness.hub.replaced()
    assert not harness.hub.is_busy


def test_a_lagging_node_does_not_release_a_lock_request_before_it_has_caught_up(
    harness: LockHubHarness,
) -> None:
    harness.lag()
    stream = harness.begin(acquire(b"a"))
    harness.catch_up()
    stream.close()
    harness.apply(acquire(b"a"))  # its client went to another node,
    harness.apply(Confirm(b"a"))  # and holds
    harness.work(5)
    assert harness.submitted() == []
    harness.catch_up()
    assert (harness.submitted(), harness.hub.is_busy) == ([], False)


def test_a_grant_that_was_confirmed_after_its_stream_broke_is_kept(harness: LockHubHarness) -> None:
    stream = harness.begin(acquire(b"a"))
    stream.take()
    stream.close()
    harness.apply(Confirm(b"a"))
    harness.work(1.5)
    harness.log()
    assert harness.machine.store.locks.holds(b"l", 1)
