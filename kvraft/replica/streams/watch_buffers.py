"""Matches new events to the topics of a node's watches."""

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from itertools import islice
from weakref import WeakSet

from kvraft.core.tables.history import Revision
from kvraft.core.tables.large_events import CommandEvents
from kvraft.core.view import StoreView
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.streams.alarm import Alarm
from kvraft.replica.streams.deferred import Batch, Deferred, LargeRevision
from kvraft.replica.streams.topics import Change, Chunk, OversizedChunk, Topic, Topics
from kvraft.scheduling.scheduler import Job, Priority

AT_ONCE = 256
"""Number of watches that are handled immediately after a change of access rights, a snapshot
install or a shutdown. The rest are handled in later steps, but a watch's rights are checked before
it sends another message.
"""
MATCHES_AT_ONCE = 10_000
"""Work that the matching may add to a log entry, in pairs of an event and a topic (about 10 ms).
The entry's remaining events are matched in later steps.
"""
CHUNK_MATCHES = 4
"""The work of buffering one revision for one topic, in the same unit."""
REFERENCE_BYTES = 8
"""The memory with which a topic refers to deferred events."""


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
        self._unmatched: OrderedDict[Topic, list[Deferred]] = OrderedDict()
        """The topics whose buffers are incomplete, each with the missing changes, oldest first."""
        self._batches: OrderedDict[Deferred, int] = OrderedDict()
        """The deferred batches, oldest first, each with its size."""
        self.deferred_bytes = 0
        self._matching = Job(alarm.scheduler, Priority.HEAVY, self.match_some)

    @property
    def oversized_bytes(self) -> int:
        """The memory of the oversized revisions that some watch has yet to send."""
        return sum([chunk.held_bytes for chunk in self._oversized])

    def add(self, revisions: Sequence[Revision]) -> None:
        """Match the revisions of one log entry, and defer the work beyond `MATCHES_AT_ONCE`."""
        budget = MATCHES_AT_ONCE
        rest: list[Revision] = []
        for revision in revisions:
            if revision.events.__class__ is CommandEvents:
                if rest:
                    self._defer_batch(rest)
                    rest = []
                self._buffer_large(revision, revision.events)
            elif budget < 0 or (budget := self._buffer_at_once(revision, budget)) < 0:
                rest.append(revision)
        if rest:
            self._defer_batch(rest)

    def replaced(self) -> None:
        """Make all watches continue from the store's history after a snapshot is installed."""
        known, self.known = self.known, self._store.revision
        for missing in self._unmatched.values():
            missing[0].events = None
        self.news.clear()
        self._defer(Deferred(known, None), self.topics)
        for topic in list(islice(self._unmatched, AT_ONCE)):
            self.match(topic)

    def match(self, topic: Topic) -> None:
        """Complete a topic's buffer with the deferred changes. Call this before using it."""
        if topic not in self._unmatched:
            return
        for deferred in self._unmatched.pop(topic):
            if deferred.events is None:
                self.topics.shrink(topic, 0)
                for reader in topic.readers:
                    reader.fall_behind(deferred.after)
                topic.readers.clear()
            elif topic.readers:
                for chunk in deferred.events.chunks_of(topic):
                    self._buffer(topic, chunk)
            deferred.topics -= 1
            if not deferred.topics:
                self.deferred_bytes -= self._batches.pop(deferred, 0)

    def match_some(self) -> bool:
        """Call `match` on incomplete topics for one time slice; return whether any remain."""
        while self._unmatched:
            self.match(next(iter(self._unmatched)))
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

    def _buffer_at_once(self, revision: Revision, budget: int) -> int:
        """Buffer a revision, and return the remaining budget. A negative result means that nothing
        was buffered, because the revision must be deferred.
        """
        found: dict[Topic, list[Change]] = {}
        for event in revision.events:
            if topics := self.topics.containing(event.key):
                budget -= len(topics)
                if budget < 0:
                    return budget
                change = Change(revision.revision, event, revision.user, revision.unix_ms)
                for topic in topics:
                    if topic.readers and topic.spec.wants(event):
                        found.setdefault(topic, []).append(change)
        if not found:
            return budget
        budget -= CHUNK_MATCHES * len(found)
        if budget < 0 or (self._unmatched and any(topic in self._unmatched for topic in found)):
            return -1
        for topic, changes in found.items():
            self._buffer(topic, Chunk.of(revision.revision, changes, previous=topic.spec.previous))
        return budget

    def _buffer_large(self, revision: Revision, events: CommandEvents) -> None:
        self._defer(Deferred(revision.revision - 1, LargeRevision(revision, events)), self.topics)

    def _defer_batch(self, revisions: Sequence[Revision]) -> None:
        """Defer revisions. If writes outpace the matching, leave the oldest to the history."""
        batch = Batch(revisions)
        deferred = Deferred(revisions[0].revision - 1, batch)
        self._defer(deferred, self.topics.containing_any(batch.keys))
        if not deferred.topics:
            return
        while self.deferred_bytes > self.limits.watch_total_bytes:
            oldest, size = self._batches.popitem(last=False)
            oldest.events = None
            self.deferred_bytes -= size
        self._batches[deferred] = size = batch.size_bytes + REFERENCE_BYTES * deferred.topics
        self.deferred_bytes += size

    def _defer(self, deferred: Deferred, topics: Iterable[Topic]) -> None:
        for topic in topics:
            if topic.readers:
                self._unmatched.setdefault(topic, []).append(deferred)
                deferred.topics += 1
        if deferred.topics:
            self._matching.wake()

    def _buffer(self, topic: Topic, chunk: Chunk) -> None:
        """Append a chunk to a topic's buffer, and enforce the limits of the buffers."""
        if not topic.readers:  # they have fallen behind since the events were matched
            return
        limits, topics = self.limits, self.topics
        if (
            chunk.size > limits.watch_buffer_bytes
            and chunk.revision <= self._store.history.compacted_revision
        ):
            self._oversized.add(chunk := OversizedChunk(chunk))
        topics.buffer(topic, chunk)
        self.news[topic] = None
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
