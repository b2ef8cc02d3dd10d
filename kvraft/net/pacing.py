"""Spreads the TLS handshakes of clients over time, so that they cannot block the event loop.

A handshake takes a millisecond or more of processor time. If a thousand ran in one loop iteration,
the leader would send no heartbeat for longer than the election timeout. The requests of
callers without a valid credential are paced in the same way.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from time import perf_counter
from typing import Final
from weakref import WeakKeyDictionary

SHORTEST_SLICE_S: Final = 0.002
"""Time for handshakes in one iteration of an otherwise idle event loop."""
LONGEST_SLICE_S: Final = 0.01
"""Time for handshakes in one iteration of a busy event loop."""
CROWDING_SLICE_S: Final = 0.003
"""Time for the steps of crowding strangers in one iteration. A step causes more work afterwards."""
OVERLOAD_S: Final = 2.0
"""If a new handshake has waited this long, the newest handshakes are served first."""

Step = Callable[[], None]


class _Queue:
    """Waiting steps, with the times at which they were queued."""

    def __init__(self) -> None:
        self.started: OrderedDict[Step, float] = OrderedDict()
        self.new: OrderedDict[Step, float] = OrderedDict()
        """The first steps of handshakes."""

    def __bool__(self) -> bool:
        return bool(self.started or self.new)

    def take(self, now: float) -> Step:
        if self.started:
            return self.started.popitem(last=False)[0]
        is_overloaded = now - next(iter(self.new.values())) >= OVERLOAD_S
        return self.new.popitem(last=is_overloaded)[0]


class HandshakePacer:
    """Runs handshake steps for a limited time in each loop iteration.

    Handshakes get as much time as all other work took since their last slice, within the two limits
    above. Two rules keep an overloaded node from working only for clients that are about to give
    up: started handshakes precede new ones, and a long queue is served from its newest end.
    """

    def __init__(self, clock: Callable[[], float] = perf_counter) -> None:
        self._clock = clock
        self._queues = _Queue(), _Queue()
        """The steps of ordinary clients, and those of crowding strangers, which come last."""
        self._paused_at: float | None = None
        """The time since which the next slice is scheduled, or None if there is no work."""

    def add(self, step: Step, *, is_started: bool, is_crowding: bool = False) -> None:
        """Queue a step. `is_started` means that the node has already answered the client, and
        `is_crowding` that the client is one of many strangers at its address.
        """
        queue = self._queues[is_crowding]
        (queue.started if is_started else queue.new).setdefault(step, self._clock())
        if self._paused_at is None:
            self._schedule()

    def discard(self, step: Step) -> None:
        for queue in self._queues:
            queue.started.pop(step, None)
            queue.new.pop(step, None)

    def _schedule(self) -> None:
        self._paused_at = self._clock()
        asyncio.get_running_loop().call_soon(self._run, self._paused_at)

    def _run(self, paused_at: float) -> None:
        now = self._clock()
        end = now + min(max(now - paused_at, SHORTEST_SLICE_S), LONGEST_SLICE_S)
        try:
            for queue, until in zip(self._queues, (end, now + CROWDING_SLICE_S), strict=True):
                while queue and now < until:
                    queue.take(now)()
                    now = self._clock()
        finally:  # an exception in one step must not stop the other handshakes
            self._paused_at = None
            if any(self._queues):
                self._schedule()


_PACERS: Final[WeakKeyDictionary[asyncio.AbstractEventLoop, HandshakePacer]] = WeakKeyDictionary()


def shared_pacer() -> HandshakePacer:
    """Return the pacer that all listeners of the running event loop share."""
    return _PACERS.setdefault(asyncio.get_running_loop(), HandshakePacer())
