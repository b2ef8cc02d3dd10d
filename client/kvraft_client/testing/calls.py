"""In-process replacements for gRPC channels and calls, which connect clients to a MemoryStore.

The store runs on its own thread. These classes implement only the gRPC methods that the clients
use.
"""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from queue import SimpleQueue
from typing import Any, Protocol, Self

import grpc
import grpc.aio

from kvraft_client._wire.pipeline import CallFailed
from kvraft_client.testing.aio_call import AioCall, Codec


class Served(Protocol):
    """The server side of a call."""

    def on_request(self, data: bytes | None) -> None:
        """Handle a request message. None means that the client has closed the request stream."""

    async def run(self) -> Any:
        """Serve the call. Return its error status, or None on success."""


class Store(Protocol):
    """The interface through which calls use a MemoryStore."""

    is_cut: bool
    """Whether the store is simulating an outage."""
    _lines: set[Line]
    """The calls in progress."""

    def _soon(self, function: Callable[[], object]) -> None:
        """Schedule a function on the store's thread."""

    def _serve(self, path: str, answer: Callable[[bytes], object], **more: Any) -> Served:
        """Create the server side of a call. Must be called on the store's thread."""


class Line:
    """Carries the messages of one call between a client and the store's thread."""

    def __init__(
        self,
        channel: Channel,
        path: str,
        *,
        on_response: Callable[[bytes], object],
        opened: Callable[[Any], object],
        ended: Callable[[BaseException | None], object],
    ) -> None:
        """Set the call's callbacks, which run on the store's thread.

        `on_response` receives each response message, and `opened` receives the initial metadata.
        `ended` receives the call's error, or None on success.
        """
        self.channel, self._store, self._path = channel, channel.store, path
        self._on_response, self._opened, self._on_end = on_response, opened, ended
        self._served: Served | None = None
        self._task: asyncio.Task[Any] | None = None
        self._is_over = False

    def begin(self, timeout_s: float | None, metadata: Any) -> bool:
        """Start the call, and return whether the store is reachable. If it is not, no messages may
        be sent on this call.
        """
        if self.channel.is_closed:
            raise ValueError("the channel is closed")  # same error as a real gRPC channel
        if self._store.is_cut:
            self._is_over = True
            self._on_end(CallFailed(grpc.StatusCode.UNAVAILABLE, "Connection refused", sent=False))
            return False
        self._store._soon(lambda: self._serve(timeout_s, metadata or ()))
        return True

    def send(self, data: bytes | None) -> None:
        """Send a request message, or close the request stream if the argument is None."""
        self._store._soon(lambda: None if self._served is None else self._served.on_request(data))

    def stop(self, why: BaseException) -> None:
        """Abort the call from the client's side with the given error."""
        self._store._soon(lambda: self.end(why))

    def _serve(self, timeout_s: float | None, metadata: Any) -> None:
        if self._is_over:
            return
        self._served = served = self._store._serve(
            self._path,
            self._on_response,
            timeout_s=timeout_s,
            metadata=metadata,
            open_with=self._opened,
        )
        self._store._lines.add(self)
        self._task = asyncio.create_task(served.run())
        self._task.add_done_callback(self._done)
        if timeout_s is not None:
            late = CallFailed(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")
            asyncio.get_running_loop().call_later(max(0.0, timeout_s), self.end, late)

    def _done(self, task: asyncio.Task[Any]) -> None:
        end = None if task.cancelled() else task.result()
        self.end(None if end is None else CallFailed(end.code, end.details, end.trailer))

    def end(self, why: BaseException | None) -> None:
        """Finish the call with an error, or successfully if there is none. Runs on the store's
        thread.
        """
        if not self._is_over:
            self._is_over = True
            self._store._lines.discard(self)
            if self._task is not None:
                self._task.cancel()
            self._on_end(why)


class Channel:
    """One client's connection to a MemoryStore."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.is_closed = False

    def end_calls(self, why: BaseException) -> None:
        """Close the channel, and fail all its open calls with the given error."""
        self.is_closed = True

        def end() -> None:
            for each in [line for line in self.store._lines if line.channel is self]:
                each.end(why)

        self.store._soon(end)


def _send_all(send: Callable[[Any], None], request: Any) -> None:
    for each in request if hasattr(request, "__next__") else (request,):
        send(each)
    send(None)


# -- For `Client`


class ThreadCall:
    """A call of the synchronous client, whose reads block the calling thread."""

    def __init__(self, channel: Channel, path: str, encode: Codec, decode: Codec) -> None:
        self._encode, self._decode = encode, decode
        self._inbox: SimpleQueue[Any] = SimpleQueue()
        self._metadata: Future[Any] = Future()
        self.line = Line(
            channel,
            path,
            on_response=self._inbox.put,
            opened=self._metadata.set_result,
            ended=self._ended,
        )

    def _ended(self, why: BaseException | None) -> None:
        if not self._metadata.done():
            self._metadata.set_result(())
        self._inbox.put(StopIteration() if why is None else why)

    def send(self, message: Any) -> None:
        """Send a request message, or close the request stream if the argument is None."""
        self.line.send(None if message is None else self._encode(message))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        received = self._inbox.get()
        if isinstance(received, BaseException):
            self._inbox.put(received)  # requeue the error, so that later reads raise it too
            raise received
        return self._decode(received)

    def result(self) -> Any:
        """Return the response of a unary call."""
        return next(self)

    def initial_metadata(self) -> Any:
        """Wait for the call's initial metadata, and return it."""
        return self._metadata.result()

    def cancel(self) -> None:
        """Cancel the call."""
        self.line.stop(CallFailed(grpc.StatusCode.CANCELLED, "the call was cancelled"))


class _Begin:
    """Starts calls of one RPC method, like a gRPC multi-callable."""

    def __init__(self, make: Callable[[], ThreadCall]) -> None:
        self._make = make

    def __call__(
        self, request: Any, timeout: float | None = None, metadata: Any = None
    ) -> ThreadCall:
        call = self._make()
        if call.line.begin(timeout, metadata):
            if isinstance(request, Iterator):  # the iterator may block, so consume it on a thread
                arguments = call.send, request
                threading.Thread(target=_send_all, args=arguments, daemon=True).start()
            else:
                _send_all(call.send, request)
        return call

    future = __call__


class ThreadChannel(Channel):
    """A simulated gRPC channel that connects the synchronous client to an in-memory store."""

    def unary_unary(self, path: str, encode: Codec, decode: Codec) -> _Begin:
        """Return a callable that starts calls of the RPC method `path`."""
        return _Begin(lambda: ThreadCall(self, path, encode, decode))

    unary_stream = stream_stream = unary_unary

    def close(self) -> None:
        """Close the channel and cancel its calls."""
        self.end_calls(CallFailed(grpc.StatusCode.CANCELLED, "the channel was closed"))


# -- For `AsyncClient`


class TaskCall(AioCall):
    """A call of the asyncio client."""

    def __init__(self, channel: Channel, path: str, encode: Codec, decode: Codec) -> None:
        """Create the call. The constructor must run on the client's event loop."""
        loop = asyncio.get_running_loop()
        super().__init__(loop, encode, decode)
        self._metadata: asyncio.Future[Any] = loop.create_future()

        def here(function: Callable[[Any], object]) -> Callable[[Any], None]:
            def call(argument: Any) -> None:
                with suppress(RuntimeError):  # the client's event loop is closed
                    loop.call_soon_threadsafe(function, argument)

            return call

        self.line = Line(
            channel,
            path,
            on_response=here(self.on_response),
            opened=here(self._opened),
            ended=here(self.ended),
        )

    def _opened(self, metadata: Any) -> None:
        if not self._metadata.done():
            self._metadata.set_result(metadata)

    def ended(self, why: BaseException | None) -> None:
        """Finish the call with the given error, or successfully if the error is None."""
        self._opened(())
        super().ended(why)

    async def initial_metadata(self) -> Any:
        """Wait for the call's initial metadata, and return it."""
        return await self._metadata

    def send(self, message: Any) -> None:
        """Send a request message, or close the request stream if the argument is None."""
        self.line.send(None if message is None else self.encode(message))

    def cancel(self) -> bool:
        """Cancel the call."""
        self.line.stop(asyncio.CancelledError())
        return not self.is_over


class TaskChannel(Channel):
    """A simulated gRPC channel that connects the asyncio client to an in-memory store."""

    def unary_unary(self, path: str, encode: Codec, decode: Codec) -> Callable[..., TaskCall]:
        """Return a function that starts calls of a method."""

        def begin(
            request: Any = None, timeout: float | None = None, metadata: Any = None
        ) -> TaskCall:
            call = TaskCall(self, path, encode, decode)
            if call.line.begin(timeout, metadata) and request is not None:
                _send_all(call.send, request)
            return call

        return begin

    unary_stream = stream_stream = unary_unary

    def get_state(self) -> grpc.ChannelConnectivity:
        """Return READY, or TRANSIENT_FAILURE while the store is simulating an outage."""
        state = grpc.ChannelConnectivity
        return state.TRANSIENT_FAILURE if self.store.is_cut else state.READY

    async def close(self) -> None:
        """Close the channel and cancel its calls."""
        self.end_calls(asyncio.CancelledError())
