"""The memory budget for data that waits in the frontends, across all client connections."""

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from math import inf
from typing import Any, Final, Protocol

from kvraft.api.common.errors import CallError
from kvraft.core.format.commands import Outcome, Reason

logger = logging.getLogger("kvraft")

LOG_PAUSE_S: Final = 10.0
"""Minimum interval between log lines about evictions."""
SMALL_BYTES: Final = 16 << 10
"""A call or connection that buffers at most this many bytes counts as a small holder. An example is
an ordinary request that waits for its handler.
"""
SMALL_SHARE: Final = 0.25
"""Fraction of the budget within which small holders are not evicted."""
STALL_S: Final = 5.0
"""While memory is short, a holder counts as stalled after this time without progress."""
CALL_BYTES: Final = 1 << 10
"""Memory of an unanswered call on a stream, in addition to its request."""


class Holder(Protocol):
    """A call or a connection that buffers a partial request or an unsent response."""

    def evict(self) -> None:
        """Fail the call or close the connection, and free the buffered data."""


class BufferBudget:
    """Counts the buffered bytes, and evicts holders while the total exceeds the limit.

    The holder that has made no progress for the longest time is evicted first. Clients that stop in
    the middle of a request, or stop reading, therefore cannot lock out the other clients.

    Small holders have a protected share of the budget. Without it, large requests that fill the
    budget in every event loop iteration would evict each ordinary request before its handler runs.
    """

    def __init__(
        self, limit: int, now: Callable[[], float], exempt: Callable[[], int] = int
    ) -> None:
        """`exempt` returns the bytes buffered for callers without a valid credential. Those bytes
        count against a separate allowance.
        """
        self.limit, self._exempt = limit, exempt
        self.used = 0
        self.evictions = 0
        self._now = now
        self._holders: OrderedDict[Holder, int] = OrderedDict()
        self._large: OrderedDict[Holder, float] = OrderedDict()
        """The large holders, with the time of their last progress."""
        self._large_bytes = 0
        self._logged_at = -inf

    def record(self, holder: Holder, size: int) -> None:
        """Record that `holder` has made progress, and now buffers `size` bytes."""
        before = self._holders.pop(holder, 0)
        self.used += size - before
        if size:
            self._holders[holder] = size
        if before > SMALL_BYTES or size > SMALL_BYTES:
            self._large.pop(holder, None)
            self._classify(holder, before, size)

    def resize(self, holder: Holder, size: int) -> None:
        """Record that `holder` now buffers `size` bytes, although it has made no progress."""
        if size and holder in self._holders:
            before, self._holders[holder] = self._holders[holder], size
            self.used += size - before
            self._classify(holder, before, size)
        else:
            self.record(holder, size)

    def _classify(self, holder: Holder, before: int, size: int) -> None:
        if before > SMALL_BYTES:
            self._large_bytes -= before
        if size > SMALL_BYTES:
            self._large_bytes += size
            self._large.setdefault(holder, self._now())
        else:
            self._large.pop(holder, None)

    def is_half_full(self) -> bool:
        return self.used > self.limit // 2

    def stalled_bytes(self) -> int:
        """Return the memory of the large holders that have stalled, which are evicted first."""
        since = self._now() - STALL_S
        return sum([self._holders[holder] for holder, at in self._large.items() if at <= since])

    def enforce(self) -> None:
        """Evict holders until the buffered bytes are within the limit."""
        while self.used > self.limit and self.used - self._exempt() > self.limit:
            is_protected = self.used - self._large_bytes <= self.limit * SMALL_SHARE
            holder = next(iter(self._large if is_protected else self._holders))
            self.record(holder, 0)
            self.evictions += 1
            holder.evict()
            if self._now() >= self._logged_at + LOG_PAUSE_S:
                self._logged_at = self._now()
                logger.warning(
                    "unfinished requests and unread responses exceed %d MiB; "
                    "ending the calls that have stalled longest",
                    self.limit >> 20,
                )

    def error(self, outcome: Outcome) -> CallError:
        """Return the error of an evicted call."""
        text = f"unfinished requests and unread responses exceed {self.limit} bytes on this node"
        return CallError(Reason.OVERLOAD, outcome, text, limit=self.limit)


class Unanswered:
    """Charges a stream's unanswered requests to the budget while its client is not reading."""

    def __init__(self, budget: BufferBudget) -> None:
        self._budget = budget
        self._size: Callable[[], int] = int
        self._writer: asyncio.Task[Any] | None = None
        self._is_evicted = False

    async def send(self, send: Callable[[], Awaitable[None]], size: Callable[[], int]) -> None:
        """Await `send`. Raises CallError if the stream is evicted while it waits.

        `size` returns the memory that the stream's unanswered requests occupy.
        """
        self._writer = writer = asyncio.current_task()
        self._size = size
        self._budget.record(self, size())
        try:
            await send()
            if self._is_evicted and writer is not None and writer.cancelling():
                await asyncio.Event().wait()  # the pending cancellation ends this at once
        except asyncio.CancelledError:
            if not self._is_evicted or writer is None or writer.uncancel():
                raise
            raise self._budget.error(Outcome.UNKNOWN) from None
        finally:
            self._writer, self._size = None, int  # `size` would form a cycle with the stream
            self._budget.record(self, 0)

    def update(self) -> None:
        """Account for the requests that the stream has accepted while it waits to send."""
        if self._writer is not None:
            budget, was_within = self._budget, self._budget.used <= self._budget.limit
            budget.record(self, self._size())
            if was_within and budget.used > budget.limit:  # no frontend may be active to notice it
                asyncio.get_running_loop().call_soon(budget.enforce)

    def evict(self) -> None:
        writer, self._writer, self._is_evicted = self._writer, None, True
        if writer is not None:
            writer.cancel()
