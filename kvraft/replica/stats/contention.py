"""Contention statistics for keys and locks, collected as this node applies the log."""

import heapq
from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain, islice

from kvraft.core.format.commands import Acquire, Command, CompareAndSet, LockMode, Request, Txn
from kvraft.core.format.conditions import Condition, Target, clauses_of
from kvraft.core.format.etcd_commands import EtcdTxn
from kvraft.core.format.results import (
    AcquireResult,
    CasResult,
    Ending,
    EtcdResult,
    LockRequestState,
    Refused,
    Replayed,
    Result,
    TxnResult,
    Unmet,
)
from kvraft.core.tables.locks import LockChange, LockRequest
from kvraft.replica.run_records import RUNS

# -- Top-k counting in bounded memory (the Space-Saving algorithm of Metwally et al.)
#
# The table has a fixed size. When it is full, a new item replaces the item with the lowest count,
# and starts from that count. Counts can thus only be too high; each row records by how much.


class SpaceSaving[R: "KeyRow | LockRow"]:
    """Tracks the top `size` items by weight, such as the keys with the most conflicts."""

    def __init__(self, size: int, new: Callable[[], R]) -> None:
        self._size = size
        self._new = new
        self._rows: dict[bytes, R] = {}
        self._heap: list[tuple[int, bytes]] = []
        """A min-heap of (weight, key) for finding the item to evict. Weights may be outdated."""

    def __len__(self) -> int:
        return len(self._rows)

    def __iter__(self) -> Iterator[tuple[bytes, R]]:
        return iter(self._rows.items())

    def get(self, key: bytes) -> R | None:
        return self._rows.get(key)

    def add(self, key: bytes, weight: int) -> R | None:
        """Add `weight` to a key's row and return the row. A weight of 0 never evicts a row."""
        row = self._rows.get(key)
        if row is None:
            if len(self._rows) >= self._size:
                if not weight:
                    return None
                row = self._replaced(key)
            else:
                row = self._new()
                heapq.heappush(self._heap, (0, key))
            self._rows[key] = row
        row.weight += weight
        return row

    def _replaced(self, key: bytes) -> R:
        while True:
            known, lightest = self._heap[0]
            weight = self._rows[lightest].weight
            if weight == known:
                break
            heapq.heapreplace(self._heap, (weight, lightest))
        del self._rows[lightest]
        row = self._new()
        row.weight = row.error = weight
        heapq.heapreplace(self._heap, (weight, key))
        return row


# -- Statistics of keys and locks since the node started
#
# Keys are ranked by their number of failed conditional writes, and locks by total waiting time.
# Keys and locks without contention use no memory and almost no CPU time. All times are measured
# with the timestamps of log entries. Turns are no locks of an application, and are not counted.


TRACKED = 1_000
"""Maximum number of keys, and of locks, with statistics. Together they take about 1 MB."""
BOUNDS_MS = (1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 60_000)
"""Upper bounds of the histogram buckets for lock wait and hold times."""
HOLDS_COUNTED = 10_000
"""Maximum number of lock holders, or of waiters, that one count visits (takes about 0.5 ms)."""
REFUSALS_KEPT = 2_000
"""Number of the latest refused try-locks that are remembered, to show which locks are busy now."""
RECENT_MS = 60_000
"""Age up to which a refused try-lock counts as recent."""
RIVAL_MS = 250
"""Time after a failed condition for which a key counts as having a writer that takes no turns."""


class Histogram:
    """Counts values in buckets with the given upper bounds, plus one unbounded bucket."""

    __slots__ = ("bounds", "counts", "sum")

    def __init__(self, bounds: Sequence[float] = BOUNDS_MS) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.sum: float = 0

    def add(self, value: float, times: int = 1) -> None:
        self.counts[bisect_left(self.bounds, value)] += times
        self.sum += value * times


@dataclass(slots=True)
class KeyRow:
    """Contention statistics of one key. `weight` is the number of failed conditions on the key."""

    weight: int = 0
    error: int = 0
    attempts: int = 0
    failed_at_ms: int = 0
    """Cluster time of the latest failed condition."""


@dataclass(slots=True)
class LockRow:
    """Contention statistics of one lock. `weight` is the total wait for the lock, in ms."""

    weight: int = 0
    error: int = 0
    grants: int = 0
    waits: int = 0
    abandoned: int = 0
    overheld: int = 0
    wait_ms: Histogram = field(default_factory=Histogram)
    hold_ms: Histogram = field(default_factory=Histogram)


class Contention:
    def __init__(self, cluster_time_ms: Callable[[], int], tracked: int = TRACKED) -> None:
        self._cluster_time_ms = cluster_time_ms
        self.keys: SpaceSaving[KeyRow] = SpaceSaving(tracked, KeyRow)
        self.locks: SpaceSaving[LockRow] = SpaceSaving(tracked, LockRow)
        self._queued: dict[int, tuple[bytes, ...]] = {}
        """Maps the ID of each queued lock request to its lock names."""
        self._refusals: deque[tuple[int, bytes]] = deque(maxlen=REFUSALS_KEPT)
        """The time and the lock name of the latest refused try-locks."""
        self._holds: dict[int, tuple[int, tuple[bytes, ...]]] = {}
        """Maps the ID of each lock holder with a hold time limit to (deadline, lock names)."""
        self.decided = 0
        self.conflicts = 0
        self.grants = 0
        self.waits = 0
        self.waited_ms = 0
        self.abandoned = 0

    def observe(
        self, commands: Sequence[Command], results: Sequence[Result], changes: Sequence[LockChange]
    ) -> None:
        """Update the statistics from one applied log entry."""
        for command, result in zip(commands, results, strict=True):
            asked: Command = command
            if isinstance(command, Request) and command.condition is None:
                asked = command.mutation
            if type(result) is CasResult and result.succeeded and not self.keys:  # fast path
                self.decided += 1
            elif type(asked) in _DECIDING and type(result) not in _UNDECIDED:
                self._observe(asked, result)
        for change in changes:
            if change.is_turn:
                continue
            match change.kind:
                case LockRequestState.QUEUED:
                    self._observe_queued(change)
                case LockRequestState.GRANTED:
                    self._observe_granted(change)
                case LockRequestState.ENDED:
                    self._observe_ended(change)

    def replaced(self, places: Iterable[tuple[int, LockRequest]]) -> None:
        """Rebuild the tracked lock waiters and holders after a snapshot is installed."""
        self._queued.clear()
        self._holds.clear()
        for place_id, place in places:
            if place.is_turn:
                continue
            if not place.tokens:
                self._queued[place_id] = place.names
            elif place.max_hold_ms is not None:
                self._holds[place_id] = (place.since_ms + place.max_hold_ms, place.names)

    @property
    def waiting(self) -> int:
        """Number of queued lock requests."""
        return len(self._queued)

    def has_rival(self, key: bytes) -> bool:
        """Return whether a condition on a key has just failed."""
        row = self.keys.get(key)
        return row is not None and self._cluster_time_ms() - row.failed_at_ms < RIVAL_MS

    def waiters(self) -> Counter[bytes]:
        """Return the number of waiters of each lock, among the oldest 10,000 waiters."""
        return Counter(islice(chain.from_iterable(self._queued.values()), HOLDS_COUNTED))

    def recent_refusals(self) -> Counter[bytes]:
        """Return the number of each lock's refused try-locks in the last minute."""
        since_ms = self._cluster_time_ms() - RECENT_MS
        return Counter(name for at_ms, name in self._refusals if at_ms >= since_ms)

    def held_too_long(self, now_ms: int) -> int:
        """Count the lock holders that exceed their maximum hold time, among the oldest 10,000."""
        oldest = islice(self._holds.values(), HOLDS_COUNTED)
        return sum(now_ms > until_ms for until_ms, _ in oldest)

    def overheld(self, now_ms: int) -> dict[bytes, int]:
        """Return the number of holders of each lock that have exceeded their hold time limit."""
        late = (names for until_ms, names in self._holds.values() if now_ms > until_ms)
        return Counter(chain.from_iterable(late))

    # -- conditions

    def _observe(self, command: Command, result: Result) -> None:
        if isinstance(command, CompareAndSet):
            self._observe_condition(None, command.key, result)
        elif isinstance(command, Acquire):
            self._observe_try(command, result)
        elif isinstance(command, Request):
            mutation = command.mutation
            own = mutation.key if isinstance(mutation, CompareAndSet) else None
            self._observe_condition(command.condition, own, result)
        elif isinstance(command, Txn) and command.condition is not None:
            self._observe_condition(command.condition, None, result)
        elif isinstance(command, EtcdTxn) and command.compares:
            self._observe_compares(command, result)

    def _observe_compares(self, command: EtcdTxn, result: Result) -> None:
        """Count a transaction of etcd's API. Its result does not name the comparison that failed,
        so a failure counts for every compared key.
        """
        assert isinstance(result, EtcdResult), result
        has_failed = not result.outcomes[0]
        self.decided += 1
        self.conflicts += has_failed
        for key in {compare.key for compare in command.compares}:
            row = self._observe_failure(key) if has_failed else self.keys.get(key)
            if row is not None:
                row.attempts += 1

    def _observe_condition(
        self, condition: Condition | None, own: bytes | None, result: Result
    ) -> None:
        self.decided += 1
        unmet = result.unmet if isinstance(result, TxnResult) else result
        culprit: bytes | None = None
        if isinstance(unmet, Unmet):
            assert condition is not None, "only a condition can be unmet"
            culprit = clauses_of(condition)[unmet.clause].key
            if culprit.startswith(RUNS):  # a repeated idempotent call has found the first's record
                return
            self.conflicts += 1
        elif isinstance(unmet, CasResult) and not unmet.succeeded:
            self.conflicts += 1
            culprit = own
        elif not self.keys:
            return
        looked_at = {each.key for each in clauses_of(condition) if each.target is not Target.FENCE}
        if own is not None:
            looked_at.add(own)
        for key in looked_at:
            row = self._observe_failure(key) if key == culprit else self.keys.get(key)
            if row is not None:
                row.attempts += 1

    def _observe_failure(self, key: bytes) -> KeyRow:
        row = self.keys.add(key, 1)
        assert row is not None, "a key with weight always gets a row"
        row.failed_at_ms = self._cluster_time_ms()
        return row

    # -- locks

    def _observe_try(self, command: Acquire, result: Result) -> None:
        """Count a failed try-lock. It is never queued, so the wait statistics would miss it."""
        if command.wait_ms != 0 or not isinstance(result, AcquireResult):
            return
        if result.ending is Ending.TIMED_OUT and command.mode is not LockMode.TURN:
            self.abandoned += 1
            for name in command.names:
                self._refusals.append((self._cluster_time_ms(), name))
                row = self.locks.add(name, 0)
                if row is not None:
                    row.abandoned += 1

    def _observe_queued(self, change: LockChange) -> None:
        self._queued[change.place_id] = change.names
        for name in change.names:
            self.locks.add(name, 0)

    def _observe_granted(self, change: LockChange) -> None:
        waited_ms = change.now_ms - change.since_ms
        has_waited = change.place_id in self._queued or waited_ms > 0
        self.grants += 1
        if change.max_hold_ms is not None:
            until_ms = change.now_ms + change.max_hold_ms
            self._holds[change.place_id] = (until_ms, change.names)
        if has_waited:
            self._queued.pop(change.place_id, None)
            self.waits += 1
            self.waited_ms += waited_ms
        elif not self.locks:
            return
        for name in change.names:
            row = self.locks.add(name, waited_ms) if has_waited else self.locks.get(name)
            if row is not None:
                row.grants += 1
                if has_waited:
                    row.waits += 1
                    row.wait_ms.add(waited_ms)

    def _observe_ended(self, change: LockChange) -> None:
        passed_ms = change.now_ms - change.since_ms
        if not change.tokens:
            self._queued.pop(change.place_id, None)
            self.abandoned += 1
            self.waited_ms += passed_ms
            for name in change.names:
                row = self.locks.add(name, passed_ms)
                if row is not None:
                    row.abandoned += 1
            return
        self._holds.pop(change.place_id, None)
        is_overheld = change.max_hold_ms is not None and passed_ms > change.max_hold_ms
        for name in change.names:
            row = self.locks.add(name, 0) if is_overheld else self.locks.get(name)
            if row is not None:
                row.hold_ms.add(passed_ms)
                row.overheld += is_overheld


_DECIDING = frozenset((Request, CompareAndSet, Txn, EtcdTxn, Acquire))
"""Commands that can fail because of a conflict, such as a false condition or a held lock."""
_UNDECIDED = frozenset((Refused, Replayed))
