"""After `AsyncClient.close()` has returned, no task of the client is running."""

import asyncio

import pytest

from kvraft_client import AsyncClient
from tests.harness.waiting import eventually


def others():
    return {each.get_coro().__qualname__ for each in asyncio.all_tasks() - {asyncio.current_task()}}


@pytest.mark.parametrize("options", [{}, {"user": "ops", "password": "a long password"}])
def test_close_ends_the_probe_or_login_of_a_cancelled_call(black_hole, options):
    async def main():
        async with AsyncClient(black_hole, **options) as kv:
            call = asyncio.create_task(kv.get("k"))
            await eventually(lambda: "SharedAttempts._send" in others())
            call.cancel()
            await asyncio.wait({call})
        assert others() == set()

    asyncio.run(main())


@pytest.mark.parametrize(
    "create",
    [
        lambda kv: kv.watch("k"),
        lambda kv: kv.announce("k", "up", ttl=60),
    ],
    ids=["watch", "announcement"],
)
@pytest.mark.parametrize("calls", [0, 5])
def test_close_ends_the_tasks_of_open_blocks(start, create, calls):
    node = start()

    async def main():
        async with AsyncClient(node.endpoint) as kv:
            block = create(kv)
            await block.__aenter__()
            for _ in range(calls):
                await kv.get("other")
        assert others() == set()

    asyncio.run(main())
