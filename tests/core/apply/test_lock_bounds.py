"""The work of locks in one entry is limited, even in the worst allowed case."""

from collections import Counter

import pytest

from kvraft.core.format.commands import Confirm, LeaseGrant, LeaseRevoke, Reason
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.tables import keyspace
from kvraft.core.tables.keyspace import Table
from tests.support.core.locks import SHARED, acquire, free, standings, tokens, with_lease
from tests.support.core.states import apply, bootstrapped, last_entry

pytestmark = pytest.mark.tier("slow")

LIMITS = ApplyLimits()


@pytest.fixture
def touched(monkeypatch):
    """Counts what tables are asked to read, write and remove."""
    counter = Counter()

    def counted(name):
        plain = getattr(Table, name)

        def method(self, *arguments):
            counter[name] += 1
            return plain(self, *arguments)

        monkeypatch.setattr(Table, name, method)

    class Records(keyspace._Records):
        def get(self, *arguments):
            counter["get"] += 1
            return super().get(*arguments)

    monkeypatch.setattr(keyspace, "_Records", Records)  # a table's `get` is that of its records
    for name in ("put", "remove"):
        counted(name)
    return counter


def crowd(machine, count, *names, lease_ids=range(1, 11), **how):
    """Let so many wait for (or hold) locks, each with the lease whose turn it is."""
    per_lease = count // len(lease_ids)
    for lease_id in lease_ids:
        first = (lease_id - lease_ids[0]) * per_lease
        for start in range(first, first + per_lease, 250):
            apply(
                machine,
                *(
                    acquire(f"w{n}", *names, lease_id=lease_id, owner=b"%d" % n, **how)
                    for n in range(start, min(start + 250, first + per_lease))
                ),
            )


def many_leases(count=11):
    machine = bootstrapped()
    apply(machine, *(LeaseGrant(86_400_000) for _ in range(count)), at=0)
    return machine


def test_a_change_in_a_full_queue_only_checks_its_first_waiter(touched):
    machine = many_leases()
    apply(machine, acquire("h", "x", lease_id=11), Confirm(b"h"))
    crowd(machine, LIMITS.waiters_per_lock, "x")
    assert machine.store.locks.describe(b"x", 1).waiter_count == LIMITS.waiters_per_lock
    touched.clear()
    apply(machine, free("h"))
    assert touched.total() < 20
    assert len(tokens(machine, "x")) == 1
    touched.clear()
    apply(machine, free("w9000"), acquire("z", "x", lease_id=11, owner=b"z"))
    assert touched.total() < 20
    touched.clear()
    apply(machine, at=LIMITS.attach_ms)
    assert len(last_entry(machine).lock_changes) <= 2 * LIMITS.expiries_per_entry
    assert touched.total() < 10 * LIMITS.expiries_per_entry


def test_the_waiter_behind_a_full_queue_is_refused():
    machine = many_leases()
    apply(machine, acquire("h", "x", lease_id=11), Confirm(b"h"))
    crowd(machine, LIMITS.waiters_per_lock, "x")
    revision = machine.store.revision

    refused = apply(machine, acquire("one more", "x", lease_id=11))

    assert refused.reason is Reason.TOO_MANY_WAITERS
    assert "10000 wait for lock 'x', the limit waiters_per_lock is 10000" in refused.message
    assert machine.store.revision == revision
    assert machine.store.locks.describe(b"x", 1).waiter_count == 10_000


def test_a_search_for_a_cycle_in_a_full_queue_is_bounded(touched):
    machine = many_leases()
    apply(machine, acquire("h", "x", lease_id=11), acquire("m", "m", lease_id=11, owner=b"me"))
    crowd(machine, LIMITS.waiters_per_lock - 10, "x")
    touched.clear()
    apply(machine, acquire("z", "x", lease_id=11, owner=b"me"))
    assert standings(machine, "z") == "q"
    assert touched["get"] < LIMITS.deadlock_steps


def test_a_release_admits_a_thousand_readers_and_no_more_in_one_entry(touched):
    machine = many_leases()
    apply(machine, acquire("h", "x", lease_id=11))
    crowd(machine, 2_000, "x", mode=SHARED)
    touched.clear()
    apply(machine, free("h"))
    assert len(last_entry(machine).lock_changes) == 1 + LIMITS.grants_per_entry
    assert touched["put"] == 1 + LIMITS.grants_per_entry


def test_a_lease_with_a_thousand_locks_ends_and_hands_over_each_once(touched):
    machine = many_leases()
    for start in range(0, LIMITS.locks_per_lease, 250):
        numbers = range(start, start + 250)
        apply(machine, *(acquire(f"h{n}", f"l{n}", lease_id=1) for n in numbers))
        apply(machine, *(acquire(f"w{n}", f"l{n}", lease_id=2) for n in numbers))
    touched.clear()
    apply(machine, LeaseRevoke(1))
    assert len(last_entry(machine).lock_changes) == 2 * LIMITS.locks_per_lease
    assert touched["put"] == touched["remove"] - 1 + LIMITS.locks_per_lease


def test_leases_with_many_lock_requests_share_the_bound_of_an_entry():
    machine = bootstrapped()
    apply(machine, *(LeaseGrant(1_000) for _ in range(100)), at=0)
    for lease_id in range(1, 101):
        names = (f"{lease_id}.{n}" for n in range(50))
        apply(machine, *(acquire(name, name, lease_id=lease_id) for name in names))
    apply(machine, at=1_000)
    assert len(last_entry(machine).lock_changes) == 2_000, "each counts for five of touched_entries"
    apply(machine)
    apply(machine)
    assert (len(machine.store.locks), machine.store.leases.granted_count) == (0, 0)


def test_grants_of_many_locks_at_once_share_the_bound_of_an_entry():
    machine = with_lease(bootstrapped(grants_per_entry=5))
    apply(machine, LeaseGrant(1_000, lease_id=5))
    apply(machine, acquire("h", *"abcdefghi", lease_id=5))
    apply(machine, acquire("1", *"abc"), acquire("2", *"def"), acquire("3", *"ghi"), LeaseRevoke(5))
    assert standings(machine, "123") == "ggq"
    apply(machine)
    assert standings(machine, "123") == "ggg"
