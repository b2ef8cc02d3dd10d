"""A watch misses no change that follows the call of `kv.watch`."""

import asyncio

import pytest

from kvraft_client import AsyncClient, Client, InvalidRequest, Unavailable
from tests.harness.waiting import eventually, until


@pytest.mark.parametrize("options", [{"key": "k"}, {"prefix": ""}, {"key": "k", "current": True}])
def test_a_watch_has_started_when_the_call_returns(kv, options):
    watch = kv.watch(**options)
    kv.put("k", "v")
    kv.delete("k")

    with watch:
        assert [watch.next(timeout=10).type for _ in range(2)] == ["put", "delete"]


def test_a_watch_that_is_never_read_frees_its_stream(start):
    node = start()
    with Client(node.endpoint) as kv:
        watch = kv.watch("k")
        assert node.watchers
        del watch
        until(lambda: not node.watchers)


def test_a_watch_that_could_not_start_is_read_only_in_a_block(store):
    with Client(store.endpoints, timeout=0.05) as kv:
        with store.unreachable():
            watch = kv.watch("k")
        with pytest.raises(Unavailable, match="could not start"):
            watch.next(timeout=0)
        with watch:
            kv.put("k", "v", timeout=10)
            assert watch.next(timeout=10).entry == "v"


def run(store, function):
    async def main():
        async with AsyncClient(store.endpoints) as kv, asyncio.timeout(20):
            await function(kv)

    asyncio.run(main())


def test_a_task_learns_that_its_watch_would_start_too_late(store):
    async def read_late(kv):
        late, current = kv.watch("k"), kv.watch("k", current=True)
        resumed = kv.watch("k", start_revision=1)
        await kv.put("k", "v")
        for read in late.next, late.__anext__:
            with pytest.raises(InvalidRequest, match="async with"):
                await read()
        assert [(await anext(each)).entry.value for each in (current, resumed)] == [b"v", b"v"]

    run(store, read_late)


def test_a_task_iterates_over_a_new_watch_without_a_block(store):
    async def read_at_once(kv):
        async def write():
            await eventually(lambda: watch.revision is not None)
            await kv.put("k", "v")

        await kv.put("k", "before")
        watch = kv.watch("k")
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(write())
            async for event in watch:
                assert event.entry == "v"
                break

    run(store, read_at_once)
