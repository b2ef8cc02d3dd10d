"""An HTTP/2 client that sends any frames, and reads and acknowledges only when it is told to."""

import asyncio
import socket
import ssl
from base64 import b64decode
from collections import defaultdict
from dataclasses import dataclass, field
from struct import pack, unpack_from

import ngh2

from kvraft.v1 import error_pb2

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, PRIORITY, RESET, SETTINGS, PUSH, PING, GOAWAY, WINDOW, CONTINUATION = range(10)
END_STREAM = ACK = 1
END_HEADERS, PADDED = 4, 8
NO_ERROR, REFUSED_STREAM, CANCEL = 0, 7, 8
FRAME_BYTES = 1 << 14
DEFAULT_WINDOW, HUGE = (1 << 16) - 1, (1 << 31) - 1

# -- Frames


def frame(kind, flags=0, stream=0, payload=b""):
    return pack(">I", len(payload))[1:] + pack(">BBI", kind, flags, stream) + payload


def literal(name, value, first=0):
    """Encode a header field without compression. With `first=0x40`, it enters the table."""

    def text(content):
        size, more = len(content) - 127, bytearray()
        if size < 0:
            return bytes((len(content),)) + content
        while size >= 128:
            more.append(size & 127 | 128)
            size >>= 7
        return bytes((127, *more, size)) + content

    return bytes((first,)) + text(name.encode()) + text(value.encode())


def block(method, first=0, **metadata):
    """Encode the headers of a call of a method such as KVService/Get, or of an absolute path."""
    path = method if method.startswith("/") else f"/kvraft.v1.{method}"
    fields = {":path": path, ":authority": "n1", "content-type": "application/grpc"}
    fields |= {name.replace("_", "-"): value for name, value in metadata.items()}
    return b"\x83\x86" + b"".join(literal(*each, first) for each in fields.items())


def headers(stream, method, flags=0, **metadata):
    return frame(HEADERS, END_HEADERS | flags, stream, block(method, **metadata))


def message(request):
    content = request if isinstance(request, bytes) else request.SerializeToString()
    return pack(">BI", 0, len(content)) + content


def data(stream, content, *, end=False):
    starts = range(0, len(content) or 1, FRAME_BYTES)
    return b"".join(
        frame(DATA, end and at == starts[-1], stream, content[at : at + FRAME_BYTES])
        for at in starts
    )


def call(stream, method, request, **metadata):
    return headers(stream, method, **metadata) + data(stream, message(request), end=True)


def reset(stream):
    return frame(RESET, 0, stream, pack(">I", CANCEL))


def window(stream, size):
    return frame(WINDOW, 0, stream, pack(">I", size))


def stream_windows(size):
    return frame(SETTINGS, 0, 0, pack(">HI", 4, size))


def opening(stream_window=HUGE):
    """Return the start of a connection whose own window never runs out.

    It acknowledges the node's settings in advance, so that the node's windows apply at once.
    """
    settings = stream_windows(stream_window) + frame(SETTINGS, ACK)
    return PREFACE + settings + window(0, HUGE - DEFAULT_WINDOW)


# -- Responses


class HeaderDecoder:
    """Decodes header blocks, by passing each to a client engine as the response to a request."""

    def __init__(self):
        self._engine = engine = ngh2.Connection(ngh2.Role.CLIENT)
        engine.initiate_connection()
        engine.receive_data(frame(SETTINGS))

    def decode(self, content, *, is_trailer):
        engine = self._engine
        request = [(b":method", b"HEAD"), (b":scheme", b"http"), (b":authority", b"a")]
        stream = engine.send_request([*request, (b":path", b"/")], end_stream=True)
        engine.data_to_send()
        status = frame(HEADERS, END_HEADERS, stream, b"\x88") if is_trailer else b""
        flags = END_HEADERS | END_STREAM if is_trailer else END_HEADERS  # status 100 ends nothing
        engine.receive_data(status + frame(HEADERS, flags, stream, content))
        *_, last = (event.headers for event in engine.events() if hasattr(event, "headers"))
        if not is_trailer:
            engine.reset_stream(stream, CANCEL)  # the engine limits its open streams
        return {name.decode(): value.decode() for name, value in last}


@dataclass
class Reply:
    """Everything that the node has sent on one stream."""

    fields: dict[str, str] = field(default_factory=dict)
    """The headers and the trailers."""
    body: bytearray = field(default_factory=bytearray)
    reset: int | None = None
    has_ended: bool = False
    granted: int = 0
    """The sum of the node's window updates."""

    @property
    def status(self):
        return int(self.fields["grpc-status"]) if "grpc-status" in self.fields else None

    @property
    def messages(self):
        found, at = [], 0
        while at + 5 <= len(self.body):
            at += 5 + (size := unpack_from(">I", self.body, at + 1)[0])
            if at <= len(self.body):
                found.append(bytes(self.body[at - size : at]))
        return found

    @property
    def error(self):
        """The reason and the outcome in the error details."""
        details = b64decode(self.fields["grpc-status-details-bin"] + "==")
        info = error_pb2.ErrorInfo.FromString(
            error_pb2.ErrorStatus.FromString(details).details[0].value
        )
        return info.reason, info.metadata["outcome"]


class RawClient:
    """One connection. It reads only inside `until`, and uses small socket buffers."""

    def __init__(self, reader, writer):
        self._reader, self._writer = reader, writer
        reader.set_exception = lambda _: reader.feed_eof()  # keep the frames before an error
        self._decoder = HeaderDecoder()
        self.replies = defaultdict(Reply)
        self.goaways = []
        """The last stream ID and the error code of each GOAWAY frame."""
        self.pings = self.pongs = 0
        self.answers_pings = True
        self.is_closed = False

    @classmethod
    async def connect(cls, address, tls=None, start=None):
        host, _, port = address.rpartition(":")
        sock = socket.socket(proto=socket.IPPROTO_TCP)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
        sock.setblocking(False)
        await asyncio.get_running_loop().sock_connect(sock, (host, int(port)))
        name = "localhost" if tls else None
        client = cls(*await asyncio.open_connection(sock=sock, ssl=tls, server_hostname=name))
        client.send(opening() if start is None else start)
        return client

    def send(self, *frames):
        if not self._writer.is_closing():
            self._writer.write(b"".join(frames))

    def abort(self):
        self._writer.transport.abort()

    async def until(self, condition):
        """Read frames until the condition holds. Fail if the connection ends before."""
        async with asyncio.timeout(30):
            while not condition():
                assert not self.is_closed, "the node has closed the connection"
                try:
                    head = await self._reader.readexactly(9)
                    payload = await self._reader.readexactly(int.from_bytes(head[:3]))
                except EOFError, ConnectionError, ssl.SSLError:
                    self.is_closed = True
                else:
                    self._take(*unpack_from(">BBI", head, 3), payload)

    async def reply(self, stream):
        """Read until a stream has its status, or is reset."""
        reply = self.replies[stream]
        await self.until(lambda: reply.status is not None or reply.reset is not None)
        return reply

    async def closed(self):
        await self.until(lambda: self.is_closed)

    async def round_trip(self):
        """Wait until the node has parsed everything, and has sent the frames that were due."""
        for _ in range(2):  # the reply to the first ping can overtake other frames
            wanted = self.pongs + 1
            self.send(frame(PING, 0, 0, bytes(8)), frame(SETTINGS))
            await self.until(lambda wanted=wanted: self.pongs >= wanted)

    def _take(self, kind, flags, stream, payload):
        reply = self.replies[stream]
        reply.has_ended |= kind in (DATA, HEADERS) and bool(flags & END_STREAM)
        if kind == DATA:
            reply.body += payload
        elif kind == HEADERS:
            is_trailer = reply.fields.get(":status", "100") != "100"
            reply.fields |= self._decoder.decode(payload, is_trailer=is_trailer)
        elif kind == RESET:
            reply.reset = int.from_bytes(payload)
        elif kind == WINDOW:
            reply.granted += int.from_bytes(payload)
        elif kind == GOAWAY:
            self.goaways.append(unpack_from(">II", payload))
        elif kind == PING and flags:
            self.pongs += 1
        elif kind == PING:
            self.pings += 1
            if self.answers_pings:
                self.send(frame(PING, ACK, 0, payload))
