"""Locks and tasks: cancellation by a loss, by others, while waiting, on release; owners."""

import asyncio
import threading
from contextvars import Context

import pytest

from kvraft_client import AlreadyHeld, AsyncClient, Client, Deadlock, LockLost, LockTimeout
from kvraft_client._policy.locks import Phase
from tests.harness.waiting import eventually
from tests.support.client.fake_node import NO_QUORUM


@pytest.mark.usefixtures("frequent_renewals")
def test_losing_the_lock_cancels_the_body_on_request(start):
    node = start()

    async def main():
        async with AsyncClient(node.endpoint) as kv:
            task = asyncio.current_task()
            with pytest.raises(LockLost, match="its lease has expired"):  # noqa: PT012 - the body is it
                async with kv.lock("a", ttl=60.0, cancel_on_loss=True) as lock:
                    await eventually(lambda: lock.phase is Phase.CONFIRMED)
                    node.store.end_leases()
                    await asyncio.sleep(20)
                    raise AssertionError("it must be cancelled before")
            assert task.cancelling() == 0
            await asyncio.sleep(0)  # nothing is pending

            async with kv.lock("a", ttl=60.0) as lock:  # not asked to
                node.store.end_leases()
                await lock.lost.wait()
                await asyncio.sleep(0)

    asyncio.run(main())


def test_a_body_may_finish_while_it_is_cancelled_for_a_loss(store):

    async def main():
        async with AsyncClient(store.endpoints) as kv:
            with pytest.raises(LockLost):
                async with kv.lock("a", cancel_on_loss=True) as lock:
                    lock.stale()  # and no await before the end
            await asyncio.sleep(0)
            with pytest.raises(ValueError, match="its own"):  # noqa: PT012
                async with kv.lock("a", cancel_on_loss=True) as lock:
                    lock.stale()
                    raise ValueError("its own")
            await asyncio.sleep(0)
            assert asyncio.current_task().cancelling() == 0

    asyncio.run(main())


def test_a_cancelled_task_releases_its_lock(start):
    node = start()

    async def body(kv, entered, **options):
        async with kv.lock("a", **options):
            entered.set()
            await asyncio.sleep(20)

    async def main():
        async with AsyncClient(node.endpoint) as kv:
            for options in ({}, {"cancel_on_loss": True}):
                entered = asyncio.Event()
                task = asyncio.create_task(body(kv, entered, **options))
                await entered.wait()
                task.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await task
                assert node.store.lock_requests == []

    asyncio.run(main())


@pytest.mark.usefixtures("patient")
def test_a_release_survives_cancellation(start):
    node = start()
    begun = threading.Event()
    go_on = threading.Event()

    def slow(request, context):
        begun.set()
        go_on.wait(10)
        NO_QUORUM(request, context)  # it has to be asked for again

    async def body(kv):
        async with kv.lock("a"):
            pass

    async def main():
        async with AsyncClient(node.endpoint) as kv:
            node.script["Release"] = [slow]
            task = asyncio.create_task(body(kv))
            await asyncio.to_thread(begun.wait, 10)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert len(node.store.lock_requests) == 1
            go_on.set()
            await eventually(lambda: not node.store.lock_requests)

    asyncio.run(main())


def test_a_cancelled_waiter_leaves_the_queue(start):
    node = start()

    async def main():
        async with AsyncClient(node.endpoint) as kv:
            async with kv.lock("a"):
                node.releases_abandoned = False  # only the client can end the request
                task = asyncio.create_task(kv.lock("a").acquire())
                await eventually(lambda: len(node.store.lock_requests) == 2)
                task.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await task
                await eventually(lambda: len(node.store.lock_requests) == 1)
            assert node.store.leases == {}

    asyncio.run(main())


def test_async_locks_wait_and_time_out(start):
    node = start()

    async def main():
        async with AsyncClient(node.endpoint) as kv:
            order = []

            async def wait(number):
                async with kv.lock("a") as lock:
                    order.append((number, lock.token))

            async with kv.lock("a") as held:
                with pytest.raises(LockTimeout):
                    await kv.lock("a", wait=0.2, owner="x").acquire()
                assert await kv.try_lock("a", owner="x") is None
                tasks = []
                for number in range(3):
                    tasks.append(asyncio.create_task(wait(number)))
                    await eventually(lambda n=number: len(node.store.lock_requests) == n + 2)
                await held.check()
            await asyncio.gather(*tasks)
            assert order == [(0, 2), (1, 3), (2, 4)]
            assert [each.name async for each in kv.list_locks()] == []

    asyncio.run(main())


# -- owners


def test_each_task_is_an_owner_of_its_own(start):
    node = start()

    async def main():
        async with AsyncClient(node.endpoint) as kv:

            async def take(name):
                async with kv.lock(name):
                    pass

            async def take_two():
                await take("c")
                await take("d")

            async with kv.lock("a"), kv.lock("b"):
                await asyncio.gather(take_two(), take("e"))
            async with kv.lock("f", owner="mine"), kv.lock("g", owner=b""):
                pass

    asyncio.run(main())
    owners = {each.names[0]: each.owner for each in node.named("Acquire")}
    assert owners[b"a"] == owners[b"b"]
    assert owners[b"c"] == owners[b"d"]
    assert len({owners[b"a"], owners[b"c"], owners[b"e"]}) == 3
    assert (owners[b"f"], owners[b"g"]) == (b"mine", b"")
    assert all(len(each) <= 64 for each in owners.values())


def test_each_thread_is_an_owner_of_its_own(start):
    node = start()
    with Client(node.endpoint) as kv:

        def take(name):
            with kv.lock(name):
                pass

        thread = threading.Thread(target=take, args=("a",), name="x" * 80 + "\n\u00e9")
        thread.start()
        thread.join()
        take("b")
        take("c")
    owners = {each.names[0]: each.owner for each in node.named("Acquire")}
    assert owners[b"b"] == owners[b"c"] != owners[b"a"]
    assert len(owners[b"a"]) <= 64


def test_the_sync_client_does_not_wait_for_another_task_of_its_loop(store):
    """The wait would block the loop on which the holder runs, so the client raises instead."""

    async def main(kv):
        async def take():
            with kv.lock("a"):
                await asyncio.sleep(0)

        return await asyncio.gather(take(), take(), return_exceptions=True)

    with Client(store.endpoints) as kv:
        # In a context of its own, because this thread's tells who it is once it has taken a lock.
        first, second = Context().run(asyncio.run, main(kv))
        with kv.lock("a"):
            third, _ = asyncio.run(main(kv))
    assert (first, type(second), type(third)) == (None, Deadlock, AlreadyHeld)
    assert all("use AsyncClient in coroutines" in str(each) for each in (second, third))
