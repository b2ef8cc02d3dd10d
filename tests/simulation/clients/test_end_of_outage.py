"""Cleanup shares one deadline in an outage, and a lock that was left behind is only taken."""

import asyncio
import gc
from contextlib import AsyncExitStack

import pytest

from kvraft_client import AlreadyHeld, AsyncClient, LockTimeout
from kvraft_client.recipes import AsyncPartitions
from tests.support.client.simulated_cluster import shipped_cluster

pytestmark = pytest.mark.tier("slow")

TIMEOUT_S = 1.0


@pytest.fixture
def cluster():
    with shipped_cluster() as cluster:
        yield cluster


def disconnect(cluster):
    for link in cluster.world.front.links.values():
        link.cut = True


async def partitions(kv, stack):
    member = await stack.enter_async_context(AsyncPartitions(kv, "p", 4, member="m", ttl=60))
    assert len(await member.rebalance()) == 4


async def blocks(kv, stack):
    for name in "ab":
        await stack.enter_async_context(kv.lock(name, ttl=60))
        await stack.enter_async_context(kv.announce(f"up/{name}", "", ttl=60))
        await stack.enter_async_context(kv.election(f"leader/{name}", candidate="me", ttl=60))
        await kv.put(name, "", lease=await stack.enter_async_context(kv.lease(ttl=60)))


@pytest.mark.parametrize("enter", [partitions, blocks])
def test_many_blocks_end_within_one_timeout_and_are_cleaned_up_later(cluster, enter):
    process, kv = cluster.connect(timeout=TIMEOUT_S)
    stack = AsyncExitStack()

    async def left_over():
        return [each async for each in kv.list("")] + [each async for each in kv.list_locks()]

    cluster.result(process.begin(lambda: enter(kv, stack)))
    disconnect(cluster)
    cluster.result(process.begin(stack.aclose), limit=TIMEOUT_S + 0.1)
    cluster.world.front.heal()
    cluster.world.run(1.0)
    assert cluster.result(process.begin(left_over)) == []


def test_a_revocation_that_the_shared_deadline_cuts_short_continues_in_the_background(cluster):
    process, kv = cluster.connect(timeout=2.0)
    stack = AsyncExitStack()

    async def main():
        await kv.put("k", "", lease=await stack.enter_async_context(kv.lease(ttl=60)))
        await stack.enter_async_context(kv.lease(ttl=1.9))  # Its revocation ends with its TTL.
        disconnect(cluster)
        await stack.aclose()

    cluster.result(process.begin(main))
    cluster.world.front.heal()
    cluster.world.run(2.0)
    assert cluster.result(process.begin(lambda: kv.get("k"))) is None


def test_cleanup_gets_its_whole_timeout_again_after_a_response(cluster):
    process, kv = cluster.connect(timeout=TIMEOUT_S)
    first, second = (cluster.result(process.begin(kv.lock(it).acquire)) for it in "ab")
    disconnect(cluster)
    cluster.result(process.begin(first.release))
    cluster.world.front.heal()
    cluster.result(process.begin(lambda: kv.get("k")))
    cluster.result(process.begin(second.release))
    assert cluster.result(process.begin(lambda: kv.describe_lock("b"))) is None


async def left_behind(cluster, process, **options):
    """Let the running task leave a lock of 3 s in the store, and return a new client."""
    async with process.client(AsyncClient, timeout=0.2) as kv, kv.lock("a", ttl=3, **options):
        cluster.world.crash(*cluster.world.nodes)
    cluster.world.restart(*cluster.world.nodes)
    return process.client(AsyncClient)


def test_the_default_owner_waits_for_a_lock_that_it_has_left_behind(cluster):
    process, _ = cluster.connect()

    async def main():
        kv = await left_behind(cluster, process)
        assert await kv.try_lock("a") is None
        begun = cluster.world.now
        with pytest.raises(LockTimeout):
            await kv.lock("a", wait=0.5).acquire()
        assert cluster.world.now - begun == pytest.approx(0.6, abs=0.2)
        async with kv.lock("a", wait=10):
            with pytest.raises(AlreadyHeld):
                await process.client(AsyncClient).try_lock("a")

    cluster.result(process.begin(main))


def test_a_wait_for_a_leftover_slows_down_to_one_request_a_second(cluster):
    process, _ = cluster.connect()

    async def main():
        async with process.client(AsyncClient) as closed:
            await closed.lock("a", ttl=8).acquire()
        kv = process.client(AsyncClient)
        async with kv.lock("a", wait=10):
            assert kv.metrics().calls <= 11

    cluster.result(process.begin(main))


@pytest.mark.parametrize("releases", [False, True], ids=["kept", "released too late"])
def test_a_lock_on_a_lease_that_the_process_still_renews_is_no_leftover(cluster, releases):
    process, kv = cluster.connect(kind=AsyncClient)

    async def leave_lock(lease):
        async with process.client(AsyncClient) as closed:
            lock = await closed.lock("a", lease=lease).acquire()
        if releases:
            await lock.release()

    async def main():
        async with kv.lease(ttl=2) as lease:
            await leave_lock(lease)
            await asyncio.sleep(1.5)
            gc.collect()
            for options in ({"lease": lease}, {}):
                with pytest.raises(AlreadyHeld):
                    await kv.lock("a", **options).acquire()
            await lease.abandon()
            assert lease.lost.is_set()
            await kv.lock("a").acquire()

    cluster.result(process.begin(main))


def test_a_released_lock_on_another_clients_lease_is_not_reentry(cluster):
    process, kv = cluster.connect(kind=AsyncClient)

    async def main():
        async with kv.lease(ttl=60) as lease, process.client(AsyncClient) as closed:
            async with closed.lock("a", lease=lease):
                pass
            await closed.lock("a", ttl=1).acquire()
            await closed.close()
            await kv.lock("a").acquire()

    cluster.result(process.begin(main))


def test_an_explicit_owner_is_refused(cluster):
    process, _ = cluster.connect()

    async def main():
        kv = await left_behind(cluster, process, owner="me")
        with pytest.raises(AlreadyHeld):
            await kv.lock("a", wait=10, owner="me").acquire()

    cluster.result(process.begin(main))


def test_a_request_that_awaits_the_lock_for_the_owner_counts_as_reentry(cluster, monkeypatch):
    """A signal handler has the owner ID of the thread that it interrupts."""
    holder, held = cluster.connect()
    cluster.result(holder.begin(held.lock("a").acquire))
    monkeypatch.setattr("kvraft_client._backends.aio.owner", lambda: b"one thread")
    process, _ = cluster.connect()

    async def main():
        waiting = asyncio.ensure_future(process.client(AsyncClient).lock("a").acquire())
        await asyncio.sleep(0.3)
        with pytest.raises(AlreadyHeld):
            await process.client(AsyncClient).try_lock("a")
        waiting.cancel()

    cluster.result(process.begin(main))
