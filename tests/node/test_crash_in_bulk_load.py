"""A node at its memory limit starts again, whenever it is killed during a bulk load."""

import logging
import os
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from threading import Event

import grpc
import pytest

from kvraft.etcd import kv_pb2, kv_pb2_grpc
from kvraft_chaos.cluster.observer import CHANNEL_OPTIONS
from tests.harness.cluster import Cluster, Node
from tests.harness.waiting import until
from tests.support.processes.node_memory import allowed, peak

pytestmark = [pytest.mark.long, pytest.mark.timeout(1_800), pytest.mark.usefixtures("forked_nodes")]

logger = logging.getLogger(__name__)

MIB = 1 << 20
LIMIT_S = 300.0
LIMIT = 256 * MIB
KILLS, WRITERS, BATCH = 10, 6, 125
VALUE = os.urandom(4_000)


def write(kv, batch: int) -> int:
    """Write one batch of keys, and return its revision."""
    keys = (b"%04d/%03d" % (batch, number) for number in range(BATCH))
    puts = [{"request_put": {"key": key, "value": VALUE}} for key in keys]
    return kv.Txn(kv_pb2.TxnRequest(success=puts), timeout=LIMIT_S).header.revision


def fill(node: Node) -> int:
    """Fill the store to just below its memory limit, and return the number of batches."""
    with grpc.insecure_channel(node.endpoint, CHANNEL_OPTIONS) as channel:
        kv, batches = kv_pb2_grpc.KVStub(channel), count()
        with pytest.raises(grpc.RpcError) as refusal:
            all(write(kv, batch) for batch in batches)
        assert refusal.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        kept = next(batches) - 5
        kv.DeleteRange(kv_pb2.DeleteRangeRequest(key=b"%04d" % kept, range_end=b"\0"))
        return kept


def overwrite_and_kill(node: Node, batches: int, writes: int) -> int:
    """Kill the node after so many writes, and return the last acknowledged revision."""
    turns, revisions, is_over = count(), [], Event()

    def overwrite(kv) -> None:
        while not is_over.is_set():
            with suppress(grpc.RpcError):  # the node is overloaded or killed
                revisions.append(write(kv, next(turns) % batches))

    with (
        grpc.insecure_channel(node.endpoint, CHANNEL_OPTIONS) as channel,
        ThreadPoolExecutor(WRITERS) as pool,
    ):
        for _ in range(WRITERS):
            pool.submit(overwrite, kv_pb2_grpc.KVStub(channel))
        try:
            until(lambda: len(revisions) >= writes, LIMIT_S)
            logger.info("peak after %d writes: %d MiB", writes, peak(node) // MIB)
            assert peak(node) < LIMIT
        finally:
            node.kill()
            is_over.set()
    return max(revisions)


def test_a_full_node_starts_after_each_kill(tmp_path):
    with Cluster(tmp_path, 1, fork=False, limit_s=LIMIT_S) as cluster, allowed(LIMIT):
        (node,) = cluster.start()
        batches = fill(node)
        for _ in range(KILLS):
            writes = random.randint(1, 2 * batches)
            revision = overwrite_and_kill(node, batches, writes)
            log = sum(file.stat().st_size for file in (node.data / "wal").iterdir())

            cluster.start()

            logger.info("restart with %d MiB of log: %d MiB", log // MIB, peak(node) // MIB)
            assert peak(node) < LIMIT
            status = until(lambda: (found := node.status()).revision and found)
            assert status.revision >= revision
            assert status.keys == batches * BATCH
