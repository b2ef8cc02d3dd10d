"""A client knows one address for three real nodes, and the node that serves it fails."""

import asyncio
import inspect
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from functools import partial
from itertools import pairwise
from threading import Barrier

import pytest

from kvraft_client import AsyncClient, Client
from kvraft_client.testing import LocalCluster
from tests.harness.relay import Relay
from tests.harness.waiting import LIMIT_S, eventually

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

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


async def take_lock(kv, key):
    if isinstance(kv, AsyncClient):
        async with kv.lock(key, wait=LIMIT_S):
            return

    def wait():
        with kv.lock(key, wait=LIMIT_S):
            return

    await asyncio.to_thread(wait)


async def survive(kind, shared, direct, fail):
    """Write with the default timeout of 5 s, while holding a lock, waiting for one and watching."""
    key = kind.__name__

    async def is_queued():
        return (await other.describe_lock(key)).waiters

    async with AsyncExitStack() as stack:
        kv = await entered(stack, kind(shared.endpoint))
        other = await entered(stack, AsyncClient(direct, timeout=LIMIT_S))
        await call(kv.get, key, timeout=LIMIT_S)
        lock = await entered(stack, kv.lock(f"{key}/held"))
        watch = await entered(stack, kv.watch(key))
        async with other.lock(key):
            waiter = asyncio.create_task(take_lock(kv, key))
            await eventually(is_queued)
            await asyncio.to_thread(fail)
            times = [time.monotonic()]
            while times[-1] < times[0] + WRITING_S:
                assert (await call(kv.put, key, str(len(times)))).version == len(times)
                times.append(time.monotonic())
                await asyncio.sleep(0.05)
        await waiter
        await call(lock.check)
        for number in range(1, len(times)):
            assert (await call(watch.next, LIMIT_S)).entry == str(number)
    longest_s = max(later - earlier for earlier, later in pairwise(times))
    print(f"longest write: {longest_s:.2f} s; connections: {len(shared.dialed)}")  # noqa: T201
    assert len(shared.dialed) < 20


def both_clients_survive(failing, others, fail):
    """Run the two clients side by side, and fail their node once both are ready."""
    ready = Barrier(2, action=fail, timeout=LIMIT_S)

    def run(kind):
        # The first two new connections reach the failed node again.
        with Relay(failing) as shared:
            shared.offer(*[failing] * 3, *others)
            asyncio.run(survive(kind, shared, others, ready.wait))

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(run, (Client, AsyncClient)))


@pytest.mark.parametrize("cut_from", ["peers", "everything"])
@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.tier("release")
def test_a_client_leaves_a_cut_off_node(tmp_path, cut_from, role):
    with LocalCluster(tmp_path) as cluster:
        leader = cluster.leader()
        victim = leader if role == "leader" else min({*cluster.names} - {leader})
        others = [cluster.endpoint(name) for name in cluster.names if name != victim]
        cut = partial(cluster.partition, victim, clients=cut_from == "everything")
        both_clients_survive(cluster.endpoint(victim), others, cut)


@pytest.mark.tier("release")
def test_a_client_leaves_a_node_that_shuts_down(cluster):
    leader = cluster.leader()
    others = [each.endpoint for each in cluster if each is not leader]
    both_clients_survive(leader.endpoint, others, partial(leader.send_signal, signal.SIGTERM))
