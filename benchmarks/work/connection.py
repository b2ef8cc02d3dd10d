"""A gRPC connection without threads or timers, which sends the same frames as grpc-go."""

import socket
import struct

from google.protobuf.message import Message

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 4, 6, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
FRAME_HEADER, MESSAGE_HEADER, FRAME_BYTES = 9, 5, 16 << 10
INITIAL_WINDOW_SIZE, WINDOW = b"\0\4", (1 << 30).to_bytes(4)
BANDWIDTH_PING = bytes.fromhex("02041010090e0707")
"""The payload of the ping that grpc-go sends after a response, unless one is unacknowledged."""

# HPACK (RFC 7541)
INDEXED, LITERAL, FIRST_DYNAMIC = 0x80, 0x40, 62
POST_BY_HTTP = b"\x83\x86"
TABLE_FIELDS = 64
"""This many of the fields below fit into the server's dynamic table of 4 KiB."""


def _frame(kind: int, flags: int, stream: int, body: bytes) -> bytes:
    return struct.pack(">IBI", len(body) << 8 | kind, flags, stream) + body


class Connection:
    """Collects the response messages of all its calls in `responses`."""

    def __init__(self, address: tuple[str, int]) -> None:
        self.responses: list[bytes] = []
        self._table: list[tuple[bytes, bytes]] = []
        self._stream, self._frames, self._data, self._is_pinging = -1, b"", b"", False
        self._socket = socket.create_connection(address)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        settings = _frame(SETTINGS, 0, 0, INITIAL_WINDOW_SIZE + WINDOW)
        self._socket.sendall(PREFACE + settings + _frame(WINDOW_UPDATE, 0, 0, WINDOW))

    def fileno(self) -> int:
        return self._socket.fileno()

    def call(self, path: bytes, request: Message) -> None:
        """Start a unary call. Its timeout differs from the last one, as a real deadline does."""
        timeout = b"grpc-timeout", b"%du" % (19_999_000 - self._stream)
        self._socket.sendall(self._headers(path, timeout) + self._message(request, END_STREAM))

    def open_stream(self, path: bytes) -> None:
        self._socket.sendall(self._headers(path))

    def send(self, *requests: Message) -> None:
        """Send messages on the stream that was opened last."""
        self._socket.sendall(b"".join(map(self._message, requests)))

    def receive(self) -> None:
        """Process the bytes that have arrived."""
        if not (received := self._socket.recv(1 << 20)):
            raise ConnectionError("the node closed a client's connection")
        self._frames += received
        replies = b""
        while len(self._frames) >= (end := FRAME_HEADER + int.from_bytes(self._frames[:3])):
            kind, flags = self._frames[3:5]
            replies += self._reply(kind, flags, self._frames[FRAME_HEADER:end])
            self._frames = self._frames[end:]
        while len(self._data) >= (end := MESSAGE_HEADER + int.from_bytes(self._data[1:5])):
            self.responses.append(self._data[MESSAGE_HEADER:end])
            self._data = self._data[end:]
        self._socket.sendall(replies)

    def _reply(self, kind: int, flags: int, body: bytes) -> bytes:
        if kind == DATA and body:
            self._data += body
            if not self._is_pinging:
                self._is_pinging = True
                update = _frame(WINDOW_UPDATE, 0, 0, len(body).to_bytes(4))
                return update + _frame(PING, 0, 0, BANDWIDTH_PING)
        elif kind in (SETTINGS, PING) and flags != ACK:
            return _frame(kind, ACK, 0, body if kind == PING else b"")
        elif kind == PING:
            self._is_pinging = False
        return b""

    def _headers(self, path: bytes, *more: tuple[bytes, bytes]) -> bytes:
        self._stream += 2
        fields = [
            (b":path", path),
            (b":authority", b"node"),
            (b"content-type", b"application/grpc"),
            (b"user-agent", b"grpc-go"),
            (b"te", b"trailers"),
            *more,
        ]
        block = POST_BY_HTTP + b"".join(self._field(*each) for each in fields)
        return _frame(HEADERS, END_HEADERS, self._stream, block)

    def _field(self, name: bytes, value: bytes) -> bytes:
        if (name, value) in self._table:
            return bytes([INDEXED | FIRST_DYNAMIC + self._table.index((name, value))])
        if self._table and self._table[0][0] == name:
            start = bytes([LITERAL | FIRST_DYNAMIC])
        else:
            start = bytes([LITERAL, len(name)]) + name
        self._table = [(name, value), *self._table][:TABLE_FIELDS]
        return start + bytes([len(value)]) + value

    def _message(self, request: Message, flags: int = 0) -> bytes:
        body = request.SerializeToString()
        data = struct.pack(">BI", 0, len(body)) + body
        *full, last = (data[at : at + FRAME_BYTES] for at in range(0, len(data), FRAME_BYTES))
        frames = b"".join(_frame(DATA, 0, self._stream, each) for each in full)
        return frames + _frame(DATA, flags, self._stream, last)
