"""Stepwise scans and searches of the history find the same events as a plain filter."""

import pytest

from kvraft.core.format.commands import Delete, Entry, Put, Txn
from kvraft.core.format.etcd_commands import EtcdDelete
from kvraft.core.tables.etcd_reads import PageRead
from kvraft.core.tables.history_search import search
from tests.support.core.states import apply, apply_entry, upgraded

KEYS = [b"%02d" % number for number in range(12)]
RANGES = [(b"", b"z"), (b"03", b"10"), (b"05", b"06"), (b"x", b"z")]


@pytest.fixture
def machine(monkeypatch):
    """A history of many chunks, with small revisions and a large delete that spans chunks."""
    monkeypatch.setattr("kvraft.core.tables.history.HISTORY_CHUNK_EVENTS", 4)
    for name in ("SEARCHED_EVENTS", "SCANNED_EVENTS", "LARGE_EVENTS"):
        monkeypatch.setattr(f"kvraft.core.tables.history_search.{name}", 6)
    machine, puts = upgraded(touched_entries=12), tuple(Put(key, b"") for key in KEYS)
    apply(machine, *(Put(b"04/%d" % number, b"") for number in range(40)), EtcdDelete(b"0", b"1"))
    apply(machine, *puts[:6], Txn(None, puts, ()), *map(Delete, KEYS[4:9]))
    apply(machine, Txn(None, puts[::-1], ()), puts[5])
    return machine


def flat(revisions):
    return [(each.revision, event) for each in revisions for event in each.events]


def filtered(machine, start, end):
    return [
        each for each in flat(machine.store.history.after(1, 999)) if start <= each[1].key < end
    ]


def searched(machine, edges, newest, before=b""):
    found = []
    while newest is not None:
        changes, newest = search(machine.store.history, edges, 0, newest, before)
        found, before = found + [change[:2] for change in changes], b""
    return found[::-1]


@pytest.mark.parametrize(("start", "end"), RANGES)
def test_a_scan_returns_each_revision_whole_and_in_order(machine, start, end):
    for _ in ("building the index", "using the index"):
        after, steps = 1, []
        while after < machine.store.revision:
            revisions, after = machine.store.scan_history(start, end, after)
            steps.append(list(revisions))
        found = [each for step in steps for each in step]
        assert flat(found) == filtered(machine, start, end)
        assert len({each.revision for each in found}) == len(found)
        assert len(steps) > 1


@pytest.mark.parametrize("edges", RANGES)
def test_a_search_continues_before_any_event(machine, edges):
    expected = filtered(machine, *edges)
    assert search(machine.store.history, edges, 0, machine.store.revision, b"").rest is not None
    assert searched(machine, edges, machine.store.revision) == expected
    for position, (revision, event) in enumerate(expected):
        assert searched(machine, edges, revision, event.key) == expected[:position]


def test_a_search_does_not_reveal_whether_a_key_outside_its_ranges_changed(machine):
    edges, revision = (b"03", b"10"), machine.store.revision - 1
    for key in (b"00", b"never written"):
        assert searched(machine, edges, revision, key) == searched(machine, edges, revision - 1)


def test_the_times_of_the_oldest_event():
    machine = upgraded()
    assert (machine.store.history.oldest_ms(), machine.store.history.oldest_unix_ms()) == (None, 0)
    for time_ms in (5, 6):
        apply_entry(machine, Entry(time_ms, (Put(b"k", b""),), 1_000 + time_ms))
    assert (machine.store.history.oldest_ms(), machine.store.history.oldest_unix_ms()) == (5, 1_005)


def test_an_idle_history_keeps_its_minimum_of_revisions():
    machine = upgraded(history_revisions=4, history_ms=100)
    apply(machine, *(Put(key, b"") for key in KEYS), at=1)
    apply(machine, at=1_000)
    assert machine.store.history.compacted_revision == machine.store.revision - 4


def test_a_full_history_knows_which_revisions_it_dropped_for_space():
    machine = upgraded(history_bytes=1_000)
    apply(machine, *(Put(key, b"") for key in KEYS), at=5)
    history = machine.store.history
    assert not history.lacked_space_for(history.compacted_revision)
    assert history.lacked_space_for(history.compacted_revision - 1)


def test_an_empty_range_has_no_past_keys(machine):
    page = PageRead(b"", b"\0", machine.store.revision - 1, limit=9, max_bytes=999)
    assert (machine.store.read_past(page), page.rows, page.more) == (True, [], False)
