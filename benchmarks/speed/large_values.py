"""Measures gets and puts of a large value, and long listings, by one synchronous client."""

import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import grpc

from benchmarks.loads.callers import meter
from benchmarks.loads.keys import VALUE, key
from benchmarks.loads.programs import started
from benchmarks.part import READY_S, Figure, Part, Trial
from benchmarks.process import CLIENT_CPU, CPU
from kvraft.etcd.kv_pb2 import PutRequest, RequestOp, TxnRequest
from kvraft.etcd.kv_pb2_grpc import KVStub
from kvraft_chaos.cluster.observer import CHANNEL_OPTIONS

TXN_KEYS, FILLERS = 125, 4
"""etcd allows 128 operations in a transaction."""
GET, LIST, PUT = CASES = (
    "get of 1 MB, 1 sync client",
    "listing of 100,000 keys, 1 sync client",
    "put of 1 MB, 1 sync client",
)
"""The puts come last, because their snapshots would slow down the other cases."""
CALLS = {GET: "gets", LIST: "listings", PUT: "puts"}
"""Each case's kind of call, which is also the size that sets their number."""


def _fill(kv: KVStub, keys: int, first: int) -> None:
    numbers = range(first, min(first + TXN_KEYS, keys))
    puts = [PutRequest(key=key(number).encode(), value=VALUE) for number in numbers]
    kv.Txn(TxnRequest(success=[RequestOp(request_put=each) for each in puts]), READY_S)


def _measure(trial: Trial) -> Iterator[Figure]:
    keys = trial.sizes["keys"]
    with trial.store.cluster() as cluster:
        endpoint = cluster.start().leader().endpoint
        with (
            grpc.insecure_channel(endpoint, CHANNEL_OPTIONS) as channel,
            ThreadPoolExecutor(FILLERS) as pool,
        ):
            list(pool.map(partial(_fill, KVStub(channel), keys), range(0, keys, TXN_KEYS)))
        words = "etcd" if cluster.is_etcd else "kvraft", endpoint, keys
        with started(
            cluster, [sys.executable, "-m", "benchmarks.loads.large_client", *words]
        ) as client:
            client.receive()
            time.sleep(trial.sizes["pause_s"])
            for name in trial.cases:
                count, used = trial.sizes[CALLS[name]], meter(cluster, [client.pid])
                client.send(CALLS[name], 1)
                client.receive()
                used.mark()
                client.send(CALLS[name], count)
                rate = count / client.receive()
                used.mark()
                yield Figure(name, rate, used.of_each(count))


SIZES = {
    "keys": (100_000, 500),
    "gets": (200, 2),
    "listings": (5, 1),
    "puts": (300, 2),
    "pause_s": (2.0, 0.0),  # for the work that follows the fill, such as snapshots
}
PART = Part(_measure, SIZES, CASES, columns=(CPU, CLIENT_CPU), rounds=3)
