"""Reads key ranges at a past revision, and the data of etcd replies that results do not hold.

These reads take the present keys and undo the later events. A reply to a command can therefore be
completed on any node that has applied the command, as long as the history holds the events from the
command on. That fails in only these cases:

- The events of the command and of later commands exceed three quarters of `history_bytes`. The
  command's own events take at most half of that limit.
- The command is older than both `history_revisions` and `history_ms`.
- An `EtcdRange` names a past revision that left the history after the command checked it.

A `Compact` command never affects a read that has begun, or the reply to an earlier command.
"""

from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple, cast

from sortedcontainers import SortedSet

from kvraft.core.format.commands import Reason
from kvraft.core.format.etcd_commands import EtcdOperation, EtcdRange, EtcdTxn, EtcdWrite, bounds
from kvraft.core.format.limits import PAGE_READ_KEYS, RANGE_READ_EVENTS, RANGE_READ_KEYS
from kvraft.core.format.results import EtcdResult, Refused
from kvraft.core.tables.history import History, HistoryPoint
from kvraft.core.tables.keyspace import Keyspace, PageRows, Record, Row


def refuse_revision(revision: int, history: History, present: int) -> Refused | None:
    """Return an error if etcd's API cannot read at a revision. The revision 0 means the present."""
    if revision > present:
        return future(revision, present)
    oldest = max(history.floor, history.compacted_revision)
    if revision == 0 or revision >= (oldest if revision > 0 else history.floor):
        return None
    return Refused(Reason.COMPACTED, f"revision {revision} is compacted, the oldest is {oldest}")


def future(revision: int, present: int) -> Refused:
    return Refused(Reason.FUTURE, f"revision {revision} is above the store's revision {present}")


# -- The operations that a command ran


class Step(NamedTuple):
    """One operation that an etcd command executed, such as a put inside a transaction."""

    operation: EtcdOperation
    outcome: int
    """The operation's entry in `EtcdResult.outcomes`, such as its number of deleted keys."""
    point: HistoryPoint
    """The state that the operation saw. For an `EtcdRange`, pass it to `RangeRead`."""
    revision: int
    """The store's revision just after the operation. etcd reports it in the header of the
    operation's own response. For a transaction, this is the revision before its operations.
    """


def steps(command: EtcdWrite, result: EtcdResult) -> Iterator[Step]:
    """Yield the operations that ran, in order. Each transaction precedes its own operations."""
    base = result.revision - (result.changed > 0)
    events = 0
    pending: list[EtcdOperation] = [command]
    for outcome in result.outcomes:
        operation = pending.pop()
        point = HistoryPoint(base, events)
        if isinstance(operation, EtcdTxn):
            pending += reversed(operation.success if outcome else operation.failure)
        elif not isinstance(operation, EtcdRange):
            events += outcome
        elif operation.revision > 0:
            point = HistoryPoint(operation.revision)
        yield Step(operation, outcome, point, base + (events > 0))


# -- Ranges


def _is_void(start: bytes, end: bytes | None) -> bool:
    """Return whether no key can have start <= key < end. etcd's notation lacks some such ranges."""
    return end is not None and end <= max(start, b"\0")  # no key is empty


def growth_since(
    history: History, point: HistoryPoint, start: bytes, end: bytes | None
) -> tuple[int, HistoryPoint | None]:
    """Return a range's creations minus its deletions in the next events after a retained point.

    Also return the point at which to continue, or None at the present. Unlike a `RangeRead`, this
    keeps no records.
    """
    assert point.revision >= history.compacted_revision, "the revision is retained"
    events, following = history.since(point, RANGE_READ_EVENTS, (start, end))
    changes = [
        (old is None) - (new is None)
        for key, old, new in events
        if start <= key and (end is None or key < end)
    ]
    return sum(changes), following


class RangeRead:
    """Reads a key range as it was at one point in the history, in key order or in reverse.

    Call it through `StoreView.read_range`.

    Between two calls, the state may change or be replaced by a snapshot. The work is proportional
    to the keys that are returned and the events since the point, but not to the size of the range.
    """

    __slots__ = (
        "_before",
        "_end",
        "_gone",
        "_lost",
        "_reverse",
        "_seen",
        "_start",
        "count",
        "is_done",
    )

    def __init__(
        self, key: bytes, range_end: bytes, point: HistoryPoint, *, reverse: bool = False
    ) -> None:
        """`key` and `range_end` use etcd's notation. The state must have reached `point`."""
        self.count: int | None = None
        """The number of keys in the whole range. It is known before any row is returned."""
        self.is_done = False
        """Whether all rows have been returned."""
        self._start, self._end = bounds(key, range_end)  # the part that is still to be read
        self._reverse = reverse
        self._seen = point  # the events up to here are reflected in the fields below
        self._before: dict[bytes, Record | None] = {}  # the old records of changed keys
        self._gone: SortedSet | None = None  # the keys that were deleted since the point
        self._lost = 0  # deletions minus creations since the point

    def read(self, history: History, live: Keyspace, present: int, limit: int) -> list[Row] | None:
        """Return the next rows. See `StoreView.read_range`."""
        assert self._seen.revision <= present, "the state has not reached the point"
        if self.is_done:
            return []
        if self._seen.revision < present and not self._is_unchanged_key(live):
            if self._seen.revision < history.compacted_revision:
                return None
            self._undo(history, present)
            if self._seen.revision < present:
                return []
        if self.count is None:
            self.count = live.count(self._start, self._end) + self._lost
        return self._rows(live, limit) if limit else []

    def _is_unchanged_key(self, live: Keyspace) -> bool:
        """Return whether the range is one existing key with no more events to undo."""
        record = live.get(self._start)
        is_old = record is not None and record[2] <= self._seen.revision
        return is_old and self._end == self._start + b"\0"

    def _undo(self, history: History, present: int) -> None:
        """Read the next batch of later events, and save the earlier records of the range's keys."""
        start, end, before = self._start, self._end, self._before
        events, last = history.since(self._seen, RANGE_READ_EVENTS, (start, end))
        gone = []
        for key, old, new in events:
            if start <= key and (end is None or key < end):
                self._lost += (new is None) - (old is None)
                if before.setdefault(key, old) is not None and new is None:
                    gone.append(key)
        if gone:
            self._gone = self._gone or SortedSet()
            self._gone.update(gone)
        self._seen = last or HistoryPoint(present)

    def _rows(self, live: Keyspace, limit: int) -> list[Row]:
        span, reverse = (self._start, self._end), self._reverse
        keys = list(islice((live.descending if reverse else live.between)(*span), limit + 1))
        if self._gone:
            gone = self._gone.irange(*span, inclusive=(True, False), reverse=reverse)
            keys += islice(gone, limit + 1)
            keys = sorted(dict.fromkeys(keys), reverse=reverse)[: limit + 1]
        if len(keys) <= limit:
            self.is_done = True
        elif reverse:
            self._end = keys.pop() + b"\0"
        else:
            self._start = keys.pop()
        before, get = self._before, live.get
        if not before:
            return cast("list[Row]", list(zip(keys, map(get, keys), strict=True)))
        found = [(key, before[key] if key in before else get(key)) for key in keys]
        return [(key, record) for key, record in found if record is not None]


class PageRead(PageRows):
    """Reads one page of kvraft's own API at a past revision, through `StoreView.read_past`.

    A `RangeRead` undoes all events of its range before it returns a row, which is slow for a large
    range. This class therefore splits the range into windows, and reads them one at a time. The
    first window covers only as many currently existing keys as the page needs.
    """

    def __init__(
        self,
        start: bytes,
        end: bytes | None,
        revision: int,
        *,
        limit: int,
        max_bytes: int,
        keys_only: bool = False,
        reverse: bool = False,
    ) -> None:
        super().__init__(limit=limit, max_bytes=max_bytes, keys_only=keys_only)
        self._point, self._reverse = HistoryPoint(revision), reverse
        self._window: RangeRead | None = None
        self._window_keys = limit + 1
        self._rest: tuple[bytes, bytes | None] | None = (start, end)
        """The part of the range that no window has covered yet; None if no window follows."""

    def read(self, history: History, live: Keyspace, present: int) -> bool:
        """Do a bounded step, and return whether the page is complete.

        The revision must not have been compacted.
        """
        if self._window is None or self._window.is_done:
            if self._rest is None or _is_void(*self._rest):
                return True
            self._window = self._next_window(live, *self._rest)
        wanted = min(self._limit + 1 - len(self.rows), PAGE_READ_KEYS)
        rows = self._window.read(history, live, present, wanted)
        assert rows is not None, "the revision is retained"
        self.extend(rows)
        return self.more or (self._window.is_done and self._rest is None)

    def _next_window(self, live: Keyspace, start: bytes, end: bytes | None) -> RangeRead:
        keys = (live.descending if self._reverse else live.between)(start, end)
        edge = next(islice(keys, self._window_keys, None), None)
        self._window_keys = min(2 * self._window_keys, RANGE_READ_KEYS)
        if edge is None:
            self._rest = None
        elif self._reverse:
            self._rest, start = (start, edge), edge
        else:
            self._rest, end = (edge, end), edge
        return RangeRead(start, end or b"\0", self._point, reverse=self._reverse)
