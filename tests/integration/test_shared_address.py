"""A client knows one address for three real nodes, and the node that serves it fails."""

import asyncio
import inspect
import signal
import time
from contextlib import AsyncExitStack
from itertools import pairwise

import pytest
from machines import LIMIT_S, Machines
from shared_address import SharedAddress

from kvraft_client import AsyncClient, Client
from kvraft_client.testing import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]
WRITING_S = 11.0
"""Longer than the default TTL of a lock."""


async def call(function, *arguments, **options):
    """Call a method of either client."""
    if inspect.iscoroutinefunction(function):
        return await function(*arguments, **options)
    return await asyncio.to_thread(function, *arguments, **options)


async def entered(stack, manager):
    if hasattr(manager, "__aenter__"):
        return await stack.enter_async_context(manager)
    return stack.enter_context(manager)


async def wait_for_lock(kv):
    if isinstance(kv, AsyncClient):
        async with kv.lock("queued", wait=LIMIT_S):
            return

    def wait():
        with kv.lock("queued", wait=LIMIT_S):
            return

    await asyncio.to_thread(wait)


async def survive(kind, shared, direct, fail):
    """Write with the default timeout of 5 s, while holding a lock, waiting for one and watching."""
    async with AsyncExitStack() as stack:
        kv = await entered(stack, kind(shared.endpoint))
        other = await entered(stack, AsyncClient(direct, timeout=LIMIT_S))
        await call(kv.get, "k", timeout=LIMIT_S)
        lock = await entered(stack, kv.lock("held"))
        watch = await entered(stack, kv.watch("k"))
        async with other.lock("queued"):
            waiter = asyncio.create_task(wait_for_lock(kv))
            while not (await other.describe_lock("queued")).waiters:
                await asyncio.sleep(0.05)
            await asyncio.to_thread(fail)
            times = [time.monotonic()]
            while times[-1] < times[0] + WRITING_S:
                assert (await call(kv.put, "k", str(len(times)))).version == len(times)
                times.append(time.monotonic())
                await asyncio.sleep(0.05)
        await waiter
        await call(lock.check)
        for number in range(1, len(times)):
            assert (await call(watch.next, LIMIT_S)).entry == str(number)
    longest_s = max(later - earlier for earlier, later in pairwise(times))
    print(f"longest write: {longest_s:.2f} s; connections: {len(shared.dialed)}")  # noqa: T201
    assert len(shared.dialed) < 20


@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize("cut_from", ["peers", "everything"])
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_client_leaves_a_cut_off_node(tmp_path, kind, cut_from, role):
    with LocalCluster(tmp_path) as cluster:
        leader = cluster.leader()
        victim = leader if role == "leader" else min({*cluster.names} - {leader})
        others = [cluster.endpoint(name) for name in cluster.names if name != victim]
        # The first two new connections reach the failed node again.
        with SharedAddress([*[cluster.endpoint(victim)] * 3, *others]) as shared:

            def cut():
                cluster.partition(victim, clients=cut_from == "everything")

            asyncio.run(survive(kind, shared, others, cut))


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_client_leaves_a_node_that_shuts_down(tmp_path, kind):
    machines = Machines(tmp_path, "n1 n2 n3")
    try:
        machines.begin()
        with Client([each.endpoint for each in machines.values()], timeout=LIMIT_S) as kv:
            kv.transfer_leadership("n1")
        others = [each.endpoint for each in machines.of("n2 n3")]
        with SharedAddress([*[machines["n1"].endpoint] * 3, *others]) as shared:

            def stop():
                machines["n1"].process.send_signal(signal.SIGTERM)

            asyncio.run(survive(kind, shared, others, stop))
    finally:
        machines.end()
