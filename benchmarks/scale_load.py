"""Runs closed-loop puts from one client process, and measures the CPU time of each process."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from statistics import median

from benchmarks.private_cluster import leader, pid_of
from benchmarks.processor_time import Used
from kvraft.cli.admin.local_cluster import ClusterError, LocalCluster
from kvraft_client import AsyncClient, NodeStatus

WARM_S = 0.5
"""Maximum warm-up time, in which the client opens its connections and its session."""
TRIES = 3
"""Maximum attempts per round. A round is discarded if the leader changes during it."""

Put = Callable[[int], Awaitable[object]]
"""Runs one put, given its sequence number."""


@dataclass(frozen=True, slots=True)
class Round:
    """The measurements of one round."""

    puts: int
    seconds: float
    p50_ms: float
    used: Used


class _Callers:
    """Closed-loop callers that run until `stop` is called."""

    def __init__(self, put: Put, count: int) -> None:
        self.took: list[tuple[float, float]] = []
        """The finish time and the duration of each operation, in seconds."""
        self._put = put
        self._stopping = False
        self._numbers = iter(range(1 << 62))
        self._tasks = [asyncio.create_task(self._call()) for _ in range(count)]

    async def _call(self) -> None:
        clock, put, took = time.monotonic, self._put, self.took
        for number in self._numbers:
            if self._stopping:
                return
            begun = clock()
            await put(number)
            took.append(((ended := clock()), ended - begun))

    async def wait(self, seconds: float) -> None:
        """Let the callers run for `seconds`; raise the error of any caller that fails."""
        done, _ = await asyncio.wait(
            self._tasks, timeout=seconds, return_when=asyncio.FIRST_EXCEPTION
        )
        for task in done:
            task.result()

    async def stop(self) -> None:
        """Stop the callers, and wait for the operations in flight."""
        self._stopping = True
        await asyncio.gather(*self._tasks)


async def measured(
    cluster: LocalCluster, put: Put, *, callers: int, rounds: int, seconds: float
) -> list[Round]:
    """Measure some rounds of one load."""
    load = _Callers(put, callers)
    try:
        await load.wait(min(WARM_S, seconds))
        found = []
        for _ in range(rounds):
            for _ in range(TRIES):
                if (each := await _round(cluster, load, seconds)) is not None:
                    found.append(each)
                    break
            else:
                raise ClusterError(f"the leader changed in each of {TRIES} attempts")
    finally:
        await load.stop()
    return found


async def _round(cluster: LocalCluster, load: _Callers, seconds: float) -> Round | None:
    """Measure one round. Return None if the leader changed, which invalidates the CPU times."""
    node, _ = await asyncio.to_thread(leader, cluster)
    pids = [pid_of(each) for each in cluster.nodes if each is not node]
    async with AsyncClient(node.endpoint, timeout=30.0) as observer:
        status = await _status(observer)
        first, begun = len(load.took), time.monotonic()
        before = Used.until_now(pid_of(node), pids)
        await load.wait(seconds)
        while len(load.took) == first:  # with large values, no put may have finished yet
            await load.wait(seconds)
        used = Used.until_now(pid_of(node), pids) - before
        took, elapsed = load.took[first:], time.monotonic() - begun
        after = await _status(observer)
    if after.role != "leader" or after.term != status.term:
        return None
    p50_ms = median(each for _, each in took) * 1000
    return Round(len(took), elapsed, p50_ms, used)


async def _status(observer: AsyncClient) -> NodeStatus:
    [status] = await observer.status(timeout=30.0)
    if status.error is not None:
        raise ClusterError(f"{status.endpoint} does not respond: {status.error}")
    return status
