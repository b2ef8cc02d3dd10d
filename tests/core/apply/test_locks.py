"""Locks: who holds, who waits, in which order, and how an acquisition begins and ends."""

import pytest

from kvraft.core.format.commands import (
    Confirm,
    Fence,
    KeyRequestId,
    LeaseGrant,
    Put,
    Reason,
    Release,
    Request,
)
from kvraft.core.format.results import (
    AcquireResult,
    Ending,
    LockDescription,
    LockRequestDescription,
    LockRequestState,
    Refused,
    ReleaseResult,
    Replayed,
)
from tests.support.core.locks import (
    COUNTED,
    EXCLUSIVE,
    LEASE,
    SHARED,
    acquire,
    changed,
    fence,
    free,
    standings,
    tokens,
    with_lease,
)
from tests.support.core.states import apply, bootstrapped, last_entry


def test_a_free_lock_is_granted_at_once_with_a_token(machine):
    revision = machine.store.revision
    granted = apply(machine, acquire("a", "x"), at=40)
    assert granted == AcquireResult(1, LockRequestState.GRANTED, LEASE, (Fence(b"x", 1),))
    assert machine.store.revision == revision + 1
    assert changed(machine) == [("GRANTED", "a", (1,), None)]
    assert last_entry(machine).lock_changes[0].revision == machine.store.revision
    assert machine.store.locks.holds(b"x", 1)
    assert not machine.store.locks.holds(b"x", 2)


def test_waiters_are_served_first_in_first_out_in_the_revision_of_the_release(machine):
    apply(machine, *(acquire(key, "x") for key in "abcd"))
    assert standings(machine, "abcd") == "gqqq"
    revision = machine.store.revision
    assert apply(machine, free("a")) == ReleaseResult(True)
    assert changed(machine) == [("ENDED", "a", (1,), "RELEASED"), ("GRANTED", "b", (2,), None)]
    assert {change.revision for change in last_entry(machine).lock_changes} == {revision + 1}
    assert machine.store.revision == revision + 1
    apply(machine, free("c"), free("b"))
    assert standings(machine, "abcd") == "eeeg"
    assert tokens(machine, "x") == (3,)


def test_a_waiter_learns_its_position_and_its_blocker(machine):
    apply(machine, acquire("a", "x"), acquire("b", "x"), acquire("y", "y"))
    assert apply(machine, acquire("c", "x", "y")) == AcquireResult(
        4, LockRequestState.QUEUED, LEASE, position=1, holders=(1, 2)
    )
    assert machine.store.acquisition(b"b").position == 0
    assert apply(machine, acquire("d", "a", "x")).position == 2, "of all queues the longest"
    apply(machine, *(acquire(f"r{number}", "z", mode=SHARED) for number in range(20)))
    assert len(apply(machine, acquire("w", "z")).holders) == 16


def test_readers_share_the_lock_and_do_not_overtake_a_waiting_writer(machine):
    apply(machine, *(acquire(key, "x", mode=SHARED) for key in "ab"), acquire("w", "x"))
    apply(machine, *(acquire(key, "x", mode=SHARED) for key in "cd"), acquire("v", "x"))
    assert standings(machine, "abwcdv") == "ggqqqq"
    apply(machine, free("a"))
    assert standings(machine, "bwcdv") == "gqqqq"
    apply(machine, free("b"))
    assert standings(machine, "wcdv") == "gqqq"
    apply(machine, free("w"))
    assert standings(machine, "cdv") == "ggq"
    assert changed(machine)[1:] == [("GRANTED", "c", (4,), None), ("GRANTED", "d", (5,), None)]
    assert tokens(machine, "x") == (4, 5)


@pytest.mark.parametrize("arrivals", ["rrrrrw", "wwwwwr", "rw"])
def test_steady_readers_and_writers_wait_only_for_the_requests_before_them(machine, arrivals):
    """A request arrives before each release, so the lock is never free."""
    ahead = 4
    for number, kind in enumerate(arrivals * 10):
        apply(machine, acquire(str(number), "x", mode=SHARED if kind == "r" else EXCLUSIVE))
        if number >= ahead:
            oldest = str(number - ahead)
            assert standings(machine, [oldest]) == "g"
            apply(machine, free(oldest))


def test_a_reader_is_served_when_the_writer_before_it_leaves_the_queue(machine):
    apply(
        machine, acquire("a", "x", mode=SHARED), acquire("w", "x"), acquire("b", "x", mode=SHARED)
    )
    apply(machine, free("w"))
    assert standings(machine, "ab") == "gg"


def test_shared_holders_are_bounded_and_the_next_one_waits():
    machine = with_lease(bootstrapped(holders_per_lock=2))
    apply(machine, *(acquire(key, "x", mode=SHARED) for key in "abc"))
    assert standings(machine, "abc") == "ggq"
    apply(machine, free("a"))
    assert standings(machine, "bc") == "gg"


def test_a_counted_lock_has_as_many_holders_as_its_capacity(machine):
    apply(machine, *(acquire(key, "x", mode=COUNTED, capacity=2) for key in "abcd"))
    assert standings(machine, "abcd") == "ggqq"
    apply(machine, free("b"))
    assert standings(machine, "acd") == "ggq"
    assert machine.store.locks.describe(b"x", 1) == LockDescription(
        b"x",
        2,
        (LockRequestDescription(1, b"", LEASE, COUNTED, 1, 0),),
        (LockRequestDescription(4, b"", LEASE, COUNTED, 0, 0),),
        2,
        1,
    )


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ({"mode": COUNTED, "capacity": 2}, {"mode": COUNTED, "capacity": 3}),
        ({"mode": COUNTED, "capacity": 1}, {}),
        ({"mode": SHARED}, {"mode": COUNTED, "capacity": 1}),
    ],
)
def test_a_lock_in_use_has_one_kind(machine, first, second):
    apply(machine, acquire("a", "x", **first))
    assert apply(machine, acquire("b", "x", **second)).reason is Reason.LOCK_MODE
    apply(machine, free("a"))
    assert apply(machine, acquire("b", "x", **second)).standing is LockRequestState.GRANTED


def test_several_locks_are_granted_together_once_their_lock_request_heads_all_queues(machine):
    apply(machine, acquire("a", "x"), acquire("b", "y"), acquire("all", "x", "y", "z"))
    apply(machine, acquire("c", "z"))
    assert standings(machine, "c") == "q", "a lock that somebody waits for first stays free"
    apply(machine, free("a"))
    assert standings(machine, ["all", "c"]) == "qq"
    apply(machine, free("b"))
    assert changed(machine)[1] == ("GRANTED", "all", (3, 4, 5), None)
    fences = (Fence(b"x", 3), Fence(b"y", 4), Fence(b"z", 5))
    assert machine.store.acquisition(b"all").fences == fences
    apply(machine, free("all"))
    assert tokens(machine, "z") == (6,)


def test_a_lock_request_with_several_locks_does_not_overtake_on_any_of_them(machine):
    apply(
        machine,
        acquire("a", "x"),
        acquire("b", "z"),
        acquire("c", "y", "z"),
        acquire("d", "x", "y"),
    )
    apply(machine, free("a"))
    assert standings(machine, "cd") == "qq", "x and y are free, but c waits for y first"
    apply(machine, free("b"), free("c"))
    assert standings(machine, "d") == "g"


def test_a_try_is_granted_or_ends_at_once(machine):
    assert apply(machine, acquire("a", "x", wait_ms=0)).standing is LockRequestState.GRANTED
    revision, leases = machine.store.revision, machine.store.leases.granted_count
    tried = apply(machine, acquire("b", "x", wait_ms=0, ttl_ms=5_000))
    assert tried == AcquireResult(2, LockRequestState.ENDED, ending=Ending.TIMED_OUT)
    assert (machine.store.revision, machine.store.leases.granted_count) == (revision, leases)
    assert last_entry(machine).lock_changes == []
    apply(machine, free("a"))
    assert apply(machine, acquire("b", "x", wait_ms=0, ttl_ms=5_000)) == tried


def test_a_repeated_acquire_returns_the_current_state_of_its_lock_request(machine):
    granted = apply(machine, acquire("a", "x"))
    queued = apply(machine, acquire("b", "x"))
    revision = machine.store.revision
    assert apply(machine, acquire("a", "x"), acquire("b", "x")) == [granted, queued]
    assert machine.store.revision == revision
    apply(machine, free("a"))
    assert apply(machine, acquire("b", "x")).fences == (Fence(b"x", 2),)
    assert apply(machine, acquire("a", "x")) == AcquireResult(
        1, LockRequestState.ENDED, ending=Ending.RELEASED
    )


def test_a_repeated_acquire_with_its_own_lease_makes_no_second_lease(machine):
    granted = apply(machine, acquire("a", "x", ttl_ms=5_000))
    leases = machine.store.leases.granted_count
    assert apply(machine, acquire("a", "x", ttl_ms=5_000)) == granted
    assert machine.store.leases.granted_count == leases


@pytest.mark.parametrize(
    "other",
    [
        acquire("a", "y"),
        acquire("a", "x", mode=SHARED),
        acquire("a", "x", owner=b"o"),
        acquire("a", "x", lease_id=901),
        acquire("a", "x", ttl_ms=5_000),
    ],
    ids=repr,
)
def test_an_acquisition_key_is_used_for_one_acquisition(machine, other):
    apply(machine, acquire("a", "x"))
    assert apply(machine, other) == Refused(
        Reason.KEY_REUSED, "key 'a' was used for another acquisition"
    )


def test_an_ending_is_remembered_for_its_time(machine):
    apply(machine, acquire("a", "x"), acquire("b", "x"), at=0)
    apply(machine, free("b"), free("a"))
    apply(machine, at=59_999)
    assert standings(machine, "ab") == "ee"
    apply(machine, at=60_000)
    assert machine.store.acquisition(b"a") is None
    apply(machine, at=599_999)
    assert standings(machine, "b") == "e"
    apply(machine, at=600_000)
    assert machine.store.acquisition(b"b") is None


def test_a_release_that_arrives_before_its_acquire_wins(machine):
    revision = machine.store.revision
    assert apply(machine, free("a")) == ReleaseResult(False)
    assert apply(machine, acquire("a", "x")).ending is Ending.RELEASED
    assert apply(machine, free("a")) == ReleaseResult(False)
    assert (machine.store.revision, machine.store.locks.describe(b"x", 9)) == (revision, None)
    apply(machine, at=599_999)
    assert standings(machine, "a") == "e", "its acquire may be on its way for as long as any"


def test_a_release_of_what_is_not_held_changes_nothing(machine):
    apply(machine, acquire("a", "x"))
    revision = machine.store.revision
    assert apply(machine, Release(fence=Fence(b"x", 2))) == ReleaseResult(False)
    assert apply(machine, Release(fence=Fence(b"y", 1))) == ReleaseResult(False)
    assert (machine.store.revision, tokens(machine, "x")) == (revision, (1,))


def test_releasing_by_one_fence_ends_the_whole_acquisition(machine):
    apply(machine, acquire("a", "x", "y"))
    assert apply(machine, Release(fence=Fence(b"y", 2))) == ReleaseResult(True)
    assert machine.store.locks.describe(b"x", 9) is None


def test_a_release_can_carry_a_request_id_and_a_fence(machine):
    apply(machine, acquire("a", "x"))
    request = Request(free("a"), identity=KeyRequestId(b"i"), fences=(Fence(b"x", 1),))
    assert apply(machine, request) == ReleaseResult(True)
    assert apply(machine, request) == Replayed(ReleaseResult(True), machine.store.revision)


def test_a_full_memory_of_endings_refuses_new_acquisitions():
    machine = with_lease(bootstrapped(ended_places=2))
    apply(machine, acquire("a", "x"), free("a"), acquire("b", "x"), Confirm(b"b"), at=0)
    full = Refused(Reason.OVERLOAD, "2 acquisitions are remembered, the limit ended_places is 2")
    assert apply(machine, acquire("c", "y"), free("d")) == [full, full]
    assert apply(machine, free("b"), at=60_000) == ReleaseResult(True)
    assert apply(machine, acquire("c", "y")).standing is LockRequestState.GRANTED


def test_endings_are_forgotten_in_order_and_a_bounded_number_an_entry():
    machine = with_lease(bootstrapped(expiries_per_entry=1))
    apply(machine, *(acquire(key, "x", wait_ms=0) for key in "abcd"), at=0)
    apply(machine, at=600_000)
    assert [machine.store.acquisition(key) is None for key in (b"b", b"c", b"d")] == [
        True,
        False,
        False,
    ]
    apply(machine, Put(b"k", b""))
    assert machine.store.acquisition(b"d") is None, "two more for each command"


def test_an_owner_cannot_wait_for_itself(machine):
    apply(machine, acquire("a", "x", owner=b"o"), acquire("b", "x"), acquire("c", "x", owner=b"p"))
    again = apply(
        machine, acquire("d", "w", "x", owner=b"o"), acquire("e", "x", owner=b"p", wait_ms=0)
    )
    assert again == [
        Refused(Reason.ALREADY_HELD, "owner 'o' holds lock 'x' already"),
        Refused(Reason.ALREADY_HELD, "owner 'p' waits for lock 'x' already"),
    ]
    assert machine.store.acquisition(b"d") is None


def test_lock_requests_without_an_owner_belong_to_different_owners(machine):
    apply(machine, acquire("a", "x"), acquire("b", "x"))
    assert standings(machine, "ab") == "gq"


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        (acquire("a", "x", lease_id=5), Reason.LEASE_NOT_FOUND),
        (acquire("a", "x", lease_id=LEASE + 1), Reason.LEASE_FULL),
        (acquire("a", "x", ttl_ms=1), Reason.TTL_OUT_OF_RANGE),
    ],
    ids=repr,
)
def test_a_lock_request_needs_a_lease_that_can_carry_it(machine, command, reason):
    apply(machine, Put(b"k", b"", ttl_ms=5_000))
    assert apply(machine, command).reason is reason
    assert len(machine.store.locks) == 0


def test_an_acquisition_cannot_make_more_leases_than_there_may_be():
    machine = with_lease(bootstrapped(leases=1))
    assert apply(machine, acquire("a", "x", ttl_ms=5_000)).reason is Reason.TOO_MANY_LEASES


def test_a_lease_carries_so_many_locks_and_a_lock_so_many_waiters():
    machine = with_lease(bootstrapped(locks_per_lease=3, waiters_per_lock=1))
    apply(machine, acquire("a", "x", "y"))
    assert apply(machine, acquire("b", "v", "w")).message == (
        "lease 900 has 2 locks, the limit locks_per_lease is 3"
    )
    apply(machine, acquire("b", "x"), LeaseGrant(5_000, lease_id=7))
    assert apply(machine, acquire("c", "w", lease_id=LEASE)).reason is Reason.TOO_MANY_LOCKS
    full = apply(machine, acquire("c", "x", lease_id=7))
    message = "1 wait for lock 'x', the limit waiters_per_lock is 1"
    assert full == Refused(Reason.TOO_MANY_WAITERS, message)
    assert apply(machine, acquire("d", "x", lease_id=7, wait_ms=0)).ending is Ending.TIMED_OUT


def test_tokens_are_counted_over_all_locks_and_never_given_again(machine):
    apply(machine, acquire("a", "x"), acquire("b", "y", "z"), free("a"), free("b"))
    apply(machine, acquire("c", "x"))
    assert fence(machine, "x").token == 4


def test_grants_beyond_the_bound_of_an_entry_follow_in_the_next():
    machine = with_lease(bootstrapped(grants_per_entry=2))
    apply(machine, acquire("w", "x"), *(acquire(key, "x", mode=SHARED) for key in "abcde"), at=7)
    assert machine.store.next_deadline_ms() == 7 + 10_000
    apply(machine, free("w"))
    assert standings(machine, "abcde") == "ggqqq"
    assert machine.store.next_deadline_ms() == 7, "there is something to do at once"
    revision = machine.store.revision
    apply(machine)
    assert standings(machine, "abcde") == "ggggq"
    assert machine.store.revision == revision + 1
    assert {change.revision for change in last_entry(machine).lock_changes} == {
        machine.store.revision
    }
    assert apply(machine, acquire("f", "y")).standing is LockRequestState.GRANTED
    assert standings(machine, "abcde") == "ggggg"
    assert machine.store.next_deadline_ms() == 7 + 10_000
    revision = machine.store.revision
    apply(machine)
    assert machine.store.revision == revision


def test_described_lock_requests_start_with_the_oldest():
    machine = with_lease(bootstrapped())
    apply(machine, acquire("b", "x"), acquire("a", "x"))
    assert [(place.key, bool(place.tokens)) for _, place in machine.store.locks.items()] == [
        (b"b", True),
        (b"a", False),
    ]


def test_an_immediate_grant_does_not_count_towards_the_bound_of_an_entry():
    machine = with_lease(bootstrapped(grants_per_entry=1))
    apply(machine, *(acquire(f"{number}", f"l{number}") for number in range(9)))
    assert len(machine.store.locks) == 9
    assert standings(machine, (f"{number}" for number in range(9))) == "g" * 9


def test_locks_are_listed_in_the_order_of_their_names(machine):
    apply(
        machine, *(acquire(name, name) for name in ("b2", "a", "b1", "b3", "c")), acquire("w", "b1")
    )
    found, more = machine.store.locks.page(None, b"b", 2)
    assert [lock.name for lock in found] == [b"b1", b"b2"]
    assert (more, found[0].waiter_count) == (True, 1)
    found, more = machine.store.locks.page(b"b2", b"b", 2)
    assert ([lock.name for lock in found], more) == ([b"b3"], False)


def test_an_unused_lock_takes_no_memory(machine):
    apply(machine, acquire("a", "x"), acquire("b", "x"), free("b"), free("a"))
    assert machine.store.locks.describe(b"x", 9) is None
    assert machine.store.locks.page(None, b"", 9) == ([], False)
    assert len(machine.store.locks) == 0


def test_confirming_an_unknown_lock_request_says_so(machine):
    assert apply(machine, Confirm(b"a")) == Refused(
        Reason.LOCK_NOT_FOUND, "no acquisition has the key 'a'"
    )
    apply(machine, acquire("a", "x"), free("a"))
    assert apply(machine, Confirm(b"a")).ending is Ending.RELEASED
