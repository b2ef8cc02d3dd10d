"""A program with many idle clients, each of which has its own connection.

Its arguments are the API, the endpoints, the role, the number of clients, and optionally the files
of `TLS_PARTS`. It prints a line when all clients wait, and then the time of each event. It runs on
the client of any release.
"""

import asyncio
import gc
import logging
import sys
import time
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

import grpc.aio

from kvraft.etcd import lease_pb2, lock_pb2, watch_pb2
from kvraft.etcd.lease_pb2_grpc import LeaseStub
from kvraft.etcd.lock_pb2_grpc import LockStub
from kvraft.etcd.watch_pb2_grpc import WatchStub
from kvraft_client import AsyncClient

KEY = b"fleet"
TTL_S = 3_600
"""Long enough that no lease is renewed during a measurement."""
PER_LOCK = 100
"""This many clients request the same lock. The first holds it, and the others wait."""
CONNECTING = 8
TLS_PARTS = ("ca", "cert", "key")
ETCD_OPTIONS = (
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.http2.max_pings_without_data", 0),
)
Ready = Callable[[], None]


async def _native(endpoints: str, role: str, number: int, ready: Ready, **tls: Any) -> None:
    kv = AsyncClient(endpoints, timeout=60, **tls)
    if role == "watchers":
        async with kv.watch(KEY) as watch:
            ready()
            async for _ in watch:
                print(time.monotonic(), flush=True)
    else:
        await kv.get(KEY)
        ready()
        async with kv.lock(f"fleet/{number // PER_LOCK}", ttl=TTL_S):
            await asyncio.Event().wait()


async def _etcd(endpoints: str, role: str, number: int, ready: Ready) -> None:
    channel = grpc.aio.insecure_channel(endpoints.partition(",")[0], ETCD_OPTIONS)
    if role == "watchers":
        watch = WatchStub(channel).Watch()
        await watch.write(watch_pb2.WatchRequest(create_request={"key": KEY}))
        await watch.read()
        ready()
    else:
        lease = await LeaseStub(channel).LeaseGrant(lease_pb2.LeaseGrantRequest(TTL=TTL_S))
        ready()
        request = lock_pb2.LockRequest(name=b"fleet/%d" % (number // PER_LOCK), lease=lease.ID)
        await LockStub(channel).Lock(request)
    await asyncio.Event().wait()


async def run_all(run: Callable[[int, Ready], Coroutine[None, None, None]], count: int) -> None:
    """Start the clients, a few at a time, and keep them running."""
    room = asyncio.Semaphore(CONNECTING)
    async with asyncio.TaskGroup() as clients:
        for number in range(count):
            await room.acquire()
            clients.create_task(run(number, room.release))
        for _ in range(CONNECTING):
            await room.acquire()
        print("ready", flush=True)


if __name__ == "__main__":
    gc.disable()  # A collection would stall all clients at once, unlike in a real fleet.
    logging.disable(logging.WARNING)
    files = dict(zip(TLS_PARTS, sys.argv[5:], strict=False))
    client = partial(_etcd if sys.argv[1] == "etcd" else partial(_native, **files), *sys.argv[2:4])
    asyncio.run(run_all(client, int(sys.argv[4])))
