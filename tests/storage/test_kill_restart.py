"""Acknowledged writes survive kill -9 of one node or all, at random moments."""

import asyncio
import random

import pytest

from kvraft.storage.disk import OsDisk
from kvraft.storage.segment import owner_of, read_segment
from kvraft_client import AsyncClient, KvraftError
from tests.harness.cluster import Cluster, Node
from tests.harness.waiting import eventually

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

CALLERS = 32
PAUSE_S = 0.01
"""After a write, so that the nodes that start again get a share of the processor."""


class Writers:
    """Callers that write numbered keys for ever; what was acknowledged, and what is unknown."""

    def __init__(self, endpoints: str) -> None:
        self._endpoints = endpoints
        self.acknowledged: dict[str, bytes] = {}
        self.stopping = False

    async def run(self) -> None:
        async with AsyncClient(self._endpoints, timeout=10.0) as client:
            await asyncio.gather(*(self._write(client, caller) for caller in range(CALLERS)))

    async def acknowledge(self, more: int) -> None:
        enough = len(self.acknowledged) + more
        await eventually(lambda: len(self.acknowledged) >= enough)

    async def _write(self, client: AsyncClient, caller: int) -> None:
        number = 0
        while not self.stopping:
            number += 1
            key, value = f"{caller}/{number}", f"value of {caller}/{number}".encode()
            try:
                await client.put(key, value)
            except KvraftError:
                continue
            self.acknowledged[key] = value
            await asyncio.sleep(PAUSE_S)


async def write_while(endpoints: str, disturb) -> dict[str, bytes]:
    """Write while `disturb` does its worst; return what was acknowledged."""
    writers = Writers(endpoints)
    task = asyncio.create_task(writers.run())
    try:
        await disturb(writers)
    finally:
        writers.stopping = True
        await task
    return writers.acknowledged


async def missing(endpoints: str, acknowledged: dict[str, bytes]) -> list[str]:
    async with AsyncClient(endpoints, timeout=10.0) as client:
        found = {}
        async for entry in client.list(""):
            found[entry.key.decode()] = entry.value
    return [key for key, value in acknowledged.items() if found.get(key) != value]


def test_every_acknowledged_write_survives_kills_of_single_nodes(cluster: Cluster) -> None:
    rng = random.Random(11)

    async def disturb(writers: Writers) -> None:
        for _ in range(5):
            await writers.acknowledge(rng.randrange(50, 400))
            await asyncio.to_thread(rng.choice(cluster.nodes).kill)
            await asyncio.to_thread(cluster.start)

    acknowledged = asyncio.run(write_while(cluster.endpoints, disturb))

    assert asyncio.run(missing(cluster.endpoints, acknowledged)) == []


def test_every_acknowledged_write_survives_kills_of_all(cluster: Cluster) -> None:
    rng = random.Random(12)

    async def disturb(writers: Writers) -> None:
        for _ in range(4):
            await writers.acknowledge(rng.randrange(50, 900))
            await asyncio.to_thread(cluster.kill)
            await asyncio.to_thread(tear_last_record, rng, cluster.nodes[rng.randrange(3)])
            await asyncio.to_thread(cluster.start)

    acknowledged = asyncio.run(write_while(cluster.endpoints, disturb))

    assert asyncio.run(missing(cluster.endpoints, acknowledged)) == []


def test_every_acknowledged_write_survives_kills_of_a_store_of_one_node(tmp_path) -> None:
    rng = random.Random(13)

    async def disturb(writers: Writers) -> None:
        for _ in range(4):
            await writers.acknowledge(rng.randrange(50, 400))
            await asyncio.to_thread(single.kill)
            await asyncio.to_thread(tear_last_record, rng, single.nodes[0])
            await asyncio.to_thread(single.start)

    with Cluster(tmp_path, 1) as single:
        single.start()
        acknowledged = asyncio.run(write_while(single.endpoints, disturb))

        assert asyncio.run(missing(single.endpoints, acknowledged)) == []


def tear_last_record(rng: random.Random, node: Node) -> None:
    """Leave half a record behind the end of one log, as a crash within a write does."""
    segment = max((node.data / "wal").iterdir())
    owner = owner_of(memoryview(segment.read_bytes()))
    with segment.open("r+b") as file:
        file.seek(read_segment(OsDisk(), str(segment), int(segment.stem), owner).end)
        file.write(rng.randbytes(rng.randrange(1, 200)))


def test_a_graceful_stop_hands_over_and_exits_with_0(cluster: Cluster) -> None:
    acknowledged: dict[str, bytes] = {}

    async def disturb(writers: Writers) -> None:
        for node in cluster.nodes:
            await eventually(lambda: len(writers.acknowledged) >= 50)
            assert await asyncio.to_thread(node.stop) == 0
            await asyncio.to_thread(cluster.start)

    acknowledged = asyncio.run(write_while(cluster.endpoints, disturb))

    assert asyncio.run(missing(cluster.endpoints, acknowledged)) == []
