"""The order in which leases expire."""

from collections.abc import Iterator

from sortedcontainers import SortedList


class ExpiryQueue:
    """Lease IDs, sorted by deadline and then by ID.

    The leases that one log entry renews mostly share their deadline. Only the distinct deadlines
    are kept sorted, so a renewal usually just moves an ID from one set to another.
    """

    __slots__ = ("_by_deadline", "_deadlines")

    def __init__(self) -> None:
        self._deadlines = SortedList()
        self._by_deadline: dict[int, int | set[int]] = {}
        """The lease IDs for each deadline. A single ID is stored without a set, because the set
        would take as much memory as the rest of the lease.
        """

    def add(self, deadline_ms: int, lease_id: int) -> None:
        found = self._by_deadline.get(deadline_ms)
        if isinstance(found, set):
            found.add(lease_id)
        elif found is None:
            self._by_deadline[deadline_ms] = lease_id
            self._deadlines.add(deadline_ms)
        else:
            self._by_deadline[deadline_ms] = {found, lease_id}

    def remove(self, deadline_ms: int, lease_id: int) -> None:
        found = self._by_deadline[deadline_ms]
        if isinstance(found, set):
            found.remove(lease_id)
            if len(found) == 1:
                self._by_deadline[deadline_ms] = found.pop()
        else:
            assert found == lease_id, lease_id
            del self._by_deadline[deadline_ms]
            self._deadlines.remove(deadline_ms)

    def due(self, now_ms: int) -> Iterator[int]:
        """Iterate over the IDs with a deadline up to `now_ms`. The queue must not change."""
        for deadline_ms in self._deadlines.irange(None, now_ms):
            found = self._by_deadline[deadline_ms]
            yield from sorted(found) if isinstance(found, set) else (found,)

    def count_due(self, time_ms: int) -> int:
        """Return the number of IDs with a deadline up to `time_ms`."""
        due = map(self._by_deadline.__getitem__, self._deadlines.irange(None, time_ms))
        return sum([len(each) if isinstance(each, set) else 1 for each in due])

    def first_deadline_ms(self) -> int | None:
        first: int | None = self._deadlines[0] if self._deadlines else None
        return first
