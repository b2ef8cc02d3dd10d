"""All clients come back at once after a restart of all nodes, which must not be a second outage."""

import asyncio
from collections import deque

import pytest

from kvraft_client import KvraftError
from kvraft_sim.clients.real_client import RealClientProcess
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.rpc import Grpc
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import RandomStream

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]

CLIENTS = 50
WORK_S = 0.0005 * 1_000 / CLIENTS
"""Processor time for a message of a client: half a millisecond on a real node. The few clients here
cost as much as a thousand.
"""
OUTAGE_S = 3.0
SERVED_S = 10.0


class BusyNode:
    """A node that does nothing else while it works for a client."""

    def __init__(self, node):
        self._node = node
        self._waiting = deque()

    def __getattr__(self, name):
        return getattr(self._node, name)

    def post(self, action):
        self._waiting.append((self._node.process, action))
        if len(self._waiting) == 1:
            self._work()

    def _work(self):
        process, action = self._waiting[0]
        if process is self._node.process is not None:
            self._node.post(action)
            self._node.pause()
            self._node.shared.scheduler.after(WORK_S, lambda: self._done(process))
        else:
            self._done(process)

    def _done(self, process):
        if process is self._node.process is not None:
            self._node.resume()
            self._node.wake()
        self._node.shared.scheduler.after(0.0, self._next)

    def _next(self):
        self._waiting.popleft()
        if self._waiting:
            self._work()


class Client:
    """Holds a lock, watches a key, and writes it once the nodes are back."""

    def __init__(self, world, grpc, number):
        self._world, self._key = world, f"key/{number}"
        self._process = RealClientProcess(
            f"c{number}", grpc, RandomStream(world.shared.seed, self._key)
        )
        self._back = asyncio.Event()
        self.lock = self.written_at = self.seen_at = None
        self.is_over = False
        world.front.add_client(f"c{number}")
        self._process.begin(self._run)

    def write(self):
        self._process.loop.run(self._back.set)

    async def _run(self):
        async with (
            self._process.client() as kv,
            kv.watch(self._key) as watch,
            kv.lock(self._key, ttl=30.0) as self.lock,
        ):
            await asyncio.gather(self._write(kv), self._see(watch))
        self.is_over = True

    async def _see(self, watch):
        await anext(watch)
        self.seen_at = self._world.now

    async def _write(self, kv):
        await self._back.wait()
        while self.written_at is None:
            try:
                await kv.put(self._key, "back", fence=self.lock)
                self.written_at = self._world.now
            except KvraftError:
                await asyncio.sleep(0.1)


@pytest.mark.tier("release")
@pytest.mark.parametrize("seed", [0, 3])
def test_a_thousand_clients_come_back_without_a_second_outage(seed):
    with World(3, seed, Settings(replica=True)) as world:
        world.boot("A")
        busy = {name: BusyNode(world[name]) for name in world.names}
        grpc = Grpc(world.scheduler, world.front, busy)
        clients = [Client(world, grpc, number) for number in range(CLIENTS)]
        world.until(lambda: all(client.lock is not None for client in clients), 60.0)
        world.crash(*world.names)
        world.run(OUTAGE_S)
        for client in clients:
            client.write()
        before = len(world.log)
        world.restart(*world.names)
        world.run(SERVED_S)

        late = [each for each in clients if None in (each.written_at, each.seen_at)]
        elected = [line for line in world.log[before:] if " leads term " in line]
        world.until(lambda: all(client.is_over for client in clients), 60.0)
        grpc.close()
        assert late == []
        assert len(elected) == 1, "a leader was deposed"
        assert world.violations == []
