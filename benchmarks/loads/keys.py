"""The keys with which parts fill a store."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable

VALUE = b"v" * 256
STRIDE = 7919
"""A prime step between key numbers, so that successive puts are spread over all keys."""
CALLERS = 128


def key(number: int) -> str:
    return f"bench/{number:08d}"


async def for_each[Item](items: Iterable[Item], call: Callable[[Item], Awaitable[object]]) -> None:
    """Make a call for each item, with many concurrent callers."""
    pending = iter(items)

    async def caller() -> None:
        for item in pending:
            await call(item)

    async with asyncio.TaskGroup() as group:
        for _ in range(CALLERS):
            group.create_task(caller())
