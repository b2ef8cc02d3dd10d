"""The replica passes changes and snapshots to watches."""

from kvraft.core.format.commands import Delete, Entry, Put, Reason
from kvraft.core.format.encoding import encode_entry
from kvraft.replica.streams.topics import Kind, WatchSpec
from kvraft.replica.streams.watcher import Watcher

ALL = WatchSpec(Kind.PREFIX, b"")


def opened(rig, start: int | None = None) -> Watcher:
    watcher = rig.replica.watches.open(ALL, start, 10_000, lambda: None)
    assert isinstance(watcher, Watcher)
    return watcher


def taken(watcher: Watcher) -> list[tuple[int, bytes, bool]]:
    found = []
    while (message := watcher.take()) is not None or watcher.is_behind:
        found += [
            (change.revision, change.event.key, change.event.record is not None)
            for change in (message.changes if message else ())
        ]
    return found


def test_applied_changes_reach_the_watches(rig) -> None:
    watcher = opened(rig)
    assert taken(watcher) == []
    rig.submit(Put(b"a", b"1"))
    rig.submit(Delete(b"a"))
    rig.tick()
    rig.consensus.commit()
    woken = rig.runtime.woken
    assert woken
    rig.tick()
    rig.runtime.loop.iterate()
    assert taken(watcher) == [(2, b"a", True), (3, b"a", False)]
    assert rig.replica.counters()["watches"] == 1


def test_an_installed_snapshot_reaches_the_watches(follower, rig) -> None:
    watcher = opened(follower)
    taken(watcher)
    for key in (b"a", b"b"):
        rig.consensus.applied_index += 1
        entry = encode_entry(Entry(None, (Put(key, b"v"),)))
        rig.replica.apply(rig.consensus.applied_index, entry)
    follower.install(rig)
    follower.tick()
    assert taken(watcher) == [(2, b"a", True), (3, b"b", True)]


def test_a_follower_without_a_leader_ends_its_watches(follower) -> None:
    watcher = opened(follower)
    taken(watcher)
    follower.tick(3.5)
    assert watcher.ended is None
    follower.replica.on_following(None, 2, "lost n2")
    follower.tick(2.9)
    follower.runtime.loop.iterate()
    assert watcher.ended is None
    follower.tick(0.2)
    follower.runtime.loop.iterate()
    assert watcher.ended is not None
    assert watcher.ended.reason is Reason.NO_QUORUM


def test_a_replica_has_waiters_while_a_watch_is_open(follower) -> None:
    assert not follower.replica.has_waiters
    watcher = opened(follower)
    assert follower.replica.has_waiters
    watcher.close()
    assert not follower.replica.has_waiters
