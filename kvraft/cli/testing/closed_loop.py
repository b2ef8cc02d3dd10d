"""Runs callers in a closed loop, and measures the rate and the latencies of their operations.

Shared by `kvraft bench` and the comparisons with other stores (`benchmarks/`).
"""

import asyncio
import contextlib
import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from kvraft_client.errors import KvraftError, Outcome

Operation = Callable[[int], Awaitable[None]]
"""An operation that each caller repeats. The argument is the caller's number."""


@dataclass(slots=True)
class Measured:
    """The results of one measurement."""

    seconds: float = 0.0
    took_ms: list[float] = field(default_factory=list)
    """Latencies of successful operations, sorted when the measurement finishes."""
    unknown: int = 0
    """Operations with an unknown outcome."""
    failed: int = 0
    """Operations that certainly had no effect."""
    first_error: str = ""

    @property
    def rate(self) -> float:
        return len(self.took_ms) / self.seconds if self.seconds > 0 else 0.0

    def quantile_ms(self, share: float) -> float | None:
        """Return a latency quantile, or None if no operation succeeded."""
        if not self.took_ms:
            return None
        return self.took_ms[max(0, math.ceil(len(self.took_ms) * share) - 1)]

    def count(self, error: KvraftError) -> None:
        if error.outcome is Outcome.UNKNOWN:
            self.unknown += 1
        else:
            self.failed += 1
        self.first_error = self.first_error or str(error)


async def closed_loop(
    operation: Operation,
    callers: int,
    seconds: float,
    *,
    warm_s: float = 0.0,
    stop: asyncio.Event | None = None,
    at_edge: Callable[[], object] = lambda: None,
) -> Measured:
    """Run concurrent callers, warm up for `warm_s` seconds, then measure for `seconds`.

    A successful operation is counted only if it finishes during the measurement. Errors are also
    counted afterwards, because a timeout can outlast a short measurement. Setting `stop` ends the
    measurement early. The callback `at_edge` runs at the start and the end of the measurement.
    """
    measured, stop = Measured(), stop or asyncio.Event()
    begun = ended = math.inf

    async def caller(number: int) -> None:
        while ended == math.inf:
            sent = time.monotonic()
            try:
                await operation(number)
            except KvraftError as error:
                if begun < math.inf:
                    measured.count(error)
            else:
                if begun < math.inf and ended == math.inf:
                    measured.took_ms.append((time.monotonic() - sent) * 1_000)

    async with asyncio.TaskGroup() as group:  # an unexpected error cancels all callers
        tasks = [group.create_task(caller(number)) for number in range(callers)]
        await _pass(stop, warm_s)
        begun = time.monotonic()
        at_edge()
        await _pass(stop, seconds)
        ended = time.monotonic()
        at_edge()
        if stop.is_set():  # after Ctrl-C, do not wait for pending calls
            for task in tasks:
                task.cancel()
    measured.seconds = ended - begun
    measured.took_ms.sort()
    return measured


async def _pass(stop: asyncio.Event, seconds: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await stop.wait()
