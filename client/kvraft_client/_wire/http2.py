"""The gRPC protocol of a pipeline and its status requests on an HTTP/2 connection, without I/O.

libnghttp2 keeps the state of the connection. Only this module of the client imports its binding.
"""

from binascii import a2b_base64
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any
from urllib.parse import unquote

import grpc
import ngh2
from google.protobuf.message import DecodeError, Message

from kvraft.v1 import cluster_pb2, kv_pb2
from kvraft_client._wire.pipeline import DETAILS_KEY, CallFailed, ended
from kvraft_client._wire.rpc import PIPELINE, STATUS, Method

_WINDOW = (1 << 31) - 1
"""Replies are parsed as they arrive, so flow control would save no memory."""
_FRAME_BYTES = 64 << 10
_PREFIX_BYTES = 5
"""A gRPC message begins with one byte of flags, which are zero, and four bytes of length."""
_SMALL_BYTES = 32 << 10
"""Responses up to this size stay below glibc's default trim threshold."""
_KEPT_MAX_BYTES = 16 << 20
"""Maximum size of the block that `_keep_memory` allocates."""
_CODES = {b"%d" % code.value[0]: code for code in grpc.StatusCode}
_HTTP_CODES = {
    b"400": grpc.StatusCode.INTERNAL,
    b"401": grpc.StatusCode.UNAUTHENTICATED,
    b"403": grpc.StatusCode.PERMISSION_DENIED,
    b"404": grpc.StatusCode.UNIMPLEMENTED,
    **dict.fromkeys((b"429", b"502", b"503", b"504"), grpc.StatusCode.UNAVAILABLE),
}
"""gRPC's mapping for a response without a gRPC status, as from a proxy."""


Deliver = Callable[[Any], None]


class _Responses:
    """Parses the responses on one HTTP/2 stream."""

    def __init__(self, method: Method[Any, Any], deliver: Deliver, max_bytes: int) -> None:
        self._parse, self.deliver, self._max_bytes = method.response.FromString, deliver, max_bytes
        self._received, self._size = bytearray(), 0
        """The first `_size` bytes begin a message. The buffer is reused, because the page faults of
        a new one would double the cost of a large value.
        """
        self._largest = _SMALL_BYTES

    def handle(self, event: ngh2.Event) -> None:
        """Deliver each message that an event completes. Raises CallFailed at the stream's end."""
        match event:
            case ngh2.DataReceived():
                self._on_data(event.data)
            case ngh2.ResponseReceived() | ngh2.TrailersReceived():
                _check_status(dict(event.headers))
            case ngh2.StreamClosed():
                text = f"the stream ended with HTTP/2 error code {event.error_code}"
                # Even REFUSED_STREAM proves nothing: a proxy may have forwarded the requests.
                raise CallFailed(grpc.StatusCode.UNAVAILABLE, text)

    def _on_data(self, data: bytes) -> None:
        self._received[self._size : self._size + len(data)] = data
        self._size += len(data)
        begin = 0
        with memoryview(self._received) as view:
            while self._size - begin >= _PREFIX_BYTES:
                body = begin + _PREFIX_BYTES
                if (size := int.from_bytes(view[begin:body])) > self._max_bytes:
                    text = f"a response is compressed, or larger than {self._max_bytes} bytes"
                    raise CallFailed(grpc.StatusCode.RESOURCE_EXHAUSTED, text)
                if body + size > self._size:
                    break
                if size > self._largest:
                    self._largest = size
                    _keep_memory(size)
                try:
                    message = self._parse(view[body : body + size])
                except DecodeError as error:
                    text = f"invalid response: {error}"
                    raise CallFailed(grpc.StatusCode.INTERNAL, text) from None
                begin = body + size
                self.deliver(message)
            self._size -= begin
            if begin and self._size:
                view[: self._size] = view[begin : begin + self._size]


class Http2Pipeline:
    """Converts between messages and the bytes of a connection. Not thread-safe.

    The methods raise CallFailed if the connection or the pipeline's stream has ended.
    """

    def __init__(
        self, authority: str, metadata: Sequence[tuple[str, str]], max_bytes: int, *, tls: bool
    ) -> None:
        """Begin a connection. The pipeline itself starts with `open`."""
        self._max_bytes = max_bytes
        self._headers = [
            (":method", "POST"),
            (":scheme", "https" if tls else "http"),
            (":authority", authority),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
            *metadata,
        ]
        self._session = session = ngh2.Connection(ngh2.Role.CLIENT)
        session.initiate_connection(
            {
                ngh2.Setting.ENABLE_PUSH: 0,
                ngh2.Setting.INITIAL_WINDOW_SIZE: _WINDOW,
                ngh2.Setting.MAX_FRAME_SIZE: _FRAME_BYTES,
            }
        )
        session.set_local_window_size(_WINDOW)
        self._id = 0
        self._streams: dict[int, _Responses] = {}
        self.is_greeted = False
        """Whether the server's settings have arrived, which shows that its process is running."""

    def open(self, deliver: Deliver) -> None:
        """Start the pipeline's stream. `deliver` gets each of its messages."""
        self._id = self._start(PIPELINE, deliver)

    def ask_status(self, request: cluster_pb2.StatusRequest, deliver: Deliver) -> int:
        """Start a status request, and return its ID for `cancel`.

        `deliver` gets the response, if there is one, and then a CallFailed for the end of the call.
        """
        stream_id = self._start(STATUS, deliver)
        with _failing_calls():
            self._session.send_data(stream_id, _framed(request), end_stream=True)
        return stream_id

    def cancel(self, stream_id: int) -> None:
        """End a status request, unless it has already ended."""
        if self._streams.pop(stream_id, None) is not None:
            with suppress(ngh2.NGH2Error):  # The stream may have closed in the same read.
                self._session.reset_stream(stream_id)

    def _start(self, method: Method[Any, Any], deliver: Deliver) -> int:
        headers = ((":path", method.path), *self._headers)
        with _failing_calls():
            stream_id = self._session.send_request([(a.encode(), b.encode()) for a, b in headers])
        self._streams[stream_id] = _Responses(method, deliver, self._max_bytes)
        return stream_id

    @property
    def accepts_requests(self) -> bool:
        """False once the server has announced its shutdown. The open pipeline continues."""
        return self._session.can_send_request

    @property
    def has_room(self) -> bool:
        """Whether flow control has let all earlier messages pass."""
        return not self._session.queued_body_size()

    def send(self, message: kv_pb2.PipelineRequest) -> None:
        """Queue a message for `output`."""
        try:
            self._session.send_data(self._id, _framed(message))
        except ngh2.NGH2Error as error:
            raise _broken(error) from None

    def ping(self) -> None:
        """Queue a keepalive ping."""
        with _failing_calls():
            self._session.ping()

    def ask_for_acknowledgement(self) -> None:
        """Queue a frame that the server must acknowledge. It repeats a setting, because gRPC's
        servers disconnect a client that pings too often.
        """
        with _failing_calls():
            self._session.update_settings({ngh2.Setting.ENABLE_PUSH: 0})

    def output(self) -> bytes:
        """Return the bytes to send now."""
        try:
            return self._session.data_to_send()
        except ngh2.NGH2Error as error:
            raise _broken(error) from None

    def receive(self, data: bytes) -> None:
        """Consume received bytes, and deliver the messages that they complete."""
        try:
            self._session.receive_data(data)
        except ngh2.NGH2Error as error:
            raise _broken(error) from None
        for event in self._session.events():
            stream_id = getattr(event, "stream_id", 0)
            if (stream := self._streams.get(stream_id)) is not None:
                try:
                    stream.handle(event)
                except CallFailed as end:
                    if stream_id == self._id:
                        raise
                    del self._streams[stream_id]
                    stream.deliver(end)
            elif isinstance(event, ngh2.SettingsReceived):
                self.is_greeted = True
            elif isinstance(event, ngh2.ConnectionClosed):
                raise _broken(f"error code {event.error_code}")


def _keep_memory(size: int) -> None:
    """Make glibc reuse the memory of responses of this size, which the caller parses and frees.

    glibc's dynamic trim threshold is twice the size of the largest mapped block that was freed. A
    response and its value together exceed it, so every call would fault their pages in again.
    Freeing a larger block raises the threshold. The pages of that block are never touched.
    """
    bytes(min(4 * size, _KEPT_MAX_BYTES))


def _framed(message: Message) -> bytes:
    data = message.SerializeToString()
    return len(data).to_bytes(_PREFIX_BYTES) + data


def _check_status(fields: dict[bytes, bytes]) -> None:
    """Raise CallFailed if a block of headers ends the stream."""
    if (status := fields.get(b"grpc-status")) == b"0":
        raise ended(None)
    if status is not None:
        code, text = _CODES.get(status, grpc.StatusCode.UNKNOWN), fields.get(b"grpc-message")
        trailer = []
        with suppress(KeyError, ValueError):  # The details are missing or malformed.
            trailer = [(DETAILS_KEY, a2b_base64(fields[DETAILS_KEY.encode()] + b"=="))]
        raise CallFailed(code, unquote(text or str(code)), trailer)
    if (status := fields.get(b":status", b"200")) != b"200":
        code = _HTTP_CODES.get(status, grpc.StatusCode.UNKNOWN)
        raise CallFailed(code, f"the server responded with HTTP status {status.decode()}")


@contextmanager
def _failing_calls() -> Iterator[None]:
    """Convert the library's errors. The methods that every call passes avoid this overhead."""
    try:
        yield
    except ngh2.NGH2Error as error:
        raise _broken(error) from None


def _broken(error: object) -> CallFailed:
    return CallFailed(grpc.StatusCode.UNAVAILABLE, f"the HTTP/2 connection failed: {error}")
