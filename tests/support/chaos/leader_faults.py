"""Test helpers that run a workload while the leader is partitioned and then killed."""

import asyncio
from collections.abc import Awaitable, Callable

from kvraft_chaos.checkers.leaders import LeaderFact, facts_in_log
from kvraft_chaos.cluster.local import ChaosCluster
from kvraft_chaos.cluster.topology import around
from kvraft_client import AsyncClient, OutcomeUnknown, Unavailable

HEALTHY_SECONDS = 0.3
"""Time for which the workload runs before and after each fault."""

Work = Callable[[AsyncClient, int, asyncio.Event], Awaitable[None]]
"""A worker function. It receives its client, its number and an event that tells it to stop."""
Naive = Callable[[AsyncClient, int, asyncio.Barrier], Awaitable[None]]
"""A worker function that uses no concurrency control. All workers wait at a barrier between reading
and writing, so that their race occurs regardless of timing.
"""


async def until_answered[**Arguments, Result](
    call: Callable[Arguments, Awaitable[Result]], *given: Arguments.args, **named: Arguments.kwargs
) -> Result:
    """Retry a call with the same arguments until the store responds."""
    while True:
        try:
            return await call(*given, **named)
        except OutcomeUnknown, Unavailable:
            await asyncio.sleep(0.01)


async def under_faults(cluster: ChaosCluster, work: Work, workers: int) -> str:
    """Run the workers through two faults: a partition of the leader, and later a leader crash.

    The crashed node is still restarting when this function returns. If a worker fails, this
    function raises the worker's error.
    """
    stop = asyncio.Event()

    async def with_its_own(number: int) -> None:
        async with AsyncClient(cluster.endpoints, token="") as client:
            await work(client, number, stop)

    async with asyncio.TaskGroup() as group:
        for number in range(workers):
            group.create_task(with_its_own(number))
        faults = await _inject(cluster)
        stop.set()
    return faults


async def undisturbed(cluster: ChaosCluster, work: Naive, workers: int) -> None:
    """Run workers that use no concurrency control, to show that they race even without faults."""
    barrier = asyncio.Barrier(workers)
    async with AsyncClient(cluster.endpoints, token="") as client:
        await asyncio.gather(*(work(client, each, barrier) for each in range(workers)))


async def values(client: AsyncClient, prefix: str) -> dict[str, str]:
    """Return the keys and values under a prefix, with the prefix removed from each key."""
    entries = client.list(prefix)
    return {each.key.decode().removeprefix(prefix): each.value.decode() async for each in entries}


def logged_leaders(cluster: ChaosCluster) -> list[LeaderFact]:
    """Return each term's leader from the logs, which also show leaders that polling missed."""
    logs = {name: node.log.read_text(errors="replace") for name, node in cluster.nodes.items()}
    return [fact for name, log in logs.items() for fact in facts_in_log(name, log.splitlines())]


async def _inject(cluster: ChaosCluster) -> str:
    """Partition the leader, heal the partition, then kill the current leader and restart it.

    The function does not wait until the restarted node is ready.
    """
    await asyncio.to_thread(cluster.wait_ready)
    await asyncio.sleep(HEALTHY_SECONDS)

    cut_off = await asyncio.to_thread(cluster.wait_for_leader)
    links = [cluster.link(name) for name in around(cut_off, cluster.names)]
    await asyncio.to_thread(cluster.proxies.cut_silent, *links)
    await asyncio.to_thread(
        cluster.wait_for_leader, [name for name in cluster.names if name != cut_off]
    )
    await asyncio.sleep(HEALTHY_SECONDS)
    await asyncio.to_thread(cluster.proxies.heal, *links)
    await asyncio.to_thread(cluster.wait_ready)

    await asyncio.sleep(HEALTHY_SECONDS)
    killed = await asyncio.to_thread(cluster.wait_for_leader)
    await asyncio.to_thread(cluster.kill, killed)
    await asyncio.to_thread(
        cluster.wait_for_leader, [name for name in cluster.names if name != killed]
    )
    cluster.start(killed)
    await asyncio.sleep(HEALTHY_SECONDS)
    return f"cut {cut_off} off, then killed {killed}"
