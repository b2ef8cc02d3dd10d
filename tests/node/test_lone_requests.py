"""A lone request needs few iterations of an idle node's event loop, each of which adds latency."""

import asyncio

import pytest

from kvraft_sim.clients.real_client import RealClientProcess
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.rpc import Grpc
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import RandomStream
from tests.support.consensus.engines import write_at_once

REQUESTS = 30
SETTLED = 5
"""Requests until each node does the same for every one."""
DELAY = 0.0005


MOST = {"leader": 6, "follower": 1}


class Meter:
    """Counts a node's loop iterations."""

    def __init__(self, node):
        self._run, node.run = node.run, self._counted
        self._iterations = 0

    def _counted(self, action):
        self._iterations += 1
        self._run(action)

    def take(self):
        """Return the number of iterations since the last call."""
        count, self._iterations = self._iterations, 0
        return count


@pytest.fixture(scope="module")
def iterations():
    """Return the least that each request has needed: others met a heartbeat or a timer."""
    with World(settings=Settings(has_pauses=True, replica=True, delay=(DELAY, DELAY))) as world:
        world.boot("A")
        for name in world.names:
            write_at_once(world[name].process)
        world.front.add_client("client")
        grpc = Grpc(world.scheduler, world.front, world.nodes)
        process = RealClientProcess("client", grpc, RandomStream(1, "client"))
        meters = {"leader": Meter(world["A"]), "follower": Meter(world["B"])}

        async def least(request):
            found = {name: [] for name in meters}
            for _ in range(REQUESTS):
                await request()
                await asyncio.sleep(DELAY)  # the slower follower responds too
                for name, meter in meters.items():
                    found[name].append(meter.take())
            return {name: min(each[SETTLED:]) for name, each in found.items()}

        async def run():
            async with process.client() as kv:
                entry = await kv.put("k", b"x" * 256)

                async def write():
                    nonlocal entry
                    entry = await kv.cas("k", b"x" * 256, expect_revision=entry.mod_revision)

                return {"write": await least(write), "read": await least(lambda: kv.get("k"))}

        task = process.begin(run)
        world.until(task.done)
        return task.result()


@pytest.mark.parametrize("node", ["leader", "follower"])
@pytest.mark.parametrize("what", ["write", "read"])
def test_a_lone_request_needs_few_loop_iterations(iterations, what, node):
    assert iterations[what][node] <= MOST[node]
