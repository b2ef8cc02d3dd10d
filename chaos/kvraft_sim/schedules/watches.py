"""Tests of watches: every event arrives once and in order, also across failures."""

from collections.abc import Sequence
from dataclasses import replace

from kvraft.core.format.commands import DeleteRange, Put, Txn
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.streams.topics import Change, Kind, WatchSpec
from kvraft.replica.streams.watcher import Message, Watcher
from kvraft_client._policy.watches import WatchPosition
from kvraft_sim.checks.model import ModelChecks
from kvraft_sim.clients.watches import Bookmark, ClientWatch
from kvraft_sim.cluster.application import Bounds
from kvraft_sim.cluster.client_process import ClientProcess
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.patches import Patch, edited, replaced, together
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.schedules.clients import REPLICA, SNAPSHOTS, answered, put, replica
from kvraft_sim.schedules.scripting import Findings, findings, leader, mutant, schedule

ALL = WatchSpec(Kind.PREFIX, b"")
BUFFER = 4
TIGHT = Bounds(replica=ReplicaLimits(watch_buffer_revisions=BUFFER, watch_message_bytes=700))
SLOW = replace(REPLICA, bounds=TIGHT)
RESTARTS = replace(SNAPSHOTS, bounds=TIGHT)


def _opened(world: World, name: str, start: int) -> Watcher:
    watcher = replica(world, name).watches.open(ALL, start, 60_000, lambda: None)
    assert isinstance(watcher, Watcher)
    return watcher


def _taken(world: World, name: str, watcher: Watcher) -> list[Message]:
    """Run the node for one second, and return all messages that the watch delivers."""
    messages: list[Message] = []

    def take() -> None:
        while (message := watcher.take()) is not None:
            messages.append(message)

    for _ in range(50):
        world[name].post(take)
        world.run(0.02)
    return messages


@schedule(settings=SLOW)
def a_slow_watch_misses_nothing(world: World) -> Findings:
    """A watch reads one event, and then stops reading until its buffer has overflowed."""
    world.boot("A")
    watcher = _opened(world, "A", 2)
    answered(world, "A", put("k", 0))
    awake = _taken(world, "A", watcher)
    for number in range(1, 6 * BUFFER):
        answered(world, "A", put("k", number))
    messages = awake + _taken(world, "A", watcher)
    values = [each.event.record for message in messages for each in message.changes]
    seen = [int(record[0]) for record in values if record is not None]
    counted = replica(world, "A").watches.fell_behind
    return findings(
        skipped=set(seen) != set(range(6 * BUFFER)),
        repeated=len(seen) != len(set(seen)),
        out_of_order=seen != sorted(seen),
        never_fell_behind=counted == 0,
    )


@schedule(settings=SLOW)
def a_progress_notification_covers_only_delivered_events(world: World) -> Findings:
    """After a watch message reports a revision, later messages contain only newer events."""
    world.boot("A")
    for number in range(6 * BUFFER):
        answered(world, "A", put("k", number))
    messages = _taken(world, "A", _opened(world, "A", 2))
    ahead = False
    for at, message in enumerate(messages):
        later = [each.revision for rest in messages[at + 1 :] for each in rest.changes]
        ahead = ahead or any(revision <= message.revision for revision in later)
    return findings(mark_ahead=ahead, one_message=len(messages) < 3)


def _user(world: World) -> tuple[ModelChecks, Bookmark]:
    """Start a client that watches all keys from the first revision, and checks every event."""
    model = ModelChecks(world.shared.applied_log)
    world.shared.applied_log.listeners.append(model.on_applied)
    world.boot("A")
    world.front.add_client("c")
    process = ClientProcess("c", world.scheduler, world.front, RandomStream(0, "client c"))
    bookmark = Bookmark(spec=ALL, position=WatchPosition(2))
    watching = ClientWatch(process, model, bookmark, world.settings.bounds)
    watching.stopped = True  # This flag disables the client's random pauses.
    process.begin(watching.run())
    return model, bookmark


def _has_all(model: ModelChecks, bookmark: Bookmark) -> bool:
    through = bookmark.position.through if bookmark.position else None
    return through is not None and through >= model.newest


@schedule(settings=RESTARTS)
def a_watch_goes_on_through_failovers_and_restarts(world: World) -> Findings:
    model, bookmark = _user(world)
    written = 0
    for _ in range(3):
        for _ in range(2 * BUFFER):
            written += 1
            answered(world, leader(world), put("k", written))
        victim = leader(world)
        world[victim].post(world[victim].ledger.snapshot)
        world.run(0.3)
        world.crash(victim)
        world.until(lambda: world.leader() and world.leads(leader(world)))
        world.restart(victim)
    world.until(lambda: _has_all(model, bookmark))
    assert bookmark.subscription is not None
    return findings(
        never_interrupted=bookmark.resumes == 0,
        not_all_came=bookmark.subscription.events != written,
    )


@schedule(settings=RESTARTS)
def a_revision_in_parts_arrives_whole(world: World) -> Findings:
    """The connection breaks between two watch messages that belong to the same revision."""
    model, bookmark = _user(world)
    keys = [f"part {number}".encode() for number in range(20)]
    for round_ in range(6):
        writes = tuple(Put(key, str(round_).encode()) for key in keys)
        answered(world, "A", Txn(None, writes))
        world.run(0.002 * round_)
        for name in world.names:
            world.front.reset("c", name)
        answered(world, "A", DeleteRange(keys[0], None))
    world.until(lambda: _has_all(model, bookmark))
    assert bookmark.subscription is not None
    return findings(
        never_interrupted=bookmark.resumes == 0,
        not_all_came=bookmark.subscription.events != 12 * len(keys),
    )


# -- Mutants


@mutant(a_slow_watch_misses_nothing, "skipped")
def watch_skips_on_slow_consumer() -> Patch:
    """Bug: a watch skips events when its buffer overflows."""
    fall_behind = Watcher.fall_behind

    def goes_on(self: Watcher, revision: int) -> None:
        fall_behind(self, revision)
        self.position = self._hub.store.revision

    return replaced(Watcher, "fall_behind", goes_on)


@mutant(a_progress_notification_covers_only_delivered_events, "mark-ahead")
def progress_notification_ahead_of_delivery() -> Patch:
    """Bug: a watch's progress notification covers events that have not been delivered yet."""
    message = Watcher._message  # noqa: SLF001 - the bug is injected here

    def of_the_node(self: Watcher, changes: list[Change]) -> Message:
        revision = self._hub.store.revision
        return message(self, changes)._replace(revision=revision)

    return replaced(Watcher, "_message", of_the_node)


@mutant(a_watch_goes_on_through_failovers_and_restarts, "watch-repeat")
def watch_repeats_after_resume() -> Patch:
    """Bug: a resumed watch delivers the last revision again."""

    def next_revision(self: WatchPosition) -> int | None:
        return self.through

    def takes_all(self: WatchPosition, through: int, _: Sequence[int]) -> int:
        self.through = max(self.through or 0, through)
        return 0

    return together(
        replaced(WatchPosition, "next_revision", property(next_revision)),
        replaced(WatchPosition, "take", takes_all),
    )


@mutant(a_revision_in_parts_arrives_whole, "watch-gap")
def watch_takes_a_part_for_the_whole() -> Patch:
    """Bug: if a revision spans several watch messages, the client keeps only the first part."""
    return edited(
        WatchPosition, "take", "max(known, through)", "max(known, through, *revisions[-1:])"
    )
