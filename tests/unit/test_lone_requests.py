"""What a request costs a node that has nothing else to do.

A lone caller waits for every function that runs on its way. Calls are counted on simulated nodes,
where no clock and no other process changes them.
"""

import asyncio
import gc
from cProfile import Profile
from pathlib import Path
from typing import NamedTuple

import pysyncobj
import pytest
from engines import wake_in_time, write_at_once

import kvraft.consensus
from kvraft_chaos.simulation.chance import Chance
from kvraft_chaos.simulation.node import Settings
from kvraft_chaos.simulation.rpc import Grpc
from kvraft_chaos.simulation.shipped import ShippedProcess
from kvraft_chaos.simulation.world import World

COUNTED = (
    str(Path(kvraft.consensus.__file__).parent.parent),
    str(Path(pysyncobj.__file__).parent),
)
REQUESTS = 30
SETTLED = 5
"""Requests until each node does the same for every one."""
DELAY = 0.0005


class Cost(NamedTuple):
    """What one request costs one node."""

    turns: int
    """Turns of the node's event loop."""
    calls: int
    """Calls of functions in Python, without gRPC's and the event loop's own."""


MOST = {
    "write": {"leader": Cost(6, 423), "follower": Cost(1, 104)},
    "read": {"leader": Cost(6, 174), "follower": Cost(1, 32)},
}
"""What each request costs. Lower it after a saving; raise it only for a call that is needed. A
follower applies writes later, several at a time, so applying is not part of its cost.
"""


class Meter:
    """Counts what a node does."""

    def __init__(self, node):
        self._profile = Profile(lambda: 0, builtins=False)
        self._run, node.run = node.run, self._counted
        self._turns = 0

    def _counted(self, action):
        self._turns += 1
        self._profile.enable()
        try:
            self._run(action)
        finally:
            self._profile.disable()

    def take(self):
        """Return the cost since the last time."""
        calls = sum(
            each.callcount
            for each in self._profile.getstats()
            if not isinstance(each.code, str) and each.code.co_filename.startswith(COUNTED)
        )
        cost = Cost(self._turns, calls)
        self._profile.clear()
        self._turns = 0
        return cost


@pytest.fixture(scope="module")
def costs():
    """Return the least that each request has cost: others met a heartbeat or a timer."""
    gc.disable()  # Python 3.11 can crash if it collects garbage while generators are profiled
    try:
        return measured()
    finally:
        gc.enable()


def measured():
    with World(settings=Settings(replica=True, delay=(DELAY, DELAY))) as world:
        world.boot("A")
        for name in world.names:
            write_at_once(world[name].process)
            wake_in_time(world[name].process)
        world.front.add_client("client")
        grpc = Grpc(world.scheduler, world.front, world.nodes)
        process = ShippedProcess("client", grpc, Chance(1, "client"))
        meters = {"leader": Meter(world["A"]), "follower": Meter(world["B"])}

        async def least(request):
            found = {name: [] for name in meters}
            for _ in range(REQUESTS):
                await request()
                await asyncio.sleep(DELAY)  # the slower follower responds too
                for name, meter in meters.items():
                    found[name].append(meter.take())
            return {
                name: Cost(*map(min, zip(*each[SETTLED:], strict=True)))
                for name, each in found.items()
            }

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
def test_a_lone_request_costs_no_more_than_before(costs, what, node):
    cost, most = costs[what][node], MOST[what][node]
    assert cost.turns <= most.turns
    assert cost.calls <= most.calls
