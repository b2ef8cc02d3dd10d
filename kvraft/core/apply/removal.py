"""Deletes any number of keys in steps. Queries see all of these keys until the last step.

A command that turns out to be large returns `Unfinished`, before it has changed anything that a
query can see. No other command runs until its steps are done:

1. Collect the keys and their records. The command can still be rejected.
2. Take the keys out of the keyspace and off their leases. `EarlierKeys` and `EarlierLeases` put
   them back for queries, which reach them through the `StoreView`.
3. Build the history's new chunks, outside the history.
4. In the last step, publish the revision together with the command's other effects.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass
from heapq import merge
from itertools import repeat
from typing import Any, Self, cast

from kvraft.core.tables.history import Cause, Event
from kvraft.core.tables.keyspace import Keyspace, Record, Table, size_of
from kvraft.core.tables.large_events import Deleted, batches
from kvraft.core.tables.leases import Lease, LeaseRecord, Leases, samples_of
from kvraft.core.tables.quotas import Growth, Quotas

type Steps[T] = Generator[None, None, T]
"""Yields after each step of bounded work, and returns a result."""


class EarlierKeys(Keyspace):
    """A read-only view of the keys as they were before a stepwise deletion began."""

    __slots__ = ("_count", "_deleted", "_live")

    def __init__(self, live: Keyspace, deleted: Deleted) -> None:
        super().__init__()
        self._live, self._deleted = live, deleted
        self._count, self.size_bytes = len(live), live.size_bytes
        # A bound method of this object would be a reference cycle.
        self.get = lambda key: live.get(key) or _record_in(deleted, key)

    def __len__(self) -> int:
        return self._count

    def between(self, start: bytes, end: bytes | None) -> Iterator[bytes]:
        gone = map(self._deleted.keys.__getitem__, self._gone(start, end))
        return merge(self._live.between(start, end), gone)

    def descending(self, start: bytes, end: bytes | None) -> Iterator[bytes]:
        gone = map(self._deleted.keys.__getitem__, reversed(self._gone(start, end)))
        return merge(self._live.descending(start, end), gone, reverse=True)

    def count(self, start: bytes, end: bytes | None) -> int:
        return self._live.count(start, end) + len(self._gone(start, end))

    def _gone(self, start: bytes, end: bytes | None) -> range:
        """Return the offsets of a range's removed keys. Keys are removed in ascending order."""
        offsets = self._deleted.offsets(start, end)
        return range(offsets.start, min(offsets.stop, self._count - len(self._live)))


def _record_in(deleted: Deleted, key: bytes) -> Record | None:
    at = bisect_left(deleted.keys, key)
    return deleted.records[at] if deleted.keys[at : at + 1] == [key] else None


class EarlierLeases(Leases):
    """A view of the leases as they were before a stepwise deletion began.

    The deletion detaches its keys through `take`, so that this view can still show them.
    """

    __slots__ = ("_detached", "_ended", "_ended_counts", "_ended_owners", "_live")

    def __init__(self, live: Leases) -> None:
        super().__init__()
        self._live = live
        self.table, self.owners, self.granted_count = live.table, live.owners, live.granted_count
        self._due, self._ttls, self._etcd_ttls = live._due, live._ttls, live._etcd_ttls  # noqa: SLF001 - shared with the base class
        self._detached: dict[int, list[bytes]] = {}
        self._ended: Table[int, LeaseRecord] = Table()
        self._ended_owners: dict[int, int] = {}
        self._ended_counts: Counter[int] = Counter()

    def take(self, lease_id: int, key: bytes) -> None:
        """Detach a key from a live lease. Keys must be taken in ascending order."""
        live = self._live
        if live.is_implicit(lease_id):
            self._ended.put(lease_id, cast("LeaseRecord", live.table.get(lease_id)))
            if user_id := live.owner_of(lease_id):
                self._ended_owners[lease_id] = user_id
                self._ended_counts[user_id] += 1
        else:
            self._detached.setdefault(lease_id, []).append(key)
        live.detach(lease_id, key)

    @property
    def implicit_count(self) -> int:
        return self._live.implicit_count + len(self._ended)

    def count_of(self, user_id: int) -> int:
        return self._live.count_of(user_id) + self._ended_counts[user_id]

    def __contains__(self, lease_id: int) -> bool:
        return self.get(lease_id) is not None

    def get(self, lease_id: int) -> Lease | None:
        ended = self._ended.get(lease_id)
        return self._live.get(lease_id) if ended is None else Lease(*ended)

    def is_implicit(self, lease_id: int) -> bool:
        return self.live(lease_id).is_implicit

    def owner_of(self, lease_id: int) -> int:
        return self._ended_owners.get(lease_id) or self._live.owner_of(lease_id)

    def attached(self, lease_id: int) -> Collection[bytes]:
        if (key := self.live(lease_id).key) is not None:
            return (key,)
        return [*self._detached.get(lease_id, ()), *self._live.attached(lease_id)]

    def samples(self, lease_id: int, edges: Sequence[bytes]) -> Collection[bytes]:
        if self.is_implicit(lease_id):
            return self.attached(lease_id)
        detached = samples_of(self._detached.get(lease_id, ()), edges)
        return [*detached, *self._live.samples(lease_id, edges)]

    def key_count(self, lease_id: int) -> int:
        if self.is_implicit(lease_id):
            return 1
        return len(self._detached.get(lease_id, ())) + self._live.key_count(lease_id)

    def ids_after(self, after: int) -> Iterator[int]:
        return merge(self._live.ids_after(after), self._ended.between(after + 1, None))


class Removal:
    """The keys that one large command deletes."""

    def __init__(self, keyspace: Keyspace, leases: Leases, cause: Cause, step_keys: int) -> None:
        self._keyspace, self.step_keys = keyspace, step_keys
        self.deleted = Deleted(cause)
        self.growth: Growth = {}
        """The change in each quota's usage that deleting the keys causes."""
        self.earlier_keys = EarlierKeys(keyspace, self.deleted)
        self.earlier_leases = EarlierLeases(leases)

    def collect(self, keys: Iterable[bytes], quotas: Quotas) -> Steps[None]:
        """Record existing keys for deletion, in ascending order, without changing the state."""
        deleted = self.deleted
        for batch in batches(keys, self.step_keys):
            records = cast("list[Record]", list(map(self._keyspace.get, batch)))
            deleted.keys += batch
            deleted.records += records
            deleted.size_bytes += size_of(batch, records)
            if quotas.by_prefix:
                events = map(Event, batch, repeat(None), records, repeat(deleted.cause))
                quotas.growth(events, self.growth)
            yield

    def remove(self) -> Steps[None]:
        """Take the collected keys out of the keyspace and off their leases."""
        remove_all, take = self._keyspace.remove_all, self.earlier_leases.take
        for batch in batches(self.deleted.keys, self.step_keys):
            for key, (_, _, _, _, lease_id) in zip(batch, remove_all(batch), strict=True):
                if lease_id:
                    take(lease_id, key)
            yield


@dataclass(slots=True)
class Unfinished:
    """What a large command returns instead of its result. `steps` does the work, and returns it."""

    removal: Removal
    steps: Steps[Any]
    note: str = ""
    """Names the lease or the command, in case a step crashes: see `crash_notes`."""

    def within(self, note: str) -> Self:
        """Add the enclosing operation to `note`."""
        self.note = f"{self.note}, {note}" if self.note else note
        return self

    def then(self, finish: Callable[[Any], Any]) -> Self:
        """Pass the result through `finish`, within the last step."""
        self.steps = _followed(self.steps, finish)
        return self


def _followed[T](steps: Steps[Any], finish: Callable[[Any], T]) -> Steps[T]:
    return finish((yield from steps))
