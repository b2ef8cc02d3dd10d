"""Watches: matches events to watches, buffers the events, and wakes the watches' streams."""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum
from itertools import chain, islice, takewhile
from math import ceil, inf
from typing import NamedTuple, Protocol
from weakref import WeakSet

from kvraft.core.format.access_commands import Grant, Verb
from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.format.results import Refused
from kvraft.core.tables.history import Event, Revision
from kvraft.core.tables.large_events import CommandEvents, LargeEvents
from kvraft.core.view import StoreView
from kvraft.replica.access.credentials import ANONYMOUS_PERMIT, Permit, Permits, UnixClock, no_clock
from kvraft.replica.limits import LEAST_WATCHES, WATCH_BYTES, ReplicaLimits
from kvraft.replica.outcomes import Deadlines, RequestFailure
from kvraft.replica.streams.range_index import RangeIndex
from kvraft.replica.streams.watch_pages import Page, Pages
from kvraft.scheduling.reserve import Reserve
from kvraft.scheduling.scheduler import Job, Priority, Scheduler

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

    def requirement(self) -> Grant:
        """Return the permission that the watch's client must have while the watch is open."""
        match self.kind:
            case Kind.KEY:
                return Grant.of_key(Verb.READ, self.start)
            case Kind.PREFIX:
                return Grant.of_prefix(Verb.READ, self.start)
            case Kind.RANGE:
                return Grant(Verb.READ, self.start, self.end)

    def wants(self, event: Event) -> bool:
        return not (self.no_deletes if event.record is None else self.no_puts)

    def wanted(self, events: LargeEvents) -> LargeEvents:
        """Return the events that `wants` accepts."""
        if self.no_deletes:
            events = events.only(puts=True)
        return events.only(puts=False) if self.no_puts else events

    def weight(self) -> int:
        """Return how much this watch counts toward the watch limit: 1, or more for long keys."""
        return 1 + 2 * (len(self.start) + len(self.end or self.start)) // WATCH_BYTES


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

    @property
    def count(self) -> int:
        return len(self.changes)

    def starting_at(self, first: int) -> Iterator[Change]:
        return map(self.changes.__getitem__, range(first, len(self.changes)))


class EventsDroppedError(Exception):
    """The node has freed a large revision that a stream had begun to send."""


class LargeChunk(Chunk):
    """The events of a very large revision, created on demand. `changes` is empty, `size` small."""

    __slots__ = ("_events", "_origin", "_source")

    def __init__(self, revision: Revision, events: LargeEvents) -> None:
        self.revision, self.changes, self.size = revision.revision, [], EVENT_OVERHEAD_BYTES
        self._events, self._origin = events, (revision.user, revision.unix_ms)
        self._source = revision.events
        """This reference keeps the node from freeing the deleted records."""

    @property
    def count(self) -> int:
        return len(self._events)

    def starting_at(self, first: int) -> Iterator[Change]:
        revision, (user, unix_ms), source = self.revision, self._origin, self._source
        deleted = source.deleted if isinstance(source, CommandEvents) else None
        events = self._events.starting_at(first)
        for _ in range(first, len(self._events)):
            if deleted is not None and deleted.is_freed:
                raise EventsDroppedError
            yield Change(revision, next(events), user, unix_ms)


class OversizedChunk(Chunk):
    """The events of a revision that fits neither into a buffer nor into the history.

    As with a `LargeChunk`, the buffers do not count these events, and the node drops them only when
    the store needs their memory.
    """

    __slots__ = ("__weakref__", "_origin", "events", "held_bytes")

    def __init__(self, revision: Revision, chunk: Chunk) -> None:
        self.revision, self.changes, self.size = revision.revision, [], EVENT_OVERHEAD_BYTES
        self._origin, self.held_bytes = (revision.user, revision.unix_ms), chunk.size
        self.events = [change.event for change in chunk.changes]

    @property
    def count(self) -> int:
        return len(self.events)

    def starting_at(self, first: int) -> Iterator[Change]:
        for number in range(first, len(self.events)):
            if not self.events:
                raise EventsDroppedError
            yield Change(self.revision, self.events[number], *self._origin)


class Tail:
    """The newest revisions of a buffer, shared by all watches that have yet to send just these."""

    __slots__ = ("chunks", "encoded", "first")

    def __init__(self, first: int, chunks: list[Chunk]) -> None:
        self.first, self.chunks = first, chunks
        self.encoded: list[tuple[bytes, bytes]] = []
        """Cache for etcd's API: the header and the events of each response."""


class Topic:
    """A group of watches with the same keys and filters, and their shared buffer of events."""

    __slots__ = (
        "_chunks",
        "_first",
        "_large_end",
        "_tail",
        "keys",
        "members",
        "readers",
        "size_bytes",
        "spec",
        "unread",
    )

    def __init__(self, spec: WatchSpec) -> None:
        self.spec, self.keys = spec, spec.requirement()
        self.members = 0
        """Number of watches in this group, including those that are catching up on past events."""
        self.readers: dict[Watcher, None] = {}
        self.unread = 0
        """Number of readers that have not read the whole buffer."""
        self.size_bytes = 0
        self._chunks: list[Chunk] = []
        self._first = self._large_end = 0
        self._tail: Tail | None = None

    def __len__(self) -> int:
        return len(self._chunks)

    @property
    def end(self) -> int:
        """Sequence number that the next buffered revision will get."""
        return self._first + len(self._chunks)

    @property
    def has_large(self) -> bool:
        """Whether the buffer holds a very large revision, which may not fit into the history."""
        return self._large_end > self._first

    def add(self, chunk: Chunk) -> None:
        self._chunks.append(chunk)
        self._tail = None
        if not chunk.changes:
            self._large_end = self.end
        self.size_bytes += chunk.size
        self.unread = len(self.readers)

    def chunks_from(self, number: int) -> Iterator[Chunk]:
        return map(self._chunks.__getitem__, range(number - self._first, len(self._chunks)))

    def tail(self, number: int, most_bytes: int) -> Tail | None:
        """Return the revisions from `number` on, or None if there are none or they are large."""
        if self._tail is not None and self._tail.first == number:
            return self._tail
        chunks = []
        for chunk in self.chunks_from(number):
            most_bytes -= chunk.size
            if most_bytes < 0 or not chunk.changes:
                return None
            chunks.append(chunk)
        self._tail = Tail(number, chunks) if chunks else None
        return self._tail

    def trim(self) -> None:
        """Drop the buffered events that every watch in the group has already read."""
        self._drop(min([each.next_chunk for each in self.readers]) if self.unread else self.end)

    def cut(self, keep: int) -> None:
        """Keep only the newest `keep` revisions in the buffer. Watches that still need older events
        read them from the store's history.
        """
        begin = max(self._first, self.end - keep)
        for reader in [each for each in self.readers if each.next_chunk < begin]:
            del self.readers[reader]
            self.unread -= 1
            reader.fall_behind(self._chunks[reader.next_chunk - self._first].revision - 1)
        self._drop(begin)

    def _drop(self, begin: int) -> None:
        if count := begin - self._first:
            self.size_bytes -= sum([chunk.size for chunk in self._chunks[:count]])
            del self._chunks[:count]
            self._first, self._tail = begin, None


class Topics:
    """All groups of watches on a node, indexed by the key or the range that they watch."""

    def __init__(self) -> None:
        self._by_spec: dict[WatchSpec, Topic] = {}
        self._keys: dict[bytes, list[Topic]] = {}
        self._ranges: RangeIndex[Topic] = RangeIndex()
        self.buffering: OrderedDict[Topic, None] = OrderedDict()
        """The groups that have buffered events, in the order in which their buffers became
        non-empty.
        """
        self.size_bytes = 0

    def __len__(self) -> int:
        return len(self._by_spec)

    def __iter__(self) -> Iterator[Topic]:
        return iter(self._by_spec.values())

    def join(self, spec: WatchSpec) -> Topic:
        topic = self._by_spec.get(spec)
        if topic is None:
            topic = self._by_spec[spec] = Topic(spec)
            if spec.kind is Kind.KEY:
                self._keys.setdefault(spec.start, []).append(topic)
            else:
                self._ranges.add(spec.start, topic.keys.end, topic)
        topic.members += 1
        return topic

    def leave(self, topic: Topic) -> None:
        topic.members -= 1
        if topic.members:
            return
        spec = topic.spec
        del self._by_spec[spec]
        if spec.kind is not Kind.KEY:
            self._ranges.remove(spec.start, topic.keys.end, topic)
        elif len(same_key := self._keys[spec.start]) > 1:
            same_key.remove(topic)
        else:
            del self._keys[spec.start]

    def matching(self, event: Event) -> list[Topic]:
        """Return the groups of watches that need to buffer this event."""
        found = self._ranges.containing(event.key)
        found += self._keys.get(event.key, ())
        return found and [topic for topic in found if topic.readers and topic.spec.wants(event)]

    def buffer(self, topic: Topic, chunk: Chunk) -> None:
        topic.add(chunk)
        self.size_bytes += chunk.size
        self.buffering[topic] = None

    def shrink(self, topic: Topic, keep: int | None = None) -> None:
        """Drop the events that a group has read, and all but the newest `keep` revisions."""
        before = topic.size_bytes
        if keep is not None:
            topic.cut(keep)
        topic.trim()  # after the cut, which can leave no reader for the remaining events
        self.size_bytes -= before - topic.size_bytes
        if not topic.size_bytes:
            self.buffering.pop(topic, None)


# -- One watch
#
# A watch never skips an event. If it falls behind the event buffer, it reads from the store's
# history. If those events are already compacted, it fails with the first revision that it missed.


OnNews = Callable[[], bool | None]
"""Wakes a watch's handler. It returns True if the handler was already awake for another watch."""


class Message(NamedTuple):
    """One message on a watch stream."""

    changes: list[Change]
    """The events, in order. A large revision may be split across several messages. Only the last of
    them advances `revision`, so a client that reconnects receives the whole revision again.
    """
    revision: int
    """Revision up to which all events have been sent."""
    needs_header: bool
    """Whether the message needs a response header: true for first and progress messages."""
    rest: Iterator[Change] | None = None
    """The further events of a large revision, for a watch with `whole_revisions`. `changes` then
    has only that revision's first events. The iterator can raise `EventsDroppedError`.
    """
    size: int = 0
    """The size of `changes` in bytes."""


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
        "_is_progress_due",
        "_on_news",
        "_part",
        "_rest",
        "_size",
        "_waiting",
        "connection",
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
        on_news: OnNews,
    ) -> None:
        """Create a watch that sends the events after revision `position`.

        After `take` has returned None, `on_news` is called as soon as new events are available.
        """
        self._hub = hub
        self._on_news = on_news
        self.topic = topic
        self.position = position
        self.progress_s = progress_s
        """Interval between progress notifications; infinite if the client wants none."""
        self.deadline = inf
        """Time at which the node next checks whether to send a progress notification."""
        self.sent_revision = position
        """The revision that the watch's last message reported to the client."""
        self.sent_at = hub.now()
        self.next_chunk = -1
        """The watch's read position in the event buffer; -1 while it reads the store's history."""
        self.is_due = True
        self.ended: WatchEnd | None = None
        self._part = 0  # number of events already sent from a revision that is split up
        self._rest: Iterator[Change] | None = None  # for the message that is being packed
        self._size = 0  # of the message that is being packed
        self.connection = ""
        self._greeted = False  # whether the watch's initial, empty message has been sent
        self._is_progress_due = False  # whether the next message is a progress notification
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
        self._hub.rights.check(self)
        self._hub.buffers.match(self.topic)
        if self.ended is not None:
            return None
        if not self._greeted:
            self._greeted = self._is_progress_due = True
            return self._message([])
        changes: list[Change] = []
        if self.is_due or self._is_progress_due:
            changes = self._from_history() if self.next_chunk < 0 else self._from_buffer()
        if changes or (self._is_progress_due and self.next_chunk >= 0):
            return self._message(changes)
        self._waiting = not self.is_behind
        return None

    def take_tail(self, most_bytes: int) -> Tail | None:
        """Take all new events and wait for more, as `take` and `wait_if_idle` would, but without
        any work per event. Return None, and take nothing, unless the watch has only a few whole
        revisions to send.
        """
        hub, topic = self._hub, self.topic
        hub.rights.check(self)
        hub.buffers.match(topic)
        if (
            self.next_chunk < 0
            or self.ended
            or self._is_progress_due
            or self._part
            or not self.is_due
        ):
            return None
        tail = topic.tail(self.next_chunk, most_bytes)
        if tail is None or tail.chunks[0].revision <= self.position:
            return None
        self.next_chunk += len(tail.chunks)
        self.position = self.sent_revision = tail.chunks[-1].revision
        self.sent_at, self.is_due, self._waiting = hub.now(), False, True
        hub.on_buffer_read(topic)
        return tail

    def take_through(self, revision: int) -> Message | None:
        """Return the next buffered events up to `revision`, without waiting for the hub's next
        round of deliveries. Return None if none are left, or if the watch is behind or closed.

        The hub must have been fed `revision`. Later events stay in the buffer for `take`.
        """
        self._hub.rights.check(self)
        self._hub.buffers.match(self.topic)
        if self.next_chunk < 0 or self.ended is not None:
            return None
        chunks = self.topic.chunks_from(self.next_chunk)
        changes, _ = self._pack(takewhile(lambda chunk: chunk.revision <= revision, chunks))
        self._skip_sent()
        return self._packed(changes, needs_header=False) if changes else None

    def wait_if_idle(self) -> bool:
        """Return whether `take` would return None. If so, `on_news` is called as after `take`."""
        self._waiting = self.is_idle and not self._is_progress_due and self.ended is None
        return self._waiting

    def wake(self) -> bool:
        """Call `on_news` if the handler waits for it. Return whether that has woken a task."""
        if not self._waiting:
            return False
        self._waiting = False
        return not self._on_news()

    def request_progress(self) -> None:
        """Send a progress notification as the watch's next message."""
        self._is_progress_due = True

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
            self._hub.buffers.match(self.topic)
            if self.is_idle:
                self.position = max(self.position, self._hub.store.revision)
            self.ended = WatchEnd(reason, text, self.position + 1, oldest_revision)
            self._hub.on_closed(self)
            self.wake()

    def close(self) -> None:
        self.end(Reason.SHUTTING_DOWN, "the watch was closed", counted_as=CLOSED)

    def close_soon(self) -> None:
        """Close the watch later, so that closing many watches does not block the event loop."""
        self._hub.on_abandoned(self)

    def _message(self, changes: list[Change]) -> Message:
        needs_header, self._is_progress_due = self._is_progress_due, False
        self.sent_revision, self.sent_at = self.position, self._hub.now()
        return self._packed(changes, needs_header=needs_header)

    def _packed(self, changes: list[Change], *, needs_header: bool) -> Message:
        rest, self._rest = self._rest, None
        return Message(changes, self.position, needs_header, rest, self._size if changes else 0)

    def _from_buffer(self) -> list[Change]:
        changes, is_all = self._pack(self.topic.chunks_from(self.next_chunk))
        self._skip_sent()
        if is_all:
            self.position = max(self.position, self._hub.store.revision)
            self.is_due = False
        return changes

    def _skip_sent(self) -> None:
        for chunk in self.topic.chunks_from(self.next_chunk):
            if chunk.revision > self.position:
                break
            self.next_chunk += 1
            if self.is_idle:
                self._hub.on_buffer_read(self.topic)

    def _from_history(self) -> list[Change]:
        hub, store = self._hub, self._hub.store
        changes: list[Change] = []
        if self.position < store.history.compacted_revision:
            oldest = store.history.compacted_revision + 1
            text = f"watch at revision {self.position} fell behind: history now starts at {oldest}"
            self.end(Reason.COMPACTED, text, oldest)
            return changes
        if self.position < store.revision:
            known = hub.pages.find(self.topic, self.position)
            page = known or self._read_page(store)
            changes, is_all = self._pack(page.items)
            if known is None and page.items and (self.topic.members > 1 or not is_all):
                hub.pages.add(self.topic, page)
            if not is_all:
                return changes
            self.position = page.through
        if self.position >= store.revision:
            hub.on_caught_up(self)
        return changes

    def _read_page(self, store: StoreView) -> Page[Chunk]:
        """Read the past events for this watch's next message, with a bounded amount of work."""
        spec, limits, (_, start, end) = self.topic.spec, self._hub.limits, self.topic.keys
        revisions, through = store.scan_history(start, end, self.position)
        chunks: list[Chunk] = []
        size = seen = 0
        for count, revision in enumerate(revisions, 1):
            number, _, events, user, unix_ms = revision
            chunk: Chunk
            if isinstance(events, LargeEvents):
                chunk = LargeChunk(revision, spec.wanted(events))
            else:
                changes = [Change(number, it, user, unix_ms) for it in events if spec.wants(it)]
                chunk = Chunk(number, changes, previous=spec.previous)
            if chunk.count:
                if chunks and size + chunk.size > limits.watch_message_bytes:
                    through = number - 1
                    break
                chunks.append(chunk)
                # A page keeps a large revision's events in memory after the history has lost them.
                size += max(chunk.size, chunk.count * EVENT_OVERHEAD_BYTES)
            seen += len(events)
            is_full = size >= limits.watch_message_bytes or seen >= limits.watch_slice_events
            if is_full or count == limits.watch_slice_revisions:
                through = number
                break
        return Page(self.position, through, chunks, size)

    def _pack(self, chunks: Iterable[Chunk]) -> tuple[list[Change], bool]:
        """Return the events that fit into one watch message, and whether all events fit."""
        limit = self._hub.limits.watch_message_bytes
        picked: list[Change] = []
        size = 0
        for chunk in chunks:
            if chunk.revision <= self.position:
                continue  # these events precede the watch's start revision
            size += chunk.size
            if size > limit or not chunk.changes:
                if picked:
                    return picked, False
                part = self._next_part(chunk, limit)
                if self._part:
                    return part, False
                picked, size = part, limit  # nothing may follow in this message
            else:
                picked += chunk.changes
                self._size = size
            self.position = chunk.revision
        return picked, True

    def _next_part(self, chunk: Chunk, limit: int) -> list[Change]:
        if self.topic.spec.whole_revisions:
            self._size = chunk.size
            if chunk.changes:
                return list(chunk.changes)
            self._rest = chunk.starting_at(0)
            return [next(self._rest)]
        part: list[Change] = []
        size = 0
        for change in chunk.starting_at(self._part):
            size += change.size(previous=self.topic.spec.previous)
            if part and size > limit:
                break
            part.append(change)
            self._size = size
        self._part = (self._part + len(part)) % chunk.count
        return part


# -- All watches of one node
#
# New events wake a watch, which sends them once its client is ready. Only a busy node batches
# events. Work that concerns many watches runs as the scheduler allows. `WatchHub` knows the
# open watches, and leaves one job each to `Buffers`, `Deliveries`, `Progress` and `WatchRights`.


class Alarm(Protocol):
    """The clock, the timers and the scheduler used to serve watches and lock requests."""

    scheduler: Scheduler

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


WAKE_S = 1e-4
"""Estimate of the time that a woken handler needs to send a message."""
BUSY_SHARE = 0.5
"""Events are batched only if the node has worked for this share of the time since it last woke its
watches.
"""
AT_ONCE = 256
"""Number of watches that are handled immediately after a change of access rights, a snapshot
install or a shutdown. The rest are handled in later steps, but a watch's rights are checked before
it sends another message.
"""
PROGRESS_STEPS = 64
"""Progress notifications are up to 1/64 of their interval late, so that watches share deadlines."""
PAGES_SHARE = 4
"""Pages of past events take at most a quarter as much memory as the buffers of new events."""


class _Sweep:
    """Applies an action to queued watches, in as many loop iterations as the scheduler requires."""

    def __init__(
        self, scheduler: Scheduler, priority: Priority, action: Callable[[Watcher], None]
    ) -> None:
        self._scheduler, self._action = scheduler, action
        self._job = Job(scheduler, priority, self._work)
        self._queue: deque[Watcher] = deque()

    @property
    def is_running(self) -> bool:
        return bool(self._queue)

    def extend(self, watchers: Iterable[Watcher]) -> None:
        self._queue += watchers
        if self._queue:
            self._job.wake()

    def replace(self, watchers: Iterable[Watcher]) -> None:
        self._queue.clear()
        self.extend(watchers)

    def _work(self) -> bool:
        while self._queue:
            self._action(self._queue.popleft())
            if self._scheduler.should_yield():
                break
        return self.is_running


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


class Deliveries:
    """Wakes the handlers of watches. On a busy node, it lets events gather between two rounds."""

    def __init__(self, alarm: Alarm, limits: ReplicaLimits, buffers: Buffers) -> None:
        self._alarm, self._scheduler, self.limits = alarm, alarm.scheduler, limits
        self._topics, self._news = buffers.topics, buffers.news
        self.to_wake = _Sweep(alarm.scheduler, Priority.HEAVY, self._wake)
        self._flushed_at = self._longest_pause_s = self._spent_s = 0.0
        """The time of the last round of deliveries, the longest pause after it, and the scheduler's
        total of work at that time.
        """
        self._alarm_at = 0.0

    def flush_if_due(self, now: float) -> None:
        """Begin a round of deliveries once the node has time, or the longest pause is over."""
        spent_s = self._scheduler.spent_s
        pause_s = min((spent_s - self._spent_s) / BUSY_SHARE, self._longest_pause_s)
        if now < (due_at := self._flushed_at + pause_s):
            if not now < self._alarm_at <= due_at:
                self._alarm_at = due_at
                self._alarm.wake_in(due_at - now)
        elif self.to_wake.is_running:
            self._alarm.wake()
        else:
            self._flushed_at, self._spent_s = now, spent_s
            self._flush()

    def _flush(self) -> None:
        """Wake the watches that have new events, one connection after another, so that a stream
        serves all of its watches in one step.
        """
        limits = self.limits
        woken = 0
        by_connection: defaultdict[str, list[Watcher]] = defaultdict(list)
        for topic in self._news:
            woken += len(topic.readers)
            for reader in topic.readers:
                by_connection[reader.connection].append(reader)
            if len(topic) > 1:
                self._topics.shrink(topic)
        self._news.clear()
        self.to_wake.extend(chain.from_iterable(by_connection.values()))
        self._longest_pause_s = min(limits.watch_gather_ms, woken * limits.watch_pause_ms) / 1000

    def _wake(self, watcher: Watcher) -> None:
        watcher.is_due = True
        if watcher.wake():
            self._scheduler.reserve(WAKE_S)


class Progress:
    """Sends progress notifications to the idle watches that have asked for them."""

    def __init__(self, alarm: Alarm, store: StoreView, deliveries: Deliveries) -> None:
        self._now, self._store, self._to_wake = alarm.now, store, deliveries.to_wake
        self._watchers: dict[Watcher, None] = {}
        self._deadlines: Deadlines[Watcher] = Deadlines()
        self._due = _Sweep(alarm.scheduler, Priority.BULK, self._check)
        self._near_compaction = _Sweep(alarm.scheduler, Priority.BULK, self._notify_if_old)
        self._old_revision = 1  # a client that knows only an older revision is notified
        self._is_led = True

    def add(self, watcher: Watcher) -> None:
        self._watchers[watcher] = None
        self._plan(watcher, watcher.sent_at)

    def discard(self, watcher: Watcher) -> None:
        self._watchers.pop(watcher, None)
        self._deadlines.discard(watcher)

    def on_applied(self) -> None:
        history = self._store.history
        if (compacted := max(history.compacted_revision, history.floor)) > self._old_revision:
            self._old_revision = (compacted + self._store.revision) // 2
            self._near_compaction.replace(self._watchers)

    def tick(self, now: float, *, is_led: bool) -> None:
        self._is_led = is_led
        if due := self._deadlines.take_due(now):
            self._due.extend(due)

    def _notify_if_old(self, watcher: Watcher) -> None:
        """Send an idle watch a progress notification before its last revision is compacted."""
        if watcher.sent_revision < self._old_revision and watcher.is_idle:
            self._notify(watcher)

    def _check(self, watcher: Watcher) -> None:
        """Send a due progress notification, but only while the node knows a leader."""
        if watcher.ended is None:
            now = self._now()
            is_due = now >= watcher.sent_at + watcher.progress_s
            if is_due and self._is_led and watcher.is_idle:
                self._notify(watcher)
            self._plan(watcher, now if is_due else watcher.sent_at)

    def _plan(self, watcher: Watcher, since: float) -> None:
        step = watcher.progress_s / PROGRESS_STEPS
        watcher.deadline = ceil((since + watcher.progress_s) / step) * step
        self._deadlines.add(watcher)

    def _notify(self, watcher: Watcher) -> None:
        watcher.request_progress()
        self._to_wake.extend((watcher,))


class WatchRights:
    """Closes the watches whose clients may no longer read their keys."""

    def __init__(self, scheduler: Scheduler, store: StoreView, unix_ms: UnixClock) -> None:
        self._store = store
        self.permits: Permits[Watcher] = Permits(unix_ms, self._revoke)
        self._revoked: dict[Watcher, Refused] = {}
        """The watches that `revoke_all` has yet to close."""
        self._to_check = _Sweep(scheduler, Priority.BULK, self.check)
        self._to_revoke = _Sweep(scheduler, Priority.BULK, self.check)

    def discard(self, watcher: Watcher) -> None:
        self._revoked.pop(watcher, None)
        self.permits.discard(watcher)

    def review(self) -> None:
        if self.permits.review(self._store, AT_ONCE):
            self._to_check.replace(self.permits.unchecked)

    def revoke_all(self, watchers: Iterable[Watcher], refused: Refused) -> None:
        """Close the watches, because no client may use this node any more."""
        self._revoked = dict.fromkeys(watchers, refused)
        for watcher in list(islice(self._revoked, AT_ONCE)):
            self.check(watcher)
        self._to_revoke.replace(self._revoked)

    def check(self, watcher: Watcher) -> None:
        """Run a watch's deferred access check, if any, and end the watch if it is denied."""
        if watcher in self._revoked:
            self._revoke(watcher, self._revoked[watcher])
        elif watcher in self.permits.unchecked:
            self.permits.check_now(watcher, self._store)

    @staticmethod
    def _revoke(watcher: Watcher, refused: Refused) -> None:
        watcher.end(refused.reason, refused.message)


class WatchHub:
    """Opens and closes the watches of a node, and drives the four parts above."""

    def __init__(
        self,
        alarm: Alarm,
        limits: ReplicaLimits,
        store: StoreView,
        unix_ms: UnixClock = no_clock,
    ) -> None:
        self.limits, self.store, self.now = limits, store, alarm.now
        self._alarm = alarm
        self._scheduler = scheduler = alarm.scheduler
        self.buffers = Buffers(alarm, limits, store)
        self.rights = WatchRights(scheduler, store, unix_ms)
        self._deliveries = Deliveries(alarm, limits, self.buffers)
        self._progress = Progress(alarm, store, self._deliveries)
        self.pages: Pages[Topic, Chunk] = Pages(limits.watch_total_bytes // PAGES_SHARE)
        self.weight = 0
        """The total weight of the open watches, which `limit` bounds."""
        self._fitting, self._reserve = limits.watches, Reserve()
        self._watchers: dict[Watcher, None] = {}
        self._behind: dict[Watcher, None] = {}
        self._needing_leader: dict[Watcher, None] = {}
        self._to_close = _Sweep(scheduler, Priority.BULK, Watcher.close)
        self._to_stop = _Sweep(scheduler, Priority.HEAVY, self._end_at_shutdown)
        self._leaderless = _Sweep(scheduler, Priority.BULK, self._end_without_leader)
        self._is_led, self._led_at = True, alarm.now()
        self._stopped: str | None = None
        self.fell_behind = 0
        self.ends = Counter(dict.fromkeys(WATCH_ENDS, 0))
        """Number of closed watches, by reason."""

    def __len__(self) -> int:
        return len(self._watchers)

    @property
    def limit(self) -> int:
        """The total weight up to which new watches are admitted."""
        return min(self.limits.watches, self._fitting)

    def lag(self) -> int:
        """Return the number of revisions by which the slowest watch lags behind the store."""
        newest = self.store.revision
        readers = (each for topic in self.buffers.topics.buffering for each in topic.readers)
        lagging = [*self._behind, *(each for each in readers if not each.is_idle)]
        return max((newest - each.position for each in lagging), default=0)

    def open(
        self,
        spec: WatchSpec,
        start: int | None,
        progress_ms: int | None,
        on_news: OnNews,
        permit: Permit = ANONYMOUS_PERMIT,
    ) -> Watcher | WatchEnd | RequestFailure:
        """Open a watch at revision `start`, or after the current revision if `start` is None.

        In the second case, run a read barrier first, so that the current revision is not stale.
        While access control is on, the watch ends as soon as its client may not read all its keys.
        If `progress_ms` is None, the watch gets no progress notifications.
        """
        store = self.store
        # Revision 1 is the empty store, which has no events.
        position = store.revision if start is None else max(start - 1, 1)
        denied = self._denied(spec)
        if denied is not None:
            return denied
        if position < store.history.compacted_revision:
            oldest = store.history.compacted_revision + 1
            text = f"start_revision: {start} is compacted; the oldest revision is {oldest}"
            return WatchEnd(Reason.COMPACTED, text, position + 1, oldest)
        self.buffers.known = store.revision
        topic = self.buffers.topics.join(spec)
        progress_s = inf if progress_ms is None else progress_ms / 1000
        watcher = Watcher(self, topic, position, progress_s, on_news)
        self._watchers[watcher] = self._behind[watcher] = None
        self.weight += spec.weight()
        watcher.connection = self._scheduler.origin.connection
        self._reserve.add(watcher.connection, 1)
        if position >= store.revision:
            self.on_caught_up(watcher)
        if spec.needs_leader:
            self._needing_leader[watcher] = None
        if progress_ms is not None:
            self._progress.add(watcher)
        self.rights.permits.add(watcher, permit, topic.keys, store)
        return watcher.ended or watcher

    def feed(self, revisions: Sequence[Revision]) -> None:
        """Buffer new events for the watches. Call this right after applying each log entry."""
        if not self._watchers:
            return
        buffers = self.buffers
        buffers.known = self.store.revision
        for revision in revisions:
            buffers.add(revision)
        # A watch that ends now must know of the buffered events, or it would resume after them.
        self.rights.review()
        self._progress.on_applied()
        if buffers.news:
            self._alarm.wake()

    def replaced(self) -> None:
        """Bring the watches up to date after a snapshot is installed."""
        self.buffers.replaced()
        self.rights.review()

    def tick(self, now: float, *, is_led: bool) -> None:
        """Send pending events and progress notifications. `is_led` is True if a leader is known."""
        self._is_led = is_led
        if is_led:
            self._led_at = now
        if not self._watchers:
            return
        if self.rights.permits.expires_unix_ms:
            self.rights.review()
        if not is_led and not self._leaderless.is_running and self._is_leaderless(now):
            self._leaderless.extend(self._needing_leader)
        self._progress.tick(now, is_led=is_led)
        if self.buffers.news:
            self._deliveries.flush_if_due(now)

    def fit_into(self, free_bytes: int) -> None:
        """Admit only as many watches as fit into the memory that the store does not need."""
        self._fitting = max(free_bytes // WATCH_BYTES, LEAST_WATCHES)

    def revoke_all(self, refused: Refused) -> None:
        self.rights.revoke_all(self._watchers, refused)

    def stop(self, message: str) -> None:
        """Close all watches and reject new ones, because the node is shutting down."""
        self._stopped = message
        for watcher in list(islice(self._watchers, AT_ONCE)):
            self._end_at_shutdown(watcher)
        self._to_stop.replace(self._watchers)

    # -- called by the watches

    def on_abandoned(self, watcher: Watcher) -> None:
        self._to_close.extend((watcher,))

    def on_closed(self, watcher: Watcher) -> None:
        topic = watcher.topic
        del self._watchers[watcher]
        self.weight -= topic.spec.weight()
        self._reserve.add(watcher.connection, -1)
        for group in (self._behind, self._needing_leader, topic.readers):
            group.pop(watcher, None)
        self._progress.discard(watcher)
        self.rights.discard(watcher)
        if watcher.next_chunk >= 0 and not watcher.is_idle:
            self.on_buffer_read(topic)
        self.buffers.topics.leave(topic)
        if not topic.members:
            self.buffers.news.pop(topic, None)
            self.pages.discard(topic)

    def on_buffer_read(self, topic: Topic) -> None:
        """Note that a reader needs nothing more from its group's buffer."""
        topic.unread -= 1
        if not topic.unread:
            self.buffers.topics.shrink(topic)

    def on_fallen_behind(self, watcher: Watcher) -> None:
        self.fell_behind += 1
        self._behind[watcher] = None
        self._deliveries.to_wake.extend((watcher,))

    def on_caught_up(self, watcher: Watcher) -> None:
        del self._behind[watcher]
        watcher.next_chunk = watcher.topic.end
        watcher.topic.readers[watcher] = None

    # -- internal methods

    def _denied(self, spec: WatchSpec) -> RequestFailure | None:
        if self._stopped is not None:
            return RequestFailure(Reason.SHUTTING_DOWN, Outcome.NOT_APPLIED, self._stopped)
        limit = self.limit
        beyond = self._reserve.beyond(limit, self._scheduler.origin.connection)
        if self.weight + spec.weight() > limit + beyond:
            text = (
                f"too many watches are open on this node (limit {limit}); use another node, "
                "or give this node more memory"
            )
            return RequestFailure(Reason.OVERLOAD, Outcome.NOT_APPLIED, text, retry_after_ms=1000)
        if spec.needs_leader and self._is_leaderless(self._alarm.now()):
            text, retry_ms = "this node knows no leader", self.limits.retry_ms
            return RequestFailure(
                Reason.NO_QUORUM, Outcome.NOT_APPLIED, text, retry_after_ms=retry_ms
            )
        return None

    def _is_leaderless(self, now: float) -> bool:
        return (now - self._led_at) * 1000 >= self.limits.watch_leaderless_ms

    def _end_without_leader(self, watcher: Watcher) -> None:
        if not self._is_led:
            text = f"this node has been without a leader for {self.limits.watch_leaderless_ms} ms"
            watcher.end(Reason.NO_QUORUM, text)

    def _end_at_shutdown(self, watcher: Watcher) -> None:
        assert self._stopped is not None
        watcher.end(Reason.SHUTTING_DOWN, self._stopped)
