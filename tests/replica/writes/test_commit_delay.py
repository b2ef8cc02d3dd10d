"""After a large log entry, the leader briefly waits for more commands."""

import pytest

from kvraft.core.format.commands import LeaseGrant, LeaseKeepAlive, Outcome, Put
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.writes.commit_delay import IDLE_S, MAX_TARGET

LIMITS = ReplicaLimits()
DELAY_S = LIMITS.commit_delay_ms / 1000
KEEPALIVE = LeaseKeepAlive(7)


def proposed_after(rig, writes, seconds=0.0):
    """Submit writes, let time pass, and return the sizes of the entries in flight."""
    for _ in range(writes):
        rig.submit(Put(b"k", b"v"))
    now = rig.runtime.time + seconds
    rig.tick(seconds)
    rig.runtime.time = now  # the rig's `wake_in` advances its clock
    return [len(entry.commands) for entry in rig.consensus.entries()]


@pytest.fixture
def busy(rig):
    rig.submit(LeaseGrant(lease_id=KEEPALIVE.lease_id, ttl_ms=60_000))
    assert proposed_after(rig, 19) == [20]
    rig.consensus.commit()
    return rig


def test_the_delay_ends_when_half_of_the_callers_are_back(busy):
    assert proposed_after(busy, 9) == []
    assert proposed_after(busy, 1) == [10]


def test_each_entry_gets_a_new_delay_with_a_lower_target(busy):
    for target in (10, 9, 9, 8):
        assert proposed_after(busy, target - 1, 2 * DELAY_S) == []
        assert proposed_after(busy, 1) == [target]
        busy.consensus.commit()


def test_a_queue_that_fills_an_entry_does_not_wait(busy):
    busy.submit(Put(b"k", bytes(LIMITS.batch_bytes)))
    assert proposed_after(busy, 0) == [1]


def test_a_long_queue_does_not_wait_after_a_still_larger_entry(rig):
    proposed_after(rig, 4 * MAX_TARGET)
    rig.consensus.commit()
    assert proposed_after(rig, MAX_TARGET - 1) == []
    assert proposed_after(rig, 1) == [MAX_TARGET]


def test_a_keepalive_ends_the_delay(busy):
    busy.submit(KEEPALIVE)
    assert proposed_after(busy, 1) == [2]


@pytest.mark.parametrize(("idle_s", "entries"), [(0, [1]), (2 * IDLE_S, [1, 10])])
def test_an_extra_entry_follows_a_keepalive_only_after_the_load_has_ended(busy, idle_s, entries):
    busy.submit(KEEPALIVE)
    assert proposed_after(busy, 0, idle_s + LIMITS.gather_ms / 1000) == [1]
    assert proposed_after(busy, 10) == entries


def test_later_commands_do_not_prolong_the_delay(busy):
    assert proposed_after(busy, 1) == []
    assert proposed_after(busy, 1, 0.9 * DELAY_S) == []
    assert proposed_after(busy, 1, 0.2 * DELAY_S) == [3]


def test_a_timer_ends_the_delay(busy):
    began = busy.runtime.time
    busy.submit(Put(b"k", b"v"))
    busy.tick()
    assert busy.runtime.time - began == pytest.approx(DELAY_S)
    assert proposed_after(busy, 0) == [1]


@pytest.mark.parametrize("callers", [1, 5])
def test_the_callers_that_remain_after_a_burst_wait_only_once(busy, callers):
    assert proposed_after(busy, callers) == []
    assert proposed_after(busy, 0, DELAY_S) == [callers]
    busy.consensus.commit()
    assert proposed_after(busy, callers) == [callers]


def test_a_write_to_an_idle_leader_does_not_wait(busy):
    assert proposed_after(busy, 1, 2 * IDLE_S) == [1]


def test_small_entries_cause_no_delay(rig):
    proposed_after(rig, LIMITS.commit_delay_commands - 1)
    rig.consensus.commit()
    assert proposed_after(rig, 1) == [1]


def test_the_commands_that_did_not_fit_into_an_entry_do_not_wait(rig):
    assert proposed_after(rig, LIMITS.batch_commands + 1) == [LIMITS.batch_commands]
    rig.consensus.commit()
    assert proposed_after(rig, 0) == [1]


def test_a_delayed_write_is_not_applied_if_the_leader_steps_down(busy):
    outcomes = busy.submit(Put(b"k", b"v"))
    assert proposed_after(busy, 0) == []
    busy.replica.on_following("n2", 3, "n2 leads")
    assert [each.outcome for each in outcomes] == [Outcome.NOT_APPLIED]
