"""The events of a revision that changes very many keys.

The events are created on demand, because creating all of them at once would take seconds, and more
memory than a full node has left.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, compress, islice
from operator import eq
from typing import Any, NamedTuple

from kvraft.core.tables.history import Cause, Event
from kvraft.core.tables.keyspace import Record


class Deleted:
    """The keys that a large command deletes, in ascending order, with their last records."""

    __slots__ = ("cause", "is_freed", "keys", "records", "size_bytes")

    def __init__(self, cause: Cause) -> None:
        self.cause = cause
        self.keys: list[bytes] = []
        self.records: list[Record] = []
        self.is_freed = False
        """Whether the records are being freed, so that no event may be read any more."""
        self.size_bytes = 0
        """Total size of the keys and values."""

    def event(self, offset: int) -> Event:
        return Event(self.keys[offset], None, self.records[offset], self.cause)

    def offsets(self, start: bytes, end: bytes | None) -> range:
        """Return the offsets of the keys with start <= key < end."""
        keys = self.keys
        return range(bisect_left(keys, start), len(keys) if end is None else bisect_left(keys, end))

    def free(self, count: int) -> bool:
        """Free `count` records, and return whether any are left."""
        self.is_freed = True
        del self.keys[-count:], self.records[-count:]
        return bool(self.keys)


class Part(NamedTuple):
    """A run of consecutive events, each created on demand by calling `event` with an offset."""

    event: Callable[[int], Event]
    offsets: Sequence[int]
    records: Sequence[Record | None] | None = None
    """The new record of the event at each offset; None if all events are deletions."""

    def only(self, *, puts: bool) -> Part:
        """Return only the puts, or only the deletions."""
        if (records := self.records) is None:
            return self._replace(offsets=()) if puts else self
        wanted = [(records[at] is not None) is puts for at in self.offsets]
        return self._replace(offsets=list(compress(self.offsets, wanted)))


class LargeEvents(Sequence[Event]):
    """A sequence of events that are created on demand. It equals a tuple of the same events."""

    def __init__(self, parts: Iterable[Part]) -> None:
        self.parts = [part for part in parts if part.offsets]
        self._count = sum([len(part.offsets) for part in self.parts])

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Event]:
        return self.starting_at(0)

    def __getitem__(self, at: Any) -> Any:
        if isinstance(at, slice):
            return tuple(map(self.__getitem__, range(self._count)[at]))
        return next(self.starting_at(range(self._count)[at]))

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Sequence):
            return NotImplemented
        return len(other) == self._count and all(map(eq, self, other, strict=False))

    __hash__ = None  # type: ignore[assignment]

    def starting_at(self, first: int) -> Iterator[Event]:
        """Iterate over the events from index `first` on, without creating the earlier ones."""
        pieces = []
        for event, offsets, _ in self.parts:
            if first < len(offsets):
                pieces.append(map(event, offsets[first:] if first else offsets))
            first = max(first - len(offsets), 0)
        return chain.from_iterable(pieces)

    def only(self, *, puts: bool) -> LargeEvents:
        """Return only the puts, or only the deletions."""
        return LargeEvents(part.only(puts=puts) for part in self.parts)


class CommandEvents(LargeEvents):
    """The events of a large command that was just applied: its deletions, and a few puts."""

    def __init__(self, deleted: Deleted, puts: Sequence[Event], order: list[range | int]) -> None:
        """Combine a command's deletions and puts into one sequence of events.

        `order` gives the execution order. Each item is a range of offsets in `deleted`, or one
        offset in `puts`.
        """
        self.deleted, self._puts, self._order = deleted, puts, order
        self._written = [put.record for put in puts]
        self._put_keys = sorted([put.key for put in puts])
        super().__init__(self._parts(range(len(deleted.keys)), b"", None))

    def between(self, start: bytes, end: bytes | None) -> LargeEvents | None:
        """Return the events with start <= key < end, or None if there are none."""
        if not (_has_any(self.deleted.keys, start, end) or _has_any(self._put_keys, start, end)):
            return None
        return LargeEvents(self._parts(self.deleted.offsets(start, end), start, end))

    def _parts(self, offsets: range, start: bytes, end: bytes | None) -> Iterator[Part]:
        for each in self._order:
            if isinstance(each, range):
                if each.start < offsets.stop and offsets.start < each.stop:
                    common = range(max(each.start, offsets.start), min(each.stop, offsets.stop))
                    yield Part(self.deleted.event, common)
            elif start <= (key := self._puts[each].key) and (end is None or key < end):
                yield Part(self._puts.__getitem__, (each,), self._written)


def _has_any(keys: list[bytes], start: bytes, end: bytes | None) -> bool:
    """Return whether a sorted list has a key with start <= key < end."""
    if not keys or start > keys[-1]:
        return False
    return end is None or (keys[0] < end and keys[bisect_left(keys, start)] < end)


def batches[T](items: Iterable[T], size: int) -> Iterator[list[T]]:
    """Split items into lists of at most `size`."""
    rest = iter(items)
    while batch := list(islice(rest, size)):
        yield batch
