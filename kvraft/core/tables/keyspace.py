"""The sorted table of keys and records, with read-only point-in-time views of it."""

from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from itertools import compress, islice, tee
from typing import Any, cast

from sortedcontainers import SortedList, SortedSet

from kvraft.core.format.limits import BULK_INDEX_KEYS, TABLE_CHUNK_RECORDS
from kvraft.core.format.prefixes import prefix_end as prefix_end  # noqa: PLC0414 - exported
from kvraft.core.format.results import KeyValue, Page

# -- A sorted table with frozen views
# A view is a point-in-time snapshot of a table, created in O(1). When a key changes afterwards, the
# view saves the old record, like an undo record in an MVCC database. Unchanged records are read
# from the table itself, so a view uses memory only for changed keys. Stacking overlays on the table
# instead would slow down every read.


SAVED_KEY_BYTES, SAVED_RECORD_BYTES = 60, 200
"""Estimated memory of a key and of a record that a view has saved, without their byte strings."""


class _Records[K: (bytes, int), V](dict[K, V]):
    """A dict subclass that avoids long garbage collection pauses.

    `gc.freeze` exempts only objects that the collector currently tracks. CPython untracks a plain
    dict of simple values, and tracks it again after a write. The dict is then scanned three times
    (60 to 100 ms each at 2,000,000 keys). A subclass is always tracked, so it can be frozen.
    """

    __slots__ = ()


class Table[K: (bytes, int), V]:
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

    def descending(self, start: K, end: K | None) -> Iterator[K]:
        """Iterate over the keys of `between` in reverse order."""
        keys: Iterator[K] = self._keys.irange(start, end, inclusive=(True, False), reverse=True)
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

    def freeze(self) -> TableView[K, V]:
        """Return a read-only point-in-time view of the table, which the caller must release."""
        view = TableView(self._records, self._keys)
        self._views.append(view)
        return view

    def release(self, view: TableView[K, V]) -> None:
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


class TableView[K: (bytes, int), V]:
    """A read-only view of a table as it was when the view was created."""

    __slots__ = (
        "_before",
        "_count",
        "_gone",
        "_is_drained",
        "_keys",
        "_passed",
        "_records",
        "held_bytes",
    )

    def __init__(self, records: dict[K, V], keys: SortedList) -> None:
        self._records: dict[K, V] = records
        self._keys = keys
        self._before: dict[K, V | None] = {}
        self._gone: SortedSet | None = None  # keys that were deleted after this view was created
        self._count = len(records)
        self._passed: K | None = None  # the last key that `drain` has read
        self._is_drained = False
        self.held_bytes = 0
        """Estimated memory of the old records that this view has saved."""

    def __len__(self) -> int:
        return self._count

    def remember(self, key: K, old: V | None) -> None:
        """Save a key's old record (None if absent) the first time that the key changes."""
        if self._is_drained or key in self._before:
            return
        if self._passed is None or key > self._passed:
            self._before[key] = old
            self.held_bytes += _saved_bytes(key, old)

    def remember_removed(self, key: K, old: V) -> None:
        """Save the record of a key that is being deleted, so that this view still lists the key."""
        self.remember(key, old)
        if self._before.get(key) is not None:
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
        return (list(zip(keys, found, strict=True)) for keys, found in self.columns())

    def columns(self) -> Iterator[tuple[list[K], list[V]]]:
        """Like `chunks`, but yield each chunk as a list of keys and a list of records."""
        return ((keys, found) for _, keys, found in self._visit())

    def drain(self, fitting: Callable[[list[V]], int] = len) -> Iterator[tuple[list[K], list[V]]]:
        """Yield the `columns` for the last time.

        The view keeps no old records of the keys that it has passed. `fitting` returns how many
        of the next records may form a chunk, which must be at least one if there are any.
        """
        before = self._before
        for visited, keys, found in self._visit(fitting):
            self._passed = visited[-1]
            for key in filter(before.__contains__, visited) if before else ():
                self.held_bytes -= _saved_bytes(key, before.pop(key))
                if self._gone:
                    self._gone.discard(key)
            yield keys, found
        self._is_drained = True

    def _visit(
        self, fitting: Callable[[list[V]], int] = len
    ) -> Iterator[tuple[list[K], list[K], list[V]]]:
        """Yield the next keys, those of them that belong to this view, and their records."""
        assert self._passed is None, "a drained view is incomplete"
        records, before = self._records, self._before
        last, left = None, self._count
        while left:
            following = self._following(last)
            # A key that was deleted and recreated is listed twice.
            keys = visited = list(dict.fromkeys(following) if self._gone else following)
            found: list[Any] = list(map(records.get, keys))
            if before and not before.keys().isdisjoint(keys):
                found = list(map(before.get, keys, found, strict=False))
                existed = [record is not None for record in found]
                keys, found = list(compress(keys, existed)), list(compress(found, existed))
            if (count := fitting(found)) < len(found):
                visited = visited[: visited.index(keys[count])]
                keys, found = keys[:count], found[:count]
            last, left = visited[-1], left - len(keys)
            yield visited, keys, found

    def _following(self, key: K | None) -> Iterator[K]:
        behind: Iterator[K] = self._keys.irange(key, None, inclusive=(False, True))
        if self._gone:
            behind = merge(behind, self._gone.irange(key, None, inclusive=(False, True)))
        return islice(behind, TABLE_CHUNK_RECORDS)


def _saved_bytes(key: object, record: object) -> int:
    fields = (key, *record) if isinstance(record, tuple) else (key,)
    size = SAVED_KEY_BYTES + sum([len(field) for field in fields if isinstance(field, bytes)])
    return size if record is None else size + SAVED_RECORD_BYTES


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
Row = tuple[bytes, Record]
"""A key and its record."""


def lease_of(record: Record | None) -> int:
    """Return a record's lease ID, or 0 if the key is absent or has no lease."""
    return 0 if record is None else record[4]


def size_of(keys: list[bytes], records: list[Record]) -> int:
    """Return the total size of some keys and their values."""
    return sum(map(len, keys)) + sum([len(record[0]) for record in records])


class PageRows:
    """Collects the rows of one page of a range, up to `limit` rows and `max_bytes`.

    The first row always fits. With `keys_only`, values are omitted and not counted.
    """

    def __init__(self, *, limit: int, max_bytes: int, keys_only: bool = False) -> None:
        assert limit >= 1, limit
        self._limit, self._max_bytes, self._keys_only = limit, max_bytes, keys_only
        self.rows: list[Row] = []
        self.size = 0
        self.more = False
        """Whether a row did not fit."""

    def extend(self, following: Iterable[Row]) -> None:
        """Add the next rows of the range, until one does not fit."""
        if self._keys_only:
            following = ((key, (b"", *record[1:])) for key, record in following)
        rows, size, limit, max_bytes = self.rows, self.size, self._limit, self._max_bytes
        for row in following:
            size += len(row[0]) + len(row[1][0])
            if len(rows) == limit or (size > max_bytes and rows):
                self.more = True
                break
            rows.append(row)
        self.size = size

    def page(self) -> Page:
        return Page(tuple([KeyValue(key, *record) for key, record in self.rows]), self.more)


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
        """Add ascending keys from a snapshot. Call `finish_loading` before using the table."""
        self._records.update(zip(keys, records, strict=True))
        self.size_bytes += size_bytes
        if self._keys:
            self._keys.update(keys)
        elif len(self._records) >= BULK_INDEX_KEYS:
            self.finish_loading()

    def finish_loading(self) -> None:
        """Index the loaded keys in one pass, unless there were too many to wait for the last."""
        if not self._keys:
            self._keys.update(self._records)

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

    def names(self, start: bytes, limit: int) -> list[bytes]:
        """Return the first `limit` keys from `start` on."""
        return list(islice(self.between(start, None), limit))

    def page(self, start: bytes, end: bytes | None, **options: Any) -> Page:
        """Return the result of `page_rows` as entries."""
        return self.page_rows(start, end, **options).page()

    def page_rows(
        self,
        start: bytes,
        end: bytes | None,
        *,
        limit: int,
        max_bytes: int,
        keys_only: bool = False,
        reverse: bool = False,
    ) -> PageRows:
        """Read a page of the range start <= key < end.

        With `reverse`, the page begins with the last key of the range.
        """
        page = PageRows(limit=limit, max_bytes=max_bytes, keys_only=keys_only)
        keys, again = tee((self.descending if reverse else self.between)(start, end))
        records = cast("Iterator[Record]", map(self.get, again))  # a view replaces `get`
        page.extend(zip(keys, records, strict=True))
        return page
