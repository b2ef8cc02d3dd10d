"""The work of one entry is limited, even in the worst allowed case."""

import sys
from collections import Counter
from dataclasses import replace
from itertools import pairwise

import pytest

from kvraft.core.apply.writes import Changed, apply_actions
from kvraft.core.format.commands import (
    Action,
    ActionKind,
    Delete,
    DeleteRange,
    Get,
    GetRange,
    LeaseGrant,
    LeaseRevoke,
    Put,
    Reason,
    Request,
    SetInvariant,
    Txn,
    Update,
)
from kvraft.core.format.conditions import All, Clause, Operator, Target
from kvraft.core.format.json_value import JsonBudget
from kvraft.core.format.limits import (
    DISCARDED_PER_APPLY,
    PAGE_READ_KEYS,
    RANGE_READ_KEYS,
    ApplyLimits,
    RequestLimits,
)
from kvraft.core.format.results import DeleteResult, Refused, TxnResult
from kvraft.core.tables.etcd_reads import PageRead
from kvraft.core.tables.history import Chunk
from kvraft.core.tables.keyspace import Keyspace, Table
from kvraft_sim.checks.past_reads import page_at
from tests.support.core.access import unchanged
from tests.support.core.states import alter, apply, bootstrapped, last_entry, upgraded

pytestmark = pytest.mark.tier("slow")

LIMITS = ApplyLimits()
OPERATIONS = RequestLimits().txn_operations
CLAUSES = RequestLimits().clauses


@pytest.fixture
def touched(monkeypatch):
    """Counts what tables are asked to write and remove, and keys that scans return."""
    counter = Counter()

    def counted(owner, name):
        plain = getattr(owner, name)

        def method(self, *arguments):
            counter[name] += 1
            return plain(self, *arguments)

        monkeypatch.setattr(owner, name, method)

    def between(self, start, end, plain=Table.between):
        for key in plain(self, start, end):
            counter["between"] += 1
            yield key

    counted(Table, "put")
    counted(Keyspace, "put")  # in its own way
    counted(Table, "remove")
    monkeypatch.setattr(Table, "between", between)
    return counter


def fill(machine, keys, **attachment):
    for start in range(0, keys, 500):
        numbers = range(start, min(keys, start + 500))
        apply(machine, *(Put(b"k%06d" % number, b"v", **attachment) for number in numbers))


def test_a_range_at_the_limit_touches_each_key_once(touched):
    machine = bootstrapped()
    fill(machine, LIMITS.touched_entries)
    touched.clear()
    assert apply(machine, DeleteRange(b"", None)) == DeleteResult(10_000)
    assert touched == {"remove": 10_000, "between": 10_000}


def test_a_range_beyond_the_limit_touches_and_scans_nothing(touched):
    machine = bootstrapped()
    fill(machine, LIMITS.touched_entries + 1)
    touched.clear()
    assert apply(machine, DeleteRange(b"", None)).reason is Reason.TOO_MANY_ENTRIES
    assert touched == {}


def test_the_digests_of_a_command_scan_no_more_than_the_limit(touched):
    machine = upgraded(10)
    fill(machine, LIMITS.touched_entries)
    touched.clear()
    apply(machine, Txn(All((unchanged(b"k"),) * 256), ()))
    assert touched == {"between": LIMITS.touched_entries}


def test_a_thousand_leases_with_keys_expire_in_one_entry_and_no_more(touched):
    machine = bootstrapped()
    apply(machine, *(LeaseGrant(1_000) for _ in range(1_500)), at=0)
    for lease_id in range(1, 1_501):
        apply(machine, *(Put(b"%d/%d" % (lease_id, n), b"", lease_id=lease_id) for n in range(10)))
    touched.clear()
    apply(machine, at=1_000)
    assert touched == {"remove": LIMITS.expiries_per_entry * 11}
    assert (machine.store.leases.granted_count, len(machine.store.keys)) == (500, 5_000)


def test_leases_with_many_keys_share_the_bound_of_an_entry(touched):
    machine = bootstrapped()
    apply(machine, *(LeaseGrant(1_000, lease_id=lease_id) for lease_id in (1, 2, 3)), at=0)
    for lease_id, keys in ((1, 6_000), (2, 4_000), (3, 1)):
        for start in range(0, keys, 500):
            numbers = range(start, min(keys, start + 500))
            apply(
                machine, *(Put(b"%d/%d" % (lease_id, n), b"", lease_id=lease_id) for n in numbers)
            )
    touched.clear()
    apply(machine, at=1_000)
    assert touched == {"remove": 2 + LIMITS.touched_entries}
    assert [lease.lease_id for lease in machine.store.list_leases(0, 9)[0]] == [3]
    apply(machine)
    assert (machine.store.leases.granted_count, len(machine.store.keys)) == (0, 0)


@pytest.fixture
def calls_of():
    """Counts the calls that work makes: a measure of its time that no other process disturbs."""

    def counted(work):
        count = 0

        def noted(_frame, event, _argument):
            nonlocal count
            count += event in ("call", "c_call")

        before = sys.getprofile()
        sys.setprofile(noted)
        try:
            work()
        finally:
            sys.setprofile(before)
        return count

    return counted


@pytest.mark.parametrize("kind", ["range", "lease", "ttl"])
def test_the_largest_deletes_take_few_calls_a_key(calls_of, kind):
    """10,000 keys at 16 calls are 20 ms."""
    keys = 2_000
    machine = bootstrapped()
    apply(machine, LeaseGrant(1_000, lease_id=1))
    fill(machine, keys, **{"range": {}, "lease": {"lease_id": 1}, "ttl": {"ttl_ms": 9_000}}[kind])
    command = LeaseRevoke(1) if kind == "lease" else DeleteRange(b"", None)
    most = {"range": 18, "lease": 16, "ttl": 48}[kind]
    assert calls_of(lambda: apply(machine, command)) <= most * keys
    assert len(machine.store.keys) == 0


def test_dropping_history_takes_few_calls_per_event(calls_of):
    machine = bootstrapped()
    fill(machine, 4_000)
    alter(machine, limits=replace(LIMITS, history_bytes=1, history_removals=4_000))
    assert calls_of(lambda: apply(machine)) <= 14 * 4_000
    assert len(machine._history) == 0


def test_a_lease_above_the_bound_of_an_entry_still_ends():
    machine = bootstrapped(touched_entries=2)
    apply(machine, LeaseGrant(1_000), at=0)
    fill(machine, 5, lease_id=1)
    apply(machine, at=1_000)
    assert (machine.store.leases.granted_count, len(machine.store.keys)) == (0, 0)


def test_a_revoke_is_bounded_by_what_a_lease_may_carry(touched):
    machine = bootstrapped()
    apply(machine, LeaseGrant(1_000, lease_id=1))
    fill(machine, LIMITS.keys_per_lease, lease_id=1)
    assert apply(machine, Put(b"more", b"", lease_id=1)).reason is Reason.LEASE_FULL
    touched.clear()
    assert apply(machine, LeaseRevoke(1)).deleted == 10_000
    assert touched == {"remove": 10_001}


def test_a_released_view_is_freed_a_bounded_piece_an_entry():
    machine = bootstrapped()
    fill(machine, 5_000)
    frozen = machine.freeze()
    fill(machine, 5_000)
    frozen.release()
    left = []
    while machine._keyspace.discarded:
        left.append(len(machine._keyspace.discarded[0]))
        apply(machine)
    steps = [before - after for before, after in pairwise(left)]
    assert set(steps) == {DISCARDED_PER_APPLY}


# -- transactions: the sum of one is bounded like a single command


def count_of(prefix, number):
    return Clause(prefix, Target.COUNT, Operator.EQ, (number,))


def test_a_transaction_of_many_writes_touches_each_key_once(touched):
    machine = bootstrapped()
    fill(machine, 2 * OPERATIONS)
    touched.clear()
    writes = [Put(b"k%06d" % number, b"w") for number in range(0, OPERATIONS, 2)]
    add = (Action(ActionKind.APPEND, b"w"),)
    writes += [Update(b"k%06d" % number, add) for number in range(1, OPERATIONS, 2)]
    assert len(apply(machine, Txn(None, tuple(writes))).results) == OPERATIONS
    assert touched == {"put": OPERATIONS}
    assert len(last_entry(machine).changes[0].events) == OPERATIONS


def test_a_transaction_deletes_no_more_than_a_range_may(touched):
    machine = bootstrapped()
    fill(machine, LIMITS.touched_entries)
    whole = DeleteRange(b"", None)
    touched.clear()
    refused = apply(machine, Txn(None, (Put(b"more", b""), whole)))
    assert refused.reason is Reason.TOO_MANY_ENTRIES
    assert touched == {}
    rest = tuple(Get(b"k%06d" % number) for number in range(OPERATIONS - 1))
    assert isinstance(apply(machine, Txn(None, (whole, *rest))), TxnResult)
    assert touched == {"remove": LIMITS.touched_entries, "between": LIMITS.touched_entries}


def test_all_ranges_of_a_transaction_together_read_a_bounded_number_of_keys(touched):
    """Repeated ranges over deleted keys must not read them again each time."""
    machine = bootstrapped()
    fill(machine, 5_000)
    gone = DeleteRange(b"", b"k004990")
    read = (GetRange(b"", None, 10),) * (OPERATIONS - 1)
    for operations in ((gone, *read), (gone,) * OPERATIONS, (GetRange(b"", None, 9_999),) * 256):
        touched.clear()
        refused = apply(machine, Txn(None, operations))
        assert refused.reason is Reason.TOO_MANY_ENTRIES
        assert touched["between"] <= LIMITS.touched_entries + 2, operations[0]
        assert touched["put"] + touched["remove"] == 0


def test_counting_in_a_condition_scans_nothing(touched):
    machine = bootstrapped()
    fill(machine, LIMITS.touched_entries)
    clauses = All(tuple(count_of(b"k", 10_001 - number) for number in range(CLAUSES)))
    touched.clear()
    assert apply(machine, Request(Put(b"k", b""), clauses)).clause == 0
    assert touched == {}
    inside = Txn(All(tuple(count_of(b"k00", 5_000) for _ in range(CLAUSES))), (Put(b"x", b""),))
    result = apply(machine, Txn(None, (DeleteRange(b"k005000", b"k010000"), inside)))
    assert result.results[1].unmet is None
    assert touched == {"remove": 5_000, "put": 1, "between": 5_000}


def test_deleting_a_range_checks_immutable_prefixes_and_not_each_key(monkeypatch):
    machine = bootstrapped()
    fill(machine, LIMITS.touched_entries)
    looked_at = []
    plain = Table.count
    monkeypatch.setattr(Table, "count", lambda *range_: looked_at.append(1) or plain(*range_))
    many = LIMITS.invariants
    apply(machine, *(SetInvariant(b"k%06d/" % n, True, immutable=True) for n in range(many)))
    looked_at.clear()
    assert apply(machine, DeleteRange(b"", None)) == DeleteResult(LIMITS.touched_entries)
    assert len(looked_at) <= many + 2


def test_a_write_checks_a_bounded_number_of_prefix_lengths():
    machine = bootstrapped()
    most = LIMITS.prefix_lengths
    for size in range(most):
        apply(machine, SetInvariant(b"p" * size, True, immutable=True))
    one_more = SetInvariant(b"p" * most, True, immutable=True)
    refused = apply(machine, one_more)
    assert refused.reason is Reason.TOO_MANY_INVARIANTS
    assert (
        refused.message == "prefixes of 32 lengths have invariants, the limit prefix_lengths is 32"
    )
    assert not isinstance(apply(machine, SetInvariant(b"q", True, minimum=1)), Refused), "a length"
    assert not isinstance(apply(machine, replace(one_more, is_prefix=False)), Refused), "no prefix"
    apply(machine, SetInvariant(b"", True))
    assert not isinstance(apply(machine, one_more), Refused), "in place of another length"


# -- bytes


class Costly(bytes):
    """Counts what is copied by adding to it."""

    copied = 0

    def __add__(self, more):
        Costly.copied += len(self)
        return Costly(bytes(self) + more)


def test_appends_of_one_update_copy_the_value_once(monkeypatch):
    monkeypatch.setattr(Costly, "copied", 0)
    tails = [Action(ActionKind.APPEND, b"%d," % number) for number in range(64)]
    actions = [*tails, Action(ActionKind.SET_IF_ABSENT, b""), *tails]
    changed = apply_actions(actions, Costly(b"x" * 1_000), JsonBudget(99), 1 << 20)
    joined = b"".join(b"%d," % number for number in range(64))
    assert changed == Changed(b"x" * 1_000 + joined + joined, written=True)
    assert Costly.copied == 0


def test_an_appended_value_is_visible_to_the_next_action():
    first = Action(ActionKind.APPEND, b"12")
    if_absent = Action(ActionKind.SET_IF_ABSENT, b"x")
    assert apply_actions([first, if_absent], None, JsonBudget(99), 9) == Changed(b"12", True)
    looking = Action(ActionKind.JSON_REMOVE, pointer="/x")
    adding = Action(ActionKind.JSON_ADD, 1, pointer="")
    changed = apply_actions([looking, first, adding], b"1", JsonBudget(99), 9)
    assert changed == Changed(b"113", True), "not what was parsed before"


def test_the_updates_of_one_command_write_a_bounded_number_of_bytes():
    machine = bootstrapped(written_bytes=100)
    for name in (b"a", b"b", b"c"):
        apply(machine, Put(name, b"v" * 40))
    more = {name: Update(name, (Action(ActionKind.APPEND, b"w" * 10),)) for name in (b"a", b"b")}
    idle = Update(b"c", (Action(ActionKind.SET_IF_ABSENT, b""),))
    gone = Update(b"c", (Action(ActionKind.APPEND, b"w"), Action(ActionKind.DELETE)))
    put = Put(b"d", b"v" * 99)
    assert isinstance(apply(machine, Txn(None, (more[b"a"], more[b"b"], gone, put))), TxnResult)
    machine = bootstrapped(written_bytes=100)
    for name in (b"a", b"b", b"c"):
        apply(machine, Put(name, b"v" * 40))
    beyond = Txn(None, (more[b"a"], idle, Update(b"b", (Action(ActionKind.APPEND, b"w" * 11),))))
    refused = apply(machine, Txn(None, (put, beyond)))
    assert refused.reason is Reason.TOO_LARGE
    assert refused.message == (
        "then[1]: then[2]: the updates write 101 bytes, the limit written_bytes is 100"
    )
    assert machine.store.keys.entry(b"a").value == b"v" * 40
    one = Update(b"a", (Action(ActionKind.APPEND, b"w" * 61),))
    assert apply(machine, one).reason is Reason.TOO_LARGE, "no transaction: the same bound"


# -- reads of the past


def test_a_historical_page_scans_a_bounded_number_of_keys_per_call(touched):
    machine = bootstrapped()
    fill(machine, 1_000)
    apply(machine, DeleteRange(b"k000500", None))
    at = machine.store.revision - 1
    apply(machine, *(Put(b"j%06d" % number, b"v") for number in range(1_000)))
    whole = page_at(machine.store, b"", None, at, limit=999, max_bytes=1 << 20)
    assert [entry.key for entry in whole.entries] == [b"k%06d" % number for number in range(999)]
    assert whole.more
    part = PageRead(b"", None, at, limit=999, max_bytes=1 << 20)
    touched.clear()
    size = 0
    while not machine.store.read_past(part):
        assert touched.pop("between", 0) <= RANGE_READ_KEYS + PAGE_READ_KEYS + 2
        assert len(part.rows) - size <= PAGE_READ_KEYS
        size = len(part.rows)
    assert part.page() == whole


def test_a_read_of_the_past_undoes_only_the_events_near_its_page(monkeypatch):
    monkeypatch.setattr("kvraft.core.tables.history.HISTORY_CHUNK_BYTES", 10_000)
    monkeypatch.setattr("kvraft.core.tables.etcd_reads.RANGE_READ_EVENTS", 500)
    machine = bootstrapped()
    fill(machine, 2_000)
    at = machine.store.revision
    fill(machine, 2_000)
    events, plain = [], Chunk.replacements

    def counted(*arguments):
        events.extend(found := list(plain(*arguments)))
        return found

    monkeypatch.setattr(Chunk, "replacements", counted)
    part, calls = PageRead(b"", None, at, limit=3, max_bytes=1 << 20), 1
    while not machine.store.read_past(part):
        calls += 1
    assert [entry.version for entry in part.page().entries] == [1, 1, 1]
    assert calls == 4
    assert len(events) < 100  # the last chunk has no index


def test_a_page_of_an_older_revision_is_unaffected_by_new_writes(monkeypatch):
    monkeypatch.setattr("kvraft.core.tables.etcd_reads.PAGE_READ_KEYS", 1)
    machine = bootstrapped()
    fill(machine, 20)
    at = machine.store.revision
    whole = page_at(machine.store, b"", None, at, limit=15, max_bytes=1 << 20)
    part = PageRead(b"", None, at, limit=15, max_bytes=1 << 20)
    for number in range(15):
        apply(machine, Delete(b"k%06d" % (19 - number)), Put(b"k%06d/" % number, b""))
        apply(machine, Put(b"k%06d" % number, b"other"))
        assert not machine.store.read_past(part)
    while not machine.store.read_past(part):
        pass
    assert part.page() == whole
