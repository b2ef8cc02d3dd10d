"""Watches: matches events to watches, buffers the events, and wakes the watches' streams."""

from bisect import bisect_left, bisect_right
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum
from itertools import islice, takewhile
from typing import NamedTuple, Protocol

from kvraft.core.access_commands import Grant, Verb
from kvraft.core.commands import Outcome, Reason
from kvraft.core.history import Event, Revision
from kvraft.core.machine import StateMachine
from kvraft.core.results import Refused
from kvraft.replica.credentials import ANONYMOUS_PERMIT, Permit, Permits, UnixClock, no_clock
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Deadlines, RequestFailure

# -- Topics: watches of the same keys share one buffer of events
#
# A topic groups the watches of the same keys. Topics are indexed by key, so that an event causes no
# work for the watches of other keys.


EVENT_OVERHEAD_BYTES = 200
"""Memory of a buffered event, excluding its key and values."""


class Kind(Enum):
    KEY = "key"
    PREFIX = "prefix"
    RANGE = "range"


@dataclass(frozen=True, slots=True)
class WatchSpec:
    """What a watch observes (a key, a prefix or a key range), and how it gets the events."""

    kind: Kind
    start: bytes
    end: bytes | None = None
    """The exclusive end of a range; None if the range has no upper bound."""
    previous: bool = False
    """Whether each event includes the key's previous value."""
    no_puts: bool = False
    no_deletes: bool = False
    whole_revisions: bool = False
    """Whether a revision's events stay in one message, however large that message becomes."""
    needs_leader: bool = True
    """Whether the watch is closed when the node has been without a leader for too long."""

    def has(self, key: bytes) -> bool:
        match self.kind:
            case Kind.KEY:
                return key == self.start
            case Kind.PREFIX:
                return key.startswith(self.start)
            case Kind.RANGE:
                return self.start <= key and (self.end is None or key < self.end)

    def need(self) -> Grant:
        """Return the grant that the watch's client must have for as long as the watch is open."""
        match self.kind:
            case Kind.KEY:
                return Grant.of_key(Verb.READ, self.start)
            case Kind.PREFIX:
                return Grant.of_prefix(Verb.READ, self.start)
            case Kind.RANGE:
                return Grant(Verb.READ, self.start, self.end)

    def wants(self, event: Event) -> bool:
        return not (self.no_deletes if event.record is None else self.no_puts)


class Change:
    """One event with its cached encodings, shared by all watches."""

    __slots__ = ("encoded", "event", "revision", "unix_ms", "user")

    def __init__(self, revision: int, event: Event, user: str = "", unix_ms: int = 0) -> None:
        self.revision, self.user, self.unix_ms = revision, user, unix_ms
        self.event = event
        self.encoded: list[bytes | None] = [None, None, None, None]
        """Cached encodings of the event, without and with the key's previous value. The first two
        are for kvraft's API, and the last two for etcd's.
        """

    def size(self, *, previous: bool) -> int:
        """Return the event's size in bytes, as counted toward buffer and message limits."""
        event = self.event
        size = len(event.key) + EVENT_OVERHEAD_BYTES
        if event.record is not None:
            size += len(event.record[0])
        if previous and event.before is not None:
            size += len(event.before[0])
        return size


class Chunk:
    """The events of one revision that match a group of watches. They are delivered together."""

    __slots__ = ("changes", "revision", "size")

    def __init__(self, revision: int, changes: list[Change], *, previous: bool) -> None:
        self.revision = revision
        self.changes = changes
        self.size = sum(change.size(previous=previous) for change in changes)


class Topic:
    """A group of watches with the same keys and filters, and their shared buffer of events."""

    __slots__ = ("_chunks", "_first", "members", "readers", "size_bytes", "spec")

    def __init__(self, spec: WatchSpec) -> None:
        self.spec = spec
        self.members = 0
        """Number of watches in this group, including those that are catching up on past events."""
        self.readers: dict[Watcher, None] = {}
        self.size_bytes = 0
        self._chunks: deque[Chunk] = deque()
        self._first = 0

    def __len__(self) -> int:
        return len(self._chunks)

    @property
    def end(self) -> int:
        """Sequence number that the next buffered revision will get."""
        return self._first + len(self._chunks)

    def add(self, chunk: Chunk) -> None:
        self._chunks.append(chunk)
        self.size_bytes += chunk.size

    def chunks_from(self, number: int) -> Iterator[Chunk]:
        return islice(self._chunks, number - self._first, None)

    def trim(self) -> None:
        """Drop the buffered events that every watch in the group has already read."""
        self._drop(min((reader.next_chunk for reader in self.readers), default=self.end))

    def cut(self, keep: int) -> None:
        """Keep only the newest `keep` revisions in the buffer. Watches that still need older events
        read them from the store's history.
        """
        begin = max(self._first, self.end - keep)
        for reader in [each for each in self.readers if each.next_chunk < begin]:
            del self.readers[reader]
            reader.fall_behind(self._chunks[reader.next_chunk - self._first].revision - 1)
        self._drop(begin)

    def clear(self, revision: int) -> None:
        """Empty the buffer, so that all watches must read from the store's history instead. Watches
        that had read the whole buffer resume after `revision`.
        """
        self.cut(0)
        readers, self.readers = self.readers, {}
        for reader in readers:
            reader.fall_behind(revision)

    def _drop(self, begin: int) -> None:
        while self._first < begin:
            self.size_bytes -= self._chunks.popleft().size
            self._first += 1


class Topics:
    """All groups of watches on a node, indexed by the key, prefix or range that they watch."""

    def __init__(self) -> None:
        self._by_spec: dict[WatchSpec, Topic] = {}
        self._keys: dict[bytes, list[Topic]] = {}
        self._prefixes: dict[int, dict[bytes, list[Topic]]] = {}
        """Prefix watches, grouped by prefix length. An event needs one lookup per length."""
        self._starts: list[bytes] = []
        """The sorted start keys of all watched ranges, in the same order as `_ranges`."""
        self._ranges: list[tuple[bytes | None, Topic]] = []

    def __len__(self) -> int:
        return len(self._by_spec)

    def __iter__(self) -> Iterator[Topic]:
        return iter(self._by_spec.values())

    def join(self, spec: WatchSpec) -> Topic:
        topic = self._by_spec.get(spec)
        if topic is None:
            topic = self._by_spec[spec] = Topic(spec)
            self._add(topic)
        topic.members += 1
        return topic

    def leave(self, topic: Topic) -> None:
        topic.members -= 1
        if topic.members:
            return
        del self._by_spec[topic.spec]
        self._remove(topic)

    def matching(self, event: Event) -> list[Topic]:
        """Return the groups of watches that need to buffer this event."""
        key = event.key
        found = list(self._keys.get(key, ()))
        for length, prefixes in self._prefixes.items():
            if length <= len(key):
                found += prefixes.get(key[:length], ())
        begun = self._ranges[: bisect_right(self._starts, key)]
        found += [topic for end, topic in begun if end is None or key < end]
        return [topic for topic in found if topic.readers and topic.spec.wants(event)]

    def _add(self, topic: Topic) -> None:
        start = topic.spec.start
        match topic.spec.kind:
            case Kind.KEY:
                self._keys.setdefault(start, []).append(topic)
            case Kind.PREFIX:
                prefixes = self._prefixes.setdefault(len(start), {})
                prefixes.setdefault(start, []).append(topic)
            case Kind.RANGE:
                index = bisect_right(self._starts, start)
                self._starts.insert(index, start)
                self._ranges.insert(index, (topic.spec.end, topic))

    def _remove(self, topic: Topic) -> None:
        start = topic.spec.start
        match topic.spec.kind:
            case Kind.KEY:
                _drop(self._keys, start, topic)
            case Kind.PREFIX:
                prefixes = self._prefixes[len(start)]
                _drop(prefixes, start, topic)
                if not prefixes:
                    del self._prefixes[len(start)]
            case Kind.RANGE:
                place = (topic.spec.end, topic)
                index = self._ranges.index(place, bisect_left(self._starts, start))
                del self._starts[index], self._ranges[index]


def _drop(topics: dict[bytes, list[Topic]], start: bytes, topic: Topic) -> None:
    topics[start].remove(topic)
    if not topics[start]:
        del topics[start]


# -- One watch
#
# A watch never skips an event. If it falls behind the event buffer, it reads from the store's
# history. If those events are already compacted, it fails with the first revision that it missed.


class Message(NamedTuple):
    """One message on a watch stream."""

    changes: list[Change]
    """The events, in order. A large revision may be split across several messages. Only the last of
    them advances `revision`, so a client that reconnects receives the whole revision again.
    """
    revision: int
    """Revision up to which all events have been sent."""
    is_mark: bool
    """Whether the message needs a response header: true for first and progress messages."""


@dataclass(frozen=True, slots=True)
class WatchEnd:
    """Why a watch was closed, and the first revision that was not sent completely."""

    reason: Reason
    message: str
    resume_revision: int
    oldest_revision: int | None = None
    """The oldest revision from which a watch can start, if the requested one was compacted."""


class Watcher:
    """One watch. Its handler fetches messages with `take`, and is called back when more arrive."""

    __slots__ = (
        "_greeted",
        "_hub",
        "_mark",
        "_on_news",
        "_part",
        "_waiting",
        "deadline",
        "ended",
        "is_due",
        "next_chunk",
        "position",
        "progress_s",
        "sent_at",
        "sent_revision",
        "topic",
    )

    def __init__(
        self,
        hub: "WatchHub",
        topic: Topic,
        position: int,
        progress_s: float,
        on_news: Callable[[], None],
    ) -> None:
        """Create a watch that sends the events after revision `position`.

        After `take` has returned None, `on_news` is called as soon as new events are available.
        """
        self._hub = hub
        self._on_news = on_news
        self.topic = topic
        self.position = position
        self.progress_s = progress_s
        self.deadline = hub.now() + progress_s
        """Time at which the node next checks whether to send a progress notification."""
        self.sent_revision = position
        """The revision that the watch's last message reported to the client."""
        self.sent_at = hub.now()
        self.next_chunk = -1
        """The watch's read position in the event buffer; -1 while it reads the store's history."""
        self.is_due = True
        self.ended: WatchEnd | None = None
        self._part = 0  # number of events already sent from a revision that is split up
        self._greeted = False  # whether the watch's initial, empty message has been sent
        self._mark = False  # whether the next message is a progress notification
        self._waiting = False  # whether the stream's handler is waiting for new events

    @property
    def is_behind(self) -> bool:
        """Whether the watch is reading past events. The caller must then poll with `take`."""
        return self.next_chunk < 0 and self.ended is None

    @property
    def is_idle(self) -> bool:
        """Whether the watch has read all buffered events."""
        return self.next_chunk == self.topic.end

    def take(self) -> Message | None:
        """Return the watch's next message, or None if no message is ready. Never blocks."""
        if self.ended is not None:
            return None
        if not self._greeted:
            self._greeted = self._mark = True
            return self._message([])
        changes: list[Change] = []
        if self.is_due or self._mark:
            changes = self._from_history() if self.next_chunk < 0 else self._from_buffer()
        if changes or (self._mark and self.next_chunk >= 0):
            return self._message(changes)
        self._waiting = not self.is_behind
        return None

    def take_through(self, revision: int) -> Message | None:
        """Return the next buffered events up to `revision`, without waiting for the hub's next
        round of deliveries. Return None if none are left, or if the watch is behind or closed.

        The hub must have been fed `revision`. Later events stay in the buffer for `take`.
        """
        if self.next_chunk < 0 or self.ended is not None:
            return None
        chunks = self.topic.chunks_from(self.next_chunk)
        changes, _ = self._pack(takewhile(lambda chunk: chunk.revision <= revision, chunks))
        self._skip_sent()
        return Message(changes, self.position, is_mark=False) if changes else None

    def wake(self) -> None:
        if self._waiting:
            self._waiting = False
            self._on_news()

    def mark(self) -> None:
        """Send a progress notification as the watch's next message."""
        self._mark = True

    def fall_behind(self, revision: int) -> None:
        """Make a slow watch read from the store's history, starting after `revision`."""
        self.position = max(self.position, revision)
        self.next_chunk, self.is_due = -1, True
        self._hub.on_fallen_behind(self)

    def end(
        self,
        reason: Reason,
        text: str,
        oldest_revision: int | None = None,
        *,
        counted_as: str | None = None,
    ) -> None:
        """Close the watch, and record the revision from which the client can resume."""
        if self.ended is None:
            self._hub.ends[counted_as or reason.value] += 1
            if self.is_idle:
                self.position = max(self.position, self._hub.past().revision)
            self.ended = WatchEnd(reason, text, self.position + 1, oldest_revision)
            self._hub.on_closed(self)
            self.wake()

    def close(self) -> None:
        self.end(Reason.SHUTTING_DOWN, "the watch was closed", counted_as=CLOSED)

    def _message(self, changes: list[Change]) -> Message:
        is_mark, self._mark = self._mark, False
        self.sent_revision, self.sent_at = self.position, self._hub.now()
        return Message(changes, self.position, is_mark)

    def _from_buffer(self) -> list[Change]:
        changes, is_all = self._pack(self.topic.chunks_from(self.next_chunk))
        self._skip_sent()
        if is_all:
            self.position = max(self.position, self._hub.past().revision)
            self.is_due = False
        return changes

    def _skip_sent(self) -> None:
        for chunk in self.topic.chunks_from(self.next_chunk):
            if chunk.revision > self.position:
                break
            self.next_chunk += 1

    def _from_history(self) -> list[Change]:
        past, limits = self._hub.past(), self._hub.limits
        changes: list[Change] = []
        if self.position < past.compacted_revision:
            oldest = past.compacted_revision + 1
            text = f"watch at revision {self.position} fell behind: history now starts at {oldest}"
            self.end(Reason.COMPACTED, text, oldest)
            return changes
        if self.position < past.revision:
            bounds = limits.watch_slice_revisions, limits.watch_slice_events
            revisions = past.history_after(self.position, *bounds)
            changes, is_all = self._pack(self._chosen(revisions))
            if not is_all:
                return changes
            # Advance to the last revision read. If there were no events, skip to the current one.
            last = revisions[-1].revision if revisions else past.revision
            self.position = max(self.position, last)
        if self.position >= past.revision:
            self.next_chunk = self.topic.end
            self.topic.readers[self] = None
        return changes

    def _chosen(self, revisions: Iterable[Revision]) -> Iterator[Chunk]:
        spec = self.topic.spec
        for revision in revisions:
            number = revision.revision
            changes = [
                Change(number, event, revision.user, revision.unix_ms)
                for event in revision.events
                if spec.has(event.key) and spec.wants(event)
            ]
            if changes:
                yield Chunk(number, changes, previous=spec.previous)

    def _pack(self, chunks: Iterable[Chunk]) -> tuple[list[Change], bool]:
        """Return the events that fit into one watch message, and whether all events fit."""
        limit = self._hub.limits.watch_message_bytes
        picked: list[Change] = []
        size = 0
        for chunk in chunks:
            if chunk.revision <= self.position:
                continue  # these events precede the watch's start revision
            size += chunk.size
            if size > limit:
                if picked:
                    return picked, False
                part = self._next_part(chunk, limit)
                if self._part:
                    return part, False
                picked = part
            else:
                picked += chunk.changes
            self.position = chunk.revision
        return picked, True

    def _next_part(self, chunk: Chunk, limit: int) -> list[Change]:
        if self.topic.spec.whole_revisions:
            return list(chunk.changes)
        begin = end = self._part
        size = 0
        for change in chunk.changes[begin:]:
            size += change.size(previous=self.topic.spec.previous)
            if end > begin and size > limit:
                break
            end += 1
        self._part = 0 if end == len(chunk.changes) else end
        return chunk.changes[begin:end]


# -- All watches of one node
#
# New events wake a watch, which sends them once its client is ready. To keep the node responsive,
# only a few watches are woken per loop iteration. The more watches, the longer events are batched.


class Alarm(Protocol):
    """The clock and the timers used to serve watches and lock requests."""

    def now(self) -> float:
        """Return the monotonic time in seconds."""
        ...

    def wake(self) -> None:
        """Schedule an iteration of the node's main loop as soon as possible."""
        ...

    def wake_in(self, seconds: float) -> None:
        """Schedule an iteration of the node's main loop within about `seconds`."""
        ...


CLOSED = "CLOSED"
"""Metric label for a watch whose client cancelled it or disconnected."""
WATCH_ENDS = (
    CLOSED,
    Reason.COMPACTED.value,
    Reason.NO_QUORUM.value,
    Reason.SHUTTING_DOWN.value,
    Reason.UNAUTHENTICATED.value,
    Reason.PERMISSION_DENIED.value,
)
"""All reasons for which a watch can be closed."""


class WatchHub:
    """Distributes events to the watches of a node, and wakes their streams."""

    def __init__(
        self,
        alarm: Alarm,
        limits: ReplicaLimits,
        past: Callable[[], StateMachine],
        unix_ms: UnixClock = no_clock,
    ) -> None:
        """`past` returns the current state machine, which changes when a snapshot is installed."""
        self.limits = limits
        self.past = past
        self.now = alarm.now
        self._alarm = alarm
        self._topics = Topics()
        self._watchers: dict[Watcher, None] = {}
        self._needing_leader: dict[Watcher, None] = {}
        self._permits: Permits[Watcher] = Permits(unix_ms, self._revoke)
        self._marks: Deadlines[Watcher] = Deadlines()
        self._news: dict[Topic, None] = {}
        self._to_wake: deque[Watcher] = deque()
        self._flush_at = 0.0
        self._alarm_at = 0.0
        self._led_at = alarm.now()
        self._known = 1  # newest revision whose events were passed to the watches
        self._size_bytes = 0
        self._marked_behind = 1
        self._stopped: str | None = None
        self.fell_behind = 0
        self.ends = Counter(dict.fromkeys(WATCH_ENDS, 0))
        """Number of closed watches, by reason."""

    def __len__(self) -> int:
        return len(self._watchers)

    def lag(self) -> int:
        """Return the number of revisions by which the slowest watch lags behind the store."""
        newest = self.past().revision
        behind = (newest - each.position for each in self._watchers if not each.is_idle)
        return max(behind, default=0)

    def open(
        self,
        spec: WatchSpec,
        start: int | None,
        progress_ms: int,
        on_news: Callable[[], None],
        permit: Permit = ANONYMOUS_PERMIT,
    ) -> Watcher | WatchEnd | RequestFailure:
        """Open a watch at revision `start`, or after the current revision if `start` is None.

        In the second case, run a read barrier first, so that the current revision is not stale.
        While access control is on, the watch ends as soon as its client may not read all its keys.
        """
        past = self.past()
        # Revision 1 is the empty store, which has no events.
        position = past.revision if start is None else max(start - 1, 1)
        denied = self._denied(spec)
        if denied is not None:
            return denied
        if position < past.compacted_revision:
            oldest = past.compacted_revision + 1
            text = f"start_revision: {start} is compacted; the oldest revision is {oldest}"
            return WatchEnd(Reason.COMPACTED, text, position + 1, oldest)
        self._known = past.revision
        topic = self._topics.join(spec)
        watcher = Watcher(self, topic, position, progress_ms / 1000, on_news)
        self._watchers[watcher] = None
        if spec.needs_leader:
            self._needing_leader[watcher] = None
        self._marks.add(watcher)
        self._permits.add(watcher, permit, spec.need(), past)
        return watcher.ended or watcher

    def feed(self, revisions: Sequence[Revision]) -> None:
        """Buffer new events for the watches. Call this right after applying each log entry."""
        if not self._watchers:
            return
        past = self.past()
        self._known = past.revision
        for revision in revisions:
            self._buffer(revision)
        # A watch that ends now must know of the buffered events, or it would resume after them.
        self._permits.review(past)
        if past.compacted_revision > self._marked_behind:
            self._mark_before_compaction(past)
        if self._news:
            self._alarm.wake()

    def replaced(self) -> None:
        """Make all watches continue from the store's history after a snapshot is installed."""
        known, self._known = self._known, self.past().revision
        for topic in self._topics:
            topic.clear(known)
        self._size_bytes = 0
        self._news.clear()
        self._permits.review(self.past())
        self._alarm.wake()

    def tick(self, now: float, *, is_led: bool) -> None:
        """Send pending events and progress notifications. `is_led` is True if a leader is known."""
        if is_led:
            self._led_at = now
        if not self._watchers:
            return
        if self._permits.expires_unix_ms:
            self._permits.review(self.past())
        if not is_led and self._needing_leader and self._is_leaderless(now):
            text = f"this node has been without a leader for {self.limits.watch_leaderless_ms} ms"
            for watcher in list(self._needing_leader):
                watcher.end(Reason.NO_QUORUM, text)
        for watcher in self._marks.take_due(now):
            self._check_progress(watcher, now, is_led=is_led)
        if self._news and now >= self._flush_at and not self._to_wake:
            self._flush(now)
        if self._to_wake or self._news:
            self._wake_some(now)

    def revoke_all(self, refused: Refused) -> None:
        """Close all watches, because no client may use this node any more."""
        for watcher in list(self._watchers):
            self._revoke(watcher, refused)

    def stop(self, message: str) -> None:
        """Close all watches and reject new ones, because the node is shutting down."""
        self._stopped = message
        for watcher in list(self._watchers):
            watcher.end(Reason.SHUTTING_DOWN, message)

    # -- called by the watches

    def on_closed(self, watcher: Watcher) -> None:
        del self._watchers[watcher]
        self._needing_leader.pop(watcher, None)
        self._marks.discard(watcher)
        self._permits.discard(watcher)
        watcher.topic.readers.pop(watcher, None)
        self._topics.leave(watcher.topic)
        if not watcher.topic.members:
            self._news.pop(watcher.topic, None)
            self._size_bytes -= watcher.topic.size_bytes

    def on_fallen_behind(self, watcher: Watcher) -> None:
        self.fell_behind += 1
        self._to_wake.append(watcher)

    # -- internal methods

    def _denied(self, spec: WatchSpec) -> RequestFailure | None:
        if self._stopped is not None:
            return RequestFailure(Reason.SHUTTING_DOWN, Outcome.NOT_APPLIED, self._stopped)
        limit = self.limits.watches
        if len(self._watchers) >= limit:
            text = f"too many watches are open on this node (limit {limit})"
            return RequestFailure(Reason.OVERLOAD, Outcome.NOT_APPLIED, text, retry_after_ms=1000)
        if spec.needs_leader and self._is_leaderless(self._alarm.now()):
            text, retry_ms = "this node knows no leader", self.limits.retry_ms
            return RequestFailure(
                Reason.NO_QUORUM, Outcome.NOT_APPLIED, text, retry_after_ms=retry_ms
            )
        return None

    @staticmethod
    def _revoke(watcher: Watcher, refused: Refused) -> None:
        watcher.end(refused.reason, refused.message)

    def _is_leaderless(self, now: float) -> bool:
        return (now - self._led_at) * 1000 >= self.limits.watch_leaderless_ms

    def _buffer(self, revision: Revision) -> None:
        found: dict[Topic, list[Change]] = {}
        for event in revision.events:
            topics = self._topics.matching(event)
            if topics:
                change = Change(revision.revision, event, revision.user, revision.unix_ms)
                for topic in topics:
                    found.setdefault(topic, []).append(change)
        for topic, changes in found.items():
            chunk = Chunk(revision.revision, changes, previous=topic.spec.previous)
            topic.add(chunk)
            self._size_bytes += chunk.size
            self._news[topic] = None
            self._bound(topic)

    def _bound(self, topic: Topic) -> None:
        limits = self.limits
        if (
            len(topic) > limits.watch_buffer_revisions
            or topic.size_bytes > limits.watch_buffer_bytes
        ):
            self._shrink([topic], len(topic) // 2)
        if self._size_bytes > limits.watch_total_bytes:
            self._shrink(list(self._topics), None)
        if self._size_bytes > limits.watch_total_bytes:
            self._shrink(list(self._topics), 0)

    def _shrink(self, topics: list[Topic], keep: int | None) -> None:
        for topic in topics:
            before = topic.size_bytes
            topic.trim()
            if keep is not None:
                topic.cut(keep)
            self._size_bytes -= before - topic.size_bytes

    def _mark_before_compaction(self, past: StateMachine) -> None:
        """Send idle watches a progress notification before their last revision is compacted."""
        self._marked_behind = (past.compacted_revision + past.revision) // 2
        for watcher in self._watchers:
            if watcher.sent_revision < self._marked_behind and watcher.is_idle:
                self._mark(watcher)
        self._alarm.wake()

    def _check_progress(self, watcher: Watcher, now: float, *, is_led: bool) -> None:
        """Send a due progress notification, but only while the node knows a leader."""
        if is_led and watcher.is_idle and now >= watcher.sent_at + watcher.progress_s:
            self._mark(watcher)
        next_at = watcher.sent_at + watcher.progress_s
        watcher.deadline = next_at if next_at > now else now + watcher.progress_s
        self._marks.add(watcher)

    def _mark(self, watcher: Watcher) -> None:
        watcher.mark()
        self._to_wake.append(watcher)

    def _flush(self, now: float) -> None:
        """Wake the watches that have new events, then pause in proportion to their number."""
        limits = self.limits
        woken = 0
        for topic in self._news:
            woken += len(topic.readers)
            for reader in topic.readers:
                reader.is_due = True
                self._to_wake.append(reader)
        self._shrink(list(self._news), None)
        self._news.clear()
        pause_ms = min(limits.watch_gather_ms, woken * limits.watch_pause_ms)
        self._flush_at = now + pause_ms / 1000

    def _wake_some(self, now: float) -> None:
        for _ in range(min(len(self._to_wake), self.limits.watch_wakes)):
            self._to_wake.popleft().wake()
        if self._to_wake:
            self._alarm.wake()
        elif self._news and self._alarm_at <= now:
            self._alarm_at = self._flush_at
            self._alarm.wake_in(max(0.0, self._flush_at - now))
