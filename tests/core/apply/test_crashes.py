"""A crash in `apply` names its cause, and a rescue backup can leave that cause out."""

from dataclasses import replace

import pytest

from kvraft.core.apply.crash_notes import NAMED_COMMANDS
from kvraft.core.apply.lock_queues import LockQueues
from kvraft.core.apply.removal import Removal
from kvraft.core.format.access_commands import CreateToken, SetQuota
from kvraft.core.format.commands import (
    Acquire,
    As,
    Entry,
    LeaseRevoke,
    Put,
    RaiseRevision,
    Release,
)
from kvraft.core.format.etcd_commands import EtcdDelete, EtcdLeaseGrant, EtcdPut
from kvraft.core.omissions import Omissions, UnknownItemError
from kvraft.core.snapshot import restored
from kvraft.core.tables.access import Access
from kvraft.core.tables.deduplication import Outcomes
from kvraft.core.tables.history import History
from kvraft.core.tables.leases import Leases
from kvraft.core.tables.locks import EndedLockRequests
from tests.support.core.access import ADA, ALICE, BOB, by, with_users
from tests.support.core.states import (
    alter,
    apply,
    apply_entry,
    encoding,
    loaded,
    upgraded,
    with_locks,
)

LATE_MS = 1 << 41
EXPIRY = Entry(LATE_MS, (), LATE_MS)
TOKEN = 7


def with_large_lease():
    machine = upgraded(touched_entries=4)
    apply(machine, EtcdLeaseGrant(5_000, 9), *(EtcdPut(b"k%d" % n, b"", 9) for n in range(6)))
    return machine


def with_waiter():
    """Return a machine in which the lock request 2 waits, with its own lease 2."""
    machine = upgraded()
    apply(machine, *(Acquire(key, (b"x",), ttl_ms=9_000, wait_ms=100) for key in (b"a", b"b")))
    return machine


def with_large_waiter():
    """Like `with_waiter`, with more keys on the lease 2 than one step deletes."""
    machine = with_waiter()
    apply(machine, *(EtcdPut(b"k%d" % n, b"", 2) for n in range(6)))
    alter(machine, limits=replace(machine.store.limits, touched_entries=4))
    return machine


def with_token():
    machine = with_users(version=6)
    apply_entry(machine, Entry(0, (As(ADA, CreateToken("bob", bytes(32), "", 9)),), 1))
    return machine


def entry(*commands, at=None):
    return Entry(at, commands)


@pytest.mark.parametrize(
    ("build", "bug", "failing", "names"),
    [
        (with_locks, (Leases, "end"), EXPIRY, ["lease 7"]),
        (with_locks, (Leases, "key_count"), EXPIRY, ["lease 7"]),
        (with_locks, (Leases, "end"), entry(LeaseRevoke(5)), ["lease 5", "LeaseRevoke"]),
        (with_waiter, (LockQueues, "leave"), entry(at=100), ["lease 2", "lock request 2"]),
        (with_waiter, (Leases, "end"), entry(Release(b"b")), ["lease 2", "Release"]),
        (with_large_lease, (Removal, "remove"), EXPIRY, ["lease 9"]),
        (with_large_lease, (Removal, "remove"), entry(LeaseRevoke(9)), ["lease 9", "LeaseRevoke"]),
        (with_large_lease, (Removal, "remove"), entry(EtcdDelete(b"k", b"l")), ["EtcdDelete"]),
        (with_large_waiter, (Removal, "remove"), entry(at=100), ["lease 2", "lock request 2"]),
        (with_token, (Access, "put_user"), EXPIRY, [f"token {TOKEN}"]),
        (with_locks, (Outcomes, "age_out"), EXPIRY, ["stored outcomes"]),
        (with_locks, (EndedLockRequests, "age_out"), EXPIRY, ["stored outcomes"]),
        (upgraded, (History, "trim"), entry(), ["no command"]),
        (
            upgraded,
            (History, "trim"),
            entry(*[Put(b"k", b"")] * (NAMED_COMMANDS + 2)),
            ["Put", "2 more"],
        ),
    ],
)
def test_a_crash_names_its_cause(monkeypatch, build, bug, failing, names):
    machine = build()
    monkeypatch.setattr(*bug, lambda *_: 1 // 0)
    with pytest.raises(ZeroDivisionError) as crash:
        apply_entry(machine, failing)
    notes = ", ".join(crash.value.__notes__)
    assert [name for name in names if name in notes] == names, notes


def rescued(machine, **omissions):
    return restored(loaded(encoding(machine.without(Omissions(**omissions)))))


def test_omitting_leases_equals_revoking_them(monkeypatch):
    machine = with_users(version=6)
    by(machine, ADA, SetQuota(b"a/", 100, 1_000))
    for lease_id in (8, 9):
        by(machine, ALICE, EtcdLeaseGrant(9_000, lease_id), Put(b"a/%d" % lease_id, b"v", lease_id))
        by(machine, ADA, Put(b"b/%d" % lease_id, b"v", lease_id))
    timed, _ = by(machine, BOB, *(Put(key, b"v", ttl_ms=9_000) for key in (b"b/x", b"b/y")))
    omitted = frozenset({8, timed.entry.lease_id})
    expected = loaded(encoding(machine))
    by(expected, ADA, *map(LeaseRevoke, omitted))
    by(machine, ADA, RaiseRevision(expected.store.revision))
    monkeypatch.setattr(Leases, "end", lambda *_: 1 // 0)

    found = rescued(machine, leases=omitted)

    assert found.store.keys.names(b"", 9) == [b"a/9", b"b/9", b"b/y"]
    assert encoding(found) == encoding(restored(expected))


def test_a_lease_that_holds_locks_can_be_omitted():
    machine = rescued(with_locks(), leases={5})
    assert (5 in machine.store.leases, machine.store.keys.names(b"", 9)) == (False, [b"b", b"c"])


def test_an_omitted_token_does_not_expire_again():
    machine = rescued(with_token(), tokens={TOKEN})
    assert (machine.store.access.credential(TOKEN), machine.store.next_deadline_ms()) == (
        None,
        None,
    )
    assert machine.store.access.rights(BOB) is not None


@pytest.mark.parametrize("outcomes", [False, True])
def test_stored_outcomes_are_omitted_only_on_request(outcomes):
    amounts = rescued(with_locks(), outcomes=outcomes).store.amounts()
    assert (not amounts.outcome_bytes, not amounts.ended_lock_requests, amounts.keys) == (
        outcomes,
        outcomes,
        3,
    )


@pytest.mark.parametrize("item", [{"leases": {1}}, {"tokens": {99}}, {"tokens": {BOB.credential}}])
def test_an_unknown_item_is_refused(item):
    with pytest.raises(UnknownItemError):
        rescued(with_token(), **item)
