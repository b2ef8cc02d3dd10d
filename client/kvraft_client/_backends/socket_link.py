"""A pipeline's own connection: a non-blocking socket, with TLS and HTTP/2 on top of it."""

import errno
import os
import select  # Windows has no `poll`, so `stream_choice` selects grpcio there.
import socket
from collections.abc import Callable, Sequence
from itertools import cycle
from math import inf
from typing import Any

from kvraft_client._config.connection import UNACKNOWLEDGED_MS
from kvraft_client._process.clocks import boot_time
from kvraft_client._wire.http2 import Http2Pipeline
from kvraft_client._wire.pipeline import CallFailed
lazy from kvraft_client._backends.socket_tls import TlsSession

NEXT_ADDRESS_S = 0.25
"""Time after which the next address of a host name is tried in parallel (RFC 8305), as in gRPC."""
REPEATS_MAX = 3
"""Maximum number of further links in one dial, which a balancer may route past a frozen node."""
_DIAL_STEP_S = 0.05
"""Interval at which a dial checks its time limits, and whether it was cancelled."""
NO_SIGNAL: int = getattr(socket, "MSG_NOSIGNAL", 0)
"""Keeps a write to a closed connection from ending a program that does not ignore SIGPIPE."""
READ_BYTES = 96 << 10
"""Size of one read. glibc would map a buffer of 128 KiB, which is slow."""


class Link:
    """One connection, which one thread at a time may use. No method blocks.

    The methods raise OSError if the connection fails, and CallFailed if the stream ends.
    """

    def __init__(
        self, family: int, target: Any, tls: TlsSession | None, http2: Http2Pipeline
    ) -> None:
        """Begin to connect."""
        self._tls, self.http2 = tls, http2
        self.unsent = memoryview(b"")
        self.contact_at = self.begun_at = boot_time()
        self._socket = made = socket.socket(family)
        self.descriptor = made.fileno()
        try:
            made.setblocking(False)
            made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if hasattr(socket, "TCP_USER_TIMEOUT"):
                made.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS)
            _check(made.connect_ex(target))
        except OSError:
            made.close()
            raise

    @property
    def has_room(self) -> bool:
        """Whether all earlier messages have left this process."""
        return not self.unsent and self.http2.has_room

    def continue_handshake(self) -> bool:
        """Handle an event of a new socket. Return whether the server has greeted the client."""
        _check(self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))
        self.receive()
        if self._tls is None or self._tls.is_established:
            self.flush()
        else:
            self.unsent = memoryview(bytes(self.unsent) + self._tls.encrypt(b""))
            self._write()
        return self.http2.is_greeted

    def flush(self) -> None:
        """Send as much as the socket accepts. `unsent` is empty if that was everything."""
        if not self.unsent or self._write():
            data = self.http2.output()
            if data:
                self.unsent = memoryview(data if self._tls is None else self._tls.encrypt(data))
                self._write()

    def _write(self) -> bool:
        try:
            self.unsent = self.unsent[self._socket.send(self.unsent, NO_SIGNAL) :]
        except BlockingIOError:
            return False
        return not self.unsent

    def receive(self) -> None:
        """Read from the socket once, and deliver each complete message."""
        try:
            data = self._socket.recv(READ_BYTES)
        except BlockingIOError:
            return
        if not data:
            raise ConnectionResetError(errno.ECONNRESET, "Socket closed")
        self.contact_at = boot_time()
        if self._tls is None or (data := self._tls.decrypt(data)):
            self.http2.receive(data)

    def close(self) -> None:
        """End the connection, even if a forked process has inherited the socket."""
        try:
            self._socket.shutdown(socket.SHUT_RDWR)
        except OSError:  # The socket is not connected.
            pass
        finally:
            self._socket.close()


def _check(number: int) -> None:
    if number not in (0, errno.EINPROGRESS):
        raise OSError(number, os.strerror(number))


def dial(
    targets: Sequence[Callable[[], Link]],
    limit_s: float,
    is_cancelled: Callable[[], bool],
    *,
    repeat_s: float = inf,
) -> Link:
    """Begin a link to each IP address, and return the first whose server greets the client.

    Each link gets `limit_s` seconds. While links are pending, the addresses are tried again at the
    interval `repeat_s`. Raises the OSError or CallFailed of the last attempt.
    """
    attempts, upcoming, begun, begun_at = _Attempts(limit_s), cycle(targets), 0, -inf
    try:
        while (begun < len(targets) or attempts.links) and not is_cancelled():
            if begun < len(targets):
                pause_s = NEXT_ADDRESS_S if attempts.links else 0.0
            else:
                pause_s = repeat_s if begun < len(targets) + REPEATS_MAX else inf
            if boot_time() - begun_at >= pause_s:
                attempts.begin(next(upcoming))
                begun, begun_at = begun + 1, boot_time()
            elif (link := attempts.advance()) is not None:
                return link
        raise attempts.error
    finally:
        for link in attempts.links:
            link.close()


class _Attempts:
    """The unfinished connections of one dial."""

    def __init__(self, limit_s: float) -> None:
        self._limit_s = limit_s
        self.links: dict[Link, int] = {}
        """The socket events that each link waits for."""
        self.error: Exception = OSError(errno.ECANCELED, os.strerror(errno.ECANCELED))

    def begin(self, new_link: Callable[[], Link]) -> None:
        try:
            self.links[new_link()] = select.POLLOUT  # type: ignore[attr-defined, unused-ignore]
        except OSError as error:
            self.error = error

    def advance(self) -> Link | None:
        """Wait briefly for the servers. Remove and return a link whose server has greeted it."""
        poller = select.poll()  # type: ignore[attr-defined, unused-ignore]
        for link, events in self.links.items():
            poller.register(link.descriptor, events)
        # Take the time before the wait, so that a stall of this process expires no attempt.
        now, ready = boot_time(), dict(poller.poll(1_000 * _DIAL_STEP_S))
        for link in list(self.links):
            try:
                if link.descriptor not in ready:
                    _check(errno.ETIMEDOUT if now > link.begun_at + self._limit_s else 0)
                elif link.continue_handshake():
                    del self.links[link]
                    return link
                else:
                    self.links[link] = select.POLLIN | select.POLLOUT * bool(link.unsent)  # type: ignore[attr-defined, unused-ignore]
            except (OSError, CallFailed) as error:
                self.error = error
                del self.links[link]
                link.close()
        return None
