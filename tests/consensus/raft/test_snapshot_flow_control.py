"""A follower acknowledges snapshot chunks until its disk is too far behind."""

import pytest

from kvraft.consensus.messages import SnapshotAck, SnapshotChunk
from kvraft.consensus.settings import Flow
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import World
from tests.support.consensus.engines import hear, tell, write

CHUNK_BYTES, CHUNKS = 100, 20


@pytest.mark.parametrize(("backlog_bytes", "acknowledged"), [(0, 400), (1_000, 1_000)])
def test_the_backlog_is_at_least_one_window(backlog_bytes, acknowledged):
    flow = Flow(snapshot_chunk_bytes=CHUNK_BYTES, snapshot_backlog_bytes=backlog_bytes)
    with World(settings=Settings(flow=flow)) as world:
        world.boot("A")
        write(world)
        world.crash("B")
        world.restart("B")  # a follower accepts a snapshot only after a recent handshake
        world.run(1.0)
        heard, term, total = hear(world), world["A"].term, CHUNK_BYTES * CHUNKS
        world["B"].speed.extra = 60.0
        for offset in range(0, total, CHUNK_BYTES):
            chunk = SnapshotChunk(term, 1_000, term, offset, total + 1, 1, bytes(CHUNK_BYTES))
            tell(world, "A", "B", chunk)
            world.run(0.05)

        assert max(it.offset for _, _, it in heard if isinstance(it, SnapshotAck)) == acknowledged
