"""Measures the resident memory of the median node: empty, filled, and after overwrites.

Overwrites need extra memory, because the history keeps the replaced values.
"""

from collections.abc import Iterator
from statistics import median

import grpc.aio

from benchmarks import one_loop
from benchmarks.loads.keys import VALUE, for_each, key
from benchmarks.part import Figure, Part, Trial
from benchmarks.process import memory_mib
from kvraft.etcd.kv_pb2 import PutRequest
from kvraft.etcd.kv_pb2_grpc import KVStub
from kvraft_chaos.cluster.observer import CHANNEL_OPTIONS
from kvraft_client import AsyncClient
from tests.harness.cluster import Cluster

CALL_S = 30.0
FIELDS = {"resident": "VmRSS", "peak": "VmHWM", "mapped files": "RssFile"}


def _measure(trial: Trial) -> Iterator[Figure]:
    keys, overwrites = trial.sizes["keys"], trial.sizes["overwrites"]
    with trial.store.cluster() as cluster:
        cluster.start()
        for state, puts in (
            ("without keys", 0),
            (f"with {keys:,} keys", keys),
            (f"after {overwrites:,} overwrites", overwrites),
        ):
            one_loop.run(fill(cluster, puts, keys))
            details = {
                name: median(memory_mib(node.pid, field) for node in cluster)
                for name, field in FIELDS.items()
            }
            yield Figure(f"resident memory of a node {state}, MiB", details["resident"], details)


async def fill(cluster: Cluster, puts: int, keys: int) -> None:
    """Write through the store's own API, wrapping around after `keys` distinct keys."""
    names, endpoint = (key(n % keys).encode() for n in range(puts)), cluster.leader().endpoint
    if cluster.is_etcd:
        async with grpc.aio.insecure_channel(endpoint, CHANNEL_OPTIONS) as channel:
            put = KVStub(channel).Put
            await for_each(names, lambda it: put(PutRequest(key=it, value=VALUE), timeout=CALL_S))
    else:
        async with AsyncClient(endpoint, timeout=CALL_S) as client:
            await for_each(names, lambda it: client.put(it, VALUE))


PART = Part(_measure, {"keys": (100_000, 200), "overwrites": (100_000, 200)}, rounds=3)
