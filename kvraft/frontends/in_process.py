"""The in-process frontend, which the in-memory store and the simulator use instead of gRPC."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, NamedTuple

import grpc

from kvraft.api.common.errors import CallError
from kvraft.api.services import Services
from kvraft.frontends.metadata import CLUSTER_KEY, Metadata, context_of, status_for
from kvraft.scheduling.scheduler import UNKNOWN_ORIGIN, Origin


class CallEnded(NamedTuple):
    """The status of a failed call, as a gRPC client expects it."""

    code: grpc.StatusCode
    details: str
    trailer: Metadata = ()


class InProcessCall:
    """The server side of one in-process call."""

    def __init__(
        self,
        services: Services,
        path: str,
        answer: Callable[[bytes], object],
        *,
        timeout_s: float | None = None,
        metadata: Metadata = (),
        open_with: Callable[[Metadata], object] = lambda _: None,
    ) -> None:
        """Prepare a call of the method at `path`. Must be called on the node's event loop.

        `answer` receives each response. If it returns an awaitable, the handler waits for that, as
        it does for a client that is not reading. `open_with` receives any initial metadata.
        """
        api = services.etcd if services.etcd and path in services.etcd.methods else services
        self._services, self._method = services, api.methods[path]
        self._answer, self._open_with, self._metadata = answer, open_with, metadata
        self._loop = asyncio.get_running_loop()
        self._until = None if timeout_s is None else self._loop.time() + timeout_s
        self._inbox: deque[bytes | None] = deque()
        self._news: asyncio.Future[None] | None = None

    def on_request(self, data: bytes | None) -> None:
        """Queue a message from the client. None marks the end of the client's stream."""
        self._inbox.append(data)
        news, self._news = self._news, None
        if news is not None and not news.done():
            news.set_result(None)

    async def run(self, origin: Origin = UNKNOWN_ORIGIN) -> CallEnded | None:
        """Serve the call, with the scheduling priority of the client `origin`. Return the call's
        status if it failed.
        """
        try:
            await self._services.gateway.scheduler.pace(self._serve(), origin)
        except CallError as error:
            status = status_for(self._services, self._method, error)
            return CallEnded(grpc.StatusCode[status.code.name], status.message, status.trailer)
        except asyncio.CancelledError:
            return CallEnded(grpc.StatusCode.CANCELLED, "the call was cancelled")
        return None

    async def _serve(self) -> None:
        method, request = self._method, self._requests()
        if not method.streams_requests:
            (request,) = [each async for each in request]
        timeout = None if self._until is None else self._until - self._loop.time()
        context = context_of(self._services, method, "in-process", self._metadata, timeout)
        if not method.streams_responses:
            await self._send(await method.handler(request, context))
            return
        if context.cluster is not None:
            self._open_with(((CLUSTER_KEY, context.cluster),))
        await method.handler(request, context, self._send)

    async def _requests(self) -> AsyncIterator[Any]:
        while True:
            while not self._inbox:
                self._news = self._loop.create_future()
                await self._news
            data = self._inbox.popleft()
            if data is None:
                return
            yield self._method.decode(data)

    async def _send(self, response: Any) -> None:
        if isinstance(room := self._answer(self._method.encode(response)), Awaitable):
            await room
