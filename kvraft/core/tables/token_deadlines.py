"""The cluster times at which the lifetimes of tokens end.

The wall clock decides whether a token is valid. Removing a token cannot be undone, so removal also
waits for cluster time, which a leader with a wrong wall clock does not advance.
"""

from collections.abc import Iterator

from sortedcontainers import SortedList

from kvraft.core.format.limits import EXPIRED_TOKEN_MS
from kvraft.core.tables.keyspace import Table


class TokenDeadlines:
    __slots__ = ("_due", "next_removal_ms", "table")

    def __init__(self) -> None:
        self.table: Table[int, int] = Table()
        """The cluster time at which each expiring token's lifetime ends, by token ID.

        If a token is due for removal but is still valid by the wall clock, its deadline is moved to
        the time of that check.
        """
        self.next_removal_ms: int | None = None
        """The earliest cluster time at which an expired token is due for removal, or None."""
        self._due = SortedList()

    def put(self, token_id: int, deadline_ms: int) -> None:
        self.forget(token_id)
        self.table.put(token_id, deadline_ms)
        self._due.add((deadline_ms + EXPIRED_TOKEN_MS, token_id))
        self.next_removal_ms = self._due[0][0]

    def forget(self, token_id: int) -> None:
        if self.table.get(token_id) is not None:
            self._due.remove((self.table.remove(token_id) + EXPIRED_TOKEN_MS, token_id))
            self.next_removal_ms = self._due[0][0] if self._due else None

    def has_passed(self, token_id: int, now_ms: int) -> bool:
        deadline_ms = self.table.get(token_id)
        return deadline_ms is not None and deadline_ms <= now_ms

    def due(self, now_ms: int) -> Iterator[int]:
        """Iterate over the IDs of the tokens that are due for removal, by deadline and then ID.

        A token is due `EXPIRED_TOKEN_MS` after its deadline.
        """
        return (token_id for _, token_id in self._due.irange(None, (now_ms + 1,)))
