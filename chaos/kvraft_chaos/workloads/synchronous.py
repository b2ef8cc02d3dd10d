"""Lets a workload's client make its key calls with the synchronous `Client`."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, cast

from kvraft_chaos.cluster.access import Access
from kvraft_chaos.cluster.responders import Responders
from kvraft_chaos.workloads.perform import Performer
from kvraft_chaos.workloads.script import Answer, Call
from kvraft_client import AsyncClient, Client, Conflict, KvraftError

SYNCHRONOUS = frozenset({"get", "put", "cas", "delete", "update", "txn"})
"""The operations that the synchronous client performs. Locks and leases stay on the event loop,
because `pause-client` must also stop their keepalives.
"""


class _InThread:
    """Makes the methods of a `Client` awaitable, and reports the node that answers each call."""

    def __init__(self, client: Client, responders: Responders | None) -> None:
        self._client, self._responders = client, responders

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        return partial(self._call, getattr(self._client, name))

    async def _call(self, method: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        try:
            result = await asyncio.to_thread(method, *arguments, **options)
        except Conflict:  # The client raises this error after a successful call.
            self._note(self._client._caller.served_by)
            raise
        except KvraftError as error:
            if error.reason is not None:  # Only a node's own response has a reason.
                self._note(error.endpoint)
            raise
        self._note(self._client._caller.served_by)
        return result

    def _note(self, endpoint: str | None) -> None:
        if endpoint and self._responders is not None:
            self._responders.note(endpoint)


@asynccontextmanager
async def both_clients(
    access: Access, endpoints: Sequence[str], _number: int
) -> AsyncIterator[tuple[AsyncClient, _InThread]]:
    """Yield an asyncio client and a synchronous client, and close both afterwards."""
    synchronous = await asyncio.to_thread(access.client, endpoints)
    try:
        async with access.async_client(endpoints) as asynchronous:
            yield asynchronous, _InThread(synchronous, access.responders)
    finally:
        await asyncio.to_thread(synchronous.close)


class SynchronousPerformer(Performer):
    """Performs key calls with the synchronous client, and other calls with the asyncio client."""

    def __init__(self, clients: tuple[AsyncClient, _InThread]) -> None:
        asynchronous, synchronous = clients
        super().__init__(asynchronous)
        self._synchronous = Performer(cast("AsyncClient", synchronous))

    async def perform(self, call: Call) -> Answer:
        if call.f in SYNCHRONOUS:
            return await self._synchronous.perform(call)
        return await super().perform(call)
