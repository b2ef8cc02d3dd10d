"""Calls of a node's services without a network, for the simulator and for a store in memory."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from inspect import isawaitable
from typing import Any, NamedTuple, Never

import grpc

Metadata = Sequence[tuple[str, str | bytes]]


class CallEnded(Exception):  # noqa: N818 - as the service ends a call, or its caller
    """The status with which a call ended, if that is not OK."""

    def __init__(self, code: grpc.StatusCode, details: str, trailer: Metadata = ()) -> None:
        super().__init__(details)
        self.code, self.details, self.trailer = code, details, trailer


class _Details(NamedTuple):
    """The argument of a generic handler."""

    method: str


class Handlers:
    """Takes the place of gRPC's server where services are registered."""

    def __init__(self) -> None:
        self._handlers: list[grpc.GenericRpcHandler] = []

    def add_generic_rpc_handlers(self, handlers: Iterable[grpc.GenericRpcHandler]) -> None:
        """Add the methods of a service."""
        self._handlers += handlers

    def add_registered_method_handlers(self, service: str, handlers: object) -> None:
        """Do nothing: `add_generic_rpc_handlers` gets the same methods."""

    def find(self, path: str) -> Any:
        """Return the handler of a method."""
        details: Any = _Details(path)
        found = (each.service(details) for each in self._handlers)
        return next(each for each in found if each is not None)


class DirectCall:
    """The node's end of a call: its handler, and the context that gRPC would pass to it."""

    def __init__(
        self,
        handler: Any,
        answer: Callable[[bytes], object],
        *,
        timeout_s: float | None = None,
        metadata: Metadata = (),
        open_with: Callable[[Metadata], object] = lambda _: None,
    ) -> None:
        """Prepare it, on the node's loop. `answer` gets each message for the client, `open_with`
        the initial metadata, if the service sends some.
        """
        self._handler, self._answer, self._open_with = handler, answer, open_with
        self._metadata = metadata
        self._loop = asyncio.get_running_loop()
        self._until = None if timeout_s is None else self._loop.time() + timeout_s
        self._came: deque[bytes | None] = deque()
        self._news: asyncio.Future[None] | None = None

    def came(self, data: bytes | None) -> None:
        """Handle a message from the client; None: there are no more."""
        self._came.append(data)
        news, self._news = self._news, None
        if news is not None and not news.done():
            news.set_result(None)

    async def run(self) -> CallEnded | None:
        """Serve the call; return how it ended, None: well."""
        try:
            await self._serve()
        except CallEnded as end:
            return end
        except asyncio.CancelledError:
            return CallEnded(grpc.StatusCode.CANCELLED, "the call was cancelled")
        return None

    async def _serve(self) -> None:
        handler, asked = self._handler, self._requests()
        if not handler.request_streaming:
            (request,) = [each async for each in asked]
            if not handler.response_streaming:
                await self.write(await handler.unary_unary(request, self))
                return
            served = handler.unary_stream(request, self)
        else:
            served = handler.stream_stream(asked, self)
        if isawaitable(served):
            await served
            return
        async for response in served:
            await self.write(response)

    async def _requests(self) -> AsyncIterator[Any]:
        while True:
            while not self._came:
                self._news = self._loop.create_future()
                await self._news
            data = self._came.popleft()
            if data is None:
                return
            yield self._handler.request_deserializer(data)

    # -- The interface of gRPC's context

    async def write(self, response: Any) -> None:
        """Send a message to the client."""
        encode = self._handler.response_serializer
        self._answer(response if encode is None else encode(response))

    def invocation_metadata(self) -> Metadata:
        """Return the metadata that the client sent."""
        return self._metadata

    async def send_initial_metadata(self, metadata: Metadata) -> None:
        """Send metadata before the first message."""
        self._open_with(metadata)

    def time_remaining(self) -> float | None:
        """Return the seconds until the client's deadline."""
        return None if self._until is None else max(0.0, self._until - self._loop.time())

    async def abort(
        self, code: grpc.StatusCode, details: str = "", trailing_metadata: Metadata = ()
    ) -> Never:
        """End the call with an error."""
        raise CallEnded(code, details, trailing_metadata)
