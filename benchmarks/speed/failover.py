"""Measures failover: the time from a leader failure until a write sent after it is acknowledged."""

import asyncio
import signal
import time
from collections.abc import Iterator
from contextlib import suppress

from benchmarks import one_loop
from benchmarks.part import Figure, Part, Trial
from kvraft_client import AsyncClient, KvraftError
from tests.harness.cluster import Cluster, Node
from tests.harness.waiting import eventually

CALLERS = 16
CALL_S = 1.0
"""Timeout of each write. A write to a suspended leader has an unknown outcome after this time."""


def _measure(trial: Trial) -> Iterator[Figure]:
    with trial.store.cluster() as cluster:
        for name, number, remaining, clean_up in (
            ("`kill -9`", signal.SIGKILL, trial.sizes["kills"], Node.exit_status),
            ("SIGSTOP", signal.SIGSTOP, trial.sizes["pauses"], Node.resume),
        ):
            while remaining:
                leader = cluster.start().leader()
                took_s = one_loop.run(_failover_s(cluster, leader, number, trial.sizes["settle_s"]))
                clean_up(leader)
                if took_s is not None:
                    remaining -= 1  # noqa: PLW2901
                    yield Figure(f"failover after {name} of the leader, s", took_s)


async def _failover_s(cluster: Cluster, leader: Node, number: int, settle_s: float) -> float | None:
    """Signal the leader under load. Return None if it had already lost its leadership."""
    writes: list[tuple[float, float]] = []

    async def write(caller: int) -> None:
        while True:
            sent = time.monotonic()
            with suppress(KvraftError):
                await client.put(f"load/{caller}", str(sent), timeout=CALL_S)
                writes.append((sent, time.monotonic()))

    async with AsyncClient(cluster.endpoints) as client, asyncio.TaskGroup() as group:
        writers = [group.create_task(write(caller)) for caller in range(CALLERS)]
        await eventually(lambda: writes, what="a first write")
        await asyncio.sleep(settle_s)
        was_leader = await asyncio.to_thread(leader.is_leader)
        writes.clear()
        failed = time.monotonic()
        leader.send_signal(number)
        served = await eventually(lambda: [done for sent, done in writes if sent >= failed])
        for task in writers:
            task.cancel()
    return min(served) - failed if was_leader else None


SIZES = {"kills": (4, 1), "pauses": (1, 1), "settle_s": (1.0, 0.1)}
PART = Part(_measure, SIZES, runs_on_etcd=False)
