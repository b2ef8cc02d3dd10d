"""History against copies of the whole store, one for each revision."""

import itertools
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import KeyValue, Page
from kvraft.core.tables.etcd_reads import PageRead
from kvraft.core.tables.history import EVENT_BYTES, Cause, Event, History, Revision
from kvraft.core.tables.keyspace import Keyspace

LIMITS = ApplyLimits()
KEYS = [b"a", b"aa", b"b", b"c", b"d"]
WHOLE = {"limit": 99, "max_bytes": 9_999, "keys_only": False}

revisions = st.tuples(
    st.dictionaries(st.sampled_from(KEYS), st.none() | st.binary(max_size=20), max_size=4),
    st.integers(0, 40),  # time since the one before
    st.integers(0, 3),  # revisions without events in between
)
tight = st.builds(
    lambda count, ms, size, removals: replace(
        LIMITS,
        history_revisions=count,
        history_ms=ms,
        history_bytes=size * EVENT_BYTES,
        history_removals=removals,
    ),
    st.integers(0, 6),
    st.integers(0, 100),
    st.integers(1, 12),
    st.integers(1, 4),
)


class Store:
    """Keys and history as the machine changes them, and beside it a copy for each revision."""

    def __init__(self, version=5):
        self.version = version
        self.live, self.history = Keyspace(), History(1)
        self.revision, self.now_ms = 1, 0
        self.copies = {1: {}}
        self.told = []

    def write(self, changes, *, later_ms=0, gap=0, cause=Cause.REQUEST):
        for _ in range(gap):
            self.copies[self.revision + 1] = self.copies[self.revision]
            self.revision += 1
        self.revision += 1
        self.now_ms += later_ms
        copy, events = dict(self.copies[self.revision - 1]), []
        for key, value in changes.items():
            before = self.live.get(key)
            if value is None and before is None:
                continue
            record = None
            if value is None:
                copy[key] = None
                self.live.remove(key)
            else:
                created, version = (self.revision, 1) if before is None else before[1:4:2]
                record = (value, created, self.revision, version + (before is not None), 0)
                copy[key] = KeyValue(key, *record)
                self.live.put(key, record)
            events.append(Event(key, record, before, cause))
        self.copies[self.revision] = {key: kept for key, kept in copy.items() if kept is not None}
        told = Revision(self.revision, self.now_ms, tuple(events))
        self.history.append(told)
        if events:
            self.told.append(told)

    def trim(self, limits):
        """Forget as the rule says, one revision after the other; the budget is the history's."""
        self.history.trim(self.now_ms, limits, self.version)

    def get(self, key, revision):
        found = self.page(revision, key, key + b"\0").entries
        return found[0] if found else None

    def page(self, revision, start=b"", end=None, **bounds):
        page = PageRead(start, end, revision, **(WHOLE | bounds))
        while not page.read(self.history, self.live, self.revision):
            pass
        return page.page()

    def check(self):
        history = self.history
        compacted = history.compacted_revision
        kept = [each for each in self.told if each.revision > compacted]
        assert history.after(compacted, 99) == kept
        assert history.count == len(kept)
        assert len(history) == sum(len(each.events) for each in kept)
        assert history.size_bytes(self.version) == sum(accounted(it, self.version) for it in kept)
        for revision in range(compacted, self.revision + 1):
            copy = self.copies[revision]
            for key in KEYS:
                assert self.get(key, revision) == copy.get(key)
            entries = tuple(copy[key] for key in sorted(copy))
            assert self.page(revision) == Page(entries, more=False)
            for limit in (1, 99):
                last = Page(entries[::-1][:limit], more=len(entries) > limit)
                assert self.page(revision, limit=limit, reverse=True) == last
            behind = [each for each in kept if each.revision > revision]
            assert history.after(revision, 2) == behind[:2]


def accounted(revision, version=5):
    size = 0
    for key, record, before, _ in revision.events:
        counted = (record, before) if version < 6 else (before,)
        values = sum(len(each[0]) for each in counted if each is not None)
        size += len(key) + values + EVENT_BYTES
    return size


@pytest.fixture(autouse=True)
def _small_chunks(monkeypatch):
    monkeypatch.setattr("kvraft.core.tables.history.HISTORY_CHUNK_EVENTS", 3)


@pytest.mark.tier("slow")
@given(st.lists(revisions, max_size=25), tight, st.sampled_from([5, 6]))
def test_every_retained_revision_reads_as_it_was(changes, limits, version):
    store = Store(version)
    for written, later_ms, gap in changes:
        store.write(written, later_ms=later_ms, gap=gap)
        store.trim(limits)
        store.check()


@pytest.mark.tier("slow")
@given(st.lists(revisions, max_size=25), tight)
def test_version_5_forgets_the_oldest_and_no_more_than_it_must(changes, limits):
    store = Store()
    kept = []
    for written, later_ms, gap in changes:
        store.write(written, later_ms=later_ms, gap=gap)
        kept = [each for each in store.told if each.revision > store.history.compacted_revision]
        added = len(kept[-1].events) if kept else 0
        budget = limits.history_removals + added + min(added, limits.history_removals)
        if not (kept and kept[-1].revision == store.revision):
            budget = limits.history_removals
        while kept and budget > 0 and beyond(kept, store.now_ms, limits):
            budget -= len(kept.pop(0).events)
        store.trim(limits)
        assert store.history.after(store.history.compacted_revision, 99) == kept


def beyond(kept, now_ms, limits):
    too_many = len(kept) > limits.history_revisions
    too_old = now_ms - kept[0].time_ms > limits.history_ms
    return (too_many and too_old) or sum(map(accounted, kept)) > limits.history_bytes


def test_a_page_at_a_revision_has_keys_deleted_since_but_none_created_since():
    store = Store()
    store.write({b"a": b"1", b"b": b"2", b"c": b"3"})
    at = store.revision
    store.write({b"b": None, b"aa": b"new"})
    store.write({b"c": None})
    page = store.page(at, limit=2)
    assert ([entry.key for entry in page.entries], page.more) == ([b"a", b"b"], True)
    assert [entry.key for entry in store.page(at, start=b"b\0").entries] == [b"c"]
    assert [entry.key for entry in store.page(at, end=b"c").entries] == [b"a", b"b"]
    assert store.page(at, max_bytes=3).more
    assert len(store.page(at, max_bytes=1).entries) == 1, "a page always holds an entry"
    names = store.page(at, keys_only=True, max_bytes=3)
    assert ([entry.value for entry in names.entries], names.more) == ([b"", b"", b""], False)


def test_events_tell_their_cause_and_what_was_there():
    store = Store()
    store.write({b"a": b"1"})
    store.write({b"a": None}, cause=Cause.EXPIRED, later_ms=7)
    first, second = store.history.after(1, 9)
    assert first.events == (Event(b"a", (b"1", 2, 2, 1, 0), None, Cause.REQUEST),)
    assert second == Revision(3, 7, (Event(b"a", None, (b"1", 2, 2, 1, 0), Cause.EXPIRED),))
    assert second.events[0].cause is Cause.EXPIRED


def test_a_view_is_constant_while_the_history_goes_on():
    store = Store()
    for number in range(20):
        store.write({KEYS[number % 5]: b"%d" % number})
    view = store.history.freeze()
    seen = events_of(view)
    assert len(view) == len(seen) == 20
    nothing = replace(LIMITS, history_bytes=1, history_removals=7)
    for number in range(20):
        store.write({KEYS[number % 3]: b"again", b"c": None})
        store.trim(nothing)
        assert events_of(view) == seen
    assert store.history.compacted_revision == store.revision
    store.check()


def events_of(view):
    return [
        (chunk.revisions[offset], chunk.keys[offset], chunk.befores[offset], chunk.causes[offset])
        for chunk, offsets in view.pieces()
        for offset in offsets
    ]


def test_history_kept_only_for_a_view_is_freed_in_slices():
    store = Store()
    for number in range(30):
        store.write({KEYS[number % 5]: b""})
    view = store.history.freeze()
    store.trim(replace(LIMITS, history_bytes=1))
    store.history.discard(99)
    store.history.release(view)
    left = []
    while store.history.discarded:
        left.append(len(store.history.discarded))
        store.history.discard(4)
    assert left == [10, 8, 6, 4, 2], "chunks of 3 events, 2 of them for a budget of 4"
    store.history.discard(4)


def test_version_5_trims_with_a_bounded_amount_of_work():
    """An entry drops a limited number of revisions, but more than it adds."""
    store = Store()
    for _ in range(100):
        store.write({b"a": b"", b"b": b""})
    few = replace(LIMITS, history_bytes=1, history_removals=10)
    store.trim(replace(LIMITS, history_removals=10))  # the end of the entry that wrote all this
    before = len(store.history)
    store.trim(few)
    assert before - len(store.history) == 10
    before = len(store.history)
    store.write(dict.fromkeys(KEYS, b""))
    store.trim(few)
    assert before + 5 - len(store.history) == 20
    before = len(store.history)
    store.write(dict.fromkeys(KEYS, b"x"))
    store.trim(replace(few, history_removals=1))
    assert before + 5 - len(store.history) == 8, "1, 5 and 1 more; then that revision's last"


def test_dropped_history_frees_its_memory():
    store = Store()
    for number in range(50):
        store.write({KEYS[number % 5]: b"x" if number % 3 else None, b"hot": b"%d" % number})
        store.trim(replace(LIMITS, history_revisions=4, history_ms=-1))
        assert len(store.history._chunks) <= 10, "chunks go with the last of their events"
    store.trim(replace(LIMITS, history_bytes=1))
    history = store.history
    assert (len(history), history.count, history.size_bytes(5)) == (0, 0, 0)
    assert not history._chunks


def test_events_share_the_records_of_the_store():
    store = Store()
    for number in range(5):
        store.write({b"key": b"%d" % number})
    events = [event for revision in store.history.after(1, 9) for event in revision.events]
    for event, later in itertools.pairwise(events):
        assert event.record is later.before
    assert events[-1].record is store.live.get(b"key")


@pytest.mark.parametrize("steps", [1, 60])
def test_reads_in_parts_and_between_writes_are_the_same(steps, monkeypatch):
    monkeypatch.setattr("kvraft.core.tables.etcd_reads.RANGE_READ_EVENTS", steps)
    monkeypatch.setattr("kvraft.core.tables.etcd_reads.PAGE_READ_KEYS", steps)
    store = Store()
    for number in range(30):
        first, second = KEYS[number % 5], KEYS[number * 3 % 5]
        store.write({first: b"%d" % number, second: None if number % 4 else b"x" * number})
        store.trim(replace(LIMITS, history_bytes=9 * EVENT_BYTES))
        store.check()


@pytest.mark.parametrize(
    "limit", [{"history_bytes": 400 * EVENT_BYTES}, {"history_revisions": 400, "history_ms": 400}]
)
def test_the_oldest_revision_stays_the_same_between_large_steps(limit):
    store, oldest = Store(6), set()
    for _ in range(1_000):
        store.write({b"": b""}, later_ms=1)
        store.trim(replace(LIMITS, **limit))
        oldest.add(store.history.compacted_revision)
        assert min(store.revision - 1, 300) <= store.history.count <= 501
    assert 4 < len(oldest) < 9


def test_a_value_counts_once_and_only_after_it_was_replaced():
    store = Store(6)
    for _ in range(3):
        store.write({b"k": bytes(5_000)})
    assert store.history.size_bytes(6) == 3 * (EVENT_BYTES + 1) + 2 * 5_000


def test_a_released_view_leaves_no_retained_chunk_to_be_freed():
    store = Store(6)
    store.write({b"k": b""})
    store.history.release(store.history.freeze())
    assert not store.history.discarded
