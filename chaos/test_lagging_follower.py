"""A node that needs the whole state becomes a member again while writes go on."""

import asyncio
import itertools
import time

import pytest

from kvraft_chaos.cluster.observer import NodeError
from kvraft_chaos.cluster.topology import peer_link
from kvraft_client import AsyncClient, KvraftError

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

VALUE = b"v" * 20_000
KEYS = (300 << 20) // len(VALUE)
CALLERS = 64
LOAD = 0.7
"""The writes, as a part of what the cluster can do."""
READ_S = 1.0
"""A member answers a linearizable read in this time, as for the health service."""
WITHIN_S = 300.0


class Writers:
    """Callers that overwrite the keys in turn."""

    def __init__(self, kv):
        self._kv = kv
        self._numbers = itertools.count()
        self.written = self.refused = 0

    async def write(self, count=float("inf"), per_s=float("inf")):
        """Write so many values, at most so many a second."""
        end, due = self.written + count, time.monotonic()

        async def caller():
            nonlocal due
            while self.written < end:
                due = max(due + 1 / per_s, time.monotonic() - 1.0)
                await asyncio.sleep(due - time.monotonic())
                try:
                    await self._kv.put(f"key/{next(self._numbers) % KEYS}", VALUE)
                    self.written += 1
                except KvraftError:
                    self.refused += 1

        await asyncio.gather(*(caller() for _ in range(CALLERS)))


def copy(cluster, name):
    """Start a node with an empty disk; return the seconds until it is a member."""

    def is_member():
        try:
            with cluster.direct(name) as node:
                node.get("key/0", READ_S)
        except NodeError:
            return False
        return not cluster.without_disk()

    cluster.wipe(name)
    cluster.start(name)
    return cluster.wait(is_member, WITHIN_S, f"{name} is a member")


async def plain_copy(cluster, kv, leader, name):
    """Return the seconds that a node needs for a snapshot with no log behind it."""
    await asyncio.to_thread(cluster.snapshot(leader))
    await kv.put("key/0", VALUE)
    seconds = await asyncio.to_thread(copy, cluster, name)
    cluster.kill(name)
    return seconds


async def measure(cluster, progress):
    leader = cluster.wait_for_leader()
    name = next(each for each in cluster.names if each != leader)
    async with AsyncClient(cluster.nodes[leader].listen, timeout=30.0) as kv:
        writers = Writers(kv)
        await writers.write(KEYS)
        begun = time.monotonic()
        await writers.write(KEYS)
        per_s = LOAD * KEYS / (time.monotonic() - begun)
        link = {"rate": round(2 * per_s * len(VALUE) / 1000)}
        progress(f"{LOAD:.0%} of the capacity: {per_s:.0f} writes/s; link: {link['rate']} kB/s")
        cluster.kill(name)
        cluster.proxies.add_toxic(
            cluster.link(peer_link(leader, name)), "bandwidth", "upstream", link
        )
        plain_s = await plain_copy(cluster, kv, leader, name)
        progress(f"the plain copy takes {plain_s:.1f} s")

        # The next snapshot is due after half the state: the last one is almost as old as can be.
        await writers.write(0.4 * KEYS, per_s)
        before, writing = writers.written, asyncio.create_task(writers.write(per_s=per_s))
        try:
            loaded_s = await asyncio.to_thread(copy, cluster, name)
        finally:
            writing.cancel()
        share = (writers.written - before) / (per_s * loaded_s)
        progress(
            f"under writes it takes {loaded_s:.1f} s, {loaded_s / plain_s:.2f} times as long; "
            f"writers keep {share:.0%} of their rate, {writers.refused} writes fail"
        )
        return writers.refused


def test_a_node_is_a_member_again_and_no_write_fails(cluster, progress):
    """How long that takes is printed; the simulator holds it to three copies."""
    assert asyncio.run(measure(cluster, progress)) == 0
