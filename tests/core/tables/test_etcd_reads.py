"""Ranges, counts and previous values for etcd's API, read while the store goes on changing."""

from random import Random

import pytest

from kvraft.core.format.conditions import Operator, Target
from kvraft.core.format.etcd_commands import (
    Compact,
    Compare,
    EtcdDelete,
    EtcdPut,
    EtcdRange,
    EtcdTxn,
)
from kvraft.core.tables import etcd_reads, history
from kvraft.core.tables.etcd_reads import PageRead, RangeRead, growth_since, steps
from kvraft.core.tables.history import HistoryPoint
from tests.support.core.states import apply, encoding, last_entry, loaded, upgraded

KEYS = [bytes([letter]) for letter in b"abcdefghijkl"]


def rows_of(machine, key, range_end, moment):
    read, rows = RangeRead(key, range_end, moment), []
    while not read.is_done:
        rows += machine.store.read_range(read)
    assert read.count == len(rows)
    assert machine.store.read_range(read) == []
    return rows


def values(rows):
    return {key: record[0] for key, record in rows}


def test_the_steps_give_what_each_operation_saw():
    machine = upgraded()
    apply(
        machine, EtcdPut(b"a", b"0"), EtcdPut(b"a", b"1"), EtcdPut(b"b", b"2"), EtcdPut(b"c", b"3")
    )
    everything, false = EtcdRange(b"\0", b"\0"), Compare(b"a", Target.VERSION, Operator.EQ, 0)
    inner = EtcdTxn((false,), (EtcdDelete(b"z"),), (EtcdDelete(b"b", b"d"), everything))
    old, new = EtcdRange(b"a", revision=2), EtcdPut(b"n", b"5")
    txn = EtcdTxn((), (EtcdDelete(b"x"), everything, EtcdPut(b"a", b"4"), inner, new, old))
    ran = list(steps(txn, apply(machine, txn)))
    apply(machine, EtcdDelete(b"\0", b"\0"), EtcdPut(b"b", b"later"), Compact(8))

    assert [step.operation for step in ran] == [txn, *txn.success[:4], *inner.failure, new, old]
    assert [step.outcome for step in ran] == [1, 0, 0, 1, 0, 2, 0, 1, 0]
    assert [step.revision for step in ran] == [5, 5, 5, 6, 6, 6, 6, 6, 6]
    seen = [values(rows_of(machine, b"\0", b"\0", ran[index].point)) for index in (2, 6, 8)]
    assert seen == [{b"a": b"1", b"b": b"2", b"c": b"3"}, {b"a": b"4"}, {b"a": b"0"}]
    replaced = [values(machine.store.previous(ran[index])) for index in (1, 3, 5, 7)]
    assert replaced == [{}, {b"a": b"1"}, {b"b": b"2", b"c": b"3"}, {}]


def random_write(random):
    low, high = sorted(random.sample(KEYS, 2))
    puts = [EtcdPut(key, random.randbytes(2)) for key in random.sample(KEYS, 4)]
    return random.choice([*puts, EtcdTxn((), tuple(puts)), EtcdDelete(low), EtcdDelete(low, high)])


@pytest.mark.parametrize("seed", range(5))
def test_a_read_returns_its_moment_despite_writes_and_snapshots(monkeypatch, seed):
    monkeypatch.setattr(etcd_reads, "RANGE_READ_EVENTS", 6)
    monkeypatch.setattr(history, "HISTORY_CHUNK_BYTES", 1_000)
    monkeypatch.setattr(history, "HISTORY_EXTEND_EVENTS", 2)
    random, machine = Random(seed), upgraded()
    state, states = {}, {HistoryPoint(1): {}}

    def write():
        apply(machine, random_write(random))
        for revision, _, events, _, _ in last_entry(machine).changes:
            for count, (key, record, _, _) in enumerate(events):
                states[HistoryPoint(revision - 1, count)] = dict(state)
                state[key] = record
            states[HistoryPoint(revision)] = dict(state)

    for _ in range(60):
        write()
        moment, start = random.choice(list(states)[-40:]), random.choice(KEYS)
        end, range_end = random.choice([(start + b"\0", b""), (b"z", b"\0"), (b"h", b"h")])
        expected = sorted(row for row in states[moment].items() if row[1] and start <= row[0] < end)
        read, rows = RangeRead(start, range_end, moment), []
        while not read.is_done:
            limit = random.randint(0, 3)
            part = machine.store.read_range(read, limit)
            assert len(part) <= limit
            assert read.count == len(expected) or (read.count is None and not part)
            rows += part
            if random.random() < 0.5:
                write()
            if random.random() < 0.01:
                machine = loaded(encoding(machine))
        assert rows == expected


def test_dropped_events_are_reported_but_a_read_that_keeps_up_outlives_its_revision():
    machine = upgraded(history_bytes=1_000)
    apply(machine, *[EtcdPut(key, b"old") for key in KEYS])
    moment, put = HistoryPoint(machine.store.revision), EtcdPut(b"a", b"new", prev_kv=True)
    (step,) = steps(put, apply(machine, put))
    read, rows = RangeRead(b"a", b"\0", moment), []
    for key in reversed(KEYS):
        rows += machine.store.read_range(read, 1)
        apply(machine, EtcdDelete(key) if key != b"b" else EtcdPut(b"z", b""))
    assert machine.store.history.compacted_revision > moment.revision
    assert values(rows) == dict.fromkeys(KEYS, b"old")
    assert machine.store.read_range(RangeRead(b"a", b"\0", moment)) is None
    assert machine.store.previous(step) is None
    assert values(rows_of(machine, b"b", b"", moment)) == {b"b": b"old"}, "it needs no events"


def test_a_count_at_a_past_revision_visits_no_key(monkeypatch):
    machine = upgraded()
    apply(machine, *[EtcdPut(key, b"") for key in KEYS])
    read = RangeRead(b"b", b"k", HistoryPoint(machine.store.revision))
    apply(machine, EtcdDelete(b"a", b"e"), EtcdPut(b"b", b""), EtcdPut(b"bb", b""))
    monkeypatch.setattr("kvraft.core.tables.keyspace.Keyspace.between", None)
    assert (machine.store.read_range(read, 0), read.count) == ([], 9)


@pytest.mark.parametrize(("end", "growth"), [(b"k", -1), (None, 0)])
def test_the_growth_of_a_range_counts_its_creations_and_deletions(monkeypatch, end, growth):
    monkeypatch.setattr(etcd_reads, "RANGE_READ_EVENTS", 2)
    machine = upgraded()
    apply(machine, *[EtcdPut(key, b"") for key in KEYS])
    point, total = HistoryPoint(machine.store.revision), 0
    apply(
        machine, EtcdDelete(b"a", b"e"), *[EtcdPut(key, b"") for key in (b"b", b"bb", b"f", b"z")]
    )
    while point is not None:
        part, point = growth_since(machine.store.history, point, b"b", end)
        total += part
    assert total == growth


@pytest.mark.parametrize(("reverse", "keys"), [(False, [b"a", b"z"]), (True, [b"z", b"a"])])
def test_a_past_page_continues_beyond_windows_of_newer_keys(reverse, keys):
    machine = upgraded()
    apply(machine, EtcdPut(b"a", b""), EtcdPut(b"z", b""))
    read = PageRead(b"a", None, machine.store.revision, limit=2, max_bytes=100, reverse=reverse)
    apply(machine, *[EtcdPut(key, b"") for key in KEYS])
    while not read.read(machine.store.history, machine.store.keys, machine.store.revision):
        pass
    assert ([key for key, _ in read.rows], read.more) == (keys, False)
