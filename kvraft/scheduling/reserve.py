"""Keeps one connection that exhausts a limit of the node from locking out the other connections."""

from collections import Counter
from typing import Final

RESERVE_SHARE: Final = 16
"""A limit has a reserve of 1/16 on top. A connection may use the reserve while it holds at most
1/16 as much as the reserve. With a limit of 20,000, these numbers are 1,250 and 78.
"""


class Reserve:
    """Counts how much of a limited resource each connection holds."""

    def __init__(self) -> None:
        self._held: Counter[str] = Counter()

    def add(self, connection: str, amount: int) -> None:
        """Add to a connection's count. A negative `amount` releases the resource."""
        self._held[connection] += amount
        if not self._held[connection]:
            del self._held[connection]

    def beyond(self, limit: int, connection: str) -> int:
        """Return by how much a new request of the connection may exceed `limit`."""
        reserve = limit // RESERVE_SHARE
        return reserve if self._held[connection] < reserve // RESERVE_SHARE else 0
