"""Plans a large write of etcd's API without visiting the keys that it deletes."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import accumulate, chain

from kvraft.core.apply.writes import Plan
from kvraft.core.format.commands import CompareAndSet, Put, Reason, Update
from kvraft.core.format.results import Refused
from kvraft.core.tables.keyspace import Record


class LargePlan(Plan):
    """The pending changes of a write that deletes too many keys to list them one by one.

    `steps` holds only the puts. Deleted keys are recorded as ranges of ranks; a key's rank is its
    position in the sorted keyspace. A valid command never puts a key that it deletes.
    """

    def __init__(self, like: Plan) -> None:
        """Create an empty plan for the same command and state as the plan `like`."""
        super().__init__(like.keyspace, like.leases, like.invariants, like.limits, like.revision)
        self.guards, self.held, self.cause = like.guards, like.held, like.cause
        self.version = like.version
        self._edges: list[int] = []
        """The sorted ranks at which the ranges of deleted keys alternately start and end."""
        self._order: list[range | int] = []
        """The events in execution order: ranges of deleted keys' ranks, and offsets of puts in
        `steps`.
        """
        self._detached: set[bytes] = set()

    def deleted_keys(self) -> Iterator[bytes]:
        """Iterate over the deleted keys in ascending order."""
        ranks = zip(self._edges[::2], self._edges[1::2], strict=True)
        return chain.from_iterable(self.keyspace.ranked(low, high) for low, high in ranks)

    def order(self) -> list[range | int]:
        """Return the events in execution order, with offsets in `deleted_keys` instead of ranks."""
        ranks = sorted((it.start, len(it)) for it in self._order if isinstance(it, range))
        offsets = accumulate([count for _, count in ranks], initial=0)
        moved = {low: range(at, at + count) for (low, count), at in zip(ranks, offsets)}  # noqa: B905 - one more offset
        return [moved[it.start] if isinstance(it, range) else it for it in self._order]

    def get(self, key: bytes) -> Record | None:
        is_deleted = bisect_right(self._edges, self.keyspace.count(b"", key)) & 1
        return None if is_deleted else self.keyspace.get(key)

    def delete(self, key: bytes, old: Record) -> Refused | None:  # noqa: ARG002 - as in `Plan`
        refused = self.refuse_delete(key)
        if refused is None:
            self._delete(key, key + b"\0")
        return refused

    def delete_range(self, start: bytes, end: bytes | None) -> int | Refused:
        return self.refuse_delete_range(start, end) or self._delete(start, end)

    def _delete(self, start: bytes, end: bytes | None) -> int:
        """Note the keys of a range that no earlier operation has deleted; return their number."""
        edges, low = self._edges, self.keyspace.count(b"", start)
        high = low + self.keyspace.count(start, end)
        first, last = bisect_left(edges, low), bisect_right(edges, high)
        opening, closing = [] if first & 1 else [low], [] if last & 1 else [high]
        gaps = [*opening, *edges[first:last], *closing]
        edges[first:last] = opening + closing
        new = list(filter(None, map(range, gaps[::2], gaps[1::2], strict=False)))
        self._order += new
        return sum(map(len, new))

    def write(
        self,
        command: Put | CompareAndSet | Update,
        value: bytes,
        old: Record | None,
        *,
        keep_lease: bool,
    ) -> Record | Refused:
        record = super().write(command, value, old, keep_lease=keep_lease)
        if isinstance(record, Refused) and record.reason is Reason.LEASE_FULL:
            assert command.lease_id is not None
            self._detach_deleted(command.lease_id)
            record = super().write(command, value, old, keep_lease=keep_lease)
        self._order.append(len(self.steps) - 1)
        return record

    def _detach_deleted(self, lease_id: int) -> None:
        """Stop counting the keys that this command has already deleted toward a full
        lease's limit.
        """
        for key in self.leases.attached(lease_id):
            if key not in self._detached and self.get(key) is None:
                self._detached.add(key)
                self._attachments().detach(lease_id)
