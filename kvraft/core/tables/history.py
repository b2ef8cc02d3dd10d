"""The history: the events of each revision, from which reads of past revisions are built."""

from array import array
from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import IntEnum
from itertools import accumulate, chain, compress, groupby, islice, repeat
from operator import attrgetter, is_not, itemgetter, ne, sub
from typing import NamedTuple

from kvraft.core.format.limits import (
    HISTORY_CHUNK_BYTES,
    HISTORY_CHUNK_EVENTS,
    HISTORY_EXTEND_EVENTS,
    LARGE_EVENTS,
    ApplyLimits,
)
from kvraft.core.format.versions import LONG_HISTORY_SINCE
from kvraft.core.tables.keyspace import Record

# -- Columnar storage of events, in chunks that are freed whole
# Events are stored in parallel arrays, which take 8 bytes per field instead of 100 bytes per tuple.
# The arrays are append-only, so a snapshot needs only references to them and the current length.


EVENT_BYTES = 200
"""Estimated memory overhead per event, excluding its key and values."""
TRIM_SHARE = 4
"""The history is trimmed by a quarter of a limit at a time. Between two trims, its oldest revision
stays the same, so a compacted watch can restart at the revision named in its error.
"""


class Cause(IntEnum):
    """Why a key changed."""

    REQUEST = 1
    EXPIRED = 2
    REVOKED = 3
    FENCED = 4
    """The key was changed by a request that carried a lock's fencing token."""


CAUSES = {cause.value: cause for cause in Cause}
"""The causes by their numbers. Calling the enum would be a tenth of the cost of a past event."""


class Event(NamedTuple):
    """A change to one key, with its new and previous records (None if absent)."""

    key: bytes
    record: Record | None
    before: Record | None
    cause: Cause


EventFields = tuple[bytes, Record | None, Record | None, Cause]
"""An `Event`, or its fields in a plain tuple, which is cheaper to create."""
RevisionFields = tuple[int, int, str, int]
"""The fields of a `Revision`, without its events."""
Origin = tuple[str, int]
"""The user and the wall-clock time of an event."""
StoredEvent = tuple[int, int, Origin, int, bytes, Record | None]
"""An event as a snapshot has it: its revision, time, origin, cause, key and previous record."""


def event_bytes(key: bytes, record: Record | None, before: Record | None, version: int) -> int:
    """Return an event's estimated memory use. The estimate is identical on every node.

    The new value is shared with the key's next event or with the store, so it does not count.
    """
    size = EVENT_BYTES + len(key) + _value_bytes(before)
    return size if version >= LONG_HISTORY_SINCE else size + _value_bytes(record)


class Chunk:
    """A block of consecutive history events, with an index by key that is built on demand."""

    __slots__ = (
        "_by_key",
        "_origin_starts",
        "_origins",
        "_unix_ms",
        "_user",
        "befores",
        "causes",
        "counts",
        "first",
        "keys",
        "records",
        "revisions",
        "size_bytes",
        "times",
        "totals",
    )

    def __init__(self, first: int) -> None:
        self.first = first
        self.size_bytes = 0
        self.revisions = array("q")
        self.times = array("q")
        self.counts, self.totals = array("q"), array("q")
        """For each event, the history's running totals of revisions and of bytes, up to
        that event.
        """
        # Consecutive events mostly share their user and wall-clock time, so store only changes.
        self._user, self._unix_ms = "", 0
        self._origins = [("", 0)]
        self._origin_starts = array("I", (0,))
        self.causes = bytearray()
        self.keys: list[bytes] = []
        self.befores: list[Record | None] = []
        self.records: list[Record | None] = []
        self._by_key = array("I")

    def __len__(self) -> int:
        return len(self.keys)

    def is_full(self) -> bool:
        return self.size_bytes >= HISTORY_CHUNK_BYTES or len(self.keys) >= HISTORY_CHUNK_EVENTS

    def without_records(self) -> Chunk:
        """Return a chunk that shares all columns with this one, but lacks the new records."""
        shared = Chunk(self.first)
        for name in self.__slots__:
            setattr(shared, name, getattr(self, name))
        shared.records = []
        return shared

    def append(self, revision: RevisionFields, event: EventFields, count: int, total: int) -> int:
        """Append one event, and return its estimated memory use.

        `count` is the history's running total of revisions, including this event's revision.
        `total` is the running total of bytes before this event.
        """
        number, time_ms, user, unix_ms = revision
        key, record, before, cause = event
        self.revisions.append(number)
        self.times.append(time_ms)
        if unix_ms != self._unix_ms or user != self._user:
            self._begin_origin(user, unix_ms)
        self.causes.append(cause)
        self.keys.append(key)
        self.befores.append(before)
        self.records.append(record)
        size = EVENT_BYTES + len(key)
        if before is not None:
            size += len(before[0])
        self.size_bytes += size
        self.counts.append(count)
        self.totals.append(total + size)
        return size

    def extend(self, revision: Revision, events: Sequence[Event], count: int, total: int) -> int:
        """Append events of one revision, and return their estimated memory use.

        `count` and `total` are the history's running totals, as in `append`.
        """
        keys, records, befores, causes = zip(*events, strict=True)
        assert all(map(is_not, records, befores, strict=False)), "no event: absent before and after"
        self.revisions.extend(array("q", (revision.revision,)) * len(keys))
        self.times.extend(array("q", (revision.time_ms,)) * len(keys))
        self._begin_origin(revision.user, revision.unix_ms)
        self.counts.extend(array("q", (count,)) * len(keys))
        return self._extend_changes(keys, records, befores, causes, total)

    def load(
        self,
        events: Sequence[StoredEvent],
        record_of: Callable[[bytes], Record | None],
        last: tuple[int, int],
        total: int,
    ) -> int:
        """Append events from a snapshot, and return their estimated memory use.

        `last` holds the previous event's revision, and the running total of revisions up to that
        event. `total` is the running total of bytes before the new events.
        """
        revisions, times, origins, causes, keys, befores = zip(*events, strict=True)
        self.revisions.extend(array("q", revisions))
        self.times.extend(array("q", times))
        is_new = map(ne, origins, (self._origins[-1], *origins), strict=False)
        for start, origin in compress(enumerate(origins, len(self.keys)), is_new):
            self._origins.append(origin)
            self._origin_starts.append(start)
        self._user, self._unix_ms = self._origins[-1]
        revision, count = last
        counts = accumulate(map(ne, revisions, (revision, *revisions), strict=False), initial=count)
        self.counts.extend(islice(counts, 1, None))
        return self._extend_changes(keys, map(record_of, keys), befores, causes, total)

    def _extend_changes(
        self,
        keys: Sequence[bytes],
        records: Iterable[Record | None],
        befores: Sequence[Record | None],
        causes: Sequence[int],
        total: int,
    ) -> int:
        self.causes += bytes(causes)
        self.keys += keys
        self.befores += befores
        self.records += records
        pairs = zip(keys, befores, strict=True)
        sizes = [EVENT_BYTES + len(key) + (len(old[0]) if old else 0) for key, old in pairs]
        self.totals.extend(islice(accumulate(sizes, initial=total), 1, None))
        size = self.totals[-1] - total
        self.size_bytes += size
        return size

    def _begin_origin(self, user: str, unix_ms: int) -> None:
        self._user, self._unix_ms = origin = user, unix_ms
        self._origins.append(origin)
        self._origin_starts.append(len(self.keys))

    def origin(self, offset: int) -> Origin:
        """Return the user and the wall-clock time of an event."""
        return self._origins[bisect_right(self._origin_starts, offset) - 1]

    def encoded_origins(self, offsets: range, encode: Callable[[Origin], bytes]) -> Iterator[bytes]:
        """Return the origin of each event. Consecutive events share one call of `encode`."""
        starts = self._origin_starts
        low, high = bisect_right(starts, offsets.start), bisect_left(starts, offsets.stop)
        bounds = [offsets.start, *starts[low:high], offsets.stop]
        origins, lengths = (
            self._origins[low - 1 : max(low, high)],
            map(sub, bounds[1:], bounds, strict=False),
        )
        return chain.from_iterable(map(repeat, map(encode, origins), lengths, strict=False))

    def event(self, offset: int) -> Event:
        return Event(
            self.keys[offset],
            self.records[offset],
            self.befores[offset],
            CAUSES[self.causes[offset]],
        )

    def replacements(
        self, low: int, high: int, wanted: tuple[bytes, bytes | None] | None
    ) -> Iterable[Replacement]:
        """Return the key, previous record and new record of each event with low <= offset < high.

        If a key range `wanted` is given, events outside that range may be left out.
        """
        keys, befores, records = self.keys, self.befores, self.records
        if wanted is not None:
            found = self.offsets_of(*wanted)
            if 2 * len(found) < min(high, len(keys)) - low:
                return [(keys[at], befores[at], records[at]) for at in found if low <= at < high]
        return zip(keys[low:high], befores[low:high], records[low:high], strict=True)

    def index(self) -> int:
        """Add the new events to the index by key, and return their number.

        Reads build the index, so that writes need not maintain it.
        """
        if len(self._by_key) == len(self.keys):
            return 0
        new, key_at = range(len(self._by_key), len(self.keys)), self.keys.__getitem__
        if len(new) > len(self._by_key):
            self._by_key = array("I", sorted(range(len(self.keys)), key=key_at))
        else:
            for offset in new:
                insort(self._by_key, offset, key=key_at)
        return len(new)

    def offsets_of(self, start: bytes, end: bytes | None) -> Sequence[int]:
        """Return the offsets of the events with start <= key < end, ordered by key and offset."""
        self.index()
        by_key, key_at = self._by_key, self.keys.__getitem__
        first = bisect_left(by_key, start, key=key_at)
        if end is None:
            return by_key[first:]
        if first == len(by_key) or key_at(by_key[first]) >= end:
            return ()
        return by_key[first : bisect_left(by_key, end, first, key=key_at)]


class HistoryView:
    """A frozen history without the events' new records. Writes and compaction do not affect it."""

    __slots__ = ("_end", "_first", "chunks", "total")

    def __init__(self, chunks: list[Chunk], first: int, end: int, total: int) -> None:
        self.chunks = chunks
        self.total = total
        """The history's running total of bytes when it was frozen."""
        self._first = first
        self._end = end

    def __len__(self) -> int:
        return self._end - self._first

    def pieces(self, *, drain: bool = False) -> Iterator[tuple[Chunk, range]]:
        """Yield each chunk with its frozen offsets. With `drain`, drop it once it has been read."""
        chunks = self.chunks if drain else [*self.chunks]
        while chunks:
            chunk = chunks[0]
            start = max(0, self._first - chunk.first)
            yield chunk, range(start, min(len(chunk), self._end - chunk.first))
            del chunks[0]


# -- The history
# To read a key at revision R, take the old value from the key's first event after R. If there is no
# such event, take the current value. Unchanged keys thus need no history, and compaction just drops
# the oldest events. The history is identical on every node.


_FIRST = attrgetter("first")
_COUNTS, _TIMES, _TOTALS = attrgetter("counts"), attrgetter("times"), attrgetter("totals")


class Revision(NamedTuple):
    """The events of one revision, in execution order. Each key appears at most once."""

    revision: int
    time_ms: int
    events: Sequence[Event]
    """A tuple, or `LargeEvents`."""
    user: str = ""
    """The user whose command made the changes. Empty for an expiry, or if the user is unknown."""
    unix_ms: int = 0
    """The leader's wall-clock time, which can jump either way; 0 below cluster version 5."""


class HistoryPoint(NamedTuple):
    """A point in the history: after `revision`, and after the first `events` events of the next
    revision.
    """

    revision: int
    events: int = 0


Replacement = tuple[bytes, Record | None, Record | None]
"""An event's key, previous record and new record."""

NO_FLOOR = -1
"""The compaction floor of a store that was never compacted. As in etcd, it is below revision 0."""


class History:
    """The events of all revisions above `compacted_revision`."""

    __slots__ = (
        "_appended",
        "_chunks",
        "_count",
        "_dropped_bytes",
        "_dropped_count",
        "_end",
        "_first",
        "_new_value_bytes",
        "_total",
        "attributed",
        "compacted_revision",
        "discarded",
        "floor",
        "is_short",
    )

    def __init__(self, compacted_revision: int = 1) -> None:
        self.compacted_revision = compacted_revision
        """The oldest revision that can be read. All events after it are retained."""
        self.floor = NO_FLOOR
        """The revision of the last `Compact` command. Only etcd's API obeys it."""
        self.attributed = 0
        """The newest revision whose events have a user or a wall-clock time, or 0."""
        self.is_short = False
        """Whether the last trim was caused by the size limit. Used only for warnings; not in
        snapshots.
        """
        self._count = self._total = 0  # all revisions and bytes that were ever appended
        self._dropped_count = self._dropped_bytes = 0
        self._new_value_bytes = 0  # kept up only for the cluster versions that count these values
        self._chunks: list[Chunk] = []
        self._first = 0
        self._end = 0
        self._appended = 0
        self.discarded: list[Chunk] = []

    def __len__(self) -> int:
        return self._end - self._first

    @property
    def count(self) -> int:
        """Number of revisions with events."""
        return self._count - self._dropped_count

    def size_bytes(self, version: int) -> int:
        """Return the sum of `event_bytes` over all events."""
        size = self._total - self._dropped_bytes
        return size if version >= LONG_HISTORY_SINCE else size + self._new_value_bytes

    # -- writing

    def append(self, revision: Revision) -> None:
        """Append the newest revision, unless it has no events."""
        number, time_ms, events, user, unix_ms = revision
        count = len(events)
        if not count:
            return
        self._count += 1
        if unix_ms or user:
            self.attributed = number
        if count == 1:
            _, record, before, _ = event = events[0]
            assert record is not before, "no event: absent before and after"
            fields = (number, time_ms, user, unix_ms)
            self._total += self._open_chunk().append(fields, event, self._count, self._total)
            if record is not None:
                self._new_value_bytes += len(record[0])
            self._end += 1
        else:
            for start in range(0, count, HISTORY_EXTEND_EVENTS):
                piece = events[start : start + HISTORY_EXTEND_EVENTS]
                self._total += self._open_chunk().extend(revision, piece, self._count, self._total)
                self._end += len(piece)
            self._new_value_bytes += sum([len(new[0]) for _, new, _, _ in events if new])
        self._appended += count

    def append_in_steps(
        self, revision: Revision, pieces: Iterable[Sequence[Event]]
    ) -> Iterator[None]:
        """Append a large revision, and yield after each batch of events.

        The revision becomes visible only in the last step.
        """
        chunks: list[Chunk] = []
        total, end = self._total, self._end
        for piece in pieces:
            if not chunks or chunks[-1].is_full():
                chunks.append(Chunk(end))
            total += chunks[-1].extend(revision, piece, self._count + 1, total)
            end += len(piece)
            yield
        self._chunks += chunks
        self._count, self._total, self._end = self._count + 1, total, end
        if revision.unix_ms or revision.user:
            self.attributed = revision.revision

    def restart(self, revision: int) -> None:
        """Begin an empty history at the first revision of a restored cluster."""
        self.skip(revision)
        self.is_short = False

    def skip(self, revision: int) -> None:
        """Drop all events, because the newest revision is too large or has backdated keys."""
        self.discarded += self._chunks
        self._chunks, self._first = [], self._end
        self._dropped_count, self._dropped_bytes = self._count, self._total
        self.compacted_revision, self.is_short = revision, True

    def load(
        self, events: Sequence[StoredEvent], record_of: Callable[[bytes], Record | None]
    ) -> tuple[Chunk, int]:
        """Append events from a snapshot, and return their chunk and the first one's offset.

        Each event's new record is its key's current record, until `replace_record` corrects it.
        """
        last = self._chunks[-1].revisions[-1] if self._chunks else 0, self._count
        chunk = self._open_chunk()
        offset = len(chunk)
        self._total += chunk.load(events, record_of, last, self._total)
        self._count, self._end = chunk.counts[-1], self._end + len(events)
        attributed = (revision for revision, _, origin, *_ in reversed(events) if any(origin))
        self.attributed = next(attributed, self.attributed)
        return chunk, offset

    def replace_record(self, position: int, record: Record | None) -> tuple[Chunk, int]:
        """Correct the new record of a loaded event, and return the event's chunk and offset."""
        chunk = self._chunks[self._index_of(position)]
        offset = position - chunk.first
        self._new_value_bytes += _value_bytes(record)
        chunk.records[offset] = record
        return chunk, offset

    def finish_loading(self, current_bytes: int) -> None:
        """Add the size of the current values that the loaded events wrote to the history's byte
        count.
        """
        self._new_value_bytes += current_bytes

    def _open_chunk(self) -> Chunk:
        chunks = self._chunks
        if not chunks or chunks[-1].is_full():
            chunks.append(Chunk(self._end))
        return chunks[-1]

    # -- compaction

    def trim(self, now_ms: int, limits: ApplyLimits, version: int) -> None:
        """Compact the oldest revisions if the history exceeds its limits, once per log entry.

        A history above `history_bytes` shrinks to three quarters of it. A history that exceeds both
        `history_revisions` and `history_ms` by a quarter shrinks until it meets one of them.
        """
        if version < LONG_HISTORY_SINCE:
            self._trim_gradually(now_ms, limits, version)
            return
        most, revisions, ms = limits.history_bytes, limits.history_revisions, limits.history_ms
        if self._total - self._dropped_bytes > most:
            self.is_short = True
            kept = most - most // TRIM_SHARE
            self._forget_through(self._position_reaching(_TOTALS, self._total - kept))
        if self._is_old(now_ms, revisions + revisions // TRIM_SHARE, ms + ms // TRIM_SHARE):
            self.is_short = False
            spare = self._position_reaching(_COUNTS, self._count - revisions)
            self._forget_through(min(spare, self._position_reaching(_TIMES, now_ms - ms) - 1))

    def _trim_gradually(self, now_ms: int, limits: ApplyLimits, version: int) -> None:
        """Trim as older cluster versions do: to the limits, with a bounded amount of work."""
        appended, removals = self._appended, limits.history_removals
        budget = removals + appended + min(appended, removals)
        self._appended = 0
        size, count, dropped, revision = self.size_bytes(version), self.count, 0, 0
        for number, chunk, offset in self._events_from(self._first):
            if number != revision:
                is_full = size > limits.history_bytes
                is_old = now_ms - chunk.times[offset] > limits.history_ms
                if dropped >= budget or not (
                    is_full or (is_old and count > limits.history_revisions)
                ):
                    break
                self.is_short, revision, count = is_full, number, count - 1
            record = chunk.records[offset]
            size -= event_bytes(chunk.keys[offset], record, chunk.befores[offset], version)
            self._new_value_bytes -= _value_bytes(record)
            dropped += 1
        if dropped:
            self._forget_through(self._first + dropped - 1)

    def _is_old(self, now_ms: int, revisions: int, ms: int) -> bool:
        if self._count - self._dropped_count <= revisions:
            return False
        chunk = self._chunks[0]
        return now_ms - chunk.times[self._first - chunk.first] > ms

    def _position_reaching(self, column: Callable[[Chunk], Sequence[int]], value: int) -> int:
        """Return the position of the first event whose entry in `column` is at least `value`.

        `column` selects one of a chunk's per-event arrays, whose values must be ascending.
        """
        index = bisect_left(self._chunks, value, key=lambda chunk: column(chunk)[-1])
        if index == len(self._chunks):
            return self._end
        return self._chunks[index].first + bisect_left(column(self._chunks[index]), value)

    def _forget_through(self, position: int) -> None:
        """Drop the revision of an event and all older ones. `discard` frees their memory."""
        chunk = self._chunks[self._index_of(position)]
        self.compacted_revision = chunk.revisions[position - chunk.first]
        self._first = self._position_behind(self.compacted_revision)
        index = self._index_of(self._first - 1)
        chunk = self._chunks[index]
        last = self._first - 1 - chunk.first
        self._dropped_count, self._dropped_bytes = chunk.counts[last], chunk.totals[last]
        if unused := index + (last + 1 == len(chunk)):
            self.discarded += self._chunks[:unused]
            del self._chunks[:unused]

    # -- reading

    def oldest_unix_ms(self) -> int:
        """Return the wall-clock time of the oldest retained event, or 0 if it has none."""
        chunks, offset = self.behind(self.compacted_revision)
        return chunks[0].origin(offset)[1] if chunks else 0

    def lacked_space_for(self, revision: int) -> bool:
        """Return whether a revision is unreadable only because the size limit has dropped it."""
        return self.is_short and self.floor <= revision < self.compacted_revision

    def oldest_ms(self) -> int | None:
        """Return the cluster time of the oldest event, or None if there is no event."""
        if self._first == self._end:
            return None
        return self._chunks[0].times[self._first - self._chunks[0].first]

    def behind(self, revision: int) -> tuple[list[Chunk], int]:
        """Return the chunks with events newer than `revision`, and the first event's offset."""
        position = self._position_behind(revision)
        if position == self._end:
            return [], 0
        index = self._index_of(position)
        return self._chunks[index:], position - self._chunks[index].first

    def after(self, revision: int, limit: int) -> list[Revision]:
        """Return the changes of up to `limit` revisions after a retained `revision`."""
        found: list[Revision] = []
        all_events = self._events_from(self._position_behind(revision))
        for number, group in groupby(all_events, key=itemgetter(0)):
            if len(found) == limit:
                break
            places = list(group)
            _, chunk, at = places[0]
            changes = tuple([each.event(offset) for _, each, offset in places])
            found.append(Revision(number, chunk.times[at], changes, *chunk.origin(at)))
        return found

    def since(
        self, point: HistoryPoint, count: int, keys: tuple[bytes, bytes | None] | None = None
    ) -> tuple[Iterator[Replacement], HistoryPoint | None]:
        """Return the events after a point that the history still holds, and the point after them.

        The result has `count` events, plus the rest of the last event's revision unless that
        revision is large. The returned point is None if at most `count` events were left.

        If the range `keys` is given, most events outside that range are left out, and events stay
        in order only within each key.
        """
        first = self._position_behind(point.revision) + point.events
        end, last = self._end, None
        if first + count < end:
            chunk = self._chunks[self._index_of(first + count - 1)]
            revision = chunk.revisions[first + count - 1 - chunk.first]
            end, last = self._position_behind(revision), HistoryPoint(revision)
            if end - first > count + LARGE_EVENTS:
                end = first + count
                last = HistoryPoint(revision - 1, end - self._position_behind(revision - 1))
        chunks = self._chunks[max(0, self._index_of(first)) : self._index_of(end - 1) + 1]
        pieces = [it.replacements(max(0, first - it.first), end - it.first, keys) for it in chunks]
        return chain.from_iterable(pieces), last

    def _events_from(self, position: int) -> Iterator[tuple[int, Chunk, int]]:
        for chunk in islice(self._chunks, max(0, self._index_of(position)), None):
            for offset in range(max(0, position - chunk.first), len(chunk)):
                yield chunk.revisions[offset], chunk, offset

    def _position_behind(self, revision: int) -> int:
        index = bisect_right(self._chunks, revision, key=_first_revision) - 1
        if index < 0:
            return self._first
        chunk = self._chunks[index]
        return chunk.first + bisect_right(chunk.revisions, revision)

    def _index_of(self, position: int) -> int:
        return bisect_right(self._chunks, position, key=_FIRST) - 1

    # -- freezing

    def freeze(self) -> HistoryView:
        """Return a frozen view of the events, which the caller must release.

        A snapshot does not contain the new records. Keeping them could double the memory that the
        view retains once their keys are overwritten.
        """
        chunks = list(map(Chunk.without_records, self._chunks))
        return HistoryView(chunks, self._first, self._end, self._total)

    def held_bytes(self, view: HistoryView) -> int:
        """Return the size of the trimmed events that a view keeps.

        They count only as far as new events have replaced them, because a trim takes no memory.
        """
        if not view.chunks:
            return 0
        trimmed = min(self._dropped_bytes, view.total) - view.chunks[0].totals[0]
        return max(min(trimmed, self._total - view.total), 0)

    def release(self, view: HistoryView) -> None:
        """Release a snapshot of the history. Its memory is freed later, in small steps."""
        self.discarded += [each for each in view.chunks if each.first + len(each) <= self._first]
        view.chunks = []

    def discard(self, budget: int) -> None:
        """Free about `budget` trimmed events, where large values count as several events."""
        while self.discarded and budget > 0:
            chunk = self.discarded.pop()
            budget -= max(
                len(chunk), chunk.size_bytes * HISTORY_CHUNK_EVENTS // HISTORY_CHUNK_BYTES
            )


def _first_revision(chunk: Chunk) -> int:
    return chunk.revisions[0]


def _value_bytes(record: Record | None) -> int:
    return 0 if record is None else len(record[0])
