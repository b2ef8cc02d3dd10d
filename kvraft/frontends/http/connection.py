"""HTTP/1.1 on asyncio: h11 parses and writes the messages, and one task serves each request.

A connection serves one request at a time, and starts the next after the client has read the
response. `Connection._settle` alone decides whether it reads from its socket meanwhile. If the
client disconnects, the request's task is cancelled, but a command that was already submitted may
still be applied.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from email.utils import formatdate
from functools import cache, partial
from http import HTTPStatus
from typing import Any, NamedTuple, cast

import h11

from kvraft import platforms
from kvraft.api.common.context import Credential
from kvraft.api.execution.strangers import Reservation
from kvraft.api.services import Services
from kvraft.frontends.metadata import TOKEN_KEYS, certificate_of, token_credential
from kvraft.scheduling.scheduler import Priority

logger = logging.getLogger("kvraft")

Headers = Sequence[tuple[str, str]]


@dataclass(frozen=True, slots=True)
class HttpLimits:
    """Size limits and timeouts of HTTP connections."""

    head_bytes: int = 64 << 10
    """Maximum size of an HTTP request line and headers together. A 2 KiB key needs up to 6 KiB when
    percent-encoded, and proxies add cookies.
    """
    head_fields: int = 1_000
    """Maximum number of headers and query parameters in an HTTP request."""
    body_bytes: int = 3 << 20
    """Maximum size of an HTTP request body. The largest allowed request fits, even as base64."""
    handshake_s: float = 10.0
    """Time allowed for a TLS handshake on the HTTP port, excluding any wait for the node."""
    head_s: float = 5.0
    """Time allowed for receiving HTTP request headers, from their first byte or the connect."""
    body_s: float = 30.0
    """Time allowed for receiving the body of an HTTP request, excluding any wait for the node."""
    idle_s: float = 650.0
    """Idle time after which a node closes an HTTP connection. It must exceed the idle timeout of
    load balancers (600 s at Google Cloud), which would otherwise reuse a closed connection.
    """
    stall_s: float = 30.0
    """A node disconnects an HTTP client that has read nothing of its response for this long."""
    gone_s: float = 1.0
    """Time allowed for each part of an HTTP response after the client has half-closed."""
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
    connection: Connection = field(repr=False)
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
"""A connection with at least this much unparsed input stops reading. On a busy node, it is also
scheduled as a heavy client, separately from small requests.
"""
STEP_BYTES = 2 << 10
"""Input is parsed in steps of this size, because each header or chunk takes several microseconds. A
body with a Content-Length has no such elements, and is parsed as it arrives.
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
        others: set[Connection],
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
        self._unparsed = bytearray()
        """The input that waits for a turn, or for the response to the previous request."""
        self._plain_bytes = 0
        """Size of the body that is being parsed, unless that body is chunked."""
        self._lines = 0
        """A lower bound for the lines of the head or the trailer that is being parsed."""
        self._served_bytes = 0
        """Size of the current request's body."""
        self._held_bytes = 0
        self._answer = answer
        self._refusal = refusal
        self._others = others
        self._limits = limits
        self._http = self._new_http()
        self._head: h11.Request | None = None
        self._body = bytearray()
        self._task: asyncio.Task[None] | None = None
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0
        self._final_timer: asyncio.TimerHandle | None = None
        """The end of a retired or closing connection, which no progress postpones."""
        self._room = asyncio.Event()
        self._room.set()
        self._is_idle = False
        """Whether a response is complete, and the next request has not begun to arrive."""
        self._is_parsing = False
        """Whether the parser has received a part of the next request."""
        self._is_scheduled = self._is_paused = self._is_at_eof = False
        self._is_cancelled_by_eof = False
        """Whether the end of the input cancels the current request."""
        self._is_last = False
        """Whether the connection closes after the current response."""
        self._is_closing = False
        """Whether the last response has been written, so that further input is discarded."""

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
        if self._final_timer is not None:
            self._final_timer.cancel()
        self._room.set()
        if self._task is not None:
            self._task.cancel()

    def eof_received(self) -> bool:
        """Answer the requests that have arrived, as the client may only have half-closed."""
        self._is_at_eof = True
        if self._is_closing:
            return False
        self._cancel_if_left()
        self._limit_silence()
        self._advance()
        return True

    def data_received(self, data: bytes) -> None:
        if not self._is_closing:
            self._unparsed += data
            self._input_bytes += len(data)
            self._advance()

    def pause_writing(self) -> None:
        self._room.clear()
        self._limit_silence()
        self._charge()

    def resume_writing(self) -> None:
        self._room.set()
        self._limit_silence()
        self._charge()

    def _charge(self) -> None:
        """Count an unfinished request or an unread response against the node's memory budget."""
        size = len(self._body) + len(self._unparsed) + self._held_bytes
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

    def cancel_at_eof(self) -> None:
        """Cancel the current request once the input has ended, because its client may have left."""
        self._is_cancelled_by_eof = True
        self._cancel_if_left()

    def _cancel_if_left(self) -> None:
        if self._is_at_eof and self._is_cancelled_by_eof and self._task is not None:
            self._task.cancel()

    def finish(self) -> asyncio.Task[None] | None:
        """Close the connection after the current response. Return the task that is sending it."""
        self._is_last = True
        if self._task is None and not self._is_closing:
            self._close()
        return self._task

    def retire(self) -> None:
        """Close the connection after a grace period, even if it is still streaming a watch."""
        self.finish()
        self._end_at_last()

    def abort(self) -> None:
        if self._is_closing:
            self._transport.close()  # sends TLS's close_notify
        self._transport.abort()

    def evict(self) -> None:
        """Close the connection, and free its buffered input now, because a queued scheduler step
        may keep the connection object alive.
        """
        self._transport.abort()
        self._unparsed.clear()
        if self._task is None:
            self._http, self._body = self._new_http(), bytearray()

    # -- reading

    def _advance(self) -> None:
        """Parse the waiting input, unless a request is being served or waits for its turn."""
        is_free = self._task is None and not (self._is_scheduled or self._is_closing)
        if is_free and (self._unparsed or self._is_at_eof):
            self._parse_or_schedule()
        self._settle()

    def _settle(self) -> None:
        """Pause or resume reading, and update the budgets. Every change of the input ends here.

        The connection reads unless its input waits for a turn, or has reached `HEAVY_BYTES`. It
        thus notices a disconnect during a long request. After the end of the input, a resumed
        transport would report that end again.
        """
        has_enough = self._is_scheduled or len(self._unparsed) >= HEAVY_BYTES
        if (is_paused := has_enough and not self._is_at_eof) != self._is_paused:
            self._is_paused = is_paused
            (self._transport.pause_reading if is_paused else self._transport.resume_reading)()
        self._charge()

    def _parse_or_schedule(self) -> None:
        """Parse the input now or when the scheduler has time. Unauthenticated clients have separate
        priority classes, so they never use the time of authenticated users.
        """
        priority = self._priority(Priority.LIGHT)
        if priority is Priority.LIGHT and self._scheduler.has_time():
            self._scheduler.run(priority, self._read)
            return
        if priority is Priority.LIGHT and len(self._unparsed) >= HEAVY_BYTES:
            priority = Priority.HEAVY
        self._schedule_parsing(priority)

    def _priority(self, of_user: Priority) -> Priority:
        if not self._reservation.is_stranger:
            return of_user
        return Priority.STRANGER if self._reservation.is_over_share() else Priority.HANDSHAKE

    def _schedule_parsing(self, priority: Priority) -> None:
        self._is_scheduled = True
        self._end_after(None)  # the wait for the node does not count against the client
        left_s = self._timer_at - self._loop.time()
        self._scheduler.soon(priority, partial(self._parse_scheduled, left_s))

    def _parse_scheduled(self, left_s: float) -> None:
        self._is_scheduled = False
        if not self._transport.is_closing():
            self._end_after(left_s)
            self._read()
            self._settle()

    def _read(self) -> None:
        """Parse the waiting input, up to the end of a request or of the time slice."""
        while self._parse(self._next_input()) and (self._unparsed or self._is_at_eof):
            if self._scheduler.should_yield():
                self._schedule_parsing(self._priority(Priority.HEAVY))
                return

    def _next_input(self) -> bytes:
        """Pass a part of the waiting input to the parser, or else its end. Return the part."""
        if not self._unparsed and self._is_at_eof:
            self._http.receive_data(b"")
        size = max(STEP_BYTES, self._plain_bytes - len(self._body))
        data = bytes(self._unparsed[:size])
        del self._unparsed[:size]
        if not self._is_parsing:
            data = data.lstrip(b"\r\n")  # empty lines may precede a request (RFC 9112, 2.2)
            self._is_parsing, self._input_bytes = bool(data), len(data) + len(self._unparsed)
        if data:
            self._http.receive_data(data)
            if self._is_idle:
                self._is_idle = False
                self._end_after(self._limits.head_s)
        return data

    def _parse(self, data: bytes) -> bool:
        """Handle the events that `data` has completed. Return whether the request needs more."""
        while True:
            try:
                event = self._http.next_event()
            except h11.RemoteProtocolError as error:
                self._refuse(error.error_status_hint, str(error))
                return False
            match event:
                case h11.Request():
                    if not self._accepts(event):
                        return False
                case h11.Data():
                    self._body += event.data
                    if not self._takes(len(self._body)):
                        return False
                case h11.EndOfMessage():
                    self._begin()
                    return False
                case h11.ConnectionClosed():
                    self._close()
                    return False
                case _:  # more data is needed
                    self._lines += data.count(b"\n")
                    return self._takes_fields(self._lines - 1)  # without the request line
            data, self._lines = b"", 0

    def _accepts(self, head: h11.Request) -> bool:
        """Check a request's head, and prepare for its body."""
        self._head, fields = head, dict(head.headers)
        self._reservation.present(credential := self._credential(head))
        self._call = self._strangers.call(self.peer, credential, self.abort)
        self._end_after(self._limits.body_s)
        self._plain_bytes = int(fields.get(b"content-length", 0))
        count = len(head.headers) + head.target.count(b"&")
        if not (self._takes_fields(count) and self._takes(self._plain_bytes)):
            return False
        if b"transfer-encoding" in fields:
            # A proxy may have gone by the length, and so see other requests (RFC 9112, 6.1).
            self._is_last |= b"content-length" in fields
            self._plain_bytes = 0
        if self._http.they_are_waiting_for_100_continue:
            self.send(h11.InformationalResponse(status_code=100, headers=[]))
        return True

    def _credential(self, head: h11.Request) -> Credential:
        tokens = (value.decode("latin-1") for name, value in head.headers if name in _TOKEN_HEADERS)
        return token_credential(tokens) or self.certificate

    def _end_call(self) -> None:
        if self._call is not None:
            self._call.close()
            self._call = None

    def _new_http(self) -> h11.Connection:
        return h11.Connection(h11.SERVER, max_incomplete_event_size=self._limits.head_bytes)

    def _takes(self, body_bytes: int) -> bool:
        limit = self._limits.body_bytes
        if body_bytes > limit:
            self._refuse(413, f"body too large: at least {body_bytes} bytes; the limit is {limit}")
        return body_bytes <= limit

    def _takes_fields(self, count: int) -> bool:
        if count > (limit := self._limits.head_fields):
            self._refuse(431, f"too many headers and query parameters: the limit is {limit}")
        return count <= limit

    def _begin(self) -> None:
        head, body = self._head, bytes(self._body)
        assert head is not None, "a request begins with its head"
        self._head, self._body, self._served_bytes = None, bytearray(), len(body)
        self._plain_bytes = self._lines = 0
        self._unparsed[:0] = self._http.trailing_data[0]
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
        self._end_after(None)
        self._limit_silence()

    def _refuse(self, status: int, why: str) -> None:
        """Reject malformed HTTP, and close the connection because its framing is lost."""
        if self._http.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            self._is_last = True
            target = "" if self._head is None else self._head.target.decode("ascii")
            is_head = self._head is not None and self._head.method == b"HEAD"
            self._write_whole(self._refusal(status, why, target), with_body=not is_head)
        self._close(may_send=True)

    # -- time limits

    def _end_after(self, seconds: float | None, end: Callable[[], None] | None = None) -> None:
        """Abort the connection, or call `end`, after `seconds` (never, if None). Replaces any
        earlier timeout.
        """
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if seconds is not None:
            self._timer_at = self._loop.time() + seconds
            self._timer = self._loop.call_later(seconds, end or self._transport.abort)

    def _end_at_last(self) -> None:
        if self._final_timer is None:
            self._final_timer = self._loop.call_later(self._limits.stall_s, self._transport.abort)

    def _limit_silence(self) -> None:
        """Restart the time for the response's next part, if the client has closed its side.

        Only a write can show whether that client has left. `drain` limits the wait for its reads.
        """
        if self._is_at_eof and self._task is not None:
            self._end_after(self._limits.gone_s if self._room.is_set() else None)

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
            self._limit_silence()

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
            self._is_cancelled_by_eof = False
            if response is None:
                self.send(h11.EndOfMessage())
            else:
                self._write_whole(response, with_body=request.method != "HEAD")
            await self.drain()
        except ClientGoneError, asyncio.CancelledError:  # a cancelled task would form a cycle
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
        if self._transport.is_closing():
            return
        is_over = self._http.our_state is not h11.DONE or self._http.their_state is not h11.DONE
        if is_over or self._is_last:
            self._close(may_send=self._is_last or bool(self._unparsed))
            return
        self._http, self._is_parsing, self._is_idle = self._new_http(), False, True
        self._input_bytes = len(self._unparsed)
        self._end_after(self._limits.idle_s)
        self._advance()

    def _close(self, *, may_send: bool = False) -> None:
        """Close the connection after the buffered data has been sent.

        Input for a closed socket resets the connection, and the client could lose its responses. If
        it `may_send` more, the socket therefore stays open until they have arrived (RFC 9112, 9.6).
        """
        transport, self._is_closing = self._transport, True
        self._unparsed.clear()
        self._end_after(None)
        self._end_at_last()
        self._settle()
        if not may_send or self._is_at_eof or transport.get_extra_info("socket") is None:
            transport.close()
        elif not transport.is_closing():
            if transport.can_write_eof():
                with suppress(OSError):  # the client has disconnected
                    transport.write_eof()
            self._end_after(self._limits.gone_s, self._close_when_received)

    def _close_when_received(self) -> None:
        transport = self._transport
        if transport.is_closing():
            return
        sock = transport.get_extra_info("socket")
        if transport.get_write_buffer_size() or platforms.has_unacknowledged_data(sock):
            self._end_after(self._limits.gone_s, self._close_when_received)
        else:
            transport.close()


@cache
def _phrase(status: int) -> bytes:
    return HTTPStatus(status).phrase.encode("ascii")
