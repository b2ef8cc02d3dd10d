"""Deadlocks: which waits are refused, and what the refusal says."""

from collections import Counter
from random import Random

import pytest

from kvraft.core.apply import deadlocks, lock_queues
from kvraft.core.format.commands import Reason
from kvraft.core.format.results import LockRequestState, Refused
from kvraft.core.tables.locks import LockRequests
from tests.support.core.locks import (
    COUNTED,
    EXCLUSIVE,
    LEASE,
    SHARED,
    acquire,
    free,
    standings,
    with_lease,
)
from tests.support.core.states import (
    apply,
    at_first_version,
    bootstrapped,
    encoding,
    loaded,
    upgraded,
)

OWN_LEASE = {"ttl_ms": 60_000}


def chain(machine, parties):
    """Let each of so many owners hold a lock and wait for the next one's, but for the last."""
    apply(machine, *(acquire(f"h{n}", f"l{n}", owner=b"o%d" % n) for n in range(parties)))
    waits = [acquire(f"w{n}", f"l{n + 1}", owner=b"o%d" % n) for n in range(parties - 1)]
    for waiting in waits:
        assert apply(machine, waiting).standing is LockRequestState.QUEUED


@pytest.mark.parametrize("parties", [2, 3, 10])
def test_exactly_the_wait_that_closes_a_cycle_is_refused(machine, parties):
    chain(machine, parties)
    other = loaded(encoding(machine))
    revision = machine.store.revision
    last = acquire("w", "l0", owner=b"o%d" % (parties - 1))
    refused = apply(machine, last)
    assert refused.reason is Reason.DEADLOCK
    assert refused.message.count("waits for lock") == parties
    assert machine.store.revision == revision
    assert machine.store.acquisition(b"w") is None
    assert apply(other, last) == refused
    apply(machine, free(f"h{parties - 1}"))
    waiting = [f"w{n}" for n in range(parties - 1)]
    assert standings(machine, waiting) == "q" * (parties - 2) + "g"


def test_the_message_names_the_cycle(machine):
    apply(machine, acquire("1", "x", owner=b"a"), acquire("2", "y", owner=b"b"))
    apply(machine, acquire("3", "y"), acquire("4", "y", owner=b"a"))
    assert apply(machine, acquire("5", "x", owner=b"b")) == Refused(
        Reason.DEADLOCK,
        "'b' waits for lock 'x' held by 'a'; 'a' waits for lock 'y' held by 'b'",
    )


def test_the_message_names_the_first_steps_of_a_long_cycle(machine):
    chain(machine, 20)
    refused = apply(machine, acquire("w", "l0", owner=b"o19"))
    assert refused.message.count("waits for lock") == 16
    assert refused.message.endswith("; 4 more, back to 'o19'")


def test_a_blocking_lock_request_is_visited_once(machine):
    apply(machine, acquire("1", "m", owner=b"a"))
    apply(machine, acquire("2", "x", "y", owner=b"b"), acquire("3", "z", owner=b"b"))
    assert (
        apply(machine, acquire("4", "x", "y", "z", owner=b"a")).standing is LockRequestState.QUEUED
    )
    assert apply(machine, acquire("5", "m", owner=b"b")).reason is Reason.DEADLOCK


def test_two_tasks_on_one_lease_do_not_deadlock_with_themselves(machine):
    apply(machine, acquire("1", "x", owner=b"a"), acquire("2", "y", owner=b"b"))
    assert apply(machine, acquire("3", "x", owner=b"b")).standing is LockRequestState.QUEUED


def test_a_deadlock_is_found_across_several_leases(machine):
    apply(machine, acquire("1", "x", owner=b"a", ttl_ms=5_000))
    apply(machine, acquire("2", "y", owner=b"b", ttl_ms=5_000))
    apply(machine, acquire("3", "y", owner=b"a", ttl_ms=5_000))
    leases = machine.store.leases.granted_count
    assert apply(machine, acquire("4", "x", owner=b"b", ttl_ms=5_000)).reason is Reason.DEADLOCK
    assert machine.store.leases.granted_count == leases


def test_a_reader_waits_for_the_writer_ahead_of_it(machine):
    apply(machine, acquire("1", "x", mode=SHARED), acquire("2", "y", owner=b"b"))
    apply(machine, acquire("3", "x", owner=b"a"), acquire("4", "z", owner=b"a"))
    apply(machine, acquire("5", "y", owner=b"a"))
    refused = apply(machine, acquire("6", "x", mode=SHARED, owner=b"b"))
    assert refused == Refused(
        Reason.DEADLOCK,
        "'b' waits for lock 'x' behind 'a'; 'a' waits for lock 'y' held by 'b'",
    )


def test_a_reader_does_not_wait_for_the_readers_ahead_of_it(machine):
    apply(machine, acquire("1", "x"), acquire("2", "y", owner=b"b"))
    apply(machine, acquire("3", "x", mode=SHARED, owner=b"a"), acquire("5", "y", owner=b"a"))
    assert (
        apply(machine, acquire("6", "x", mode=SHARED, owner=b"b")).standing
        is LockRequestState.QUEUED
    )


def test_a_cycle_is_found_through_a_lock_request_without_an_owner(machine):
    apply(machine, acquire("1", "x", owner=b"a"), acquire("2", "y", owner=b"b"))
    apply(machine, acquire("3", "x", "z"), acquire("4", "z", owner=b"b"))
    refused = apply(machine, acquire("5", "y", owner=b"a"))
    assert refused.message == (
        "'a' waits for lock 'y' held by 'b'; 'b' waits for lock 'z' behind acquisition '3';"
        " acquisition '3' waits for lock 'x' held by 'a'"
    )


def test_a_counted_lock_with_several_holders_closes_no_cycle(machine):
    apply(machine, *(acquire(k, "x", mode=COUNTED, capacity=2, owner=k.encode()) for k in "ab"))
    apply(machine, acquire("c", "y", owner=b"c"), acquire("d", "y", owner=b"a"))
    queued = apply(machine, acquire("e", "x", mode=COUNTED, capacity=2, owner=b"c"))
    assert queued.standing is LockRequestState.QUEUED


def test_a_single_permit_is_like_an_exclusive_lock(machine):
    apply(machine, acquire("a", "x", mode=COUNTED, owner=b"a"), acquire("c", "y", owner=b"c"))
    apply(machine, acquire("d", "y", owner=b"a"))
    assert apply(machine, acquire("e", "x", mode=COUNTED, owner=b"c")).reason is Reason.DEADLOCK


def test_a_try_never_waits_and_is_never_a_deadlock(machine):
    chain(machine, 2)
    assert (
        apply(machine, acquire("w", "l0", owner=b"o1", wait_ms=0)).standing
        is LockRequestState.ENDED
    )


def test_an_ended_wait_closes_no_cycle(machine):
    chain(machine, 2)
    apply(machine, free("w0"))
    assert apply(machine, acquire("w", "l0", owner=b"o1")).standing is LockRequestState.QUEUED


def test_the_search_is_bounded_and_refuses_beyond():
    machine = with_lease(bootstrapped(deadlock_steps=5))
    chain(machine, 4)
    refused = apply(machine, acquire("w", "l0", owner=b"o3", lease_id=LEASE))
    assert refused.reason is Reason.OVERLOAD
    assert "deadlock_steps, 5" in refused.message
    assert apply(machine, acquire("v", "l0", owner=b"new")).standing is LockRequestState.QUEUED


def test_a_queue_is_searched_once_however_long_it_is():
    machine = with_lease(bootstrapped(deadlock_steps=700))
    apply(machine, acquire("h", "x", owner=b"h"), acquire("i", "i", owner=b"me"))
    apply(machine, *(acquire(f"{n}", "x", owner=b"%d" % n) for n in range(300)))
    assert apply(machine, acquire("w", "x", owner=b"me")).standing is LockRequestState.QUEUED


@pytest.mark.parametrize("waiters", [100, 1_000])
def test_a_longer_queue_costs_no_more_where_nobody_waits_for_the_owner(
    machine, monkeypatch, waiters
):
    """Each waiter holds a lock of its own besides."""
    for number in range(waiters):
        owner = b"%d" % number
        apply(machine, acquire(f"h{number}", f"own{number}", owner=owner, **OWN_LEASE))
        apply(machine, acquire(f"w{number}", "l", owner=owner, **OWN_LEASE))
    apply(machine, acquire("h", "own", owner=b"o"))
    looks = []
    live = LockRequests.live
    monkeypatch.setattr(
        LockRequests, "live", lambda self, place_id: looks.append(place_id) or live(self, place_id)
    )
    assert apply(machine, acquire("w", "l", owner=b"o")).standing is LockRequestState.QUEUED
    assert len(looks) < 10


@pytest.mark.tier("slow")
@pytest.mark.parametrize(("steps", "ownerless"), [(10, 0), (40, 0), (20_000, 0), (20_000, 1)])
def test_the_result_equals_that_of_an_exhaustive_search(monkeypatch, steps, ownerless):
    """Random waits of a few owners for a few locks; the bound on steps is part of the answer."""
    answers = Counter()

    def both(places, record, limits, version):
        searches = []
        with monkeypatch.context() as patched:
            patched.setattr(
                deadlocks, "search_deadlock", lambda *given: searches.append(1) or search(*given)
            )
            answer = deadlocks.refuse_deadlock(places, record, limits, version)
        if record.owner and places.owner_count(record.owner):
            assert answer == search(places, record, limits)
            answers[answer and answer.reason, bool(searches)] += 1
        return answer

    search = deadlocks.search_deadlock
    monkeypatch.setattr(lock_queues, "refuse_deadlock", both)
    random = Random(steps)
    for _ in range(40):
        machine = with_lease(at_first_version(deadlock_steps=steps))
        for number in range(60):
            if random.random() < 0.3:
                apply(machine, free(f"{random.randrange(number + 1)}"))
            mode = random.choice([EXCLUSIVE, EXCLUSIVE, SHARED])
            names = random.sample("abcdef", 1 if mode == SHARED else random.choice([1, 1, 2]))
            owner = b"" if number % 4 < ownerless else b"%d" % random.randrange(8)
            apply(machine, acquire(f"{number}", *sorted(names), mode=mode, owner=owner))
    assert min(answers[None, False], answers[None, True], answers[Reason.DEADLOCK, True]) > 5
    assert steps > 10 or answers[Reason.OVERLOAD, True] > 5


def test_an_owner_of_many_locks_is_found_by_the_search(machine):
    """To look at all its queues would cost more than the search."""
    apply(machine, *(acquire(f"h{number}", f"l{number}", owner=b"o") for number in range(300)))
    apply(machine, acquire("x", "x", owner=b"p"))
    assert apply(machine, acquire("w", "x", owner=b"o")).standing is LockRequestState.QUEUED
    assert apply(machine, acquire("y", "l19", owner=b"p")).reason is Reason.DEADLOCK


@pytest.mark.parametrize("version", [9, 10])
@pytest.mark.parametrize(("held", "awaited"), [(1, 0), (20, 0), (1, 3)])
def test_a_queue_that_is_too_long_to_search_can_be_joined_from_version_10(version, held, awaited):
    """The newcomer holds other locks, for which other owners may wait."""
    machine = with_lease(upgraded(version, deadlock_steps=50))
    apply(machine, *(acquire(f"w{n}", "stock", owner=b"%d" % n) for n in range(60)))
    apply(machine, *(acquire(f"h{n}", f"own{n}", owner=b"me") for n in range(held)))
    apply(machine, *(acquire(f"a{n}", "own0", owner=b"other%d" % n) for n in range(awaited)))
    result = apply(machine, acquire("w", "stock", owner=b"me"))
    if version == 9:
        assert result.reason is Reason.OVERLOAD
    else:
        assert result.standing is LockRequestState.QUEUED
