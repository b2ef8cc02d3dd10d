"""Closed-loop writers in one process, for loading data and measuring latencies."""

import asyncio
import time
from collections.abc import Awaitable, Callable

from benchmarks.report import Step
from kvraft_client import AsyncClient

VALUE = b"v" * 256
CALLERS = 128
STEP = 1000
"""Writes per step of the progress bar."""


def key(number: int) -> str:
    """Return the key for a number."""
    return f"bench/{number:08d}"


async def write_keys(endpoints: str, numbers: range, keys: int, step: Step) -> None:
    """Write one key for each number, wrapping around after `keys` distinct keys."""
    async with AsyncClient(endpoints, timeout=30.0) as client:
        await write_all(lambda number: client.put(key(number % keys), VALUE), numbers, step)


async def write_all(put: Callable[[int], Awaitable[object]], numbers: range, step: Step) -> None:
    """Call `put` for each number with many concurrent callers, and advance the progress bar."""
    pending = iter(numbers)
    done = 0

    async def caller() -> None:
        nonlocal done
        for number in pending:
            await put(number)
            done += 1
            if done % STEP == 0:
                step()

    async with asyncio.TaskGroup() as group:  # the first error cancels all callers
        for _ in range(CALLERS):
            group.create_task(caller())


class Latencies:
    """Closed-loop writers that run until stopped, and record the latency of each write."""

    def __init__(self, client: AsyncClient, callers: int, keys: int = 100_000) -> None:
        self._client = client
        self._keys = keys
        self._stopping = False
        self._samples: list[tuple[float, float]] = []
        """When each write was sent and acknowledged, in monotonic seconds."""
        self._tasks = [asyncio.create_task(self._write(number)) for number in range(callers)]

    async def _write(self, caller: int) -> None:
        number = caller
        while not self._stopping:
            sent = time.monotonic()
            await self._client.put(key(number % self._keys), VALUE)
            self._samples.append((sent, time.monotonic()))
            number += 7919  # a prime, which spreads the writes over all keys

    @staticmethod
    def now() -> float:
        """Return the current time on the clock that timestamps the samples."""
        return time.monotonic()

    async def stop(self) -> None:
        """Stop the writers and wait for the writes in flight; raise the error of any failed
        write.
        """
        self._stopping = True
        await asyncio.gather(*self._tasks)

    def took_ms(self, begin: float, end: float) -> list[float]:
        """Return the duration of each write that was in progress between `begin` and `end`.

        Only call it after `stop`; until then, writes in progress are missing.
        """
        assert self._stopping, "the longest write may still be under way"
        return [(done - sent) * 1000 for sent, done in self._samples if sent < end and done > begin]
