"""HTTP/1.1 on asyncio: h11 reads and writes the messages, and a task answers each request.

A connection serves one request at a time, and begins the next one when the client has read the
answer. What arrives meanwhile waits, in bounded memory. If the client goes away, the task is
cancelled, which stops waiting but no command that was submitted.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from email.utils import formatdate
from functools import cache
from http import HTTPStatus
from typing import NamedTuple, cast

import h11

logger = logging.getLogger("kvraft")

Headers = Sequence[tuple[str, str]]
NO_LINE = "no request line received"
"""What h11 says of an empty line before a request."""


@dataclass(frozen=True, slots=True)
class HttpLimits:
    """Sizes and times of HTTP connections."""

    head_bytes: int = 64 << 10
    """Largest request line and headers together: a key of 2 KiB needs 6 KiB, and proxies add
    cookies."""
    body_bytes: int = 3 << 19
    """Largest body (1.5 MiB): the largest value, or a value in base64 in JSON."""
    head_s: float = 5.0
    """Time for the headers, from their first byte or a new connection on."""
    body_s: float = 30.0
    """Time for the body."""
    idle_s: float = 650.0
    """Time that a connection may wait for its next request. A load balancer that uses it for longer
    would send one into a closed connection; Google's do for 600 s."""
    stall_s: float = 30.0
    """Time after which a client that does not read its answer is disconnected."""
    gone_s: float = 1.0
    """Time for the answer after the client has closed its side, as `nc` does."""
    connections: int = 1 << 14
    """Most connections; one more is closed at once."""


class Response(NamedTuple):
    """A whole answer."""

    status: int
    headers: Headers = ()
    body: bytes = b""


class ClientGoneError(ConnectionError):
    """The client has closed the connection, or does not read."""


@dataclass(slots=True)
class Request:
    """One request; a long answer is written through `begin` and `write`."""

    method: str
    target: str
    """Path and query as they were sent: percent-encoded ASCII."""
    headers: Mapping[str, str]
    """By name in lower case; repeated ones are joined by a comma."""
    body: bytes
    connection: "Connection" = field(repr=False)
    is_begun: bool = False
    """Whether the head of the answer is sent."""

    @property
    def path(self) -> str:
        """The target without its query."""
        return self.target.partition("?")[0]

    def begin(self, status: int, headers: Headers) -> None:
        """Send the head of an answer of unknown length."""
        self.is_begun = True
        lines = [*headers, ("Date", formatdate(usegmt=True))]
        head = h11.Response(status_code=status, headers=lines, reason=_phrase(status))
        self.connection.send(head)

    async def write(self, data: bytes) -> None:
        """Send a part of it; ClientGoneError if the client does not read."""
        self.connection.send(h11.Data(data=data))
        await self.connection.drain()


Answer = Callable[[Request], Awaitable[Response | None]]
"""Returns the whole answer, or None if it was written through the request."""
Refusal = Callable[[int, str], Response]
"""Returns the answer to what is no request, from a status and the reason."""


class Connection(asyncio.Protocol):
    """One client's connection."""

    def __init__(
        self, answer: Answer, refusal: Refusal, others: set["Connection"], limits: HttpLimits
    ) -> None:
        """`others`: all open connections, this one included while it is open."""
        self._answer = answer
        self._refusal = refusal
        self._others = others
        self._limits = limits
        self._http = self._new_http()
        self._head: h11.Request | None = None
        self._body = bytearray()
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._room = asyncio.Event()
        self._room.set()
        self._is_idle = False
        self._is_last = False
        """Whether the connection ends with the answer under way."""
        self._is_refused = False
        """Whether nothing is read any more."""

    # -- called by the loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Begin to read, if there is room for another connection."""
        self._transport = cast("asyncio.Transport", transport)
        self.peer = "{}:{}".format(*transport.get_extra_info("peername") or ("", ""))
        self._is_secure = transport.get_extra_info("sslcontext") is not None
        if len(self._others) >= self._limits.connections:
            self._transport.abort()
            return
        self._others.add(self)
        self._end_after(self._limits.head_s)

    def connection_lost(self, exc: Exception | None) -> None:
        """Stop the task that answers nobody now."""
        del exc
        self._others.discard(self)
        self._end_after(None)
        self._room.set()
        if self._task is not None:
            self._task.cancel()

    def eof_received(self) -> bool:
        """Leave an answer under way a moment: some clients close their side first."""
        self._http.receive_data(b"")
        if self._is_refused:
            return False
        if self._task is None:
            self._read()
        elif self._http.our_state in (h11.SEND_RESPONSE, h11.SEND_BODY):
            self._end_after(self._limits.gone_s)
        return not self._is_secure  # TLS closes both sides at once

    def data_received(self, data: bytes) -> None:
        """Read on, or keep what arrives during a request for later."""
        if self._is_refused:
            return
        self._http.receive_data(data)
        if self._task is not None:
            self._transport.pause_reading()
            return
        if self._is_idle:
            self._is_idle = False
            self._end_after(self._limits.head_s)
        self._read()

    def pause_writing(self) -> None:
        """Make writers wait: the client reads slowly."""
        self._room.clear()

    def resume_writing(self) -> None:
        """Let them go on."""
        self._room.set()

    def finish(self) -> "asyncio.Task[None] | None":
        """Close the connection, after the answer under way if there is one; return its task."""
        self._is_last = True
        if self._task is None:
            self._close()
        return self._task

    def retire(self) -> None:
        """Close the connection soon, also if its answer has no end."""
        if self.finish() is not None:
            self._end_after(self._limits.stall_s)

    def abort(self) -> None:
        """Drop the connection."""
        self._transport.abort()

    # -- reading

    def _read(self) -> None:
        """Take what has arrived, up to the end of a request."""
        while True:
            try:
                event = self._http.next_event()
            except h11.RemoteProtocolError as error:
                self._go_on_behind(error)
                return
            match event:
                case h11.Request():
                    self._head = event
                    self._end_after(self._limits.body_s)
                    if not self._takes(_declared(event)):
                        return
                    if self._http.they_are_waiting_for_100_continue:
                        self.send(h11.InformationalResponse(status_code=100, headers=[]))
                case h11.Data():
                    self._body += event.data
                    if not self._takes(len(self._body)):
                        return
                case h11.EndOfMessage():
                    self._begin()
                    return
                case h11.ConnectionClosed():
                    self._close()
                    return
                case _:  # more must arrive
                    self._transport.resume_reading()
                    return

    def _go_on_behind(self, error: h11.RemoteProtocolError) -> None:
        """Skip empty lines before a request (RFC 9112, 2.2), as of `echo`; refuse all else."""
        if str(error) != NO_LINE:
            self._refuse(error.error_status_hint, str(error))
            return
        rest, is_over = self._http.trailing_data
        self._http = self._new_http()
        if rest := rest.lstrip(b"\r\n"):
            self._http.receive_data(rest)
        if is_over:
            self._http.receive_data(b"")
        self._read()

    def _new_http(self) -> h11.Connection:
        return h11.Connection(h11.SERVER, max_incomplete_event_size=self._limits.head_bytes)

    def _takes(self, body_bytes: int) -> bool:
        """Return whether a body may be so long; else refuse the request."""
        limit = self._limits.body_bytes
        if body_bytes > limit:
            self._refuse(413, f"the body may have {limit} bytes, got {body_bytes} or more")
        return body_bytes <= limit

    def _begin(self) -> None:
        head, body = self._head, bytes(self._body)
        assert head is not None, "a request begins with its head"
        self._head, self._body = None, bytearray()
        self._end_after(None)
        headers: dict[str, str] = {}
        for raw, value in head.headers:
            name, text = raw.decode("ascii"), value.decode("latin-1")
            headers[name] = f"{headers[name]}, {text}" if name in headers else text
        method, target = head.method.decode("ascii"), head.target.decode("ascii")
        if target.lower().startswith(("http://", "https://")):  # as to a proxy
            headers["host"], _, path = target.partition("://")[2].partition("/")
            target = f"/{path}"
        request = Request(method, target, headers, body, self)
        self._task = asyncio.create_task(self._respond(request))

    def _refuse(self, status: int, why: str) -> None:
        """Answer what is no request, and close: nobody knows where the next one begins."""
        if self._http.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            self._is_last = True
            self._write_whole(self._refusal(status, why))
        # Closing while the client still sends would take the answer from it.
        self._is_refused = True
        self._end_after(self._limits.gone_s)

    def _end_after(self, seconds: float | None) -> None:
        """Drop the connection after so many seconds, unless this is called again."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if seconds is not None:
            self._timer = asyncio.get_running_loop().call_later(seconds, self._transport.abort)

    # -- writing

    def send(self, event: h11.Event) -> None:
        """Send a part of an answer."""
        data = self._http.send(event)
        if data:
            self._transport.write(data)

    async def drain(self) -> None:
        """Wait until the client has read enough; ClientGoneError if it does not."""
        while not self._room.is_set():
            unread = self._transport.get_write_buffer_size()
            try:
                async with asyncio.timeout(self._limits.stall_s):
                    await self._room.wait()
            except TimeoutError:
                if self._transport.get_write_buffer_size() >= unread:
                    raise ClientGoneError from None

    async def _respond(self, request: Request) -> None:
        try:
            response = await self._answer(request)
            if response is None:
                self.send(h11.EndOfMessage())
            else:
                self._write_whole(response, with_body=request.method != "HEAD")
            self._end_after(None)
            await self.drain()
        except ClientGoneError:
            self._transport.abort()
        except Exception:  # one client's, not the node's
            logger.exception("HTTP: an answer failed")
            self._transport.abort()
        else:
            self._go_on()

    def _write_whole(self, response: Response, *, with_body: bool = True) -> None:
        """Send an answer in one piece."""
        status, headers, body = response
        lines = [*headers, ("Date", formatdate(usegmt=True))]
        if status not in (204, 304):  # which have no body, nor the length of one
            lines.append(("Content-Length", str(len(body))))
        if self._is_last:
            lines.append(("Connection", "close"))
        head = h11.Response(status_code=status, headers=lines, reason=_phrase(status))
        parts = [self._http.send(head)]
        if body and with_body:
            parts.append(self._http.send(h11.Data(data=body)))
        parts.append(self._http.send(h11.EndOfMessage()))
        self._transport.write(b"".join(part for part in parts if part))

    def _go_on(self) -> None:
        """Wait for the next request, or close."""
        self._task = None
        is_over = self._http.our_state is not h11.DONE or self._http.their_state is not h11.DONE
        if is_over or self._is_last:
            self._close()
            return
        self._http.start_next_cycle()
        self._is_idle = self._http.trailing_data == (b"", False)
        self._end_after(self._limits.idle_s if self._is_idle else self._limits.head_s)
        if not self._is_idle:
            self._read()

    def _close(self) -> None:
        """Close the connection, once the client has read the rest."""
        if not self._transport.is_closing():  # TLS forgets its state at the second call
            self._transport.close()
        self._end_after(self._limits.stall_s)


def _declared(head: h11.Request) -> int:
    """Return the length of the body that a head promises; 0 if it does not."""
    return next((int(value) for name, value in head.headers if name == b"content-length"), 0)


@cache
def _phrase(status: int) -> bytes:
    return HTTPStatus(status).phrase.encode("ascii")
