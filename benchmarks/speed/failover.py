"""Measures failover: the time from a leader failure until a write sent after it is acknowledged.

One case instead measures how long idle clients wait for a call, a lock and a watch event.
"""

import asyncio
import random
import signal
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial

import grpc.aio

from benchmarks import one_loop
from benchmarks.loads.bystanders import WATCHED, Waits, etcd_clients, python_clients
from benchmarks.loads.keys import VALUE
from benchmarks.loads.programs import started
from benchmarks.part import Figure, Part, Trial
from kvraft.etcd.kv_pb2 import PutRequest
from kvraft.etcd.kv_pb2_grpc import KVStub
from kvraft_chaos.cluster.observer import CHANNEL_OPTIONS
from kvraft_client import AsyncClient, Client, KvraftError
from tests.harness.cluster import Cluster, Node
from tests.harness.waiting import LIMIT_S, eventually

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
AT_A_FOLLOWER = "etcd's API at a follower"
CASES = {AT_A_FOLLOWER: _at_a_follower, OWN_CLIENT: _by_the_client}
IDLE = "idle clients"
SYNC_CLIENT = "1 sync client"


def _measure(trial: Trial) -> Iterator[Figure]:
    with trial.store.cluster() as cluster:
        for case in trial.cases:
            if case == IDLE:
                yield from _idle_failovers(cluster, trial)
            elif not (case in (OWN_CLIENT, SYNC_CLIENT) and trial.store.etcd):
                yield from _failovers(cluster, case, trial)


def _failovers(cluster: Cluster, case: str, trial: Trial) -> Iterator[Figure]:
    settle_s = trial.sizes["settle_s"]
    for name, number, remaining, clean_up in (
        ("`kill -9`", signal.SIGKILL, trial.sizes["kills"], Node.exit_status),
        ("SIGSTOP", signal.SIGSTOP, trial.sizes["pauses"], Node.resume),
    ):
        while remaining:
            leader = cluster.start().leader()
            if case == SYNC_CLIENT:
                took_s = _sync_failover_s(cluster, leader, number, settle_s)
            else:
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


def _sync_failover_s(cluster: Cluster, leader: Node, number: int, settle_s: float) -> float | None:
    """Like `_failover_s`, for the release's own `Client`, which makes one write at a time."""
    command = [sys.executable, "-m", "benchmarks.loads.steady_writer", cluster.endpoints]
    with started(cluster, command) as writer:
        writer.receive()
        time.sleep(settle_s)
        was_leader, failed = leader.is_leader(), time.monotonic()
        leader.send_signal(number)
        while (write := writer.receive())[0] < failed:
            pass
    return write[1] - failed if was_leader else None


def _idle_failovers(cluster: Cluster, trial: Trial) -> Iterator[Figure]:
    """The delay depends on the time until a client's next heartbeat, so each failure of a round
    falls into a different part of the heartbeat interval.
    """
    remaining = pauses = trial.sizes["idle_pauses"]
    while remaining:
        leader = cluster.start().leader()
        settle_s = trial.sizes["settle_s"] * (1 + (remaining - random.random()) / pauses)
        took_s = one_loop.run(_idle_failover_s(cluster, leader, settle_s))
        remaining -= bool(took_s)
        for name, seconds in took_s.items():
            yield Figure(f"{IDLE}, {name} after SIGSTOP of the leader, s", seconds)


async def _idle_failover_s(cluster: Cluster, leader: Node, settle_s: float) -> dict[str, float]:
    """Stop the leader, and return each client's delay. Return nothing if it no longer led."""

    async def timed(wait: Callable[[], Awaitable[object]]) -> float:
        await wait()
        return time.monotonic() - failed

    follower = next(node for node in cluster if node is not leader)
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        channel = await enter(grpc.aio.insecure_channel(follower.endpoint, CHANNEL_OPTIONS))
        put = partial(KVStub(channel).Put, PutRequest(key=WATCHED), timeout=CALL_S)
        at_follower: Waits = {"call": partial(_until_success, put)}
        groups = {AT_A_FOLLOWER: at_follower | await enter(etcd_clients(channel, _until_success))}
        for kind in () if cluster.is_etcd else (AsyncClient, Client):
            groups[f"`{kind.__name__}`"] = await enter(python_clients(kind, cluster.endpoints))
        waits = {f"{by}: {it}": wait for by, group in groups.items() for it, wait in group.items()}
        await asyncio.sleep(settle_s)
        was_leader = await asyncio.to_thread(leader.is_leader)
        failed = time.monotonic()
        leader.send_signal(signal.SIGSTOP)
        try:
            took_s = await asyncio.gather(*map(timed, waits.values()))
        finally:
            leader.resume()
    return dict(zip(waits, took_s, strict=True)) if was_leader else {}


async def _until_success(call: Put) -> None:
    """Start a call every `INTERVAL_S`, until one has succeeded."""
    succeeded = asyncio.Event()

    async def attempt() -> None:
        with suppress(grpc.RpcError):
            await call()
            succeeded.set()

    attempts = []
    async with asyncio.timeout(LIMIT_S):
        while not succeeded.is_set():
            attempts.append(asyncio.ensure_future(attempt()))
            with suppress(TimeoutError):
                await asyncio.wait_for(succeeded.wait(), INTERVAL_S)
    for each in attempts:
        each.cancel()


SIZES = {"kills": (4, 1), "pauses": (1, 1), "idle_pauses": (5, 1), "settle_s": (1.0, 0.1)}
PART = Part(_measure, SIZES, [*CASES, SYNC_CLIENT, IDLE])
