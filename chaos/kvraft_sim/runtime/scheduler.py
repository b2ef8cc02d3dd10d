"""Simulated time: the event queue, per-node clocks, and coroutine support."""

from collections.abc import Callable, Coroutine, Generator
from heapq import heappop, heappush
from typing import Any

# -- The event queue, which is the only source of simulated time


Action = Callable[[], object]


class Scheduler:
    """Runs callbacks in time order. Callbacks with the same time run in the order of scheduling."""

    __slots__ = ("_heap", "_serial", "now")

    def __init__(self, start: float = 0.0) -> None:
        self.now = start
        """The true simulated time in seconds. Nodes see only their own clocks, which may drift."""
        self._serial = 0
        self._heap: list[tuple[float, int, Action]] = []

    def after(self, delay: float, action: Action) -> None:
        """Run `action` once `delay` seconds have passed."""
        self._serial += 1
        heappush(self._heap, (self.now + delay, self._serial, action))

    def run_until(self, end: float) -> None:
        """Run all callbacks that are due up to `end`, and advance the time to `end`."""
        heap = self._heap
        while heap and heap[0][0] <= end:
            due, _, action = heappop(heap)
            if due > self.now:  # noqa: PLR1730 - `max` is slower, in every run's innermost loop
                self.now = due
            action()
        self.now = max(self.now, end)


# -- A node's monotonic clock, with its own start and rate


READ_STEP = 1e-6
"""Seconds by which a node's clock advances every time that it is read. PySyncObj has loops that
would never finish if the clock stood still.
"""


class NodeClock:
    """A node's monotonic clock, with its own offset and drift."""

    __slots__ = ("_scheduler", "_zero", "offset", "rate", "steps")

    def __init__(self, scheduler: Scheduler, offset: float = 0.0, rate: float = 1.0) -> None:
        self._scheduler = scheduler
        self._zero = scheduler.now
        self.offset = offset
        self.rate = rate
        self.steps = 0.0

    def read(self) -> float:
        """Return the node's monotonic time, in seconds."""
        self.steps += READ_STEP
        return (self._scheduler.now - self._zero) * self.rate + self.offset + self.steps

    def set_rate(self, rate: float) -> None:
        """Change the speed at which the clock runs from now on, without changing its current
        time.
        """
        now = self._scheduler.now
        self.offset += (now - self._zero) * self.rate
        self._zero = now
        self.rate = rate

    def jump(self, seconds: float) -> None:
        """Move the clock forward instantly, so that a scripted test can expire timers."""
        assert seconds >= 0.0, "a monotonic clock does not run backwards"
        self.offset += seconds


# -- Coroutines in simulated time, for simulated clients


class Promise[T]:
    """A minimal future. Only the first attempt to set its value has an effect."""

    __slots__ = ("_resume", "_value", "done")

    def __init__(self) -> None:
        self.done = False
        self._value: T | None = None
        self._resume: Callable[[], None] | None = None

    def keep(self, value: T) -> None:
        """Set the value, and resume the waiting coroutine."""
        if self.done:
            return
        self.done, self._value = True, value
        resume, self._resume = self._resume, None
        if resume is not None:
            resume()

    def then(self, resume: Callable[[], None]) -> None:
        """Call `resume` when the value is set. Only one callback may be registered."""
        assert not self.done
        assert self._resume is None
        self._resume = resume

    def __await__(self) -> Generator[Promise[T], None, T]:
        if not self.done:
            yield self
        return self._value  # type: ignore[return-value]  # it was given


class Task:
    """Runs a coroutine, resuming it whenever the promise that it awaits is resolved."""

    __slots__ = ("_work", "over")

    def __init__(self, work: Coroutine[Promise[Any], None, None]) -> None:
        """Start the coroutine immediately."""
        self._work = work
        self.over = False
        self._step()

    def kill(self) -> None:
        """Stop the coroutine immediately, because its process was killed."""
        if not self.over:
            self.over = True
            self._work.close()

    def _step(self) -> None:
        if self.over:
            return
        try:
            promise = self._work.send(None)
        except StopIteration:
            self.over = True
            return
        promise.then(self._step)
