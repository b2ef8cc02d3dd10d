"""Idle clients that meet a failover: a caller, a lock's holder and waiter, and a watcher.

Each function connects its clients, and yields its `Waits`. The benchmark starts these right after
it has stopped the leader, and writes `WATCHED` as soon as the cluster accepts a write.
"""

import asyncio
import inspect
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Any

import grpc.aio

from kvraft.etcd import lease_pb2, lock_pb2, watch_pb2
from kvraft.etcd.lease_pb2_grpc import LeaseStub
from kvraft.etcd.lock_pb2_grpc import LockStub
from kvraft.etcd.watch_pb2_grpc import WatchStub
from kvraft_client import AsyncClient, Client
from tests.harness.waiting import LIMIT_S

WATCHED = b"watched"
LOCK_TTL_S = 60
"""Long enough that no renewal tells a waiter about the failover."""
QUEUE_S = 0.2
"""Time for a lock request to join its queue."""

Waits = dict[str, Callable[[], Awaitable[object]]]
Repeat = Callable[[Callable[[], Awaitable[object]]], Awaitable[object]]


async def _called(function: Callable[..., Any], *arguments: object) -> Any:
    """Call a method of either client."""
    if inspect.iscoroutinefunction(function):
        return await function(*arguments)
    return await asyncio.to_thread(function, *arguments)


@asynccontextmanager
async def python_clients(kind: type[AsyncClient | Client], endpoints: str) -> AsyncIterator[Waits]:
    """Give each role a client of its own, so that none learns of the failover from another."""
    async with AsyncExitStack() as stack:
        caller, holder, waiter, watcher = clients = [kind(endpoints) for _ in range(4)]
        for each in clients:
            stack.push_async_callback(_called, each.close)
        name = secrets.token_hex(8)
        held = holder.lock(name, ttl=LOCK_TTL_S, owner="holder")
        wanted = waiter.lock(name, ttl=LOCK_TTL_S, owner="waiter", wait=LIMIT_S)
        watch: Any = watcher.watch(WATCHED)
        stack.callback(watch.close)
        await _called(watch.__aenter__ if kind is AsyncClient else watch.__enter__)
        await _called(caller.put, name, "")
        await _called(held.acquire)
        granted = asyncio.ensure_future(_called(wanted.acquire))
        stack.push_async_callback(_called, wanted.release)
        await asyncio.sleep(QUEUE_S)
        yield {
            "call": partial(_called, caller.put, name, ""),
            "lock handover": lambda: asyncio.gather(_called(held.release), granted),
            "watch event": partial(_called, watch.next, LIMIT_S),
        }


@asynccontextmanager
async def etcd_clients(channel: grpc.aio.Channel, repeat: Repeat) -> AsyncIterator[Waits]:
    """Use etcd's API at a follower. `repeat` starts a call again and again, until one succeeds."""
    leases, locks, name = LeaseStub(channel), LockStub(channel), secrets.token_hex(8).encode()
    grant = lease_pb2.LeaseGrantRequest(TTL=LOCK_TTL_S)
    first, second = [(await leases.LeaseGrant(grant)).ID for _ in range(2)]
    held = await locks.Lock(lock_pb2.LockRequest(name=name, lease=first))
    granted = locks.Lock(lock_pb2.LockRequest(name=name, lease=second), timeout=LIMIT_S)
    watch = WatchStub(channel).Watch(timeout=LIMIT_S)
    await watch.write(watch_pb2.WatchRequest(create_request={"key": WATCHED}))
    await watch.read()
    await asyncio.sleep(QUEUE_S)

    async def hand_over() -> None:
        unlock = partial(locks.Unlock, lock_pb2.UnlockRequest(key=held.key), timeout=LIMIT_S)
        await asyncio.gather(repeat(unlock), granted)

    try:
        yield {"lock handover": hand_over, "watch event": watch.read}
    finally:
        watch.cancel()
