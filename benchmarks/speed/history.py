"""Measures the processor time to read a key's versions: by `kv.history`, or by etcd's watch."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import grpc

from benchmarks.loads.callers import meter
from benchmarks.loads.keys import VALUE
from benchmarks.part import READY_S, Figure, Part, Trial
from benchmarks.process import CLIENT_CPU, CPU
from kvraft.etcd.kv_pb2 import PutRequest
from kvraft.etcd.kv_pb2_grpc import KVStub
from kvraft.etcd.watch_pb2 import WatchCreateRequest, WatchRequest
from kvraft.etcd.watch_pb2_grpc import WatchStub
from kvraft_chaos.cluster.observer import CHANNEL_OPTIONS
from kvraft_client import Client

KEY, WRITERS = b"versions", 16

Versions = list[tuple[int, bytes, bytes]]
"""The revision, the value and the previous value of each version."""


def _by_history(kv: Client) -> Versions:
    return [
        (each.revision, each.entry.value, each.previous.value if each.previous else b"")
        for each in kv.history(KEY, limit=0).events
    ]


def _by_watch(stub: WatchStub, count: int) -> Versions:
    wanted = WatchCreateRequest(key=KEY, start_revision=1, prev_kv=True)
    responses, found = stub.Watch(iter([WatchRequest(create_request=wanted)]), READY_S), Versions()
    while len(found) < count:
        events = next(responses).events
        found += [(each.kv.mod_revision, each.kv.value, each.prev_kv.value) for each in events]
    responses.cancel()
    return found


def _measure(trial: Trial) -> Iterator[Figure]:
    count, reads = trial.sizes["versions"], trial.sizes["reads"]
    with trial.store.cluster() as cluster:
        endpoint = cluster.start().leader().endpoint
        with grpc.insecure_channel(endpoint, CHANNEL_OPTIONS) as channel, Client(endpoint) as kv:
            put = partial(KVStub(channel).Put, timeout=READY_S)
            with ThreadPoolExecutor(WRITERS) as pool:
                list(pool.map(put, [PutRequest(key=KEY, value=VALUE)] * count))
            by_watch = partial(_by_watch, WatchStub(channel), count)
            read, used = by_watch if cluster.is_etcd else partial(_by_history, kv), meter(cluster)
            read()
            used.mark()
            assert all(len(read()) == count for _ in range(reads)), "versions are missing"
            used.mark()
    details = used.of_each(reads)
    name = f"processor time of nodes and client for {count:,} versions, ms"
    yield Figure(name, (details[CPU] + details[CLIENT_CPU]) / 1_000, details)


PART = Part(
    _measure, {"versions": (1_000, 20), "reads": (50, 2)}, columns=(CPU, CLIENT_CPU), rounds=3
)
