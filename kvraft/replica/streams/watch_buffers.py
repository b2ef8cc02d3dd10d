"""Matches new events to the topics of a node's watches."""

from collections import OrderedDict
from itertools import islice
from weakref import WeakSet

from kvraft.core.tables.history import Revision
from kvraft.core.tables.large_events import CommandEvents
from kvraft.core.view import StoreView
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.streams.alarm import Alarm
from kvraft.replica.streams.topics import Change, Chunk, LargeChunk, OversizedChunk, Topic, Topics
from kvraft.scheduling.scheduler import Job, Priority

AT_ONCE = 256
"""Number of watches that are handled immediately after a change of access rights, a snapshot
install or a shutdown. The rest are handled in later steps, but a watch's rights are checked before
it sends another message.
"""


class Buffers:
    """Matches new events to the topics, and keeps the topics' buffers within their limits."""

    def __init__(self, alarm: Alarm, limits: ReplicaLimits, store: StoreView) -> None:
        self._alarm, self._scheduler = alarm, alarm.scheduler
        self.limits, self._store = limits, store
        self.topics = Topics()
        self.news: dict[Topic, None] = {}
        """The topics with new events, whose watches have not been woken yet."""
        self.known = 1
        """The newest revision whose events were passed to the watches."""
        self._oversized: WeakSet[OversizedChunk] = WeakSet()
        self._unmatched: list[tuple[Revision, CommandEvents, OrderedDict[Topic, bool]]] = []
        """Very large revisions, oldest first, each with the watch groups not yet checked against
        it.
        """
        self._outdated: OrderedDict[Topic, int] = OrderedDict()
        """The watch groups that are not yet updated after a snapshot install, each with the last
        revision that it received.
        """
        self._matching = Job(alarm.scheduler, Priority.HEAVY, self.match_some)

    @property
    def oversized_bytes(self) -> int:
        """The memory of the oversized revisions that some watch has yet to send."""
        return sum([chunk.held_bytes for chunk in self._oversized])

    def add(self, revision: Revision) -> None:
        if revision.events.__class__ is CommandEvents:
            self._buffer_large(revision, revision.events)
            return
        found: dict[Topic, list[Change]] = {}
        for event in revision.events:
            topics = self.topics.matching(event)
            if topics:
                change = Change(revision.revision, event, revision.user, revision.unix_ms)
                for topic in topics:
                    found.setdefault(topic, []).append(change)
        for topic, changes in found.items():
            if self._unmatched or self._outdated:
                self.match(topic)
            if not topic.readers:  # they have fallen behind since the events were matched
                continue
            chunk = Chunk(revision.revision, changes, previous=topic.spec.previous)
            if (
                chunk.size > self.limits.watch_buffer_bytes
                and chunk.revision <= self._store.history.compacted_revision
            ):
                self._oversized.add(chunk := OversizedChunk(revision, chunk))
            self.topics.buffer(topic, chunk)
            self.news[topic] = None
            self._bound(topic)

    def replaced(self) -> None:
        """Make all watches continue from the store's history after a snapshot is installed."""
        known, self.known = self.known, self._store.revision
        known = min([known, *(each.revision - 1 for each, _, _ in self._unmatched)])
        self._unmatched.clear()
        self.news.clear()
        outdated, self._outdated = self._outdated, OrderedDict.fromkeys(self.topics, known)
        self._outdated.update(outdated)
        for topic in list(islice(self._outdated, AT_ONCE)):
            self.match(topic)
        if self._outdated:
            self._matching.wake()

    def match(self, topic: Topic) -> None:
        """Update a watch group for any snapshot install or large revision that it has not seen.

        Call this before using the group's buffer.
        """
        if self._outdated and (known := self._outdated.pop(topic, None)) is not None:
            self.topics.shrink(topic, 0)
            for reader in topic.readers:
                reader.fall_behind(known)
            topic.readers.clear()
        for revision, events, topics in self._unmatched:
            if topics.pop(topic, False) and topic.readers:
                _, start, end = topic.keys
                found = events.between(start, end)
                if found is not None and (wanted := topic.spec.wanted(found)):
                    self.topics.buffer(topic, LargeChunk(revision, wanted))
                    self.news[topic] = None

    def match_some(self) -> bool:
        """Call `match` on pending watch groups for one time slice; return whether any remain."""
        while self._outdated:
            self.match(next(iter(self._outdated)))
            if self._scheduler.should_yield():
                return True
        while self._unmatched:
            _, _, topics = self._unmatched[0]
            if not topics:
                del self._unmatched[0]
                continue
            self.match(next(iter(topics)))
            if self._scheduler.should_yield():
                break
        if self.news:
            self._alarm.wake()
        return bool(self._unmatched)

    def drop_large_revisions(self) -> None:
        """Make the watches that have yet to send a large revision continue from the history."""
        for topic in [each for each in self.topics.buffering if each.has_large]:
            self.topics.shrink(topic, 0)
        while self._oversized:
            self._oversized.pop().events.clear()

    def _buffer_large(self, revision: Revision, events: CommandEvents) -> None:
        self._unmatched.append((revision, events, OrderedDict.fromkeys(self.topics, True)))
        self._matching.wake()

    def _bound(self, topic: Topic) -> None:
        limits, topics = self.limits, self.topics
        if (
            len(topic) > limits.watch_buffer_revisions
            or topic.size_bytes > limits.watch_buffer_bytes
        ) and not topic.has_large:
            topics.shrink(topic, len(topic) // 2)
        while topics.size_bytes > limits.watch_total_bytes:
            oldest = next(iter(topics.buffering))
            topics.shrink(oldest)
            if topics.size_bytes > limits.watch_total_bytes:
                topics.shrink(oldest, 0)
