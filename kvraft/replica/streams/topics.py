"""Topics, which group the watches of the same keys around one buffer of events.

Topics are indexed by key, so that an event causes no work for the watches of other keys.
"""

from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum
from typing import Protocol

from kvraft.core.format.access_commands import Grant, Verb
from kvraft.core.tables.history import Event, Revision
from kvraft.core.tables.large_events import CommandEvents, LargeEvents
from kvraft.replica.limits import WATCH_BYTES
from kvraft.replica.streams.range_index import RangeIndex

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

    def __init__(self, revision: int, changes: list[Change], size: int) -> None:
        self.revision = revision
        self.changes = changes
        self.size = size

    @staticmethod
    def of(revision: int, changes: list[Change], *, previous: bool) -> Chunk:
        return Chunk(revision, changes, sum([it.size(previous=previous) for it in changes]))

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

    def __init__(self, chunk: Chunk) -> None:
        self.revision, self.changes, self.size = chunk.revision, [], EVENT_OVERHEAD_BYTES
        first = chunk.changes[0]
        self._origin, self.held_bytes = (first.user, first.unix_ms), chunk.size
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


class Reader(Protocol):
    """A watch that reads a topic's buffer. `Watcher` explains the members."""

    connection: str
    is_due: bool
    next_chunk: int
    position: int

    @property
    def is_idle(self) -> bool: ...

    def wake(self) -> bool: ...

    def fall_behind(self, revision: int) -> None: ...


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
        self.readers: dict[Reader, None] = {}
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

    def containing(self, key: bytes) -> list[Topic]:
        """Return the topics that watch a key."""
        found = self._ranges.containing(key)
        found += self._keys.get(key, ())
        return found

    def containing_any(self, keys: list[bytes]) -> list[Topic]:
        """Return the topics that watch at least one of the sorted keys, each of them once."""
        found = self._ranges.containing_any(keys)
        for key in dict.fromkeys(keys):
            found += self._keys.get(key, ())
        return found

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
