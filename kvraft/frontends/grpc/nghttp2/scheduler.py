"""Shares the event loop's time among connections, so that no client can delay Raft's heartbeats."""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Coroutine, Generator
from itertools import islice
from time import monotonic
from types import coroutine
from typing import Any, Final, Protocol, TypeVar

T = TypeVar("T")

LINGER_S: Final = 0.05
"""Longest time for which the reply to a ping waits for a response that can share its packet."""
WAKES: Final = 128
"""Maximum number of waiting handlers of one queue that are woken per event loop iteration."""
CROWDING_WAKES: Final = 8
"""The same limit for the handlers of crowding strangers, which have a third queue."""
FLUSH_BATCH: Final = 64
"""Maximum number of connections whose responses are built before any of them is sent."""
HEAVY_STEP_S: Final = 0.002
"""A handler counts as heavy after it has run for this long without waiting."""


class Work(Protocol):
    """The work of a connection that the scheduler can postpone."""

    def read_backlog(self) -> None:
        """Process the next part of the postponed input."""

    def build_responses(self, until: float) -> None:
        """Build the responses that are ready, stopping at the time `until`."""

    def flush(self) -> None:
        """Send the queued output."""

    def end_lingering(self) -> None:
        """Send the postponed reply to a ping."""


class Scheduler:
    """Gives input, output and the handlers' tasks one time slice each per event loop iteration.

    The work that does not fit into its slice takes turns in the next iterations. Each kind of work
    has a light and a heavy queue, which share the slice equally. A client with a few cheap calls
    therefore does not wait behind the clients that overload the node.
    """

    def __init__(self, slice_s: float) -> None:
        self._loop = asyncio.get_running_loop()
        self._slice_s = slice_s
        self.spent_s = 0.0
        """Time spent on input in the current slice. Connections add to it."""
        self._handlers_s = 0.0
        self._debt_s = 0.0
        """Time by which input has overrun its earlier slices. Heavy input waits to repay it."""
        self._reading: tuple[deque[Work], deque[Work]] = deque(), deque()
        self._flushing: tuple[deque[Work], deque[Work]] = deque(), deque()
        self._waiting: tuple[OrderedDict[asyncio.Event, None], ...] = OrderedDict(), OrderedDict()
        self._crowding: OrderedDict[asyncio.Event, None] = OrderedDict()
        self._lingering: OrderedDict[Work, float] = OrderedDict()
        """The time at which each connection must reply to its last ping, earliest first."""
        self._is_scheduled = self._is_heavy_first = False

    # -- Connections

    def is_busy(self) -> bool:
        """Return whether new input has to wait for its turn."""
        return self.spent_s >= self._slice_s or any(self._reading)

    def has_time(self) -> bool:
        """Return whether the slice for input has time left."""
        return self.spent_s < self._slice_s

    def read_soon(self, work: Work, *, is_heavy: bool) -> None:
        self._reading[is_heavy].append(work)
        self._schedule()

    def flush_soon(self, work: Work, *, is_heavy: bool) -> None:
        self._flushing[is_heavy].append(work)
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

    # -- Handlers

    @coroutine
    def pace(
        self, handler: Coroutine[Any, Any, T], is_crowding: Callable[[], bool] = bool
    ) -> Generator[Any, None, T]:
        """Await a handler, but resume it only while the handlers have time left in their slice.

        One event can wake thousands of handlers: a read barrier, a write, or a disconnect. A
        handler gets only a few turns while `is_crowding` returns True.
        """
        recent_s = 0.0
        error: BaseException | None = None
        try:
            while True:
                try:
                    if is_crowding():
                        yield from self._turn(self._crowding).__await__()
                    elif self._handlers_s >= self._slice_s or any(self._waiting):
                        yield from self._turn(self._waiting[recent_s >= HEAVY_STEP_S]).__await__()
                except asyncio.CancelledError as cancelled:
                    error = cancelled
                    continue
                began = monotonic()
                try:
                    awaited = handler.send(None) if error is None else handler.throw(error)
                except StopIteration as end:
                    result: T = end.value
                    return result
                finally:
                    error, took_s = None, monotonic() - began
                    self._handlers_s += took_s
                    recent_s = max(took_s, recent_s * 3 / 4)  # one cheap step is not enough
                try:
                    yield awaited
                except (Exception, asyncio.CancelledError) as thrown:  # noqa: BLE001 - passed on
                    error = thrown
        finally:
            handler.close()

    async def _turn(self, waiting: OrderedDict[asyncio.Event, None]) -> None:
        woken = asyncio.Event()
        waiting[woken] = None
        self._schedule()
        try:
            while True:
                await woken.wait()
                if self._handlers_s < self._slice_s:
                    return
                woken.clear()
        finally:
            del waiting[woken]

    # -- One event loop iteration

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._run)

    def _run(self) -> None:
        self._debt_s = max(0.0, self._debt_s + self.spent_s - self._slice_s)
        self.spent_s = self._handlers_s = 0.0
        try:
            if any(self._waiting) or self._crowding:
                self._wake()
            if any(self._reading):
                self._read()
            self._flush()
        finally:
            self._is_scheduled = False
            if any(self._reading) or any(self._flushing) or any(self._waiting) or self._crowding:
                self._schedule()

    def _wake(self) -> None:
        for woken in islice(self._crowding, CROWDING_WAKES):
            woken.set()
        self._is_heavy_first = first = not self._is_heavy_first
        for is_heavy in first, not first:
            for woken in islice(self._waiting[is_heavy], WAKES):
                woken.set()

    def _read(self) -> None:
        light, heavy = self._reading
        if self._debt_s >= self._slice_s or len(self._waiting[False]) > WAKES:
            heavy = deque()  # the handlers are still busy with the earlier input
        while (light or heavy) and self.spent_s < self._slice_s:
            is_late = self.spent_s >= self._slice_s / 2
            (heavy if heavy and (is_late or not light) else light).popleft().read_backlog()

    def _flush(self) -> None:
        heavy = self._flushing[True]
        until = monotonic() + self._slice_s
        self._flush_light(until - self._slice_s / 2 if heavy else until)
        for _ in range(count := len(heavy)):
            work = heavy.popleft()
            work.build_responses(min(until, monotonic() + self._slice_s / count))
            work.flush()
            if monotonic() >= until:
                break

    def _flush_light(self, until: float) -> None:
        """Build the responses of several connections before sending the first of them.

        Each write wakes a client, which can displace this process from the CPU's caches.
        """
        light, built = self._flushing[False], []
        for _ in range(len(light)):
            built.append(work := light.popleft())
            work.build_responses(until)
            if light and monotonic() >= until:
                break
            if len(built) == FLUSH_BATCH:
                _flush_all(built)
        _flush_all(built)


def _flush_all(built: list[Work]) -> None:
    for work in built:
        work.flush()
    built.clear()
