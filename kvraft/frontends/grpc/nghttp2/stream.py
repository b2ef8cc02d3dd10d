"""One gRPC call on an HTTP/2 stream: message framing, flow control and the final status."""

import asyncio
from base64 import b64encode
from collections.abc import Callable, Sequence
from struct import Struct
from typing import Final, NamedTuple, Protocol
from urllib.parse import quote

from kvraft.api.common.buffers import BufferBudget
from kvraft.api.common.context import Credential
from kvraft.api.common.errors import CallError, Status
from kvraft.api.execution.methods import MessageLimits
from kvraft.api.execution.strangers import Reservation
from kvraft.core.format.commands import Outcome
from kvraft.frontends.grpc.compression import unpacked
from kvraft.frontends.grpc.nghttp2.engine import Engine, Headers
from kvraft.frontends.grpc.status import (
    ENDS_INSIDE_MESSAGE,
    NOT_GRPC,
    UNEXPECTED_COMPRESSION,
    compression_disabled,
)
from kvraft.frontends.metadata import Metadata
from kvraft.scheduling.scheduler import Origin

QUEUED_BYTES: Final = 16 << 10
"""A handler waits before sending its next message while this many bytes are unsent."""
STREAM_BYTES: Final = 2 << 10
"""Memory of a stream itself. It counts against the budget while the stream waits for its client."""

_PREFIX: Final = Struct(">BI")
"""The compression flag and the length that precede each gRPC message."""
_CONTENT_TYPE: Final = (b"content-type", b"application/grpc")
_OPENING: Final = ((b":status", b"200"), _CONTENT_TYPE)
_ACCEPTED_ENCODINGS: Final = (b"grpc-accept-encoding", b"identity,gzip")
_OK: Final = ((b"grpc-status", b"0"),)
_UNESCAPED: Final = "".join(map(chr, range(0x20, 0x7F))).replace("%", "")


class Rules(NamedTuple):
    """The size limits, and the handling of expired or abandoned calls, which differ between
    kvraft's API and etcd's.
    """

    sizes: MessageLimits
    expired: Status
    """The status of a call whose deadline has passed."""
    grace_s: float
    """Time after the deadline in which the client can end the call itself."""
    reset_code: int
    """The HTTP/2 error code for a response that is abandoned."""


class Call(Protocol):
    """The receiver of a stream's messages."""

    def on_messages(self, messages: Sequence[bytes]) -> None:
        """Accept one or more messages that have arrived together."""

    def on_request_end(self) -> None: ...

    def on_unreadable(self, status: Status) -> None:
        """Learn that the next message is rejected with `status`, and that no more will follow."""

    def respond(self) -> None:
        """Send the response or continue building it, after `Stream.respond_soon`."""

    def read_bytes(self) -> int | None:
        """Return the request's size if the call is a read, whose response can be built later."""

    def eviction_status(self, error: Callable[[Outcome], CallError]) -> Status:
        """Return the status with which the call fails if the node needs its room."""

    def close(self) -> None:
        """Stop the call, because its stream has ended."""


class Link(Protocol):
    """The part of a connection that its streams use."""

    engine: Engine
    budget: BufferBudget
    rules: Rules
    """The rules for a stream whose method is not known yet."""
    written: list[Stream]
    """The streams that have queued data since the last write to the socket."""

    def is_heavy(self) -> bool: ...

    def flush_soon(self) -> None: ...

    def send_promptly(self) -> None: ...

    def respond_soon(self, stream: Stream) -> None: ...

    def expire_soon(self, stream: Stream) -> None: ...

    def holds_back(self, stream: Stream) -> bool: ...

    def note_unsent(self, stream: Stream, before: int) -> None: ...

    def reset_after_status(self, stream: Stream) -> None: ...

    def leave(self) -> None: ...

    def reset(self, stream: Stream, reason: str) -> None: ...

    def discard_output(self, stream: Stream) -> None: ...


class Stream:
    """The server side of one call. Once the call has ended, `call` is None and input is dropped."""

    __slots__ = (
        "_is_paused",
        "_is_unreadable",
        "_largest",
        "_link",
        "_partial",
        "_room",
        "_unacknowledged",
        "call",
        "credential",
        "deadline",
        "has_ended",
        "has_headers",
        "id",
        "is_gzip",
        "is_large",
        "is_request_complete",
        "is_stalled",
        "is_unary",
        "metadata",
        "reservation",
        "retained",
        "rules",
        "unsent",
    )

    def __init__(self, link: Link, stream_id: int) -> None:
        self._link, self.id, self.rules = link, stream_id, link.rules
        self.call: Call | None = None
        self.metadata: Metadata = ()
        self.credential: Credential | None = None
        """The credential with which the call's task started. The call may keep running after its
        login has expired.
        """
        self.reservation: Reservation | None = None
        """Tracks the call for the limits on unauthenticated callers. It is set if the caller has no
        valid credential, and for long-running calls while access control is on.
        """
        self.deadline: float | None = None
        """The client's deadline on the event loop's clock."""
        self.unsent = self._largest = self.retained = self._unacknowledged = 0
        self.is_unary = self.is_gzip = self.has_headers = self.has_ended = False
        self.is_large = False
        """Whether the call has a large response, behind which the other calls must not wait."""
        self.is_stalled = False
        """Whether the client has stopped reading this response while its connection is still
        responsive. Other responses then do not wait for this one.
        """
        self._is_paused = self._is_unreadable = self.is_request_complete = False
        self._partial: bytearray | None = None
        self._room: asyncio.Future[None] | None = None

    # -- The request

    def accept_encoding(self, encoding: bytes) -> bool:
        """Return whether the request's messages can be unpacked, and otherwise end the call."""
        self.is_gzip = encoding == b"gzip"
        if not self.is_gzip and encoding != b"identity":
            self.end(compression_disabled(encoding.decode("latin-1")))
        return not self.has_ended

    def receive(self, data: bytes) -> None:
        """Split the payload of a DATA frame into messages."""
        size, call = len(data), self.call
        if self._is_paused:
            self._unacknowledged += size
        else:
            self._link.engine.acknowledge(self.id, size)
        if call is None or self._is_unreadable:
            return
        if self.reservation is not None:
            self.reservation.add(size)
        if self._partial is None and size >= 5 and _PREFIX.unpack_from(data) == (0, size - 5):
            call.on_messages((data[5:],))
        elif data:
            self._reassemble(data)

    def _reassemble(self, data: bytes) -> None:
        self._partial = partial = self._partial or bytearray()
        partial += data
        while len(partial) >= 5 and (call := self.call) is not None:
            is_compressed, size = _PREFIX.unpack_from(partial)
            if is_compressed > self.is_gzip:
                self._reject(call, UNEXPECTED_COMPRESSION)
            elif size > self.rules.sizes.receive_bytes:
                self._reject(call, self.rules.sizes.request_status(size))
            elif len(partial) < 5 + size:
                break
            elif is_compressed:
                packed = bytes(memoryview(partial)[5 : 5 + size])
                del partial[: 5 + size]
                self._unpack(call, packed)
            else:
                call.on_messages(_take_messages(partial, self.rules.sizes.receive_bytes))
        if not partial:
            self._partial = None
        self._record()

    def _unpack(self, call: Call, packed: bytes) -> None:
        """Pass on a message in the gzip format. Unpacking stops at the size limit."""
        message = unpacked(packed, self.rules.sizes.receive_bytes)
        if not isinstance(message, bytes):
            self._reject(call, message)
            return
        if self.reservation is not None:
            self.reservation.add(len(message))
        call.on_messages((message,))

    def _reject(self, call: Call, status: Status) -> None:
        """Drop the rest of the request. The call may first answer what it has already started."""
        self._is_unreadable = True
        if self._partial is not None:
            self._partial.clear()
        call.on_unreadable(status)

    def receive_end(self) -> None:
        self.is_request_complete = True
        if self._partial and self.call is not None:
            self._reject(self.call, ENDS_INSIDE_MESSAGE)
            self._record()
        elif self.call is not None:
            self.call.on_request_end()

    def pause(self) -> None:
        """Stop extending the client's window, because the handler is not reading."""
        self._is_paused = True

    def resume(self) -> None:
        self._is_paused = False
        if self._unacknowledged:
            self._link.engine.acknowledge(self.id, self._unacknowledged)
            self._unacknowledged = 0
            self._link.flush_soon()

    def retain(self, size: int) -> None:
        """Charge `size` more bytes of request data to the budget; negative to release them."""
        if not self.has_ended:
            self.retained += size
            self._record()

    # -- The response

    def respond_soon(self) -> None:
        """Have `call.respond` called once the client has read the earlier responses."""
        if not self.has_ended:
            self._link.respond_soon(self)

    def is_held_back(self) -> bool:
        """Return whether a large response must wait until the client has read earlier ones."""
        return self._link.holds_back(self)

    def send_first(self) -> None:
        """Let the responses overtake the queued data of the connection's other streams."""
        self._link.engine.send_first(self.id)

    def send_headers(self, metadata: Metadata) -> None:
        if not self.has_ended:
            self.has_headers = True
            self._link.engine.send_headers(self.id, (*_OPENING, *_encoded(metadata)))
            self._link.flush_soon()

    def write(self, message: bytes) -> None:
        """Queue a message. `end`, `flush` or `drain` must follow."""
        self._write(len(message), message, ())

    def write_small(self, messages: Sequence[bytes]) -> None:
        """Like `write`, for one or more messages that are far below the size limit."""
        first, *others = messages
        framed = b"".join([_PREFIX.pack(0, len(each)) + each for each in others])
        self._write(len(first), first, (framed,) if framed else ())

    def _write(self, size: int, first: bytes, rest: Sequence[bytes]) -> None:
        link = self._link
        if size > self.rules.sizes.send_bytes:
            self.end(self.rules.sizes.response_status(size))
        if self.has_ended:
            return
        if not self.has_headers:
            self.has_headers = True
            link.engine.send_headers(self.id, _OPENING)
        if self.is_large:
            link.engine.send_last(self.id)
        link.engine.send_data(self.id, _PREFIX.pack(0, size) + first)
        for part in rest:
            link.engine.send_data(self.id, part)
        link.written.append(self)
        if size > QUEUED_BYTES:
            self._largest = max(self._largest, len(first), *map(len, rest))
            self.update_unsent()

    def reply(self, message: bytes) -> None:
        """Send the only response, and end the call. Only `Call.respond` may call this method."""
        link, size = self._link, len(message)
        if size > min(QUEUED_BYTES, self.rules.sizes.send_bytes) or not self.is_request_complete:
            self.write(message)
            self.end()
            return
        self.has_headers = True
        link.engine.send_response(self.id, _OPENING, _PREFIX.pack(0, size) + message, _OK)
        link.written.append(self)
        self._stop_call()

    def reply_in_parts(self, parts: Sequence[bytes]) -> None:
        """Like `reply`, for a message that is the concatenation of `parts`."""
        if len(parts) == 1:
            self.reply(parts[0])
        else:
            self._write(sum(map(len, parts)), b"", parts)
            self.end()

    def begin_message(self, size: int) -> None:
        """Queue the prefix of a message, whose `size` bytes follow through `write_piece`."""
        self._write(size, b"", ())

    def write_piece(self, data: bytes) -> None:
        if data and not self.has_ended:
            self._link.engine.send_data(self.id, data)
            self._link.written.append(self)
            self._largest = len(data)

    def flush(self, *, is_in_burst: bool = False) -> bool:
        """Send the queued messages, and return whether there is room for more.

        The messages of a burst, apart from the first, share their writes to the socket.
        """
        if is_in_burst:
            self._link.flush_soon()
        else:
            self._link.send_promptly()
        return self._link.engine.unsent(self.id) < QUEUED_BYTES or self.has_ended

    async def drain(self, *, is_in_burst: bool = False) -> None:
        """Like `flush`, but wait while the client is not reading."""
        if not self.flush(is_in_burst=is_in_burst):
            self.update_unsent()
            self._room = room = asyncio.get_running_loop().create_future()
            self.retain(copy := self._largest)  # the handler still holds the message
            try:
                await room
            finally:
                self.retain(-copy)

    def update_unsent(self) -> None:
        """Account for the data that is still queued, and wake a handler that can send again."""
        before, unsent = self.unsent, self._link.engine.unsent(self.id)
        if unsent != before:
            self._set_unsent(unsent)
        if self._room is not None and unsent < QUEUED_BYTES:
            room, self._room = self._room, None
            if not room.done():  # the handler may have been cancelled
                room.set_result(None)

    def end(self, status: Status | None = None) -> None:
        """End the call with a status, or with OK. The status follows the queued messages."""
        if self.has_ended:
            return
        link = self._link
        trailers = _OK if status is None else _trailers_of(status)
        if self.has_headers:
            link.engine.send_trailers(self.id, trailers)
        else:
            link.engine.send_headers(self.id, _only_headers(status, trailers), is_last=True)
        if not self.is_request_complete:
            link.reset_after_status(self)
        link.flush_soon()
        self._stop_call()
        if status is not None and (size := sum(len(value) for _, value in trailers)) > STREAM_BYTES:
            self.retained = size
            self._record()

    # -- Ending the call early

    def expires_at(self) -> float:
        """Return the time at which the node ends a call that has a deadline."""
        assert self.deadline is not None
        return self.deadline + self.rules.grace_s

    def expire_soon(self) -> None:
        self._link.expire_soon(self)

    def expire(self) -> None:
        """End the call because its deadline has passed."""
        self.deadline = None
        self.interrupt(self.rules.expired)

    def interrupt(self, status: Status) -> None:
        """End the call with a status, or with a reset if the status would have to wait."""
        if self.is_blocked():
            self.reset(f"the client is not reading, and the call ends with {status.code.name}")
        else:
            self.end(status)

    def reset(self, reason: str) -> None:
        """End the call without a status, and log the reason."""
        self._link.reset(self, reason)
        self._stop_call()

    def evict(self) -> None:
        if self.call is None or self.is_blocked():
            self.close()
            self._link.discard_output(self)
        else:
            self.end(self.call.eviction_status(self._link.budget.error))

    def origin(self, address: str) -> Origin:
        """Describe the client at `address` for the scheduler."""
        return Origin(address, self._link.is_heavy(), self.is_over_share)

    def is_over_share(self) -> bool:
        """Return whether the caller has no valid credential and its address exceeds its fair share
        of connections or calls.
        """
        return self.reservation is not None and self.reservation.is_over_share()

    def is_blocked(self) -> bool:
        """Return whether a status would have to wait until the client reads."""
        engine = self._link.engine
        return self.has_headers and (engine.unsent(self.id) > 0 or engine.is_blocked(self.id))

    def close(self) -> None:
        """Stop the call and free its buffers, because the HTTP/2 stream is closed."""
        if not self.has_ended or self.retained:
            self._stop_call()
        if self.unsent:
            self._set_unsent(0)
        if self.reservation is not None:
            self.reservation.close()

    def _stop_call(self) -> None:
        call, self.call, self.has_ended = self.call, None, True
        if self._is_paused:
            self.resume()
        if self._partial is not None or self.retained:
            self._partial, self.retained, self.metadata = None, 0, ()
            self._record()
        if call is not None:
            call.close()

    def _set_unsent(self, unsent: int) -> None:
        before, self.unsent = self.unsent, unsent
        if not unsent:
            self._largest = 0
        if self.reservation is not None and unsent > before:
            self.reservation.add(unsent - before)
        self._link.note_unsent(self, before)
        self._record()

    def _record(self) -> None:
        output = self.unsent and max(self.unsent, self._largest)  # a message is freed as a whole
        size = len(self._partial or b"") + self.retained + output
        self._link.budget.record(self, size and size + STREAM_BYTES)


def _take_messages(data: bytearray, limit: int) -> list[bytes]:
    """Remove the first messages, up to one that is incomplete, compressed or too large."""
    messages, at, end = [], 0, len(data)
    with memoryview(data) as view:
        while (start := at + 5) <= end:
            is_compressed, size = _PREFIX.unpack_from(view, at)
            if is_compressed or size > limit or start + size > end:
                break
            at = start + size
            messages.append(bytes(view[start:at]))
    del data[:at]
    return messages


def refusal(status: Status) -> Headers:
    """Encode the whole response to a call that fails before it has sent anything."""
    return _only_headers(status, _trailers_of(status))


def _only_headers(status: Status | None, trailers: Headers) -> Headers:
    http = (b":status", b"415" if status is NOT_GRPC else b"200")
    return (http, _CONTENT_TYPE, _ACCEPTED_ENCODINGS, *trailers)


def _trailers_of(status: Status) -> Headers:
    # An HTTP/2 header value must not start or end with a space.
    message = quote(status.message, safe=_UNESCAPED, errors="replace")
    if message.strip() != message:
        message = message.replace(" ", "%20")
    code = (b"grpc-status", b"%d" % status.code)
    return code, (b"grpc-message", message.encode()), *_encoded(status.trailer)


def _encoded(metadata: Metadata) -> Headers:
    return [
        (key.encode(), value.encode() if isinstance(value, str) else b64encode(value).rstrip(b"="))
        for key, value in metadata
    ]
