"""How places of locks end, and who gets the locks then."""

import pytest

from kvraft.core.format.commands import (
    Attach,
    Confirm,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Put,
)
from kvraft.core.format.limits import REVISION_LEAP
from kvraft.core.format.results import (
    AttachResult,
    Ending,
    LockRequestState,
    ReleaseResult,
    RevokeResult,
)
from kvraft.core.tables.history import Cause
from tests.support.core.locks import (
    ATTACH_MS,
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
from tests.support.core.locks import with_lease as with_long_lease
from tests.support.core.states import (
    apply,
    at_first_version,
    bootstrapped,
    encoding,
    last_entry,
    loaded,
)


@pytest.fixture
def machine():
    return with_long_lease(bootstrapped())


def ending(machine, key):
    return machine.store.acquisition(key.encode()).ending


# -- waiting


def test_a_waiter_leaves_when_its_time_is_up(machine):
    apply(machine, acquire("a", "x"), acquire("b", "x", wait_ms=3_000), acquire("c", "x"), at=0)
    apply(machine, Confirm(b"a"))
    apply(machine, at=2_999)
    assert standings(machine, "abc") == "gqq"
    revision = machine.store.revision
    apply(machine, at=3_000)
    assert ending(machine, "b") is Ending.TIMED_OUT
    assert (machine.store.revision, standings(machine, "ac")) == (revision + 1, "gq")


def test_a_waiter_without_signs_of_life_leaves(machine):
    apply(machine, acquire("a", "x"), acquire("b", "x"), Confirm(b"a"), at=0)
    assert machine.store.next_deadline_ms() == ATTACH_MS
    apply(machine, at=ATTACH_MS)
    assert ending(machine, "b") is Ending.UNATTENDED


def test_a_waiter_with_signs_of_life_stays(machine):
    apply(machine, acquire("a", "x"), *(acquire(key, "x") for key in "bcde"), Confirm(b"a"), at=0)
    revision = machine.store.revision
    apply(machine, Attach((2, 3, 77)), at=ATTACH_MS - 1)
    assert apply(machine, Attach((2, 3, 77))) == AttachResult(2)
    apply(machine, acquire("d", "x"), Confirm(b"e"))
    assert machine.store.revision == revision
    apply(machine, at=2 * ATTACH_MS - 2)
    assert standings(machine, "bcde") == "qqqq"
    apply(machine, at=2 * ATTACH_MS - 1)
    assert standings(machine, "bcde") == "eeee"


def test_the_time_limit_of_a_waiter_is_not_extended_by_signs_of_life(machine):
    apply(machine, acquire("a", "x"), acquire("b", "x", wait_ms=ATTACH_MS + 1), Confirm(b"a"), at=0)
    apply(machine, Attach((2,)), at=9_000)
    apply(machine, at=ATTACH_MS + 1)
    assert ending(machine, "b") is Ending.TIMED_OUT


# -- confirming


def test_an_unconfirmed_grant_passes_to_the_next_waiter(machine):
    apply(machine, acquire("a", "x"), acquire("b", "x"), at=0)
    apply(machine, Attach((2,)), at=5_000)
    apply(machine, Attach((1,)), at=6_000)
    revision = machine.store.revision
    apply(machine, at=ATTACH_MS)
    assert changed(machine) == [("ENDED", "a", (1,), "UNATTENDED"), ("GRANTED", "b", (2,), None)]
    assert machine.store.revision == revision + 1
    assert machine.store.next_deadline_ms() == 2 * ATTACH_MS, "and this one has its own time"


def test_a_confirmed_grant_stays_as_long_as_its_lease(machine):
    apply(machine, acquire("a", "x", wait_ms=5_000), at=0)
    confirmed = apply(machine, Confirm(b"a"), at=ATTACH_MS - 1)
    assert confirmed == machine.store.acquisition(b"a")
    assert confirmed.standing is LockRequestState.GRANTED
    apply(machine, at=80_000_000)
    assert standings(machine, "a") == "g"
    assert machine.store.next_deadline_ms() == 86_400_000


# -- leases


def test_an_expired_lease_hands_its_locks_over_in_the_same_revision(machine):
    apply(machine, LeaseGrant(1_000, lease_id=5), Put(b"k", b"", lease_id=5), at=0)
    apply(machine, acquire("a", "x", lease_id=5), acquire("b", "x"), acquire("c", "y", lease_id=5))
    revision = machine.store.revision
    apply(machine, at=1_000)
    assert changed(machine) == [
        ("ENDED", "a", (1,), "LEASE_EXPIRED"),
        ("ENDED", "c", (2,), "LEASE_EXPIRED"),
        ("GRANTED", "b", (3,), None),
    ]
    assert (machine.store.revision, len(machine.store.keys)) == (revision + 1, 0)
    assert {change.revision for change in last_entry(machine).lock_changes} == {
        machine.store.revision
    }
    assert [event.cause for event in last_entry(machine).changes[0].events] == [Cause.EXPIRED]


def test_a_revoked_lease_ends_its_lock_requests(machine):
    apply(machine, LeaseGrant(1_000, lease_id=5))
    apply(machine, acquire("a", "x", lease_id=5), acquire("b", "x"))
    assert apply(machine, LeaseRevoke(5)) == RevokeResult(5, 0)
    assert (ending(machine, "a"), standings(machine, "b")) == (Ending.LEASE_REVOKED, "g")


def test_a_lock_request_that_ends_in_an_entry_gets_no_lock_in_it(machine):
    apply(machine, *(LeaseGrant(1_000, lease_id=number) for number in (5, 6)), at=0)
    apply(machine, acquire("a", "x", lease_id=5), acquire("b", "x", lease_id=6))
    apply(machine, acquire("c", "x", wait_ms=1_000), acquire("d", "x"))
    apply(machine, at=1_000)
    assert changed(machine) == [
        ("ENDED", "a", (1,), "LEASE_EXPIRED"),
        ("ENDED", "b", (), "LEASE_EXPIRED"),
        ("ENDED", "c", (), "TIMED_OUT"),
        ("GRANTED", "d", (2,), None),
    ]
    assert [change.revision for change in last_entry(machine).lock_changes] == [
        machine.store.revision - 2,
        machine.store.revision - 1,
        machine.store.revision,
        machine.store.revision,
    ]


def test_lock_requests_end_by_deadline_then_id_and_the_rest_in_the_next_entry():
    machine = with_long_lease(bootstrapped(expiries_per_entry=2))
    apply(machine, acquire("a", "x"), Confirm(b"a"), at=0)
    apply(
        machine,
        acquire("b", "x", wait_ms=9),
        acquire("c", "x", wait_ms=8),
        acquire("d", "x", wait_ms=8),
    )
    apply(machine, at=9)
    assert [change[1] for change in changed(machine)] == ["c", "d"]
    assert machine.store.next_deadline_ms() == 9
    apply(machine)
    assert [change[1] for change in changed(machine)] == ["b"]


def test_an_expired_waiter_gets_no_lock_from_other_endings():
    machine = with_long_lease(bootstrapped(expiries_per_entry=1))
    apply(machine, acquire("a", "x"), Confirm(b"a"), at=0)
    apply(machine, acquire("b", "x", wait_ms=8), acquire("c", "x", wait_ms=9), acquire("d", "x"))
    apply(machine, free("a"), at=9)
    assert standings(machine, "bcd") == "eqq"
    again = loaded(encoding(machine))
    for each in (machine, again):
        assert each.store.next_deadline_ms() == 9
        apply(each)
        assert standings(each, "bcd") == "eeg"
        assert ending(each, "c") is Ending.TIMED_OUT


def test_leases_with_many_locks_share_the_bound_of_an_entry():
    machine = bootstrapped(touched_entries=3)
    apply(machine, *(LeaseGrant(1_000, lease_id=number) for number in (5, 6)), at=0)
    apply(machine, acquire("a", "u", "v", lease_id=5), acquire("b", "w", "x", lease_id=6))
    apply(machine, at=1_000)
    assert [change[1] for change in changed(machine)] == ["a"]
    apply(machine)
    assert [change[1] for change in changed(machine)] == ["b"]


def test_a_lock_request_with_many_keys_on_its_lease_waits_for_an_entry_of_its_own():
    machine = with_long_lease(bootstrapped(touched_entries=8))
    apply(machine, acquire("a", "x"), Confirm(b"a"), at=0)
    apply(machine, acquire("b", "x", wait_ms=8), acquire("c", "x", ttl_ms=9_000, wait_ms=9))
    lease_id = machine.store.acquisition(b"c").lease_id
    apply(machine, *(Put(b"%d" % number, b"", lease_id=lease_id) for number in range(7)))
    apply(machine, at=9)
    assert [change[1] for change in changed(machine)] == ["b"]
    apply(machine)
    assert [change[1] for change in changed(machine)] == ["c"]
    assert machine.store.keys.entry(b"0") is None


def test_a_lock_request_that_expires_with_its_lease_ends_once():
    machine = with_long_lease(bootstrapped())
    apply(machine, LeaseGrant(1_000, lease_id=5), acquire("a", "x"), Confirm(b"a"), at=0)
    apply(machine, acquire("b", "x", lease_id=5, wait_ms=1_000))
    apply(machine, at=1_000)
    assert changed(machine) == [("ENDED", "b", (), "LEASE_EXPIRED")]


# -- leases of their own


def test_an_acquisitions_own_lease_is_granted_with_it(machine):
    revision = machine.store.revision
    granted = apply(machine, acquire("a", "x", ttl_ms=5_000), at=0)
    assert machine.store.describe_lease(granted.lease_id).ttl_ms == 5_000
    assert machine.store.revision == revision + 1


@pytest.mark.parametrize(
    ("at", "how"),
    [(None, [free("b")]), (1_000, []), (ATTACH_MS, [])],
    ids=["cancelled", "timed out", "unattended"],
)
def test_its_own_lease_ends_when_it_leaves_the_queue(machine, at, how):
    apply(machine, acquire("a", "x"), Confirm(b"a"), at=0)
    wait_ms = 1_000 if at == 1_000 else None
    queued = apply(machine, acquire("b", "x", ttl_ms=50_000, wait_ms=wait_ms))
    apply(machine, Put(b"k", b"", lease_id=queued.lease_id))
    revision = machine.store.revision
    apply(machine, *how, at=at)
    assert machine.store.describe_lease(queued.lease_id) is None
    assert (machine.store.revision, len(machine.store.keys)) == (revision + 1, 0)
    assert standings(machine, "b") == "e"


def test_its_own_lease_ends_when_the_grant_is_taken_back(machine):
    granted = apply(machine, acquire("a", "x", ttl_ms=50_000), at=0)
    apply(machine, acquire("b", "y", lease_id=granted.lease_id), Confirm(b"b"))
    apply(machine, at=ATTACH_MS)
    assert machine.store.describe_lease(granted.lease_id) is None
    assert ending(machine, "a") is Ending.UNATTENDED
    assert ending(machine, "b") is Ending.LEASE_EXPIRED


def test_the_own_lease_of_a_released_lock_request_stays_unless_requested(machine):
    granted = apply(machine, acquire("a", "x", ttl_ms=50_000), acquire("b", "y", ttl_ms=50_000))
    apply(machine, Put(b"k", b"", lease_id=granted[1].lease_id))
    revision = machine.store.revision
    apply(machine, free("a"), free("b", end_lease=True))
    assert machine.store.describe_lease(granted[0].lease_id) is not None
    assert machine.store.describe_lease(granted[1].lease_id) is None
    assert (machine.store.revision, len(machine.store.keys)) == (revision + 2, 0)
    assert [event.cause for event in last_entry(machine).changes[0].events] == [Cause.REVOKED]


def test_release_can_end_the_lease_with_all_that_hangs_on_it(machine):
    apply(machine, LeaseGrant(1_000, lease_id=5))
    apply(machine, acquire("a", "x", lease_id=5), acquire("b", "y", lease_id=5), acquire("c", "y"))
    revision = machine.store.revision
    assert apply(machine, free("a", end_lease=True)) == ReleaseResult(True)
    assert [ending(machine, key) for key in "ab"] == [Ending.RELEASED, Ending.LEASE_REVOKED]
    assert (machine.store.revision, standings(machine, "c")) == (revision + 1, "g")


def test_renewing_its_own_lease_confirms_a_lock_request(machine):
    apply(machine, acquire("a", "x"), Confirm(b"a"), at=0)
    queued = apply(machine, acquire("b", "x", ttl_ms=50_000))
    apply(machine, LeaseKeepAlive(queued.lease_id), at=9_000)
    apply(machine, at=18_999)
    assert standings(machine, "b") == "q"
    apply(machine, free("a"))
    apply(machine, LeaseKeepAlive(queued.lease_id))
    apply(machine, at=50_000)
    assert standings(machine, "b") == "g"


def test_renewing_another_lease_confirms_nothing(machine):
    apply(machine, acquire("a", "x"), at=0)
    apply(machine, LeaseKeepAlive(LEASE))
    apply(machine, at=ATTACH_MS)
    assert ending(machine, "a") is Ending.UNATTENDED


# -- all of it, elsewhere


def test_a_reloaded_state_behaves_the_same(machine):
    apply(machine, *(acquire(key, "x", mode=SHARED) for key in "ab"), at=5)
    apply(machine, acquire("c", "x", "y", owner=b"o"), acquire("d", "y", ttl_ms=5_000, wait_ms=100))
    apply(machine, acquire("e", "z"), free("e"), acquire("f", "y"))
    other = loaded(encoding(machine))
    for step in ([free("a")], [free("b")], [free("d")], [free("c"), acquire("g", "y")]):
        assert apply(other, *step, at=90) == apply(machine, *step, at=90)
        assert last_entry(other).lock_changes == last_entry(machine).lock_changes
        assert encoding(other) == encoding(machine)
    assert apply(other, at=20_000) == apply(machine, at=20_000)
    assert last_entry(other).lock_changes == last_entry(machine).lock_changes


def test_grants_that_are_left_over_are_made_by_a_loaded_state_too():
    machine = with_long_lease(bootstrapped(grants_per_entry=2))
    apply(machine, LeaseGrant(1_000, lease_id=5), acquire("w", "b", "c", "d", lease_id=5), at=0)
    apply(machine, *(acquire(f"{name}{n}", name) for name in "dcb" for n in (1, 2)))
    apply(machine, acquire("z", "a", "e"), acquire("y", "a"), acquire("x", "e"))
    apply(machine, LeaseRevoke(5))
    other = loaded(encoding(machine))
    assert (
        other.store.next_deadline_ms()
        == machine.store.next_deadline_ms()
        == machine.store.cluster_time_ms
    )
    while machine.store.next_deadline_ms() == machine.store.cluster_time_ms:
        apply(machine)
        apply(other)
        assert last_entry(other).lock_changes == last_entry(machine).lock_changes
    assert other.store.next_deadline_ms() == machine.store.next_deadline_ms()
    assert tokens(machine, "d") != ()


def test_postponed_grants_have_the_same_order_on_every_node():
    machine = with_long_lease(bootstrapped(grants_per_entry=1))
    apply(machine, LeaseGrant(1_000, lease_id=5), acquire("h", "0", "b", "c", lease_id=5))
    apply(machine, acquire("e", "0"), acquire("q", "b"), acquire("p", "a", "c"), LeaseRevoke(5))
    assert standings(machine, "eqp") == "gqq"
    other = loaded(encoding(machine))
    for node in (machine, other):
        apply(node)
        assert standings(node, "eqp") == "gqg", "by the first name of each place"


def test_a_restored_cluster_has_no_lock_requests_and_higher_tokens():
    machine = with_lease(at_first_version())
    apply(
        machine,
        acquire("a", "x", ttl_ms=5_000),
        acquire("b", "x"),
        acquire("e", "z"),
        free("e"),
        at=0,
    )
    revived = machine.successor(index=1, leap=REVISION_LEAP)
    assert (len(revived.store.locks), revived.store.leases.granted_count) == (0, 2)
    assert revived.store.acquisition(b"a") is None
    assert ending(revived, "e") is Ending.RELEASED
    apply(revived, acquire("c", "x"))
    assert fence(revived, "x").token == 3 + REVISION_LEAP
    assert revived.store.acquisition(b"c").place == 4 + REVISION_LEAP


@pytest.mark.parametrize(("wait_ms", "kept_ms"), [(0, 60_000), (1, 600_000)])
def test_a_failed_try_is_forgotten_sooner_than_a_wait(machine, wait_ms, kept_ms):
    """There may be thousands of tries a second, whose callers know the result."""
    apply(machine, acquire("a", "x"), acquire("b", "x", wait_ms=wait_ms))
    apply(machine, Confirm(b"a"), at=wait_ms)
    apply(machine, at=wait_ms + kept_ms - 1)
    assert ending(machine, "b") is Ending.TIMED_OUT
    apply(machine, at=wait_ms + kept_ms)
    assert machine.store.acquisition(b"b") is None
