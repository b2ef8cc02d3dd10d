"""Measures gets and puts of a large value, and long listings, by one synchronous client."""

import os
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import grpc

from benchmarks.loads.callers import meter
from benchmarks.loads.keys import VALUE, key
from benchmarks.part import READY_S, Figure, Part, Trial
from benchmarks.process import CLIENT_CPU, CPU
from kvraft.core.format.prefixes import prefix_end
from kvraft.etcd.kv_pb2 import PutRequest, RangeRequest, RequestOp, TxnRequest
from kvraft.etcd.kv_pb2_grpc import KVStub
from kvraft_chaos.cluster.observer import CHANNEL_OPTIONS
from kvraft_client import Client

LARGE_KEY, LARGE_BYTES = b"large", 1_000_000
PREFIX = b"bench/"
TXN_KEYS, FILLERS = 125, 4
"""etcd allows 128 operations in a transaction."""
OPTIONS = tuple((dict(CHANNEL_OPTIONS) | {"grpc.max_receive_message_length": -1}).items())
GET, LIST, PUT = CASES = (
    "get of 1 MB, 1 sync client",
    "listing of 100,000 keys, 1 sync client",
    "put of 1 MB, 1 sync client",
)
"""The puts come last, because their snapshots would slow down the other cases."""
CALLS = {GET: "gets", LIST: "listings", PUT: "puts"}
"""The size that sets the number of each case's calls."""

Calls = dict[str, Callable[[], bool]]
"""Each case's call, which returns whether its response is correct."""


def _kvraft_calls(kv: Client, value: bytes, keys: int) -> Calls:
    return {
        GET: lambda: (entry := kv.get(LARGE_KEY)) is not None and entry.value == value,
        LIST: lambda: len({each.key: each.value for each in kv.list(PREFIX)}) == keys,
        PUT: lambda: kv.put(LARGE_KEY, value).mod_revision > 0,
    }


def _etcd_calls(kv: KVStub, value: bytes, keys: int) -> Calls:
    listing = RangeRequest(key=PREFIX, range_end=prefix_end(PREFIX))
    return {
        GET: lambda: kv.Range(RangeRequest(key=LARGE_KEY), READY_S).kvs[0].value == value,
        LIST: lambda: len({it.key: it.value for it in kv.Range(listing, READY_S).kvs}) == keys,
        PUT: lambda: kv.Put(PutRequest(key=LARGE_KEY, value=value), READY_S).header.revision > 0,
    }


def _fill(kv: KVStub, keys: int, first: int) -> None:
    numbers = range(first, min(first + TXN_KEYS, keys))
    puts = [PutRequest(key=key(number).encode(), value=VALUE) for number in numbers]
    kv.Txn(TxnRequest(success=[RequestOp(request_put=each) for each in puts]), READY_S)


def _measure(trial: Trial) -> Iterator[Figure]:
    keys, value = trial.sizes["keys"], os.urandom(LARGE_BYTES)
    with trial.store.cluster() as cluster:
        endpoint = cluster.start().leader().endpoint
        with grpc.insecure_channel(endpoint, OPTIONS) as channel, Client(endpoint) as client:
            stub = KVStub(channel)
            with ThreadPoolExecutor(FILLERS) as pool:
                list(pool.map(partial(_fill, stub, keys), range(0, keys, TXN_KEYS)))
            calls = _etcd_calls(stub, value, keys)
            calls[PUT]()
            if not cluster.is_etcd:
                calls = _kvraft_calls(client, value, keys)
            time.sleep(trial.sizes["pause_s"])
            for name in trial.cases:
                call, count, used = calls[name], trial.sizes[CALLS[name]], meter(cluster)
                call()
                used.mark()
                begun = time.monotonic()
                assert all(call() for _ in range(count)), f"{name}: a response is wrong"
                rate = count / (time.monotonic() - begun)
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
