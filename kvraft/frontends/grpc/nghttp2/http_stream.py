"""Serves a request that is not gRPC, by passing it to the protocol of the HTTP/1.1 connections.

With TLS, browsers and curl offer h2 just as gRPC proxies do, so they arrive on HTTP/2 connections.
Each request is a connection of its own to the HTTP frontend, and so meets the same routes, checks
and limits.
"""

import asyncio
from typing import Any, Final

import h11

from kvraft.api.common.errors import Status
from kvraft.frontends.grpc.nghttp2.engine import Headers
from kvraft.frontends.grpc.nghttp2.stream import QUEUED_BYTES, Link, Stream
from kvraft.scheduling.scheduler import Job, Priority, Scheduler

_NOT_FORWARDED: Final = (b"host", b"te")
_OF_CONNECTION: Final = (b"connection", b"transfer-encoding")


class HttpStream(Stream):
    """An HTTP/2 stream that carries a plain HTTP request and its response. Unlike a gRPC stream, it
    has no `call`.
    """

    __slots__ = (
        "_input",
        "_is_chunked",
        "_is_full",
        "_job",
        "_protocol",
        "_response",
        "is_reading",
    )

    def __init__(self, link: Link, stream_id: int) -> None:
        super().__init__(link, stream_id)
        self._job: Job | None = None
        self._input = bytearray()
        self._is_chunked = self._is_full = False
        self._response = h11.Connection(h11.CLIENT)
        """Parses the protocol's response."""
        self.is_reading = True

    def start(
        self,
        headers: Headers,
        protocol: asyncio.Protocol,
        socket: asyncio.BaseTransport,
        scheduler: Scheduler,
        *,
        has_body: bool,
    ) -> None:
        """Connect a new protocol of the HTTP frontend, and pass the request's head to it."""
        if self.has_ended:
            return
        priority = Priority.STRANGER if self.is_over_share() else Priority.LIGHT
        self._protocol, self._job = protocol, Job(scheduler, priority, self._notify)
        protocol.connection_made(_Transport(self, socket))
        fields = dict(headers)
        method = b"HEAD" if fields[b":method"] == b"HEAD" else b"GET"  # which decides about a body
        self._response.send(h11.Request(method=method, target="/", headers=[("host", "")]))
        lines = [
            b"%b %b HTTP/1.1" % (fields[b":method"], fields.get(b":path", b"")),
            b"host: " + (fields.get(b":authority") or fields[b"host"]),
            *(
                b"%b: %b" % it
                for it in headers
                if it[0][:1] != b":" and it[0] not in _NOT_FORWARDED
            ),
        ]
        if has_body and b"content-length" not in fields:  # the library checks a given length
            self._is_chunked = True
            lines.append(b"transfer-encoding: chunked")
        self._queue(b"\r\n".join(lines) + b"\r\n\r\n")

    # -- The request

    def receive(self, data: bytes) -> None:
        super().receive(data)
        if data:
            self._queue(b"%x\r\n%b\r\n" % (len(data), data) if self._is_chunked else data)

    def receive_end(self) -> None:
        super().receive_end()
        if self._is_chunked:
            self._queue(b"0\r\n\r\n")

    def _queue(self, data: bytes) -> None:
        if not self.has_ended:
            self._input += data
            self.retain(len(data))
            if self.reservation is not None:
                self.reservation.add(len(data))
            self.pause()
            self.wake()

    def wake(self) -> None:
        """Notify the HTTP protocol soon, but not now: the protocol may evict streams, which must
        not happen while input is being parsed.
        """
        if self._job is not None:
            self._job.wake()

    def _notify(self) -> bool:
        if self._job is not None and self.has_ended:
            self._job = None
            self._input.clear()
            self._protocol.connection_lost(None)
        elif self._is_full and self.unsent < QUEUED_BYTES and not self.has_ended:
            self._is_full = False
            self._protocol.resume_writing()
        if self._input and self.is_reading and not self.has_ended:
            data, self._input = bytes(self._input), bytearray()
            self.retain(-len(data))
            self.resume()
            self._protocol.data_received(data)
        return False

    # -- The response

    def send(self, data: bytes) -> None:
        """Send a part of the protocol's response."""
        link = self._link
        self._response.receive_data(data)
        while not self.has_ended and isinstance(event := self._response.next_event(), h11.Event):
            if isinstance(event, h11.Response):
                self._send_head(event)
            elif isinstance(event, h11.InformationalResponse):
                link.engine.send_interim(self.id, event.status_code)
            elif isinstance(event, h11.Data):
                link.engine.send_data(self.id, bytes(event.data))
                link.written.append(self)
                self.update_unsent()
            else:
                self.end()
        link.flush_soon()
        if self.unsent >= QUEUED_BYTES and not (self._is_full or self.has_ended):
            self._is_full = True
            self._protocol.pause_writing()

    def _send_head(self, head: h11.Response) -> None:
        fields = [each for each in head.headers if each[0] not in _OF_CONNECTION]
        self.has_headers = True
        self._link.engine.send_headers(self.id, [(b":status", b"%d" % head.status_code), *fields])
        if (b"connection", b"close") in head.headers:  # the client should try another node
            self._link.leave()

    def update_unsent(self) -> None:
        super().update_unsent()
        if self._is_full and self.unsent < QUEUED_BYTES:
            self.wake()

    def end(self, status: Status | None = None) -> None:
        """Complete the response. A failure resets the stream, as it closes an HTTP/1.1 socket."""
        if self.has_ended:
            return
        if status is not None:
            self.reset(f"its HTTP request ends with {status.code.name}")
            return
        self._link.engine.end_stream(self.id)
        if not self.is_request_complete:
            self._link.reset_after_status(self)
        self._link.flush_soon()
        self._stop_call()

    def _stop_call(self) -> None:
        super()._stop_call()
        self.wake()


class _Transport(asyncio.Transport):
    """A stream as the HTTP frontend's protocol sees it."""

    def __init__(self, stream: HttpStream, socket: asyncio.BaseTransport) -> None:
        super().__init__()
        self._stream, self._socket = stream, socket

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return the connection's transport information, except the socket. Hiding the socket keeps
        one request from deciding whether the whole connection counts as authenticated.
        """
        return default if name == "socket" else self._socket.get_extra_info(name, default)

    def is_reading(self) -> bool:
        return self._stream.is_reading

    def pause_reading(self) -> None:
        self._stream.is_reading = False

    def resume_reading(self) -> None:
        self._stream.is_reading = True
        self._stream.wake()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._stream.send(bytes(data))

    def get_write_buffer_size(self) -> int:
        return self._stream.unsent

    def is_closing(self) -> bool:
        return self._stream.has_ended

    def abort(self) -> None:
        if not self._stream.has_ended:
            self._stream.reset("its HTTP request has stalled, or the node cannot complete it")

    close = abort  # a complete response has already ended the stream
