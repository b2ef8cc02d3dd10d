"""Measures failover: the time from a leader failure until a write sent after it is acknowledged."""

import asyncio
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, suppress

import grpc.aio

from benchmarks import one_loop
from benchmarks.loads.keys import VALUE
from benchmarks.part import Figure, Part, Trial
from kvraft.etcd.kv_pb2 import PutRequest
from kvraft.etcd.kv_pb2_grpc import KVStub
from kvraft_chaos.cluster.observer import CHANNEL_OPTIONS
from kvraft_client import AsyncClient, KvraftError
from tests.harness.cluster import Cluster, Node
from tests.harness.waiting import eventually

KEY = b"load"
INTERVAL_S = 0.01
"""A write starts at this interval, even while earlier writes wait. etcd loses the writes that it
forwards to a failed leader, so a caller that waited for them would measure its own timeout.
"""
CALL_S = 5.0
"""Timeout of each write, which is the default of kvraft's client and of etcdctl."""

Put = Callable[[], Awaitable[object]]


@asynccontextmanager
async def _at_a_follower(cluster: Cluster, leader: Node) -> AsyncIterator[Put]:
    follower = next(node for node in cluster if node is not leader)
    async with grpc.aio.insecure_channel(follower.endpoint, CHANNEL_OPTIONS) as channel:
        stub = KVStub(channel)
        yield lambda: stub.Put(PutRequest(key=KEY, value=VALUE), timeout=CALL_S)


@asynccontextmanager
async def _by_the_client(cluster: Cluster, _leader: Node) -> AsyncIterator[Put]:
    async with AsyncClient(cluster.endpoints) as client:
        yield lambda: client.put(KEY, VALUE, timeout=CALL_S)


OWN_CLIENT = "Python client"
CASES = {"etcd's API at a follower": _at_a_follower, OWN_CLIENT: _by_the_client}


def _measure(trial: Trial) -> Iterator[Figure]:
    with trial.store.cluster() as cluster:
        for case in trial.cases:
            if not (case == OWN_CLIENT and trial.store.etcd):
                yield from _failovers(cluster, case, trial)


def _failovers(cluster: Cluster, case: str, trial: Trial) -> Iterator[Figure]:
    settle_s = trial.sizes["settle_s"]
    for name, number, remaining, clean_up in (
        ("`kill -9`", signal.SIGKILL, trial.sizes["kills"], Node.exit_status),
        ("SIGSTOP", signal.SIGSTOP, trial.sizes["pauses"], Node.resume),
    ):
        while remaining:
            leader = cluster.start().leader()
            took_s = one_loop.run(_failover_s(cluster, case, leader, number, settle_s))
            clean_up(leader)
            if took_s is not None:
                remaining -= 1  # noqa: PLW2901
                yield Figure(f"{case}: failover after {name} of the leader, s", took_s)


async def _failover_s(
    cluster: Cluster, case: str, leader: Node, number: int, settle_s: float
) -> float | None:
    """Signal the leader under load. Return None if it had already lost its leadership."""
    writes: list[tuple[float, float]] = []

    async def write() -> None:
        sent = time.monotonic()
        with suppress(KvraftError, grpc.RpcError):
            await put()
            writes.append((sent, time.monotonic()))

    async def keep_writing() -> None:
        async with asyncio.TaskGroup() as calls:
            while True:
                calls.create_task(write())
                await asyncio.sleep(INTERVAL_S)

    async with CASES[case](cluster, leader) as put, asyncio.TaskGroup() as group:
        writer = group.create_task(keep_writing())
        await eventually(lambda: writes, what="a first write")
        await asyncio.sleep(settle_s)
        was_leader = await asyncio.to_thread(leader.is_leader)
        writes.clear()
        failed = time.monotonic()
        leader.send_signal(number)
        served = await eventually(lambda: [done for sent, done in writes if sent >= failed])
        writer.cancel()
    return min(served) - failed if was_leader else None


SIZES = {"kills": (4, 1), "pauses": (1, 1), "settle_s": (1.0, 0.1)}
PART = Part(_measure, SIZES, CASES)
