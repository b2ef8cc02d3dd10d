"""The sorted table of keys and records, with read-only point-in-time views of it."""

from collections.abc import Callable, Iterator
from heapq import merge
from itertools import islice
from typing import Generic, TypeVar

from sortedcontainers import SortedList, SortedSet

from kvraft.core.format.limits import TABLE_CHUNK_RECORDS
from kvraft.core.format.prefixes import prefix_end as prefix_end  # noqa: PLC0414 - exported
from kvraft.core.format.results import KeyValue, Page

# -- A sorted table with frozen views
# A view is a point-in-time snapshot of a table, created in O(1). When a key changes afterwards, the
# view saves the old record, like an undo record in an MVCC database. Unchanged records are read
# from the table itself, so a view uses memory only for changed keys. Stacking overlays on the table
# instead would slow down every read.


K = TypeVar("K", bytes, int)
V = TypeVar("V")


class _Records(dict[K, V]):
    """A dict subclass that avoids long garbage collection pauses.

    `gc.freeze` exempts only objects that the collector currently tracks. CPython untracks a plain
    dict of simple values, and tracks it again after a write. The dict is then scanned three times
    (60 to 100 ms each at 2,000,000 keys). A subclass is always tracked, so it can be frozen.
    """

    __slots__ = ()


class Table(Generic[K, V]):
    """A sorted map of keys to records. Records are immutable and never None."""

    __slots__ = ("_keys", "_records", "_views", "discarded", "get")

    def __init__(self) -> None:
        # Records are plain tuples, which Python's garbage collector soon stops scanning.
        self._records: dict[K, V] = _Records()
        self.get: Callable[[K], V | None] = self._records.get
        """The dict's own `get` method, bound directly because this is the most frequent call."""
        self._keys = SortedList()
        self._views: list[TableView[K, V]] = []
        self.discarded: list[dict[K, V | None]] = []

    def __len__(self) -> int:
        return len(self._records)

    def put(self, key: K, record: V) -> None:
        records = self._records
        if self._views:
            old = records.get(key)
            for view in self._views:
                view.remember(key, old)
        if key not in records:
            self._keys.add(key)
        records[key] = record

    def remove(self, key: K) -> V:
        record = self._records.pop(key)
        self._keys.remove(key)
        for view in self._views:
            view.remember_removed(key, record)
        return record

    def between(self, start: K, end: K | None) -> Iterator[K]:
        """Iterate over the keys with start <= key < end. The table must not change during this."""
        keys: Iterator[K] = self._keys.irange(start, end, inclusive=(True, False))
        return keys

    def ranked(self, low: int, high: int) -> Iterator[K]:
        """Iterate over the keys at the positions low <= position < high, like `between`."""
        keys: Iterator[K] = self._keys.islice(low, high)
        return keys

    def count(self, start: K, end: K | None) -> int:
        """Count the keys with start <= key < end, in O(log n)."""
        low: int = self._keys.bisect_left(start)
        high: int = len(self._keys) if end is None else self._keys.bisect_left(end)
        return max(0, high - low)

    def freeze(self) -> "TableView[K, V]":
        """Return a read-only point-in-time view of the table, which the caller must release."""
        view = TableView(self._records, self._keys)
        self._views.append(view)
        return view

    def release(self, view: "TableView[K, V]") -> None:
        """Release a view. The old records that it saved are freed later, in small steps."""
        self._views.remove(view)
        remembered = view.forget()
        if remembered:
            self.discarded.append(remembered)

    def discard(self, budget: int) -> None:
        """Free up to `budget` old records that were kept for views which are now closed."""
        while self.discarded and budget > 0:
            remembered = self.discarded[-1]
            for _ in range(min(budget, len(remembered))):
                remembered.popitem()
                budget -= 1
            if not remembered:
                self.discarded.pop()


class TableView(Generic[K, V]):
    """A read-only view of a table as it was when the view was created."""

    __slots__ = ("_before", "_count", "_gone", "_keys", "_records")

    def __init__(self, records: dict[K, V], keys: SortedList) -> None:
        self._records: dict[K, V] = records
        self._keys = keys
        self._before: dict[K, V | None] = {}
        self._gone: SortedSet | None = None  # keys that were deleted after this view was created
        self._count = len(records)

    def __len__(self) -> int:
        return self._count

    def remember(self, key: K, old: V | None) -> None:
        """Save a key's old record (None if absent) the first time that the key changes."""
        if key not in self._before:
            self._before[key] = old

    def remember_removed(self, key: K, old: V) -> None:
        """Save the record of a key that is being deleted, so that this view still lists the key."""
        if self._before.setdefault(key, old) is not None:
            if self._gone is None:
                self._gone = SortedSet()
            self._gone.add(key)

    def forget(self) -> dict[K, V | None]:
        """Close the view and return the old records that it saved, to be freed gradually."""
        before, self._before = self._before, {}
        self._gone = None
        return before

    def chunks(self) -> Iterator[list[tuple[K, V]]]:
        """Yield the records in key order, in chunks. The table may change between chunks.

        Keys created after this view are skipped, so a chunk can be empty.
        """
        records, before = self._records, self._before
        keys: list[K] = []
        left = self._count
        while left or before:
            keys = list(self._following(keys[-1] if keys else None))
            if not keys:
                return
            if before:
                # Remove duplicates: a key that was deleted and recreated is listed twice.
                distinct = dict.fromkeys(keys)
                found = [(key, before[key] if key in before else records[key]) for key in distinct]
                chunk = [(key, record) for key, record in found if record is not None]
            else:
                chunk = [(key, records[key]) for key in keys]
            left -= len(chunk)
            yield chunk

    def _following(self, key: K | None) -> Iterator[K]:
        behind: Iterator[K] = self._keys.irange(key, None, inclusive=(False, True))
        if self._gone:
            behind = merge(behind, self._gone.irange(key, None, inclusive=(False, True)))
        return islice(behind, TABLE_CHUNK_RECORDS)


class Owners(Table[int, tuple[int, int]]):
    """Maps the ID of a lease, session or lock request to its owner's user ID and credential ID.

    Only lock requests record the credential. An item that was created without a user has no record.
    """

    __slots__ = ()

    def user_of(self, item_id: int) -> int:
        """Return the user ID of an item's owner, or 0 if it has none."""
        user_id, _ = self.get(item_id) or (0, 0)
        return user_id

    def forget(self, item_id: int) -> None:
        if item_id in self._records:
            self.remove(item_id)


# -- The store's keys
# Each key is stored in memory only once: records do not contain their key, and overwriting a value
# keeps the existing key object.


Record = tuple[bytes, int, int, int, int]
"""A key's value, create_revision, mod_revision, version and lease_id."""


def lease_of(record: Record | None) -> int:
    """Return a record's lease ID, or 0 if the key is absent or has no lease."""
    return 0 if record is None else record[4]


def size_of(keys: list[bytes], records: list[Record]) -> int:
    """Return the total size of some keys and their values."""
    return sum(map(len, keys)) + sum([len(record[0]) for record in records])


class Keyspace(Table[bytes, Record]):
    __slots__ = ("size_bytes",)

    def __init__(self) -> None:
        super().__init__()
        self.size_bytes = 0
        """Total size of all keys and values."""

    def put(self, key: bytes, record: Record) -> None:
        old = self._records.get(key)
        for view in self._views:
            view.remember(key, old)
        if old is None:
            self._keys.add(key)
            self.size_bytes += len(key) + len(record[0])
        else:
            self.size_bytes += len(record[0]) - len(old[0])
        self._records[key] = record

    def load(self, keys: list[bytes], records: list[Record], size_bytes: int) -> None:
        """Add new keys from a snapshot, faster than `put` does. The table must have no
        open view.
        """
        self._records.update(zip(keys, records, strict=True))
        self._keys.update(keys)
        self.size_bytes += size_bytes

    def remove(self, key: bytes) -> Record:
        record = super().remove(key)
        self.size_bytes -= len(key) + len(record[0])
        return record

    def remove_all(self, keys: list[bytes]) -> list[Record]:
        """Remove existing keys faster than `remove` does, and return their records."""
        records, unlist = list(map(self._records.pop, keys)), self._keys.remove
        for key in keys:
            unlist(key)
        for view in self._views:
            for key, record in zip(keys, records, strict=True):
                view.remember_removed(key, record)
        self.size_bytes -= size_of(keys, records)
        return records

    def entry(self, key: bytes) -> KeyValue | None:
        record = self.get(key)
        return None if record is None else KeyValue(key, *record)

    def page(
        self, start: bytes, end: bytes | None, *, limit: int, max_bytes: int, keys_only: bool
    ) -> Page:
        """Read a page of the range start <= key < end, bounded by `limit` and `max_bytes`.

        The first entry is always returned. With `keys_only`, values are omitted and not counted.
        """
        assert limit >= 1, limit
        entries: list[KeyValue] = []
        size, get = 0, self.get
        for key in self.between(start, end):
            record = get(key)
            assert record is not None
            value = b"" if keys_only else record[0]
            size += len(key) + len(value)
            if entries and (len(entries) == limit or size > max_bytes):
                return Page(tuple(entries), more=True)
            entries.append(KeyValue(key, value, *record[1:]))
        return Page(tuple(entries), more=False)
