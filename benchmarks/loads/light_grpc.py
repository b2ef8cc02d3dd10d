"""A minimal gRPC connection, of which one process can open and replace thousands in a second.

It has the Python client's connection timeout and pings, and decodes no status of a failed call.
"""

import asyncio
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from typing import Any

from kvraft_client._config.connection import CHANNEL_OPTIONS
from kvraft_client._policy.links import SLOW_CONNECT_S
from kvraft_client._wire.rpc import Method
from tests.support.net import raw_http2 as h2

PING_AFTER_S = dict(CHANNEL_OPTIONS)["grpc.keepalive_time_ms"] / 1_000
PING_LIMIT_S = dict(CHANNEL_OPTIONS)["grpc.http2.ping_timeout_ms"] / 1_000
CONNECT_S = dict(CHANNEL_OPTIONS)["grpc.min_reconnect_backoff_ms"] / 1_000
FRAME_HEAD, MESSAGE_HEAD = 9, 5


class RefusedError(Exception):
    """The node has ended a call."""


class Call:
    def __init__(self, method: Method[Any, Any]) -> None:
        self._method, self._body = method, b""
        self.responses: asyncio.Queue[Any] = asyncio.Queue()

    def received(self, data: bytes) -> None:
        self._body += data
        while len(self._body) >= (end := MESSAGE_HEAD + int.from_bytes(self._body[1:MESSAGE_HEAD])):
            self.responses.put_nowait(
                self._method.response.FromString(self._body[MESSAGE_HEAD:end])
            )
            self._body = self._body[end:]

    async def read(self) -> Any:
        """Return the next response. Raises RefusedError or ConnectionError."""
        if isinstance(response := await self.responses.get(), Exception):
            raise response
        return response


class Connection(asyncio.Protocol):
    def __init__(self, address: str, tls: ssl.SSLContext | None, *, is_slow: bool) -> None:
        self.is_ready = self.is_closed = False
        self._loop = asyncio.get_running_loop()
        self._transport: Any = None
        self._unsent, self._unread = h2.opening(), b""
        self._calls: dict[int, Call] = {}
        self._streams = count(1, 2)
        self._timer = self._loop.call_later(SLOW_CONNECT_S if is_slow else CONNECT_S, self.close)
        self._dial = self._loop.create_task(self._connect(address, tls))

    async def _connect(self, address: str, tls: ssl.SSLContext | None) -> None:
        host, _, port = address.rpartition(":")
        try:
            await self._loop.create_connection(lambda: self, host, int(port), ssl=tls)
        except OSError:
            self.close()

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        transport.write(self._unsent)

    def connection_lost(self, _error: Exception | None) -> None:
        self.close()

    def close(self) -> None:
        self.is_ready, self.is_closed = False, True
        self._timer.cancel()
        self._dial.cancel()
        if self._transport is not None:
            self._transport.abort()
        while self._calls:
            self._calls.popitem()[1].responses.put_nowait(ConnectionError())

    def _send(self, frames: bytes) -> None:
        if self._transport is None:
            self._unsent += frames
        elif not self.is_closed:
            self._transport.write(frames)

    def _ping(self) -> None:
        self._send(h2.frame(h2.PING, payload=bytes(8)))
        self._timer = self._loop.call_later(PING_LIMIT_S, self.close)

    def data_received(self, data: bytes) -> None:
        self.is_ready = True
        self._timer.cancel()
        self._timer = self._loop.call_later(PING_AFTER_S, self._ping)
        data = self._unread + data
        while len(data) >= (end := FRAME_HEAD + int.from_bytes(data[:3])):
            self._take(data[3], data[4], int.from_bytes(data[5:FRAME_HEAD]), data[FRAME_HEAD:end])
            data = data[end:]
        self._unread = data

    def _take(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == h2.PING and not flags & h2.ACK:
            self._send(h2.frame(h2.PING, h2.ACK, payload=payload))
        elif kind == h2.DATA and stream in self._calls:
            self._calls[stream].received(payload)
        elif stream in self._calls and (kind == h2.RESET or flags & h2.END_STREAM):
            self._calls.pop(stream).responses.put_nowait(RefusedError())

    @contextmanager
    def call(self, method: Method[Any, Any], request: Any, **metadata: str) -> Iterator[Call]:
        """Send one request, and cancel the call at the end of the block."""
        stream = next(self._streams)
        self._calls[stream] = call = Call(method)
        self._send(h2.call(stream, method.path, request, **metadata))
        try:
            yield call
        finally:
            if self._calls.pop(stream, None):
                self._send(h2.reset(stream))
