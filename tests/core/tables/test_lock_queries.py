"""What a node reads from the state about locks."""

from kvraft.core.format.commands import Confirm, Fence, LeaseGrant, LeaseRevoke, Put, Release
from kvraft.core.format.results import ReleaseResult
from tests.support.core.locks import LEASE, acquire, free, standings, with_lease
from tests.support.core.states import apply, bootstrapped


def test_it_is_known_whether_an_acquisition_would_wait(machine):
    apply(machine, acquire("a", "x"), acquire("b", "x"), acquire("gone", "y"), free("gone"))
    asked = {"a": "x", "b": "x", "gone": "x", "new": "x", "other": "y"}
    waiting = [key for key, name in asked.items() if machine.store.would_wait(acquire(key, name))]
    assert waiting == ["b", "new"]


def test_it_is_known_whether_an_owner_has_any_lock_request(machine):
    apply(machine, acquire("a", "x", owner=b"o"), acquire("b", "x", owner=b"p"))
    assert [bool(machine.store.locks.of_owner(owner)) for owner in (b"o", b"p", b"q")] == [
        True,
        True,
        False,
    ]


def test_the_cost_of_ending_a_lease_with_its_locks_is_known(machine):
    apply(machine, acquire("a", "x", "y"), acquire("b", "z"), Put(b"k", b"", lease_id=LEASE))
    held = [free("a"), Release(fence=Fence(b"z", 3)), free("none"), Release(fence=Fence(b"z", 9))]
    assert [machine.store.lease_extent(release) for release in held] == [4, 4, 0, 0]
    ends = [LeaseRevoke(LEASE), LeaseRevoke(LEASE + 1)]
    assert [machine.store.lease_extent(revoke) for revoke in ends] == [4, 0]


def test_keys_bytes_leases_and_lock_requests_are_counted(machine):
    apply(machine, acquire("a", "x"), acquire("b", "x"), Put(b"k", b"value", lease_id=LEASE))
    amounts = machine.store.amounts()
    assert (amounts.keys, amounts.state_bytes, amounts.leases, amounts.lock_requests) == (
        1,
        6,
        1,
        2,
    )


def test_a_confirmed_grant_does_not_end_with_its_stream(machine):
    broken = [free(key, unless_confirmed=True) for key in "ab"]
    apply(machine, acquire("a", "x"), Confirm(b"a"), acquire("b", "y"), *broken)
    assert standings(machine, "ab") == "ge"


def test_a_release_of_nothing_changes_nothing(machine):
    """A service refuses it; whatever stands in the log must not raise."""
    assert apply(machine, Release()) == ReleaseResult(False)


def test_the_blocking_owners_of_a_lock_are_found(machine):
    apply(machine, acquire("1", "x", owner=b"a"), acquire("2", "y", owner=b"b"), acquire("3", "z"))
    assert machine.store.locks.wait_chain(b"x") == machine.store.locks.wait_chain(b"none") == []
    apply(machine, acquire("4", "x", owner=b"c"), acquire("5", "y", owner=b"a"))
    assert machine.store.locks.wait_chain(b"x") == ["c", "a", "b"]
    apply(machine, acquire("6", "z", owner=b"b"))
    assert machine.store.locks.wait_chain(b"x") == ["c", "a", "b", "place 3"]


def test_a_waiter_blocks_the_ones_after_it(machine):
    apply(machine, acquire("1", "x", owner=b"a"), acquire("2", "x", "y", owner=b"b"))
    apply(machine, acquire("3", "z", owner=b"c"), acquire("4", "y", owner=b"c"), acquire("5", "z"))
    assert machine.store.locks.wait_chain(b"z") == ["place 5", "c", "b", "a"]


def test_a_waiter_that_can_be_granted_is_not_blocked():
    machine = with_lease(bootstrapped(grants_per_entry=1))
    apply(machine, acquire("a", "x", "y"), LeaseGrant(1_000, lease_id=5), at=0)
    apply(machine, acquire("b", "x"), acquire("c", "y", lease_id=5))
    apply(machine, free("a"))
    assert standings(machine, "bc") == "gq"
    assert machine.store.locks.wait_chain(b"y") == ["place 3"]
    apply(machine, at=1_000)  # c could be granted to, and ends
    assert (standings(machine, "c"), machine._locks.next_token) == ("e", 4)
