"""HTTP/1.1 on asyncio: h11 parses and writes the messages, and one task serves each request.

A connection serves one request at a time, and starts the next after the client has read the
response. Data that arrives meanwhile is buffered, up to a limit. If the client disconnects, the
request's task is cancelled, but a command that was already submitted may still be applied.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, field
from email.utils import formatdate
from functools import cache, partial
from http import HTTPStatus
from typing import Any, NamedTuple, cast

import h11

from kvraft.api.common.context import Credential
from kvraft.api.execution.strangers import Reservation
from kvraft.api.services import Services
from kvraft.frontends.metadata import TOKEN_KEYS, certificate_of, token_credential
from kvraft.scheduling.scheduler import Priority

logger = logging.getLogger("kvraft")

Headers = Sequence[tuple[str, str]]
NO_LINE = "no request line received"
"""The error message that the h11 HTTP parser gives for an empty line before a request."""


@dataclass(frozen=True, slots=True)
class HttpLimits:
    """Size limits and timeouts of HTTP connections."""

    head_bytes: int = 64 << 10
    """Maximum size of an HTTP request line and headers together. A 2 KiB key needs up to 6 KiB when
    percent-encoded, and proxies add cookies.
    """
    body_bytes: int = 3 << 20
    """Maximum size of an HTTP request body. The largest allowed request fits, even as base64."""
    handshake_s: float = 10.0
    """Time allowed for a TLS handshake on the HTTP port, excluding any wait for the node."""
    head_s: float = 5.0
    """Time allowed for receiving HTTP request headers, from their first byte or the connect."""
    body_s: float = 30.0
    """Time allowed for receiving the body of an HTTP request."""
    idle_s: float = 650.0
    """Idle time after which a node closes an HTTP connection. It must exceed the idle timeout of
    load balancers (600 s at Google Cloud), which would otherwise reuse a closed connection.
    """
    stall_s: float = 30.0
    """A node disconnects an HTTP client that has read nothing of its response for this long."""
    gone_s: float = 1.0
    """Time allowed for an HTTP response after the client has half-closed the connection."""
    connections: int = 1 << 14
    """Maximum number of HTTP connections. Further connections are closed at once. `kvraft serve`
    replaces this default by the node's limit on client connections.
    """


class Response(NamedTuple):
    status: int
    headers: Headers = ()
    body: bytes = b""


class ClientGoneError(ConnectionError):
    """The client has closed the connection, or has stopped reading."""


@dataclass(slots=True)
class Request:
    """An HTTP request. A handler streams a response by calling `begin` and `write`."""

    method: str
    target: str
    """Path and query as received, still percent-encoded."""
    headers: Mapping[str, str]
    """Headers by lower-case name. The values of a repeated header are joined with commas."""
    body: bytes
    connection: "Connection" = field(repr=False)
    is_begun: bool = False
    """Whether the status line and headers of the response have been sent."""
    stall_s: float | None = None
    """Replaces `HttpLimits.stall_s` for a streamed response."""
    is_repeatable_write: bool = False
    """Whether the request is a write with a request ID, which a proxy may have sent before."""

    @property
    def path(self) -> str:
        return self.target.partition("?")[0]

    def begin(self, status: int, headers: Headers) -> None:
        """Send the status line and headers of a streamed response."""
        self.is_begun = True
        self.connection.send(self.connection.head(status, headers))

    async def write(self, data: bytes) -> None:
        """Send part of a streamed response; raise ClientGoneError if the client stops reading."""
        self.connection.send(h11.Data(data=data))
        await self.connection.drain(self.stall_s)


HEAVY_BYTES = 8 << 10
"""On a busy node, a connection with at least this much unparsed input is scheduled as a heavy
client, separately from small requests.
"""
_TOKEN_HEADERS = frozenset(
    f"{prefix}{key}".encode() for prefix in ("", "grpc-metadata-") for key in TOKEN_KEYS
)

Answer = Callable[[Request], Coroutine[Any, Any, Response | None]]
"""A request handler. It returns the response, or None if it has streamed the response itself."""
Rejection = Callable[[int, str, str], Response]
"""Builds the error response to malformed HTTP from a status code, an explanation and the request
target (empty if unknown).
"""


class Connection(asyncio.Protocol):
    def __init__(
        self,
        answer: Answer,
        refusal: Rejection,
        others: set["Connection"],
        limits: HttpLimits,
        services: Services,
    ) -> None:
        self._budget, self._strangers = services.buffers, services.strangers
        self._scheduler = services.gateway.scheduler
        self._call: Reservation | None = None
        """Counts the current request against the limits for unauthenticated callers. The connection
        has a separate reservation, which uses the credential of its latest request.
        """
        self._input_bytes = 0
        """Size of the input that has arrived since the connection was last idle."""
        self._unparsed_bytes = 0
        """Size of the input that waits for its turn."""
        self._served_bytes = 0
        """Size of the current request's body, and of the input that has followed it."""
        self._held_bytes = 0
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
        """Whether the connection closes after the current response."""
        self._is_refused = False
        """Whether a malformed request was rejected, so that further input is discarded."""

    # -- asyncio callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self.peer = "{}:{}".format(*transport.get_extra_info("peername") or ("", ""))
        self.certificate = certificate_of(transport)
        self._reservation = self._strangers.reservation_of(transport)
        self._reservation.present(self.certificate)
        self._others.add(self)
        self._end_after(self._limits.head_s)

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the task of the current request, whose response can no longer be sent."""
        del exc
        self._others.discard(self)
        self._held_bytes = 0
        self._budget.record(self, 0)
        self._end_call()
        self._end_after(None)
        self._room.set()
        if self._task is not None:
            self._task.cancel()

    def eof_received(self) -> bool:
        """Wait briefly for the response to finish, as the client may only have half-closed."""
        self._http.receive_data(b"")
        if self._is_refused:
            return False
        if self._task is None:
            self._read()
        elif self._http.our_state in (h11.SEND_RESPONSE, h11.SEND_BODY):
            self._end_after(self._limits.gone_s)
        return True

    def data_received(self, data: bytes) -> None:
        """Parse the received data, or buffer it while a request is being served."""
        if self._is_refused:
            return
        self._http.receive_data(data)
        self._input_bytes += len(data)
        if self._task is not None:
            self._served_bytes += len(data)
            self._transport.pause_reading()
            self._charge()
            return
        if self._is_idle:
            self._is_idle = False
            self._end_after(self._limits.head_s)
        self._unparsed_bytes += len(data)
        self._read_in_turn()

    def pause_writing(self) -> None:
        self._room.clear()
        self._charge()

    def resume_writing(self) -> None:
        self._room.set()
        self._charge()

    def _charge(self) -> None:
        """Count an unfinished request or an unread response against the node's memory budget."""
        size = len(self._body) + self._unparsed_bytes + self._held_bytes
        unread = 0
        if not self._room.is_set():  # the handler holds a second copy of the response
            unread = 2 * self._transport.get_write_buffer_size()
            size += self._served_bytes + unread
        self._reservation.hold(self._input_bytes + self._held_bytes + unread)
        self._budget.record(self, 0 if self._reservation.is_stranger else size)
        self._budget.enforce()
        self._strangers.buffers.enforce()

    def hold(self, size: int) -> None:
        """Count the part of a response that its handler has not written yet against the budget."""
        if size or self._held_bytes:
            self._held_bytes = size
            self._charge()

    def close_after_response(self) -> None:
        """Announce in the next response that the connection closes, and close it afterwards."""
        self._is_last = True

    def finish(self) -> "asyncio.Task[None] | None":
        """Close the connection after the current response. Return the task that is sending it."""
        self._is_last = True
        if self._task is None:
            self._close()
        return self._task

    def retire(self) -> None:
        """Close the connection after a grace period, even if it is still streaming a watch."""
        if self.finish() is not None:
            self._end_after(self._limits.stall_s)

    def abort(self) -> None:
        self._transport.abort()

    def evict(self) -> None:
        """Close the connection, and free its buffered input now, because a queued scheduler step
        may keep the connection object alive.
        """
        self._transport.abort()
        if self._task is None:
            self._http, self._body, self._unparsed_bytes = self._new_http(), bytearray(), 0

    # -- reading

    def _read_in_turn(self) -> None:
        """Parse the input now or when the scheduler has time. Unauthenticated clients have separate
        priority classes, so they never use the time of authenticated users.
        """
        reservation, priority = self._reservation, Priority.LIGHT
        if reservation.is_stranger:
            priority = Priority.STRANGER if reservation.is_over_share() else Priority.HANDSHAKE
        if priority is Priority.LIGHT and self._scheduler.has_time():
            self._scheduler.run(priority, self._read)
        else:
            if priority is Priority.LIGHT and self._unparsed_bytes >= HEAVY_BYTES:
                priority = Priority.HEAVY
            step = partial(self._take_turn, was_reading=self._transport.is_reading())
            self._scheduler.soon(priority, step)
            self._transport.pause_reading()
        self._charge()

    def _take_turn(self, *, was_reading: bool) -> None:
        if not self._transport.is_closing():
            if was_reading:
                self._transport.resume_reading()
            self._read()
            self._charge()

    def _read(self) -> None:
        self._unparsed_bytes = 0
        while True:
            try:
                event = self._http.next_event()
            except h11.RemoteProtocolError as error:
                self._go_on_behind(error)
                return
            match event:
                case h11.Request():
                    self._head = event
                    self._reservation.present(credential := self._credential(event))
                    self._call = self._strangers.call(self.peer, credential, self.abort)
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
                case _:  # more data is needed
                    self._transport.resume_reading()
                    return

    def _credential(self, head: h11.Request) -> Credential:
        tokens = (value.decode("latin-1") for name, value in head.headers if name in _TOKEN_HEADERS)
        return token_credential(tokens) or self.certificate

    def _end_call(self) -> None:
        if self._call is not None:
            self._call.close()
            self._call = None

    def _go_on_behind(self, error: h11.RemoteProtocolError) -> None:
        """Skip empty lines before a request (RFC 9112, 2.2); reject any other protocol error."""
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
        limit = self._limits.body_bytes
        if body_bytes > limit:
            self._refuse(413, f"body too large: at least {body_bytes} bytes; the limit is {limit}")
        return body_bytes <= limit

    def _begin(self) -> None:
        head, body = self._head, bytes(self._body)
        assert head is not None, "a request begins with its head"
        self._head, self._body, self._served_bytes = None, bytearray(), len(body)
        self._end_after(None)
        headers: dict[str, str] = {}
        for raw, value in head.headers:
            name, text = raw.decode("ascii"), value.decode("latin-1")
            headers[name] = f"{headers[name]}, {text}" if name in headers else text
        method, target = head.method.decode("ascii"), head.target.decode("ascii")
        if target.lower().startswith(("http://", "https://")):  # the target is a full URL
            headers["host"], _, path = target.partition("://")[2].partition("/")
            target = f"/{path}"
        request = Request(method, target, headers, body, self)
        self._task = asyncio.create_task(self._respond(request))

    def _refuse(self, status: int, why: str) -> None:
        """Reject malformed HTTP, and close the connection because its framing is lost."""
        if self._http.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            self._is_last = True
            target = "" if self._head is None else self._head.target.decode("ascii")
            is_head = self._head is not None and self._head.method == b"HEAD"
            self._write_whole(self._refusal(status, why, target), with_body=not is_head)
        # Closing at once while the client is still sending could discard the error response.
        self._is_refused = True
        self._end_after(self._limits.gone_s)

    def _end_after(self, seconds: float | None) -> None:
        """Abort the connection after `seconds` (never, if None). Replaces any earlier timeout."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if seconds is not None:
            self._timer = asyncio.get_running_loop().call_later(seconds, self._transport.abort)

    # -- writing

    def head(self, status: int, headers: Headers) -> h11.Response:
        """Return the status line and all headers of the next response."""
        lines = [*headers, ("Date", formatdate(usegmt=True))]
        if self._is_last:
            lines.append(("Connection", "close"))
        return h11.Response(status_code=status, headers=lines, reason=_phrase(status))

    def send(self, event: h11.Event) -> None:
        self._write(self._http.send(event))

    def _write(self, data: bytes | None) -> None:
        if data and not self._transport.is_closing():
            self._transport.write(data)

    async def drain(self, stall_s: float | None = None) -> None:
        """Wait for the write buffer to drain; raise ClientGoneError if the client stalls."""
        while not self._room.is_set():
            unread = self._transport.get_write_buffer_size()
            try:
                async with asyncio.timeout(stall_s or self._limits.stall_s):
                    await self._room.wait()
            except TimeoutError:
                if self._transport.get_write_buffer_size() >= unread:
                    raise ClientGoneError from None

    async def _respond(self, request: Request) -> None:
        try:
            response = await self._scheduler.pace(self._answer(request))
            if response is None:
                self.send(h11.EndOfMessage())
            else:
                self._write_whole(response, with_body=request.method != "HEAD")
            self._end_after(None)
            await self.drain()
        except (ClientGoneError, asyncio.CancelledError):  # a cancelled task would form a cycle
            self._transport.abort()
        except Exception:  # a failed request must not stop the node
            logger.exception("HTTP: failed to send a response")
            self._transport.abort()
        else:
            self._go_on()

    def _write_whole(self, response: Response, *, with_body: bool = True) -> None:
        status, headers, body = response
        if status not in (204, 304):  # these statuses have neither a body nor a Content-Length
            headers = (*headers, ("Content-Length", str(len(body))))
        parts = [self._http.send(self.head(status, headers))]
        if body and with_body:
            parts.append(self._http.send(h11.Data(data=body)))
        parts.append(self._http.send(h11.EndOfMessage()))
        self._write(b"".join(part for part in parts if part))

    def _go_on(self) -> None:
        self._task = None
        self._end_call()
        is_over = self._http.our_state is not h11.DONE or self._http.their_state is not h11.DONE
        if is_over or self._is_last:
            self._close()
            return
        self._http.start_next_cycle()
        rest, is_at_end = self._http.trailing_data
        self._is_idle, self._input_bytes = not (rest or is_at_end), len(rest)
        self._unparsed_bytes = len(rest)
        self._reservation.hold(len(rest))
        self._end_after(self._limits.idle_s if self._is_idle else self._limits.head_s)
        if not self._is_idle:
            self._read_in_turn()

    def _close(self) -> None:
        """Close the connection after the buffered data has been sent."""
        self._transport.close()
        self._end_after(self._limits.stall_s)


def _declared(head: h11.Request) -> int:
    return next((int(value) for name, value in head.headers if name == b"content-length"), 0)


@cache
def _phrase(status: int) -> bytes:
    return HTTPStatus(status).phrase.encode("ascii")
