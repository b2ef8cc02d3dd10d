"""The replica's part in large commands: their watches, and the memory of the deleted records."""

from math import inf

import pytest

from kvraft.consensus.interface import Applying
from kvraft.core.format.commands import Entry, Put, Reason
from kvraft.core.format.encoding import encode_entry
from kvraft.core.format.etcd_commands import EtcdDelete
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.streams.topics import EVENT_OVERHEAD_BYTES, EventsDroppedError, Kind, WatchSpec
from tests.support.core.states import digest, install, loaded, upgraded
from tests.support.nodes.watch_hub_harness import ALL, WatchHubHarness, delete, drain, keys

KEYS = [b"k%02d" % number for number in range(20)]
DELETE = EtcdDelete(b"k", b"l")
LIMITS = ReplicaLimits(watch_message_bytes=1_000, watch_buffer_revisions=4, watch_total_bytes=9_000)


class Node:
    """A replica whose history is too short for the deletion of `KEYS`."""

    def __init__(self, rig):
        self.rig, self.replica = rig, rig.replica
        rig.consensus.continue_applying = bool  # the test takes the steps itself
        self.machine = upgraded(NEWEST_VERSION, touched_entries=2, history_bytes=3_000)
        install(self.replica, self.machine)
        self.apply(*(Put(key, b"") for key in KEYS))

    def begin(self, *commands):
        return self.replica.apply(self.machine.store.index + 1, encode_entry(Entry(None, commands)))

    def apply(self, *commands):
        applying = self.begin(*commands)
        while isinstance(applying, Applying) and applying.step() is None:
            pass

    def watch(self, spec=ALL):
        watcher = self.replica.watches.open(spec, None, None, lambda: None)
        drain(watcher)
        return watcher

    def settle(self):
        self.rig.runtime.time += 1
        self.replica.tick()
        for _ in range(3):
            self.rig.runtime.loop.iterate()

    def held_keys(self, memory_limit=1 << 40):
        self.replica.resources.free_deleted(memory_limit)
        self.settle()
        return sum(len(held.deleted.keys) for held in self.replica._large._held)


@pytest.fixture
def node(make_rig):
    return Node(make_rig(limits=LIMITS))


def test_without_watches_the_records_are_freed_before_the_next_entry(node):
    node.apply(DELETE)

    assert node.replica._large._held == []


def test_a_slow_watch_gets_the_whole_revision_in_parts_and_then_frees_it(node):
    watcher = node.watch()
    node.apply(DELETE)
    later = [b"x%d" % number for number in range(2 * LIMITS.watch_buffer_revisions)]
    node.apply(*(Put(key, b"") for key in later))
    assert node.held_keys() == len(KEYS)

    messages = drain(watcher)

    assert keys(messages) == KEYS + later
    assert max(len(each.changes) for each in messages) <= 5
    assert node.held_keys() == 0


def test_a_watch_gets_the_entrys_earlier_commands_during_the_pause(node):
    watcher = node.watch()
    applying = node.begin(Put(b"a", b""), DELETE, Put(b"b", b""))
    node.settle()
    assert keys(drain(watcher)) == [b"a"]

    while applying.step() is None:
        pass
    node.settle()

    assert keys(drain(watcher)) == [*KEYS, b"b"]


def test_stalled_watches_keep_the_records_only_until_the_store_needs_their_memory(node):
    waiting, sending = node.watch(), node.watch(WatchSpec(Kind.PREFIX, b"k", whole_revisions=True))
    overfull = 1 << 20
    node.apply(DELETE)
    assert node.held_keys(overfull) == len(KEYS)
    rest = sending.take().rest

    node.apply(Put(b"new", bytes(100_000)))

    assert node.held_keys(overfull) == 0
    assert (drain(waiting), waiting.ended.reason) == ([], Reason.COMPACTED)
    with pytest.raises(EventsDroppedError):
        next(rest)


def published(node, *commands):
    """Apply an entry in the shortest slices, until its last command has taken effect."""
    index, applying = node.replica.store.index + 1, node.begin(*commands)
    while node.replica.store.index < index:
        assert applying.step() is None
    return applying


def test_a_large_revision_is_matched_to_the_watches_in_slices(node):
    watchers = [node.watch(WatchSpec(Kind.KEY, key)) for key in KEYS]

    applying = published(node, DELETE)

    assert sum(not each.is_idle for each in watchers) <= 2
    while applying.step() is None:
        pass
    node.settle()
    assert [keys(drain(each)) for each in watchers] == [[key] for key in KEYS]
    assert node.held_keys() == 0


def test_no_watch_passes_a_large_revision_that_it_was_not_yet_matched_to(node):
    watchers = [node.watch(WatchSpec(Kind.KEY, key)) for key in KEYS]
    marked, reporting, closed, rewritten, replaced = watchers[-5:]
    revision = node.replica.store.revision + 1

    published(node, DELETE, Put(KEYS[-2], b""))

    marked.request_progress()
    assert keys([marked.take()]) == [KEYS[-5]]
    assert keys([reporting.take_through(revision)]) == [KEYS[-4]]
    closed.close()
    assert closed.ended.resume_revision <= revision
    for expected in (revision, revision + 1):
        assert rewritten.take_through(revision + 1).changes[0].revision == expected
    node.replica.watches.replaced()
    assert replaced.position == revision - 1


def test_the_records_stay_until_all_watches_are_matched(node):
    watchers = [node.watch(WatchSpec(Kind.KEY, key)) for key in KEYS]
    applying = published(node, DELETE)

    node.replica.resources.free_deleted(1 << 40)
    node.replica.resources.free_deleted(1)
    assert node.replica.open_backup() is None, "a backup waits for the end of the entry"
    while applying.step() is None:
        pass
    node.settle()

    assert [keys(drain(each)) for each in watchers] == [[key] for key in KEYS]


def test_repeated_large_commands_restart_a_snapshot_only_once(node):
    consensus, outcomes = node.rig.consensus, []
    consensus.backlog = 1 << 30  # a slow disk
    node.replica.take_snapshot(inf, outcomes.append)
    node.settle()
    node.apply(EtcdDelete(KEYS[0], KEYS[5]))
    node.settle()
    expected = digest(node.machine)

    node.apply(DELETE)
    consensus.sinks[-1].backlog = 0
    node.settle()

    assert [sink.aborted for sink in consensus.sinks] == [True, False]
    consensus.sinks[1].committed()
    assert len(outcomes) == 1
    assert digest(loaded(b"".join(consensus.sinks[1].blocks))) == expected


def test_a_cached_page_counts_the_events_of_a_large_revision(monkeypatch):
    monkeypatch.setattr("kvraft.core.tables.history.HISTORY_CHUNK_EVENTS", 4)
    monkeypatch.setattr("kvraft.core.tables.history.HISTORY_EXTEND_EVENTS", 4)
    monkeypatch.setattr("kvraft.core.tables.history_search.LARGE_EVENTS", 4)
    harness = WatchHubHarness(ReplicaLimits(watch_message_bytes=1_000, watch_total_bytes=20_000))
    for _ in range(3):
        harness.write(*map(delete, KEYS))
        harness.write(delete(b"small"))
    pages, watcher = harness.hub.pages, harness.open(start=1)

    assert keys(drain(watcher)) == [*KEYS, b"small"] * 3
    assert pages.find(watcher.topic, 1) is None, "the page keeps chunks of the history in memory"
    assert pages.size_bytes >= len(KEYS) * EVENT_OVERHEAD_BYTES
