"""Lets a workload's client make its key calls with the synchronous `Client`."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, cast

from kvraft_chaos.cluster.access import Access
from kvraft_chaos.workloads.perform import Performer
from kvraft_chaos.workloads.script import Answer, Call
from kvraft_client import AsyncClient, Client

SYNCHRONOUS = frozenset({"get", "put", "cas", "delete", "update", "txn"})
"""The operations that the synchronous client performs. Locks and leases stay on the event loop,
because `pause-client` must also stop their keepalives.
"""


class _InThread:
    """Makes the methods of a `Client` awaitable."""

    def __init__(self, client: Client) -> None:
        self._client = client

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        return partial(asyncio.to_thread, getattr(self._client, name))


@asynccontextmanager
async def both_clients(
    access: Access, endpoints: Sequence[str], _number: int
) -> AsyncIterator[tuple[AsyncClient, Client]]:
    """Yield an asyncio client and a synchronous client, and close both afterwards."""
    synchronous = await asyncio.to_thread(access.client, endpoints)
    try:
        async with access.async_client(endpoints) as asynchronous:
            yield asynchronous, synchronous
    finally:
        await asyncio.to_thread(synchronous.close)


class SynchronousPerformer(Performer):
    """Performs key calls with the synchronous client, and other calls with the asyncio client."""

    def __init__(self, clients: tuple[AsyncClient, Client]) -> None:
        asynchronous, synchronous = clients
        super().__init__(asynchronous)
        self._synchronous = Performer(cast("AsyncClient", _InThread(synchronous)))

    async def perform(self, call: Call) -> Answer:
        if call.f in SYNCHRONOUS:
            return await self._synchronous.perform(call)
        return await super().perform(call)
