"""Shares the event loop's time among connections, so that no client can delay Raft's heartbeats."""

import asyncio
from collections import OrderedDict, deque
from time import monotonic
from typing import Final, Protocol

LINGER_S: Final = 0.05
"""Longest time for which the reply to a ping waits for a response that can share its packet."""


class Work(Protocol):
    """The work of a connection that the scheduler can postpone."""

    def read_backlog(self) -> None:
        """Parse the next part of the postponed input."""

    def flush(self, until: float) -> None:
        """Build the responses that are ready, stopping at the time `until`, and send them."""

    def end_lingering(self) -> None:
        """Send the postponed reply to a ping."""


class Scheduler:
    """Gives all connections together one time slice for input, and one for output, per event loop
    iteration. The connections that do not fit into a slice take turns in the next iterations.
    """

    def __init__(self, slice_s: float) -> None:
        self._loop = asyncio.get_running_loop()
        self._slice_s = slice_s
        self.spent_s = 0.0
        """Time spent on input in the current slice. Connections add to it."""
        self._reading: deque[Work] = deque()
        self._flushing: deque[Work] = deque()
        self._lingering: OrderedDict[Work, float] = OrderedDict()
        """The time at which each connection must reply to its last ping, earliest first."""
        self._is_scheduled = False

    def is_busy(self) -> bool:
        """Return whether new input has to wait for its turn."""
        return self.spent_s >= self._slice_s or bool(self._reading)

    def read_soon(self, work: Work) -> None:
        self._reading.append(work)
        self._schedule()

    def flush_soon(self, work: Work) -> None:
        self._flushing.append(work)
        if not self._is_scheduled:
            self._schedule()

    def linger(self, work: Work) -> None:
        """Call `work.end_lingering` after LINGER_S, instead of at any time requested earlier."""
        lingering = self._lingering
        if not lingering:
            self._loop.call_later(LINGER_S, self._end_lingering)
        lingering[work] = self._loop.time() + LINGER_S
        lingering.move_to_end(work)

    def _end_lingering(self) -> None:
        lingering, now = self._lingering, self._loop.time()
        while lingering:
            work = next(iter(lingering))
            if lingering[work] > now:
                self._loop.call_later(lingering[work] - now, self._end_lingering)
                return
            del lingering[work]
            work.end_lingering()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._run)

    def _run(self) -> None:
        reading, flushing = self._reading, self._flushing
        try:
            self.spent_s = 0.0
            while reading and self.spent_s < self._slice_s:
                reading.popleft().read_backlog()
            until = monotonic() + self._slice_s
            for _ in range(len(flushing)):
                flushing.popleft().flush(until)
                if flushing and monotonic() >= until:
                    break
        finally:
            self._is_scheduled = False
            if reading or flushing:
                self._schedule()
