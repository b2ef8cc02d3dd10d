"""Commands that may wait for others to share their entry: acquires of held locks, keepalives."""

from dataclasses import replace

import pytest

from kvraft.core.format.commands import (
    Acquire,
    Confirm,
    LeaseGrant,
    LeaseKeepAlive,
    LockMode,
    Put,
    Reason,
    Release,
)
from kvraft.replica.limits import ReplicaLimits
from tests.support.nodes.lock_hub_harness import acquire

GATHER_S = ReplicaLimits().gather_ms / 1000
HOLDER = acquire(b"holder", owner=b"me")


@pytest.fixture
def held(rig):
    """A leader, whose lock `l` is held."""
    rig.submit(HOLDER)
    rig.tick()
    rig.consensus.commit()
    rig.tick()
    return rig


def proposed(rig):
    return [[type(each) for each in entry.commands] for entry in rig.consensus.entries()]


def sizes(rig):
    return [len(commands) for commands in proposed(rig)]


def test_an_acquire_of_a_free_lock_is_proposed_at_once(held):
    held.submit(acquire(b"a", b"free"))
    held.tick()
    assert proposed(held) == [[Acquire]]


def test_an_acquire_of_a_held_lock_waits_for_others(held):
    held.submit(acquire(b"a"))
    held.tick()
    assert proposed(held) == []
    held.submit(acquire(b"b"))
    held.tick(GATHER_S)
    assert proposed(held) == [[Acquire, Acquire]]


def test_later_acquires_do_not_prolong_the_gathering(held):
    """An acquire arrives every 0.3 gathering times, so the first of four waits for 1.2 of them."""
    for entry in range(5):
        for number in range(4):
            assert proposed(held) == []
            held.submit(acquire(b"%d/%d" % (entry, number)))
            now = held.runtime.time + 0.3 * GATHER_S
            held.tick(0.3 * GATHER_S)
            held.runtime.time = now  # the rig's `wake_in` advances its clock
        assert sizes(held) == [4]
        held.consensus.commit()


@pytest.mark.parametrize("urgent", [Release(key=b"holder"), Put(b"k", b"v"), Confirm(b"holder")])
def test_a_waiting_acquire_joins_the_entry_of_an_urgent_command(held, urgent):
    held.submit(acquire(b"a"))
    held.tick()
    held.submit(urgent)
    held.tick()
    assert proposed(held) == [[Acquire, type(urgent)]]


def test_an_urgent_command_is_not_delayed_by_a_later_acquire(held):
    held.submit(Put(b"k", b"v"))
    held.submit(acquire(b"a"))
    held.tick()
    assert proposed(held) == [[Put, Acquire]]


def test_gathering_restarts_after_each_entry(held):
    held.submit(acquire(b"a"))
    held.submit(Put(b"k", b"v"))
    held.tick()
    held.consensus.commit()
    held.submit(acquire(b"b"))
    held.tick()
    assert proposed(held) == []
    held.tick(GATHER_S)
    assert proposed(held) == [[Acquire]]


def test_a_waiting_acquire_does_not_wake_the_loop(held):
    """Neither on arrival, nor after an entry that leaves the lock held."""
    held.submit(Put(b"k", b"v"))
    held.tick()
    woken = held.runtime.woken
    held.submit(acquire(b"a"))
    held.consensus.commit()
    assert held.runtime.woken == woken
    held.submit(Release(key=b"holder"))
    assert held.runtime.woken == woken + 1


def test_a_waiting_acquire_wakes_the_loop_once_its_lock_is_released(held):
    held.submit(Release(key=b"holder"))
    held.tick()
    held.submit(acquire(b"a"))
    woken = held.runtime.woken
    held.consensus.commit()
    assert held.runtime.woken == woken + 1


def test_a_command_behind_an_entry_in_flight_wakes_the_loop_only_after_that_entry(rig):
    rig.submit(Put(b"a", b"v"))
    rig.submit(Put(b"b", b"v"))
    rig.tick()
    woken = rig.runtime.woken
    rig.submit(Put(b"c", b"v"))
    assert rig.runtime.woken == woken
    rig.consensus.commit()
    assert rig.runtime.woken == woken + 1


def test_a_read_behind_such_a_command_wakes_the_loop_at_once(rig):
    rig.submit(Put(b"a", b"v"))
    rig.submit(Put(b"b", b"v"))
    rig.tick()
    rig.submit(Put(b"c", b"v"))
    woken = rig.runtime.woken
    rig.replica.read_barrier(rig.deadline, lambda _: None)
    assert rig.runtime.woken == woken + 1


def test_a_full_entry_of_acquires_is_proposed_at_once(make_rig):
    rig = make_rig(limits=replace(ReplicaLimits(), batch_commands=2))
    rig.bootstrap()
    rig.lead()
    rig.submit(HOLDER)
    rig.tick()
    rig.consensus.commit()
    rig.tick()
    woken = rig.runtime.woken
    rig.submit(acquire(b"a"))
    assert rig.runtime.woken == woken
    rig.submit(acquire(b"b"))
    assert rig.runtime.woken == woken + 1


def test_an_acquire_that_must_not_queue_is_proposed_at_once(held):
    held.submit(acquire(b"a", wait_ms=0))
    held.tick()
    assert proposed(held) == [[Acquire]]


def test_a_shared_acquire_beside_shared_holders_is_proposed_at_once(rig):
    for key in (b"holder", b"another"):
        rig.submit(acquire(key, mode=LockMode.SHARED))
        rig.tick()
        assert proposed(rig) == [[Acquire]]
        rig.consensus.commit()
        rig.tick()
    rig.submit(acquire(b"writer"))
    rig.tick()
    assert proposed(rig) == []


def test_acquires_and_keepalives_gather_together(held):
    lease_id = held.replica.store.acquisition(b"holder").lease_id
    held.submit(LeaseKeepAlive(lease_id))
    held.submit(acquire(b"a"))
    held.tick()
    assert proposed(held) == []
    held.tick(GATHER_S)
    assert proposed(held) == [[LeaseKeepAlive, Acquire]]


def test_a_deadline_ends_the_wait(held):
    outcomes: list = []
    held.replica.submit(acquire(b"a"), held.runtime.time + GATHER_S / 2, outcomes.append)
    held.tick()
    assert outcomes == []
    held.tick(GATHER_S)
    assert proposed(held) == []
    assert [each.reason for each in outcomes] == [Reason.DEADLINE]


# -- what ends it


def test_an_acquire_is_proposed_once_its_lock_is_released(held):
    held.submit(Release(key=b"holder"))
    held.tick()
    outcome = held.submit(acquire(b"next"))
    held.tick()
    held.consensus.commit(1)  # the release: the lock is free
    held.tick()

    assert sizes(held) == [1]
    held.consensus.commit()
    assert outcome[0].result.standing.name == "GRANTED"


def test_an_acquire_gathers_on_while_its_lock_is_held(held):
    held.submit(acquire(b"other", b"m"))
    held.tick()
    held.submit(acquire(b"next"))
    held.consensus.commit(1)
    held.tick()

    assert sizes(held) == []
    held.submit(Release(key=b"holder"))
    held.tick()
    assert sizes(held) == [2]


@pytest.mark.parametrize("kind", ["acquire"])
def test_commands_that_do_not_fit_into_one_entry_are_in_the_next(make_rig, kind):
    rig = make_rig(limits=replace(ReplicaLimits(), batch_cost=2))
    rig.bootstrap()
    rig.lead()
    for command in (acquire(b"holder"), *(LeaseGrant(60_000, 7 + n) for n in range(6))):
        rig.submit(command)
        rig.tick()
        rig.consensus.commit()
    for number in range(6):
        rig.submit(acquire(b"a%d" % number) if kind == "acquire" else LeaseKeepAlive(7 + number))
    rig.tick()
    assert sizes(rig) == []
    rig.tick(GATHER_S)
    for _ in range(3):
        assert sizes(rig) == [2]
        rig.consensus.commit()
        rig.tick()
    assert sizes(rig) == []


@pytest.fixture
def leader(rig):
    """A leader with a lock that is held, one that waits for it, and one that has left."""
    for command in (acquire(b"holder"), acquire(b"waits"), acquire(b"left"), Release(key=b"left")):
        rig.submit(command)
    rig.tick()
    rig.consensus.commit()
    rig.tick()
    return rig


@pytest.mark.parametrize(("key", "count"), [(b"holder", 1), (b"left", 1), (b"waits", 0)])
def test_a_repeated_acquire_gathers_only_while_its_lock_request_is_queued(leader, key, count):
    leader.submit(acquire(key))
    leader.tick()
    assert proposed(leader) == [[Acquire]] * count
