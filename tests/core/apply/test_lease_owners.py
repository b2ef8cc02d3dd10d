"""The users of leases: their names, their quotas, and their right to renew."""

import pytest

from kvraft.core.format.access_commands import (
    RECOVERY,
    AddUser,
    ChangeRole,
    DeleteUser,
    Mode,
    SetLeaseQuota,
)
from kvraft.core.format.commands import (
    Acquire,
    Delete,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Put,
    Reason,
    Release,
    Txn,
)
from kvraft.core.format.etcd_commands import EtcdLeaseGrant
from kvraft.core.format.limits import NAMED_LEASES
from kvraft.core.format.results import AccessResult, LeaseResult, Refused
from tests.support.core.access import (
    ADA,
    ALICE,
    ALL,
    BOB,
    SHARED,
    by,
    on_prefix,
    upgrade,
    with_users,
)
from tests.support.core.states import apply, encoding, loaded

TTL_MS, LEASE = 60_000, 9
KINDS = {
    "plain": LeaseGrant(TTL_MS),
    "etcd": EtcdLeaseGrant(TTL_MS),
    "lock": Acquire(b"request", (b"s/lock",), ttl_ms=TTL_MS),
    "key": Put(b"s/key", b"", ttl_ms=TTL_MS),
}
each_kind = pytest.mark.parametrize("command", KINDS.values(), ids=list(KINDS))


@pytest.fixture
def machine():
    return with_users(version=6)


def users(machine):
    leases, _ = machine.store.list_leases(0, 999)
    return [machine.store.lease_user(each.lease_id) for each in leases]


@each_kind
def test_a_lease_names_its_user_even_after_the_removal(machine, command):
    by(machine, ALICE, command)
    assert users(machine) == [(3, "alice", False)]
    (lease,), _ = machine.store.list_leases(0, 9)
    removed = by(machine, ADA, DeleteUser("alice"))
    assert (removed.lease_count, removed.lease_ids) == (1, (lease.lease_id,))
    by(machine, ADA, AddUser("alice"), DeleteUser("bob"))
    assert users(loaded(encoding(machine))) == [(3, "alice", True)]
    apply(machine, at=TTL_MS)
    assert by(machine, ADA, DeleteUser("alice")).__class__ is AccessResult
    assert (users(machine), machine.store.access.removed_users) == ([], {})


def test_a_removal_counts_all_leases_and_names_the_first(machine):
    by(machine, ALICE, *[LeaseGrant(TTL_MS)] * (NAMED_LEASES + 5))
    removed = by(machine, ADA, DeleteUser("alice"))
    assert removed.lease_count == machine.store.leases.granted_count == NAMED_LEASES + 5
    assert removed.lease_ids == tuple(range(1, NAMED_LEASES + 1))


def test_leases_from_before_the_upgrade():
    machine = with_users()
    by(machine, ALICE, KINDS["plain"], KINDS["key"])
    by(machine, BOB, KINDS["plain"])
    assert by(machine, ADA, DeleteUser("bob")).__class__ is AccessResult
    upgrade(machine)
    assert users(machine) == [(3, "alice", False), None, (5, "(user 5)", True)]


def test_the_user_of_a_lock_request(machine):
    by(machine, RECOVERY, KINDS["lock"])
    assert machine.store.lock_user(Release(b"request")) == (-1, "(recovery)", False)
    assert machine.store.lock_user(Release(b"other")) is None


# -- Quotas


@each_kind
@pytest.mark.parametrize("mode", [Mode.OFF, Mode.ON])
def test_a_quota_limits_the_leases_of_one_user(command, mode):
    machine = with_users(mode, version=6)
    by(machine, ADA, SetLeaseQuota("alice", 1))
    by(machine, BOB, LeaseGrant(TTL_MS))
    _, refused = by(machine, ALICE, LeaseGrant(TTL_MS, LEASE), command)
    assert refused.reason is Reason.QUOTA_EXCEEDED
    assert machine.store.lease_quotas() == [("alice", 1, 1)]
    _, result = by(machine, ALICE, LeaseRevoke(LEASE), command)
    assert not isinstance(result, Refused)
    assert isinstance(by(machine, BOB, LeaseGrant(TTL_MS)), LeaseResult)


def test_a_quota_judges_the_net_effect(machine):
    by(machine, ALICE, Put(b"a/1", b"", ttl_ms=TTL_MS))
    by(machine, BOB, KINDS["key"])
    by(machine, ADA, SetLeaseQuota("alice", 0))
    move = Txn(None, (Put(b"a/2", b"", ttl_ms=TTL_MS), Delete(b"a/1")))
    results = by(machine, ALICE, Put(b"a/1", b"", ttl_ms=TTL_MS), move, KINDS["key"])
    assert [isinstance(each, Refused) for each in results] == [False, False, True]


def test_a_quota_ends_on_request_or_with_its_user(machine):
    by(machine, ADA, SetLeaseQuota("alice", 0), SetLeaseQuota("bob", 0))
    assert by(machine, ALICE, SetLeaseQuota("alice")).reason is Reason.PERMISSION_DENIED
    by(machine, ADA, SetLeaseQuota("alice"), DeleteUser("bob"), AddUser("bob"))
    assert machine.store.lease_quotas() == []
    assert by(machine, ADA, SetLeaseQuota("nobody", 1)).reason is Reason.USER_NOT_FOUND


# -- Renewal


@pytest.fixture
def shared(machine):
    """A state in which Alice has a lease of etcd's API."""
    by(machine, ALICE, EtcdLeaseGrant(TTL_MS, LEASE))
    return machine


def renews(machine, caller=ALICE):
    """Return whether a caller may renew the lease, which a snapshot must not change."""
    copy, command = loaded(encoding(machine)), LeaseKeepAlive(LEASE)
    result = by(machine, caller, command)
    assert result == by(copy, caller, command)
    return isinstance(result, LeaseResult)


def lose_shared_keys(machine):
    by(machine, ADA, ChangeRole("a", revoke=SHARED))


@pytest.mark.parametrize(
    "command", [Put(b"b/1", b"", LEASE), Acquire(b"request", (b"b/lock",), lease_id=LEASE)]
)
def test_another_users_attached_keys_do_not_block_the_creator(shared, command):
    by(shared, ALICE, Put(b"s/1", b"", LEASE))
    assert not isinstance(by(shared, BOB, command), Refused)
    assert renews(shared)
    assert renews(shared, BOB)
    assert by(shared, ALICE, LeaseRevoke(LEASE)).reason is Reason.PERMISSION_DENIED
    lose_shared_keys(shared)
    assert not renews(shared)


def test_an_administrator_does_not_block_a_private_lease(machine):
    by(machine, ALICE, LeaseGrant(TTL_MS, LEASE))
    by(machine, ADA, Put(b"b/1", b"", LEASE))
    assert renews(machine)
    assert not renews(machine, BOB)


def test_other_users_still_need_the_rights_to_all_keys(shared):
    by(shared, BOB, Put(b"b/1", b"", LEASE))
    by(shared, ADA, Put(b"x", b"", LEASE))
    assert renews(shared)
    assert not renews(shared, BOB)


def test_the_creators_own_lock_still_needs_its_right(shared):
    by(shared, ALICE, Acquire(b"request", (b"s/lock",), lease_id=LEASE))
    lose_shared_keys(shared)
    assert not renews(shared)


ATTACH, OVERWRITE = Put(b"s/1", b"", LEASE), Put(b"s/1", b"", keep_lease=True)


@pytest.mark.parametrize(
    ("steps", "is_own"),
    [
        ([(BOB, ATTACH)], False),
        ([(BOB, ATTACH), (BOB, OVERWRITE)], False),
        ([(BOB, ATTACH), (ALICE, ATTACH)], True),
        ([(BOB, ATTACH), (ALICE, OVERWRITE)], True),
        ([(ALICE, ATTACH), (BOB, ATTACH), (BOB, OVERWRITE)], True),
        ([(ALICE, ATTACH), (BOB, Delete(b"s/1")), (BOB, ATTACH)], False),
        ([(BOB, ATTACH), (BOB, Delete(b"s/1")), (ALICE, ATTACH)], True),
        (
            [
                (BOB, ATTACH),
                (BOB, LeaseRevoke(LEASE)),
                (ALICE, EtcdLeaseGrant(TTL_MS, LEASE)),
                (ALICE, ATTACH),
            ],
            True,
        ),
    ],
)
def test_a_key_is_the_creators_once_it_has_written_it_on_the_lease(shared, steps, is_own):
    for caller, command in steps:
        assert not isinstance(by(shared, caller, command), Refused)
    lose_shared_keys(shared)
    assert renews(shared) is not is_own


def test_a_key_that_was_attached_before_the_upgrade_counts_as_the_creators():
    """Version 5 did not record who attached a key, and a revoked right must stay revoked."""
    machine = with_users()
    by(machine, ALICE, EtcdLeaseGrant(TTL_MS, LEASE))
    by(machine, BOB, Put(b"b/1", b"", LEASE))
    assert not renews(machine)
    upgrade(machine)
    assert not renews(machine)
    by(machine, BOB, Delete(b"b/1"), Put(b"b/1", b"", LEASE))
    assert renews(machine)
    by(machine, ADA, ChangeRole("a", revoke=on_prefix(b"a/", *ALL)))
    assert renews(machine)
