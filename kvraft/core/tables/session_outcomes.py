"""The stored results of session requests, by session and sequence number.

Each write of a session adds one result, and a later write makes it obsolete. Plain dicts do that at
a fraction of the cost of a sorted `Table`. Only pruning and snapshots need an order, so they sort.
"""

from bisect import bisect_left
from collections.abc import Iterator
from heapq import heappop, heappush
from typing import Final

OUTCOME_BYTES: Final = 300
"""Estimated memory overhead per stored result. The actual overhead is 280 to 380 bytes."""
_SEQUENCES_END: Final = 1 << 63

SequenceRecord = tuple[int, bytes]
"""The store's revision after the request, and the packed result."""
BySession = dict[int, dict[int, SequenceRecord]]


class SessionOutcomes:
    """The stored results of all sessions. One command can make many results obsolete, so `prune`
    removes them gradually, in the same order on all replicas.
    """

    __slots__ = (
        "_obsolete",
        "_own",
        "_to_prune",
        "by_session",
        "count",
        "pruned_bytes",
        "size_bytes",
    )

    def __init__(self) -> None:
        self.by_session: BySession = {}
        """A session without stored results has no item."""
        self._own: set[int] = set()  # the sessions whose dicts no snapshot shares
        self.count = self.size_bytes = self.pruned_bytes = 0
        self._obsolete: dict[int, int] = {}  # session ID -> lowest sequence number to keep
        self._to_prune: list[int] = []  # heap of the sessions that have obsolete results

    def add(self, session_id: int, sequence: int, revision: int, packed: bytes) -> None:
        """Store the result for a sequence number that has none."""
        if session_id not in self._own:
            self._unshare(session_id)
        self.by_session[session_id][sequence] = revision, packed
        self.count += 1
        self.size_bytes += OUTCOME_BYTES + len(packed)

    def drop_below(self, session_id: int, end: int = _SEQUENCES_END) -> None:
        """Mark a session's stored results with sequence numbers below `end` as obsolete."""
        if session_id not in self._obsolete:
            stored = self.by_session.get(session_id)
            if stored is None or (end - 1 not in stored and min(stored) >= end):
                return
            heappush(self._to_prune, session_id)
        self._obsolete[session_id] = end

    def prune(self, budget: int) -> None:
        """Remove up to `budget` obsolete results, in order of session ID and sequence number."""
        while self._obsolete and budget > 0:
            session_id = self._to_prune[0]
            if session_id not in self._own:
                self._unshare(session_id)
            stored = self.by_session[session_id]
            sequences = sorted(stored)
            obsolete = bisect_left(sequences, self._obsolete[session_id])
            count = min(obsolete, budget)
            size = OUTCOME_BYTES * count
            for _, packed in map(stored.pop, sequences[:count]):
                size += len(packed)
            self.count, self.size_bytes = self.count - count, self.size_bytes - size
            self.pruned_bytes += size
            budget -= count
            if count == obsolete:
                del self._obsolete[heappop(self._to_prune)]
            if not stored:
                del self.by_session[session_id]
                self._own.remove(session_id)

    def share(self) -> BySession:
        """Return the present results. A session's dict is copied only before its next change,
        because copying all of them at once would pause a node that has many results.
        """
        self._own.clear()
        return self.by_session.copy()

    def _unshare(self, session_id: int) -> None:
        self.by_session[session_id] = dict(self.by_session.get(session_id, ()))
        self._own.add(session_id)


class FrozenSessionOutcomes:
    """The stored results at one moment, for a snapshot."""

    def __init__(self, live: SessionOutcomes) -> None:
        self._live, self._pruned_bytes, self._size_bytes = live, live.pruned_bytes, live.size_bytes
        self._by_session = live.share()
        self.count = live.count

    @property
    def held_bytes(self) -> int:
        """An upper bound for the memory of the results that only this copy still holds."""
        return min(self._live.pruned_bytes - self._pruned_bytes, self._size_bytes)

    def __iter__(self) -> Iterator[tuple[int, int, SequenceRecord]]:
        """Yield each result with its session ID and sequence number, in their order."""
        for session_id in sorted(self._by_session):
            stored = self._by_session[session_id]
            for sequence in sorted(stored):
                yield session_id, sequence, stored[sequence]

    def release(self) -> None:
        self._by_session, self._size_bytes = {}, 0
