"""Many clients come back at once after a restart of all nodes, which must be no second outage."""

import asyncio
import time

import pytest

from kvraft_client import AsyncClient, OutcomeUnknown, Unavailable
from tests.support.chaos.leader_faults import logged_leaders

pytestmark = [pytest.mark.long, pytest.mark.exclusive]

CLIENTS = 250
"""Number of clients in this process. `python -m benchmarks outage` runs four such processes."""
AT_ONCE = 20
"""Clients that begin at the same time, before the outage."""
TTL_S = 60.0
OUTAGE_S = 3.0
SERVED_S = 10.0
WITHIN_S = 90.0


class Client:
    """Holds a lock, watches a key, and writes it from the outage on until that succeeds."""

    def __init__(self, number):
        self._key = f"key/{number}"
        self.holds, self.is_served = asyncio.Event(), asyncio.Event()
        self.served_at = None

    async def run(self, endpoints, beginning, outage, over):
        await beginning.acquire()
        async with (
            AsyncClient(endpoints, max_block=0) as kv,  # else a thread for each watches the loop
            kv.watch(self._key) as watch,
            kv.lock(self._key, ttl=TTL_S) as lock,
        ):
            beginning.release()
            self.holds.set()
            await outage.wait()
            await asyncio.gather(self._write(kv, lock), anext(watch))
            self.served_at = time.monotonic()
            self.is_served.set()
            await over.wait()

    async def _write(self, kv, lock):
        """Retry through the outage. Any other error, such as a lost lock, fails the test."""
        while True:
            try:
                await kv.put(self._key, "back", fence=lock)
            except Unavailable, OutcomeUnknown:
                await asyncio.sleep(0.1)
            else:
                return


async def come_back(cluster, progress):
    """Return the seconds from the nodes' start until each client is served, and the elections."""
    clients = [Client(number) for number in range(CLIENTS)]
    beginning, outage, over = asyncio.Semaphore(AT_ONCE), asyncio.Event(), asyncio.Event()
    async with asyncio.timeout(WITHIN_S), asyncio.TaskGroup() as group:
        for client in clients:
            group.create_task(client.run(cluster.endpoints, beginning, outage, over))
        for client in clients:
            await client.holds.wait()
        progress(f"{CLIENTS} clients hold a lock and watch a key; killing all nodes")
        for name in cluster.names:
            cluster.kill(name)
        before = len(logged_leaders(cluster))
        outage.set()
        await asyncio.sleep(OUTAGE_S)
        begun = time.monotonic()
        for name in cluster.names:
            cluster.start(name)
        for client in clients:
            await client.is_served.wait()
        leaders = len(logged_leaders(cluster)) - before
        over.set()
    return sorted(client.served_at - begun for client in clients), leaders


def test_many_clients_come_back_without_a_second_outage(cluster, progress):
    waits, leaders = asyncio.run(come_back(cluster, progress))

    progress(f"served after {waits[0]:.1f} to {waits[-1]:.1f} s; leaders elected: {leaders}")
    assert waits[-1] <= SERVED_S
    assert leaders == 1, "a leader was deposed"
