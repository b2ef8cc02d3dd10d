"""The memory budget for data that waits in the frontends, across all client connections."""

import logging
from collections import OrderedDict
from collections.abc import Callable
from math import inf
from typing import Final, Protocol

logger = logging.getLogger("kvraft")

LOG_PAUSE_S: Final = 10.0
"""Minimum interval between log lines about evictions."""


class Holder(Protocol):
    """A call or a connection that buffers a partial request or an unsent response."""

    def evict(self) -> None:
        """Fail the call or close the connection, and free the buffered data."""


class BufferBudget:
    """Counts the buffered bytes, and evicts holders while the total exceeds the limit.

    The holder that has made no progress for the longest time is evicted first. Clients that stop in
    the middle of a request, or stop reading, therefore cannot lock out the other clients.
    """

    def __init__(self, limit: int, now: Callable[[], float]) -> None:
        self.limit = limit
        self.used = 0
        self.evictions = 0
        self._now = now
        self._holders: OrderedDict[Holder, int] = OrderedDict()
        self._logged_at = -inf

    def record(self, holder: Holder, size: int) -> None:
        """Record that `holder` has made progress, and now buffers `size` bytes."""
        self.used += size - self._holders.pop(holder, 0)
        if size:
            self._holders[holder] = size

    def enforce(self) -> None:
        """Evict holders until the buffered bytes are within the limit."""
        while self.used > self.limit:
            holder, size = self._holders.popitem(last=False)
            self.used -= size
            self.evictions += 1
            holder.evict()
            if self._now() >= self._logged_at + LOG_PAUSE_S:
                self._logged_at = self._now()
                logger.warning(
                    "unfinished requests and unread responses exceed %d MiB; "
                    "ending the calls that have stalled longest",
                    self.limit >> 20,
                )
