"""Base class for simulated gRPC calls of the asyncio client."""

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import AsyncIterator, Callable, Generator
from typing import Any

import grpc.aio

Codec = Callable[[Any], Any]


class AioCall(ABC):
    """Implements the methods of `grpc.aio.Call` that `AsyncClient` uses, on the client's event
    loop.
    """

    def __init__(self, loop: Any, encode: Codec, decode: Codec) -> None:
        self._loop, self.encode, self._decode = loop, encode, decode
        self._inbox: deque[Any] = deque()
        self._news: asyncio.Future[None] | None = None
        self._end: BaseException | None = None
        self.is_over = False

    @abstractmethod
    def send(self, message: Any) -> None:
        """Send a request message, or close the request stream if `message` is None."""

    @abstractmethod
    def cancel(self) -> bool:
        """Cancel the call from the client's side."""

    def done(self) -> bool:
        return self.is_over

    def add_done_callback(self, callback: Callable[[Any], None]) -> None:
        """Ignore the callback. The client registers it only because a failed write in grpcio can
        overwrite the call's status, which cannot happen in a simulated call.
        """
        del callback

    def on_response(self, data: Any) -> None:
        """Queue a response message from the node for `read`."""
        if not self.is_over:
            self._inbox.append(data)
            self._wake()

    def ended(self, why: BaseException | None) -> None:
        """Finish the call with the error `why`, or successfully if `why` is None."""
        self.is_over, self._end = True, why
        self._wake()

    def _wake(self) -> None:
        news, self._news = self._news, None
        if news is not None and not news.done():
            news.set_result(None)

    async def write(self, message: Any) -> None:
        if self.is_over:
            raise asyncio.InvalidStateError("the call is over")
        self.send(message)

    async def done_writing(self) -> None:
        """Tell the node that there are no more messages."""
        self.send(None)

    async def read(self) -> Any:
        """Return the next message, or EOF."""
        while not self._inbox:
            if self._end is not None:
                raise self._end
            if self.is_over:
                return grpc.aio.EOF
            self._news = self._loop.create_future()
            try:
                await self._news
            except asyncio.CancelledError:
                self.cancel()
                raise
        return self._decode(self._inbox.popleft())

    async def __aiter__(self) -> AsyncIterator[Any]:
        while (message := await self.read()) is not grpc.aio.EOF:
            yield message

    def __await__(self) -> Generator[Any, None, Any]:
        return self._only().__await__()

    async def _only(self) -> Any:
        message = await self.read()
        await self.read()  # reading past the last message raises the call's error, if any
        return message
