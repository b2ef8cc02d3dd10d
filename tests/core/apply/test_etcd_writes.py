"""Puts, deletes, transactions, leases and compaction with the meaning that etcd gives them."""

import pytest

from kvraft.core.format.commands import (
    Acquire,
    Fence,
    GuardPrefix,
    KeyRequestId,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Put,
    Reason,
    Release,
    Request,
    SetInvariant,
)
from kvraft.core.format.conditions import Operator, Target
from kvraft.core.format.encoding import version_of
from kvraft.core.format.etcd_commands import (
    Compact,
    Compare,
    EtcdDelete,
    EtcdLeaseGrant,
    EtcdPut,
    EtcdRange,
    EtcdTxn,
)
from kvraft.core.format.layouts import I64, INT64_MAX, CodecError
from kvraft.core.format.limits import ETCD_LEASE_IDS, ETCD_TTL_MAX_MS
from kvraft.core.format.results import EtcdResult, KeyValue, LeaseResult, Replayed, RevokeResult
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.core.frozen import HISTORY_WITH_FLOOR, Section, section
from kvraft.core.snapshot import restored
from kvraft.core.tables.etcd_reads import refuse_revision
from kvraft_sim.checks.past_reads import get_at
from tests.support.core.states import apply, digest, encoding, last_entry, loaded, upgraded

EQ, NE, LT, GT = Operator.EQ, Operator.NE, Operator.LT, Operator.GT
VERSION, VALUE, MOD = Target.VERSION, Target.VALUE, Target.MOD_REVISION


def filled(version=NEWEST_VERSION, **limits):
    """Return a store at revision 5: a=1 with the lease 9, b=2 in its second version, and c=3."""
    machine = upgraded(version, **limits)
    apply(machine, EtcdLeaseGrant(5_000, 9), EtcdPut(b"a", b"1", 9), EtcdPut(b"b", b""))
    apply(machine, EtcdPut(b"b", b"2"), EtcdPut(b"c", b"3"))
    return machine


@pytest.fixture
def machine():
    return filled()


def then(*operations):
    return EtcdTxn((), operations)


def reason_of(machine, command):
    """Apply a command that must be rejected and change nothing; return the reason."""
    before = machine.store.revision, machine.store.keys.page(b"", None, limit=99, max_bytes=1 << 20)
    refused = apply(machine, command)
    assert (
        machine.store.revision,
        machine.store.keys.page(b"", None, limit=99, max_bytes=1 << 20),
    ) == before
    return refused.reason


@pytest.mark.parametrize(
    "command", [EtcdPut(b"k", b""), EtcdDelete(b"k"), then(), EtcdLeaseGrant(1), Compact(1)]
)
def test_the_commands_need_cluster_version_5(command):
    assert version_of(command) == version_of(Request(command)) == 5


# -- Puts and deletes


@pytest.mark.parametrize(
    ("put", "value", "lease_id"),
    [
        (EtcdPut(b"a", b"x"), b"x", 0),
        (EtcdPut(b"a", b"x", 9), b"x", 9),
        (EtcdPut(b"a", b"x", ignore_lease=True), b"x", 9),
        (EtcdPut(b"a", b"", ignore_value=True), b"1", 0),
        (EtcdPut(b"a", b"", ignore_value=True, ignore_lease=True), b"1", 9),
    ],
)
def test_a_put_replaces_or_keeps_the_value_and_the_lease(machine, put, value, lease_id):
    assert apply(machine, put) == EtcdResult(6, 1, (1,))
    assert machine.store.keys.entry(b"a") == KeyValue(b"a", value, 2, 6, 2, lease_id)
    assert machine.store.describe_lease(9).key_count == (lease_id == 9)


@pytest.mark.parametrize(
    ("put", "reason"),
    [
        (EtcdPut(b"x", b"", ignore_value=True), Reason.KEY_NOT_FOUND),
        (EtcdPut(b"x", b"v", ignore_lease=True), Reason.KEY_NOT_FOUND),
        (EtcdPut(b"x", b"", 8, ignore_value=True), Reason.LEASE_NOT_FOUND),
        (EtcdPut(b"a", b"", -9), Reason.LEASE_NOT_FOUND),
    ],
)
def test_a_rejected_put_rejects_its_transaction(machine, put, reason):
    assert reason_of(machine, put) is reason
    assert reason_of(machine, then(EtcdDelete(b"c"), then(put))) is reason
    assert apply(machine, EtcdTxn((), (), (put,))) == EtcdResult(5, 0, (1,))


@pytest.mark.parametrize(
    ("key", "range_end", "count"),
    [
        (b"a", b"", 1),
        (b"x", b"", 0),
        (b"a", b"c", 2),
        (b"b", b"\0", 2),
        (b"\0", b"\0", 3),
        (b"c", b"a", 0),
    ],
)
def test_a_delete_counts_its_keys_and_takes_a_revision_only_for_some(
    machine, key, range_end, count
):
    assert apply(machine, EtcdDelete(key, range_end)) == EtcdResult(
        5 + (count > 0), count, (count,)
    )
    assert len(machine.store.keys) == 3 - count


def test_overlapping_deletes_count_each_key_once(machine):
    deletes = (
        EtcdDelete(b"b"),
        then(EtcdDelete(b"b"), EtcdDelete(b"a", b"c")),
        EtcdDelete(b"a", b"\0"),
    )
    assert apply(machine, then(*deletes)) == EtcdResult(6, 3, (1, 1, 1, 0, 1, 1))
    assert [event.key for event in last_entry(machine).changes[0].events] == [b"b", b"a", b"c"]
    assert machine.store.describe_lease(9).keys == ()


def test_the_touched_entries_are_limited():
    machine, old = filled(touched_entries=2), filled(5, touched_entries=2)
    assert reason_of(old, EtcdDelete(b"a", b"\0")) is Reason.TOO_MANY_ENTRIES
    puts = [EtcdPut(key, b"") for key in (b"x", b"y", b"z")]
    assert reason_of(machine, then(*puts)) is Reason.TOO_MANY_ENTRIES


@pytest.mark.parametrize("write", [EtcdPut(b"b", b"5"), EtcdDelete(b"b"), EtcdDelete(b"a", b"c")])
@pytest.mark.parametrize("wrap", [lambda write: write, then])
def test_guards_fences_and_invariants_apply(machine, write, wrap):
    command = wrap(write)
    held, _ = apply(machine, Acquire(b"id", (b"l",), lease_id=9), GuardPrefix(b"b", b"l"))
    assert reason_of(machine, command) is Reason.FENCE_REQUIRED
    assert reason_of(machine, Request(command, fences=(Fence(b"l", 77),))) is Reason.STALE_FENCE
    apply(machine, SetInvariant(b"b", is_prefix=False, immutable=True))
    assert reason_of(machine, Request(command, fences=held.fences)) is Reason.INVARIANT
    apply(machine, SetInvariant(b"b", is_prefix=False))
    assert apply(machine, Request(command, fences=held.fences)).changed


def test_a_retry_gets_the_whole_result_even_after_a_snapshot():
    machine = filled(outcome_reply_bytes=450)
    puts = [EtcdPut(b"k%d" % number, b"v") for number in range(128)]
    request = Request(then(*puts), identity=KeyRequestId(b"id"))
    result = apply(machine, request)
    assert result == EtcdResult(6, 128, (1,) * 129)
    assert apply(loaded(encoding(machine)), request) == Replayed(result, 6, omitted=False)


def test_a_command_whose_reply_could_leave_the_history_is_rejected():
    machine = filled(history_bytes=2_000)
    apply(machine, EtcdPut(b"b", bytes(900)))
    plain, read = EtcdDelete(b"b"), EtcdRange(b"a")
    for command in (
        EtcdDelete(b"b", prev_kv=True),
        EtcdPut(b"b", b"", prev_kv=True),
        then(plain, read),
    ):
        assert reason_of(machine, command) is Reason.TOO_LARGE
    assert apply(machine, EtcdTxn((), (plain,), (read,))).changed == 1


# -- Comparisons


@pytest.mark.parametrize(
    ("compare", "holds"),
    [
        (Compare(b"b", VERSION, EQ, 2), True),
        (Compare(b"b", VERSION, NE, 2), False),
        (Compare(b"b", Target.CREATE_REVISION, EQ, 3), True),
        (Compare(b"b", MOD, GT, 3), True),
        (Compare(b"b", MOD, GT, 4), False),
        (Compare(b"b", MOD, LT, 4), False),
        (Compare(b"a", Target.LEASE_ID, EQ, 9), True),
        (Compare(b"b", VALUE, LT, b"20"), True),
        (Compare(b"x", VERSION, EQ, 0), True),
        (Compare(b"x", VERSION, NE, 0), False),
        (Compare(b"x", MOD, LT, 5), True),
        (Compare(b"x", MOD, GT, -1), True),
        (Compare(b"x", VALUE, EQ, b""), False),
        (Compare(b"x", VALUE, NE, b"v"), False),
        (Compare(b"a", VERSION, GT, 0, b"\0"), True),
        (Compare(b"a", VERSION, EQ, 1, b"b"), True),
        (Compare(b"a", VERSION, EQ, 1, b"d"), False),
        (Compare(b"a", VALUE, NE, b"3", b"c"), True),
        (Compare(b"x", VERSION, EQ, 0, b"y"), True),
        (Compare(b"x", VALUE, NE, b"v", b"y"), False),
        (Compare(b"c", VERSION, EQ, 0, b"a"), True),
    ],
)
def test_a_comparison_has_the_meaning_of_etcd(machine, compare, holds):
    txn = EtcdTxn((Compare(b"c", VALUE, EQ, b"3"), compare), ())
    assert machine.store.evaluate(txn) == apply(machine, txn) == EtcdResult(5, 0, (holds,))


def test_nested_comparisons_see_the_state_before_the_transaction(machine):
    was_absent = EtcdTxn((Compare(b"x", VERSION, EQ, 0),), (EtcdPut(b"y", b"absent"),))
    was_there = EtcdTxn((Compare(b"c", VERSION, EQ, 0, b"d"),), (), (then(was_absent),))
    txn = then(EtcdPut(b"x", b""), EtcdDelete(b"c"), was_there)
    assert apply(machine, txn) == EtcdResult(6, 3, (1, 1, 1, 0, 1, 1, 1))
    assert machine.store.keys.entry(b"y").value == b"absent"


def test_the_work_of_comparisons_is_limited_but_stops_at_a_mismatch():
    machine = filled(touched_entries=1)
    exist, absent = (Compare(b"a", VERSION, operator, 0, b"\0") for operator in (GT, EQ))
    assert apply(machine, EtcdTxn((exist,) * 3 + (absent,) * 9, ())).outcomes == (0,)
    assert (
        reason_of(machine, EtcdTxn((exist,) * 3, (EtcdTxn((exist,), ()),)))
        is Reason.TOO_MANY_ENTRIES
    )
    long = Compare(b"a", VALUE, NE, bytes(3 * 1_024), b"\0")
    assert reason_of(machine, EtcdTxn((long,), ())) is Reason.TOO_MANY_ENTRIES


def test_evaluating_a_read_only_transaction_changes_nothing(machine):
    before = digest(machine)
    assert machine.store.evaluate(then(EtcdRange(b"a", revision=3))) == EtcdResult(5, 0, (1, 0))
    assert machine.store.evaluate(then(EtcdRange(b"a", revision=6))).reason is Reason.FUTURE
    assert digest(machine) == before


# -- Compaction


def test_the_floor_only_rises_and_takes_no_revision(machine):
    assert reason_of(machine, Compact(-1)) is Reason.COMPACTED
    assert apply(machine, Compact(0), Compact(4)) == [EtcdResult(5)] * 2
    assert reason_of(machine, Compact(4)) is Reason.COMPACTED
    assert reason_of(machine, Compact(6)) is Reason.FUTURE
    assert machine.store.history.floor == 4


def test_only_the_etcd_api_obeys_the_floor(machine):
    assert apply(machine, then(EtcdRange(b"a", revision=-1))).outcomes == (1, 0)
    apply(machine, Compact(4))
    assert (
        refuse_revision(4, machine.store.history, machine.store.revision)
        is refuse_revision(5, machine.store.history, machine.store.revision)
        is None
    )
    assert (
        refuse_revision(3, machine.store.history, machine.store.revision).reason is Reason.COMPACTED
    )
    for revision, reason in (-1, Reason.COMPACTED), (3, Reason.COMPACTED), (6, Reason.FUTURE):
        txn = then(EtcdPut(b"x", b""), EtcdRange(b"a", revision=revision))
        assert reason_of(machine, txn) is reason
    assert (machine.store.history.compacted_revision, get_at(machine.store, b"b", 3).value) == (
        1,
        b"",
    )


def test_a_trimmed_revision_cannot_be_read_but_can_be_compacted():
    machine = filled(history_bytes=500)
    assert machine.store.history.compacted_revision == 4
    assert reason_of(machine, then(EtcdRange(b"a", revision=2))) is Reason.COMPACTED
    assert apply(machine, Compact(2)) == EtcdResult(5)


def test_the_floor_is_in_the_snapshot_and_the_hash(machine):
    twin = filled()
    apply(machine, Compact(3))
    apply(twin, Compact(4))
    assert digest(machine) != digest(twin)
    assert loaded(encoding(machine)).store.history.floor == 3
    assert restored(machine).store.history.floor == -1


@pytest.mark.parametrize("floor", [-1, 6])
def test_a_snapshot_with_an_impossible_floor_is_refused(machine, floor):
    apply(machine, Compact(3))
    good, bad = (
        section(Section.HISTORY, I64.pack(4) + I64.pack(each), HISTORY_WITH_FLOOR)
        for each in (3, floor)
    )
    with pytest.raises(CodecError, match=f"the compaction floor {floor} is out of range"):
        loaded(encoding(machine).replace(good, bad))


# -- Leases


@pytest.mark.parametrize(
    "reload", [lambda machine: machine, lambda machine: loaded(encoding(machine))]
)
def test_a_lease_takes_a_revision_only_to_delete_keys(machine, reload):
    apply(machine, EtcdLeaseGrant(2_000, 1), EtcdLeaseGrant(2_000, 2), LeaseKeepAlive(1))
    machine = reload(machine)
    assert apply(machine, LeaseRevoke(2)) == RevokeResult(2, 0)
    apply(machine, at=2_000)
    assert (machine.store.revision, machine.store.leases.granted_count) == (5, 1)
    apply(machine, at=5_000)
    assert (
        machine.store.revision,
        machine.store.leases.granted_count,
        machine.store.keys.entry(b"a"),
    ) == (6, 0, None)


@pytest.mark.parametrize("ending", [LeaseRevoke(1), Release(b"id", end_lease=True)])
def test_a_lease_that_ends_with_a_lock_takes_a_revision(machine, ending):
    apply(machine, EtcdLeaseGrant(2_000, 1), EtcdLeaseGrant(2_000, 2))
    apply(machine, Acquire(b"id", (b"l",), lease_id=1), ending, LeaseRevoke(2))
    assert last_entry(machine).revisions == [6, 7, 7]


def test_a_lease_may_last_as_long_as_in_etcd(machine):
    for ttl_ms in (999, ETCD_TTL_MAX_MS + 1):
        assert reason_of(machine, EtcdLeaseGrant(ttl_ms)) is Reason.TTL_OUT_OF_RANGE
    longest = EtcdLeaseGrant(ETCD_TTL_MAX_MS, INT64_MAX)
    assert apply(machine, longest) == LeaseResult(INT64_MAX, ETCD_TTL_MAX_MS, ETCD_TTL_MAX_MS)
    assert reason_of(machine, longest) is Reason.LEASE_EXISTS
    machine = loaded(encoding(machine))
    assert machine.store.usage()["ttl_max_ms"] == 0, (
        "the limit does not apply, so it causes no warning"
    )
    apply(machine, at=ETCD_TTL_MAX_MS - 1)
    assert INT64_MAX in machine.store.leases
    apply(machine, at=ETCD_TTL_MAX_MS)
    assert INT64_MAX not in machine.store.leases


def test_the_smallest_ttl_covers_leases_of_both_apis(machine):
    assert machine.store.leases.smallest_ttl_ms() == 5_000
    apply(machine, LeaseGrant(6_000))
    assert machine.store.leases.smallest_ttl_ms() == 5_000
    apply(machine, Put(b"t", b"", ttl_ms=4_000))
    assert machine.store.leases.smallest_ttl_ms() == 4_000
    assert machine.store.leases.is_implicit(machine.store.keys.entry(b"t").lease_id)
    assert not machine.store.leases.is_implicit(9)


def test_a_chosen_id_is_large_and_never_one_in_use_or_chosen_before():
    machine = upgraded()
    first = ETCD_LEASE_IDS + machine.store.cluster_id // 4 + 1
    assert apply(machine, EtcdLeaseGrant(2_000)).lease_id == first
    apply(machine, LeaseRevoke(first), EtcdLeaseGrant(2_000, first + 1))
    assert apply(machine, EtcdLeaseGrant(2_000)).lease_id == first + 2
    assert apply(machine, EtcdLeaseGrant(2_000, 1)).lease_id == 1
