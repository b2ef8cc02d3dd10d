"""Schedulers for tests."""

import asyncio
import time
from collections.abc import Callable

from kvraft.scheduling.scheduler import BUDGET_S, Scheduler, Step


def loop_scheduler(
    clock: Callable[[], float] = time.thread_time, budget_s: float = BUDGET_S
) -> Scheduler:
    """Return a scheduler on the running loop. By processor time, a busy machine ends no slice."""
    return Scheduler(
        clock,
        lambda step: asyncio.get_running_loop().call_soon(step),
        lambda seconds, step: asyncio.get_running_loop().call_later(seconds, step),
        budget_s,
    )


class ManualLoop:
    """A clock and an event loop that move only when the test says so."""

    def __init__(self, clock: Callable[[], float] | None = None) -> None:
        self.now = 0.0
        self.ready: list[Step] = []
        self.timers: list[tuple[float, Step]] = []
        self.scheduler = Scheduler(
            clock or (lambda: self.now), self.ready.append, lambda *timer: self.timers.append(timer)
        )

    def iterate(self) -> None:
        """Run one iteration."""
        ready, self.ready[:] = self.ready[:], []
        for step in ready:
            step()

    def fire_timers(self) -> None:
        timers, self.timers[:] = self.timers[:], []
        for _, step in timers:
            step()
