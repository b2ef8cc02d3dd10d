"""The server side of a TLS connection, on `ssl.MemoryBIO`.

The TLS transport of `asyncio` allocates 256 KiB for each connection, runs every handshake at once,
and sends no alert when it rejects a client.
"""

import asyncio
import ssl
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, cast

from kvraft.net.arrival_queue import ArrivalQueue

RECORD_BYTES: Final = 16 << 10
"""Maximum plaintext size of a TLS record. A `MemoryBIO` never shrinks, so it is given at most this
much at a time.
"""
RECEIVE_BYTES: Final = 256 << 10
"""Maximum size of one read from a socket. `asyncio` uses the same size without TLS."""
LINGER_S: Final = 1.0
"""Time for which a rejected client's input is discarded. Closing a socket with unread input resets
the connection, and the client could lose the reason for the rejection.
"""

Bytes = bytes | bytearray | memoryview


def deliver(protocol: asyncio.BaseProtocol, data: Bytes) -> int:
    """Pass data to a plain or buffered asyncio protocol, and return the number of bytes it took."""
    if not isinstance(protocol, asyncio.BufferedProtocol):
        cast("asyncio.Protocol", protocol).data_received(bytes(data))
        return len(data)
    buffer = memoryview(protocol.get_buffer(len(data)))
    count = min(len(buffer), len(data))
    buffer[:count] = data[:count]
    del buffer  # the protocol may resize its buffer
    protocol.buffer_updated(count)
    return count


@dataclass(frozen=True, slots=True)
class TlsAcceptor:
    """The settings and state that the TLS connections of one listener share."""

    context: Callable[[], ssl.SSLContext]
    """Returns the SSL context for the next handshake."""
    connect: Callable[[], asyncio.BaseProtocol]
    """Creates the protocol of a connection whose handshake has succeeded."""
    handshake_s: float
    """Time allowed for a handshake, excluding the time for which the client waits for the node."""
    failed: Callable[[str, ssl.SSLError], None]
    """Called with the client's IP address and the error when a handshake fails."""
    buffer: memoryview = field(default_factory=lambda: memoryview(bytearray(RECEIVE_BYTES)))
    handshakes: set[TlsHandshake] = field(default_factory=set)
    """The connections that have no protocol yet."""


class TlsHandshake(asyncio.BufferedProtocol):
    """A socket's protocol until the handshake has succeeded. A `TlsTransport` then replaces it."""

    def __init__(
        self,
        acceptor: TlsAcceptor,
        established: Callable[[TlsTransport], None],
        choose_queue: Callable[[], ArrivalQueue[TlsHandshake]],
    ) -> None:
        """`choose_queue` returns the queue in which the handshake's next step waits."""
        self._acceptor, self._choose_queue = acceptor, choose_queue
        self._queue: ArrivalQueue[TlsHandshake] | None = None
        self._established = established
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session: ssl.SSLObject | None = None
        """Created in the first step, so that silent and queued connections cost little memory."""
        self._left_s, self._waits_since = acceptor.handshake_s, 0.0
        self._timer: asyncio.TimerHandle | None = None
        """The client's deadline. It is None while the connection waits in a queue."""
        self._is_answered = False
        self._is_rejected = False
        self._is_at_eof = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast("asyncio.Transport", transport)
        self._acceptor.handshakes.add(self)
        self._wait_for_client()

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self._end()

    def get_buffer(self, sizehint: int) -> memoryview:
        del sizehint
        return self._acceptor.buffer[: RECORD_BYTES - self._incoming.pending]

    def buffer_updated(self, nbytes: int) -> None:
        """Queue the next handshake step for the received data.

        Reading continues meanwhile, so that no work is spent on a client that has disconnected.
        """
        if self._is_rejected:
            return
        self._incoming.write(self._acceptor.buffer[:nbytes])
        if self._incoming.pending >= RECORD_BYTES:
            self._socket.pause_reading()
        if self._timer is not None:
            self._left_s -= asyncio.get_running_loop().time() - self._waits_since
            self._timer.cancel()
            self._timer = None
            self._queue = self._choose_queue()
            self._queue.add(self, is_started=self._is_answered)

    def eof_received(self) -> bool:
        """Keep the connection open only if its queued input may complete the handshake.

        That input may also contain a request.
        """
        self._is_at_eof = True
        return self._is_answered and self._timer is None

    def abort(self) -> None:
        self._socket.abort()

    def _wait_for_client(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer, self._waits_since = loop.call_later(self._left_s, self.abort), loop.time()
        self._socket.resume_reading()

    def _end(self) -> None:
        self._acceptor.handshakes.discard(self)
        if self._queue is not None:
            self._queue.discard(self)
        if self._timer is not None:
            self._timer.cancel()

    def step(self) -> bool:
        """Process the queued input, in about a millisecond. Return False if the client has left."""
        if self._socket.is_closing():
            return False
        try:
            self._advance()
        except Exception:  # a bug in the protocol ends only this connection
            self.abort()
            raise
        return True

    def _advance(self) -> None:
        if self._session is None:
            context = self._acceptor.context()
            self._session = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        try:
            self._session.do_handshake()
        except ssl.SSLWantReadError:
            self._flush()
        except ssl.SSLError as error:
            host, *_ = self._socket.get_extra_info("peername") or ("an unknown address",)
            self._acceptor.failed(host, error)
            self._flush()  # the alert
            self._incoming.read()
            self._is_rejected, self._left_s = True, LINGER_S
            with suppress(OSError):  # the client has disconnected
                self._socket.write_eof()
        else:
            self._flush()
            self._hand_over(self._session)
            return
        if self._is_at_eof:
            self._socket.close()
        self._wait_for_client()

    def _flush(self) -> None:
        if self._outgoing.pending:
            self._is_answered = True
            self._socket.write(self._outgoing.read())

    def _hand_over(self, session: ssl.SSLObject) -> None:
        self._end()
        if self._socket.is_closing():
            return
        bios = self._incoming, self._outgoing
        protocol, buffer = self._acceptor.connect(), self._acceptor.buffer
        transport = TlsTransport(self._socket, session, bios, buffer, protocol)
        self._established(transport)
        transport.start(is_at_eof=self._is_at_eof)


class TlsTransport(asyncio.Transport, asyncio.BufferedProtocol):
    """An established TLS connection: the transport of a protocol, and the protocol of a socket.

    Writes are encrypted at once, so the socket's write buffer is the only one. At most one read of
    the socket is held back while the protocol has paused reading.
    """

    def __init__(
        self,
        socket: asyncio.Transport,
        session: ssl.SSLObject,
        bios: tuple[ssl.MemoryBIO, ssl.MemoryBIO],
        buffer: memoryview,
        protocol: asyncio.BaseProtocol,
    ) -> None:
        super().__init__()
        self._socket = socket
        self._session = session
        self._incoming, self._outgoing = bios
        self._buffer = buffer
        self._protocol = protocol
        self._held: Bytes = b""
        """Decrypted input that the protocol has not taken yet."""
        self._is_paused = False
        self._is_at_eof = False
        """Whether the client has ended its input, with close_notify or by closing its socket."""
        self._is_eof_reported = False

    def start(self, *, is_at_eof: bool) -> None:
        """Take over the socket, and pass on the input that arrived with the handshake."""
        self._socket.set_protocol(self)
        self._socket.resume_reading()
        self._protocol.connection_made(self)
        self._receive(self._incoming.read())
        if is_at_eof:
            self.eof_received()

    # -- The socket's protocol

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return a buffer of about the size that the application protocol accepts.

        Little input then has to be held back if that protocol pauses reading.
        """
        if isinstance(self._protocol, asyncio.BufferedProtocol):
            wanted = len(memoryview(self._protocol.get_buffer(sizehint)))
            return self._buffer[: max(wanted, RECORD_BYTES)]
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._receive(self._buffer[:nbytes])

    def eof_received(self) -> bool:
        self._is_at_eof = True
        self._pass_on()
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        protocol, self._protocol = self._protocol, asyncio.Protocol()  # break the reference cycle
        self._held = b""
        protocol.connection_lost(exc)

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()

    def _receive(self, data: Bytes) -> None:
        if self._is_at_eof:
            self._socket.pause_reading()  # input after close_notify is invalid
            return
        parts = [self._held] if self._held else []
        try:
            for start in range(0, len(data), RECORD_BYTES):
                self._incoming.write(data[start : start + RECORD_BYTES])
                while self._incoming.pending and (part := self._read_record()):
                    parts.append(part)
        except ssl.SSLZeroReturnError:
            self._is_at_eof = True
        except ssl.SSLError:
            self._socket.write(self._outgoing.read())  # the alert
            self._socket.abort()
            return
        if self._outgoing.pending:
            self._socket.write(self._outgoing.read())
            # OpenSSL refuses each renegotiation with an alert, which the client might never read.
            if self._socket.get_write_buffer_size():
                self._socket.abort()
        self._held = b"".join(parts)
        self._pass_on()

    def _read_record(self) -> bytes:
        """Return the next record's plaintext, or nothing if the record is incomplete."""
        try:
            part = self._session.read(RECORD_BYTES)
        except ssl.SSLWantReadError:
            return b""
        if not part:
            raise ssl.SSLZeroReturnError
        return part

    def _pass_on(self) -> None:
        while self._held and self.is_reading():
            held = self._held
            count = deliver(self._protocol, held)
            self._held = memoryview(held)[count:] if count < len(held) else b""
        if self._is_at_eof and not self._is_eof_reported and self.is_reading():
            self._is_eof_reported = True
            if not cast("asyncio.Protocol", self._protocol).eof_received():
                self.close()

    def _pass_on_later(self) -> None:
        try:
            self._pass_on()
        except Exception:  # `asyncio` also ends a connection whose protocol raises an exception
            self.abort()
            raise

    # -- The protocol's transport

    def write(self, data: Bytes) -> None:
        """Encrypt and send data. Data for a connection that is closing is discarded."""
        if self._socket.is_closing():
            return
        rest, records = memoryview(data), []
        try:
            while rest:
                rest = rest[self._session.write(rest[:RECORD_BYTES]) :]
                records.append(self._outgoing.read())
        except ssl.SSLError:
            self._socket.abort()
        else:
            self._socket.write(b"".join(records))

    def close(self) -> None:
        """Send close_notify after the buffered data, and close without waiting for the client's."""
        if self._socket.is_closing():
            return
        with suppress(ssl.SSLError):
            self._session.unwrap()
        self._socket.write(self._outgoing.read())
        self._socket.close()

    def abort(self) -> None:
        self._socket.abort()

    def is_closing(self) -> bool:
        return self._socket.is_closing()

    def is_reading(self) -> bool:
        return not self._is_paused and not self._socket.is_closing()

    def pause_reading(self) -> None:
        self._is_paused = True
        self._socket.pause_reading()

    def resume_reading(self) -> None:
        if not self._is_paused:
            return
        self._is_paused = False
        self._socket.resume_reading()
        if self._held or self._is_at_eof:
            asyncio.get_running_loop().call_soon(self._pass_on_later)

    def can_write_eof(self) -> bool:
        return False

    def get_write_buffer_size(self) -> int:
        return self._socket.get_write_buffer_size()

    def get_write_buffer_limits(self) -> tuple[int, int]:
        return self._socket.get_write_buffer_limits()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._socket.set_write_buffer_limits(high, low)

    def get_protocol(self) -> asyncio.BaseProtocol:
        return self._protocol

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return `ssl_object`, or information about the socket."""
        if name == "ssl_object":
            return self._session
        return self._socket.get_extra_info(name, default)
