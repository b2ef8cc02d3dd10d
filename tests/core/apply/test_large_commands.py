"""Deletes and leases of any size in etcd's API, and the limits that remain elsewhere."""

import tracemalloc

import pytest

from kvraft.core.apply.removal import EarlierKeys
from kvraft.core.format.access_commands import SetLeaseQuota, SetQuota
from kvraft.core.format.commands import (
    As,
    DeleteRange,
    Entry,
    LeaseGrant,
    Put,
    Reason,
    SetInvariant,
)
from kvraft.core.format.etcd_commands import EtcdDelete, EtcdLeaseGrant, EtcdPut, EtcdRange, EtcdTxn
from kvraft.core.format.limits import LARGE_EVENTS, LARGE_STEP_KEYS
from kvraft.core.format.results import EtcdResult
from kvraft.core.tables.history import Cause, HistoryPoint
from kvraft.core.tables.keyspace import Keyspace
from kvraft.core.tables.large_events import Deleted
from tests.support.core.access import ADA, ALICE, by, with_users
from tests.support.core.states import apply, upgraded

ALL = EtcdDelete(b"\0", b"\0")


def filled(count, version=6, **limits):
    machine = upgraded(version, **limits)
    apply(machine, *(Put(b"%05d" % number, b"") for number in range(count)))
    return machine


def test_only_etcds_api_deletes_beyond_the_limit_and_only_from_version_6():
    old, new = filled(3, 5, touched_entries=2), filled(3, touched_entries=2)

    assert apply(old, ALL).reason is Reason.TOO_MANY_ENTRIES
    assert apply(new, DeleteRange(b"", None)).reason is Reason.TOO_MANY_ENTRIES
    assert apply(new, ALL) == EtcdResult(5, 3, (3,))


@pytest.mark.parametrize(
    ("version", "grant", "keys"),
    [(5, EtcdLeaseGrant(9_000, 7), 2), (6, EtcdLeaseGrant(9_000, 7), 3), (6, LeaseGrant(9_000), 2)],
)
def test_only_a_lease_of_etcds_api_takes_any_number_of_keys(version, grant, keys):
    machine = upgraded(version, keys_per_lease=2)
    lease_id = apply(machine, grant).lease_id

    apply(machine, *(EtcdPut(key, b"", lease_id) for key in (b"a", b"b", b"c")))

    assert machine.store.describe_lease(lease_id).key_count == keys


def test_a_large_delete_makes_room_on_a_full_lease():
    machine = filled(3, touched_entries=2, keys_per_lease=1)
    lease_id = apply(machine, LeaseGrant(9_000)).lease_id
    apply(machine, Put(b"0", b"", lease_id))
    delete, put = EtcdDelete(b"0", b"1"), EtcdPut(b"a", b"", lease_id)

    assert apply(machine, EtcdTxn((), (put, delete))).reason is Reason.LEASE_FULL
    assert apply(machine, EtcdTxn((), (delete, put))).outcomes == (1, 4, 1)


def test_previous_values_beyond_the_history_are_refused_before_any_change():
    machine = filled(9, touched_entries=2, history_bytes=3_000)

    refused = apply(machine, EtcdDelete(b"\0", b"\0", prev_kv=True))

    assert (refused.reason, len(machine.store.keys)) == (Reason.TOO_LARGE, 9)
    assert "history_bytes" in refused.message


@pytest.mark.tier("slow")
def test_a_delete_beyond_the_history_needs_little_memory_of_its_own():
    count = 10_000
    machine = filled(count, touched_entries=100, history_bytes=10_000)
    tracemalloc.start()
    try:
        assert apply(machine, ALL).changed == count
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak < 32 * count
    assert machine.store.history.compacted_revision == machine.store.revision


@pytest.mark.tier("slow")
def test_a_large_revision_is_written_and_read_in_bounded_steps():
    count = LARGE_EVENTS + 1_000
    machine = filled(count)
    before = machine.store.revision
    _, steps = machine.apply(machine.store.index + 1, Entry(None, (ALL,)))

    assert len(list(steps)) >= 3 * count // LARGE_STEP_KEYS
    keys, moment = machine.store.changed_keys(HistoryPoint(before), 100)
    assert (len(list(keys)), moment) == (100, HistoryPoint(before, 100))
    keys, moment = machine.store.changed_keys(moment, 1_000)
    assert (len(list(keys)), moment) == (count - 100, HistoryPoint(before + 1))


def test_a_refusal_does_not_show_the_size_of_values_that_the_caller_may_not_read():
    machine = with_users(version=6, touched_entries=2, history_bytes=3_000)
    by(machine, ALICE, *(Put(b"w/%d" % number, b"secret") for number in range(9)))

    refused = by(machine, ALICE, EtcdTxn((), (EtcdDelete(b"w/", b"w0"), EtcdRange(b"a/1"))))

    assert refused.reason is Reason.TOO_LARGE
    assert not any(map(str.isdigit, refused.message))


@pytest.mark.parametrize(
    ("rule", "last", "reason"),
    [
        (SetQuota(b"a", 1, 999), EtcdPut(b"a2", b""), Reason.QUOTA_EXCEEDED),
        (SetInvariant(b"a", False, immutable=True), EtcdDelete(b"a"), Reason.INVARIANT),
        (Put(b"a", b"", 7), EtcdPut(b"b", b"", 7), Reason.LEASE_FULL),
    ],
)
def test_a_rejected_operation_after_a_large_delete_changes_nothing(rule, last, reason):
    machine = filled(3, touched_entries=2, keys_per_lease=1)
    apply(machine, LeaseGrant(9_000, 7), Put(b"a", b""), rule)

    refused = apply(machine, EtcdTxn((), (EtcdDelete(b"0", b"1"), last)))

    assert (refused.reason, len(machine.store.keys)) == (reason, 4)


def test_keys_with_a_ttl_count_for_their_user_until_a_large_delete_ends():
    machine = with_users(version=6, touched_entries=2)
    by(machine, ADA, SetLeaseQuota("alice", 9))
    by(machine, ALICE, *(Put(b"a/%d" % number, b"", ttl_ms=9_000) for number in range(5)))
    _, steps = machine.apply(machine.store.index + 1, Entry(None, (As(ADA, ALL),)))

    assert {machine.store.lease_quotas()[0] for _ in steps} == {("alice", 9, 5)}
    assert machine.store.lease_quotas() == [("alice", 9, 0)]


def test_counts_include_the_keys_that_a_large_delete_has_already_removed():
    live, deleted = Keyspace(), Deleted(Cause.REQUEST)
    for key in (b"a", b"b", b"c", b"d"):
        live.put(key, (b"", 1, 1, 1, 0))
    deleted.keys += [b"a", b"b", b"c"]
    earlier = EarlierKeys(live, deleted)
    for key in deleted.keys:
        live.remove(key)
        assert (earlier.count(b"", None), earlier.count(b"b", b"d")) == (4, 2)
        assert list(earlier.descending(b"b", None)) == [b"d", b"c", b"b"]
