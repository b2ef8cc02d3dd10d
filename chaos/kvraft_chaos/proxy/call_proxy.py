"""A gRPC proxy in front of one node that drops responses and duplicates requests.

A TCP-level proxy cannot duplicate a request, but service meshes and other middleboxes that retry
can. This proxy forwards the messages of any service unchanged. When it drops a response, the client
gets UNAVAILABLE without error details, as it would after a broken connection.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from random import Random
from types import TracebackType
from typing import Any, Self

import grpc.aio

HOST = "127.0.0.1"
NOT_OFFERED = frozenset({"Pipeline"})
"""The gRPC methods that the proxy reports as unimplemented. Without the `Pipeline` stream, clients
send each operation as a separate call, which the proxy can disrupt individually.
"""
STREAMING = frozenset({"Acquire", "KeepAlive", "Snapshot", "Watch"})
"""Streaming methods, which the proxy forwards without faults."""


@dataclass(frozen=True, slots=True)
class CallFaults:
    """The probability of each fault for a call. The two faults are drawn independently."""

    lost_replies: float = 0.0
    repeated_requests: float = 0.0


class CallProxy(grpc.GenericRpcHandler):
    """A proxy for one node, listening on its own port."""

    def __init__(self, upstream: str, faults: CallFaults, seed: int | str) -> None:
        self._upstream = upstream
        self._faults = faults
        self._random = Random(seed)
        self.endpoint = ""
        self.lost = 0
        """Number of responses that were dropped."""
        self.repeated = 0
        """Number of requests that were sent to the node twice."""

    async def __aenter__(self) -> Self:
        self._channel = grpc.aio.insecure_channel(self._upstream)
        self._server = grpc.aio.server()
        self._server.add_generic_rpc_handlers((self,))
        self.endpoint = f"{HOST}:{self._server.add_insecure_port(f'{HOST}:0')}"
        await self._server.start()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._server.stop(None)
        await self._channel.close()

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> Any:
        """Return a handler that forwards the requested gRPC method, or None to reject the
        method.
        """
        method = handler_call_details.method
        name = method.rpartition("/")[2]
        if name in NOT_OFFERED:
            return None
        if name in STREAMING:
            return grpc.stream_stream_rpc_method_handler(self._streaming(method))
        return grpc.unary_unary_rpc_method_handler(self._passing(method))

    def _passing(self, method: str) -> Callable[[bytes, Any], Awaitable[bytes]]:
        call: Any = self._channel.unary_unary(method)

        async def forward(request: bytes, context: Any) -> bytes:
            options = _options_of(context)
            copies = [call(request, **options)]
            if self._random.random() < self._faults.repeated_requests:
                self.repeated += 1
                copies.append(call(request, **options))
            first, *_ = await asyncio.gather(*copies, return_exceptions=True)
            if self._random.random() < self._faults.lost_replies:
                self.lost += 1
                await context.abort(grpc.StatusCode.UNAVAILABLE, "connection reset by peer")
            if isinstance(first, grpc.aio.AioRpcError):
                await _pass_on(first, context)
            if isinstance(first, BaseException):
                raise first
            return bytes(first)

        return forward

    def _streaming(
        self, method: str
    ) -> Callable[[AsyncIterator[bytes], Any], AsyncIterator[bytes]]:
        call: Any = self._channel.stream_stream(method)

        async def forward(requests: AsyncIterator[bytes], context: Any) -> AsyncIterator[bytes]:
            stream = call(requests, **_options_of(context))
            try:
                async for response in stream:
                    yield response
            except grpc.aio.AioRpcError as error:
                await _pass_on(error, context)
            finally:
                stream.cancel()

        return forward


def _options_of(context: Any) -> dict[str, Any]:
    """Return the timeout and authorization header of a client's call, to use when forwarding it."""
    token = [each for each in context.invocation_metadata() if each[0] == "authorization"]
    return {"timeout": context.time_remaining(), "metadata": tuple(map(tuple, token))}


async def _pass_on(error: grpc.aio.AioRpcError, context: Any) -> None:
    """Abort the client's call with the error that the node returned."""
    context.set_trailing_metadata(tuple(error.trailing_metadata()))
    await context.abort(error.code(), error.details())
