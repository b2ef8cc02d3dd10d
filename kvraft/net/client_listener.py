"""A listener for clients of any protocol: it accepts and limits connections, and adds TLS."""

import asyncio
import logging
import socket
import ssl
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple, Protocol, cast

from kvraft import platforms
from kvraft.net.arrival_queue import ArrivalQueue
from kvraft.net.listener import BindError, Listener, open_sockets
from kvraft.net.protocol_switch import HTTP2_START, is_http1
from kvraft.net.revocation import Revocable, close_when_revoked
from kvraft.net.throttled_log import ThrottledLog
from kvraft.net.tls import AcceptingContext, Certificates
from kvraft.net.tls_transport import TlsAcceptor, TlsHandshake, TlsTransport
from kvraft.scheduling.scheduler import Priority, Scheduler

logger = logging.getLogger("kvraft")

BACKLOG: Final = 4_096
"""Number of connections that may wait to be accepted. Linux caps it at `net.core.somaxconn`."""
BATCH: Final = 32
"""Maximum number of connections that are accepted in one loop iteration."""
MANY: Final = 32
"""Number of queued connections without TLS that a loop iteration starts if the node has time."""
FEW: Final = 4
"""Replaces `MANY` while calls wait for time, so that connected clients finish first."""
PLAIN_OVERTAKERS, TLS_OVERTAKERS = 1, 3
"""Number of the newest connections that an overloaded node serves for each of the oldest. In a
crowd, the oldest client is about to give up, and a wasted handshake costs more than a wasted start.
"""
EVICTED, EVICTED_SHARE = 16, 8
"""An evicted connection keeps its file descriptor until a later loop iteration. A listener stops
accepting while it has 16 such connections, or an eighth of its limit.
"""
UNSENT_BYTES: Final = 256 << 10
"""Maximum amount of unsent data in a socket. Without this limit, the kernel would buffer megabytes
for each client that is not reading, outside the node's memory budget.
"""
KEEPALIVE_S, KEEPALIVE_PROBES = 30, 9
"""TCP keepalives, as in etcd. They keep an idle HTTP watch open through a NAT gateway, and close it
five minutes after its client has vanished.
"""
REVIEW_S: Final = 5.0
"""Interval between checks of the certificates of connected clients."""


class Retiring(Protocol):
    """The method that every protocol of a client listener must have."""

    def retire(self) -> None:
        """Finish the work in progress soon, and close the connection."""


class ConnectionLimit(Protocol):
    """Decides which connections to admit or evict. File descriptors identify the connections."""

    @property
    def strangers(self) -> int:
        """The number of connections without a valid credential, which a new one may evict."""

    def admit(
        self, descriptor: int, address: str, evict: Callable[[], None], *, is_full: bool
    ) -> bool:
        """Return whether a new connection may stay. If the listener `is_full`, the result is True
        only after another connection has been evicted.
        """

    def is_over_share(self, descriptor: int) -> bool:
        """Return whether the client is one of many without a valid credential at its address.

        A busy node serves the connections of other clients first.
        """

    def is_returning(self, descriptor: int) -> bool:
        """Return whether another connection from the client's address was evicted recently."""

    def forget(self, descriptor: int) -> None:
        """Note that an admitted connection is closed."""


class _Socket(socket.socket):
    """An accepted socket that reports when it is closed, even if its protocol has been replaced."""

    __slots__ = ("accepted_at", "closed", "revocable", "transport")
    accepted_at: float
    closed: Callable[[_Socket], None]
    transport: asyncio.Transport | None
    revocable: Revocable | None

    def close(self) -> None:
        self._report()
        super().close()

    def detach(self) -> int:
        """Report the end, because uvloop closes the descriptor itself and calls this method."""
        self._report()
        return super().detach()

    def _report(self) -> None:
        self.closed(self)
        self.transport = self.revocable = None


def _speaks_http1(sock: socket.socket) -> bool:
    with suppress(OSError):
        return is_http1(sock.recv(len(HTTP2_START), socket.MSG_PEEK))
    return False


class _Verified(NamedTuple):
    """A connection whose client presented a certificate."""

    transport: TlsTransport
    authorities: frozenset[bytes]
    """The CAs that were trusted when the client connected."""
    end: float
    """The Unix time at which the certificate expires."""


class ClientListener:
    """Accepts connections. Each TLS handshake uses the most recently loaded certificates."""

    def __init__(
        self,
        use: str,
        connect: Callable[[], asyncio.BaseProtocol],
        scheduler: Scheduler,
        *,
        limit: int,
        handshake_s: float,
        tls: Certificates | None = None,
        alpn: Sequence[str] = (),
        is_reviewed: Callable[[asyncio.BaseProtocol], bool] = lambda _: True,
        connection_limit: ConnectionLimit | None = None,
    ) -> None:
        """Create a listener that is not open yet.

        `use` names the listener in messages, such as "HTTP". `connect` creates the protocol of a
        connection, which must be `Retiring`. `limit` is the maximum number of open connections,
        including those in the TLS handshake, for which a client has `handshake_s` seconds. `alpn`
        lists the application protocols in order of preference. If a connection's client certificate
        is no longer accepted, the connection is closed gracefully, provided that `is_reviewed`
        returns True for its protocol. Without a `connection_limit`, a full listener refuses every
        new connection.
        """
        self._use = use
        self._connect = connect
        self._scheduler = scheduler
        self._limit = limit
        self._connection_limit = connection_limit
        self._handshake_s = handshake_s
        self._tls = tls
        self._alpn = tuple(alpn)
        self._is_reviewed = is_reviewed
        self._listener: Listener | None = None
        self._acceptor: TlsAcceptor | None = None
        handshakes = partial(
            ArrivalQueue[TlsHandshake],
            scheduler,
            serve=TlsHandshake.step,
            overtakers=TLS_OVERTAKERS,
        )
        self._ordinary_queue = handshakes(Priority.HANDSHAKE)
        self._returning_queue = handshakes(Priority.HANDSHAKE)
        self._over_share_queue = handshakes(Priority.STRANGER)
        self._plain_queues = {
            is_over_share: ArrivalQueue(
                scheduler, priority, self._start_queued, PLAIN_OVERTAKERS, self._batch
            )
            for is_over_share, priority in ((False, Priority.HANDSHAKE), (True, Priority.STRANGER))
        }
        """The connections without TLS that wait for time, by `ConnectionLimit.is_over_share`."""
        self._reviewing: asyncio.Task[None] | None = None
        self._sockets: set[_Socket] = set()
        self._evicted: set[_Socket] = set()
        self._most_evicted = max(min(EVICTED, limit // EVICTED_SHARE), 1)
        self._attaching: set[asyncio.Task[None]] = set()
        self._verified: dict[_Socket, _Verified] = {}
        self._log = ThrottledLog()
        self.refusals = 0
        """Number of connections that were closed at once because the limit was reached."""

    @property
    def connections(self) -> int:
        """Number of open connections."""
        return len(self._sockets)

    def usage(self) -> tuple[int, int]:
        """Return the number of connections that cannot be evicted, and the connection limit."""
        strangers = 0 if self._connection_limit is None else self._connection_limit.strangers
        return len(self._sockets) - strangers, self._limit

    async def open(self, host: str, port: int) -> str:
        """Start listening and return the address with the actual port, or raise BindError.

        An empty host means all IPv4 and IPv6 addresses.
        """
        shown = f"[{host}]" if ":" in host else host
        try:
            sockets = await open_sockets(host, port, backlog=BACKLOG)
        except OSError as error:
            text = f"cannot listen for {self._use} on {shown}:{port}: {error.strerror}"
            raise BindError(text) from error
        if self._tls is not None:
            context = partial(self._tls.accepting, self._alpn)
            self._acceptor = TlsAcceptor(
                context, self._connect, self._handshake_s, self._handshake_failed
            )
            self._reviewing = asyncio.create_task(self._review(self._tls))
        self._listener = Listener(sockets, self._admit, self._failed, BATCH, self._is_ready)
        return f"{shown}:{self._listener.port}"

    async def close(self) -> None:
        """Stop accepting, and end pending handshakes. Established connections stay open."""
        if self._listener is not None:
            self._listener.close()
        if self._reviewing is not None:
            self._reviewing.cancel()
        for queue in self._plain_queues.values():
            for sock in queue:
                queue.discard(sock)
                sock.close()
        if self._attaching:
            await asyncio.wait(self._attaching)
        if self._acceptor is not None:
            for handshake in list(self._acceptor.handshakes):
                handshake.abort()

    def _is_ready(self) -> bool:
        return len(self._evicted) < self._most_evicted

    def _admit(self, accepted: socket.socket) -> None:
        sock = _Socket(accepted.family, accepted.type, accepted.proto, accepted.detach())
        sock.closed, sock.transport, sock.accepted_at = self._forget, None, time.monotonic()
        if not self._has_room(sock):
            sock.close()
            self.refusals += 1
            self._log.warn(
                "limit",
                f"cannot accept connections for {self._use}: the limit of {self._limit} "
                f"connections is reached ({self.refusals} refused since the node started); close "
                "idle clients, or raise the node's limit on open files",
            )
            return
        self._sockets.add(sock)
        if self._acceptor is None:
            connection_limit = self._connection_limit
            is_over_share = connection_limit is not None and connection_limit.is_over_share(
                sock.fileno()
            )
            if (queue := self._plain_queues[is_over_share]) or not self._scheduler.has_time():
                queue.add(sock)
                return
        self._start(sock)

    def _batch(self) -> int:
        return MANY if self._scheduler.has_time() else FEW

    def _start_queued(self, sock: _Socket) -> bool:
        """Start a connection, or close it and return False if its client has left.

        An HTTP/1.1 client that has closed its side may still await the response, so it counts as
        gone only after the time that is allowed for a handshake.
        """
        if platforms.has_hung_up(sock):
            is_recent = time.monotonic() - sock.accepted_at <= self._handshake_s
            if not (is_recent and _speaks_http1(sock)):
                sock.close()
                return False
        self._start(sock)
        return True

    def _start(self, sock: _Socket) -> None:
        platforms.limit_unsent_data(sock, UNSENT_BYTES)
        platforms.keep_alive(sock, KEEPALIVE_S, KEEPALIVE_PROBES)
        task = asyncio.create_task(self._attach(sock))
        self._attaching.add(task)
        task.add_done_callback(self._attaching.discard)

    def _has_room(self, sock: _Socket) -> bool:
        is_full = len(self._sockets) >= self._limit
        if self._connection_limit is None:
            return not is_full
        address = ""
        with suppress(OSError):  # the client has disconnected
            address = "{}:{}".format(*sock.getpeername())
        evict = partial(self._evict, sock)
        return self._connection_limit.admit(sock.fileno(), address, evict, is_full=is_full)

    def _evict(self, sock: _Socket) -> None:
        """Close a connection. One that has no transport yet is closed once it has one."""
        if sock in self._sockets:
            self._forget(sock)
            self._evicted.add(sock)
            if sock.transport is not None:
                sock.transport.abort()
            elif any(queue.discard(sock) for queue in self._plain_queues.values()):
                sock.close()

    def _choose_queue(self, sock: _Socket) -> ArrivalQueue[TlsHandshake]:
        """Return the queue for the next step of a TLS handshake.

        Evicted clients reconnect together, and other clients would time out behind them. The queue
        of the evicted clients has the ordinary priority, because a user can be evicted too.
        """
        if self._connection_limit is not None:
            if self._connection_limit.is_over_share(sock.fileno()):
                return self._over_share_queue
            if self._connection_limit.is_returning(sock.fileno()):
                return self._returning_queue
        return self._ordinary_queue

    async def _attach(self, sock: _Socket) -> None:
        """Create a socket's asyncio transport, which sets TCP_NODELAY and owns the socket."""
        connect = self._connect
        if self._acceptor is not None:
            established = partial(self._established, sock)
            choose_queue = partial(self._choose_queue, sock)
            connect = partial(TlsHandshake, self._acceptor, established, choose_queue)
        try:
            transport, _ = await asyncio.get_running_loop().connect_accepted_socket(connect, sock)
        except OSError:  # the client has disconnected
            sock.close()
        except Exception:  # a bug in the protocol ends only this connection
            logger.exception("cannot serve a connection for %s", self._use)
            sock.close()
        else:
            if sock in self._sockets:
                sock.transport = transport
            elif sock in self._evicted:
                transport.abort()

    def _forget(self, sock: _Socket) -> None:
        if sock in self._sockets and self._connection_limit is not None:
            self._connection_limit.forget(sock.fileno())
        self._sockets.discard(sock)
        self._evicted.discard(sock)
        self._verified.pop(sock, None)

    def _established(self, sock: _Socket, transport: TlsTransport) -> None:
        session: ssl.SSLObject = transport.get_extra_info("ssl_object")
        if certificate := session.getpeercert():
            end = ssl.cert_time_to_seconds(str(certificate["notAfter"]))
            authorities = cast("AcceptingContext", session.context).authorities
            self._verified[sock] = _Verified(transport, authorities, end)
            sock.revocable = close_when_revoked(transport)

    async def _review(self, tls: Certificates) -> None:
        """Periodically close connections whose client certificate may no longer be valid.

        A connection is closed gracefully if its certificate has expired, or if any CA that was
        trusted when it connected is no longer trusted.
        """
        while True:
            await asyncio.sleep(REVIEW_S)
            now, authorities = time.time(), tls.accepting(self._alpn).authorities
            ended = [
                sock
                for sock, shown in self._verified.items()
                if shown.end < now or not shown.authorities <= authorities
            ]
            for sock in ended:  # thousands of clients may share one certificate
                await self._scheduler.pause(Priority.BACKGROUND)
                self._retire(sock)

    def _retire(self, sock: _Socket) -> None:
        shown = self._verified.pop(sock, None)
        if shown and self._is_reviewed(protocol := shown.transport.get_protocol()):
            cast("Retiring", protocol).retire()

    def _failed(self, error: OSError) -> None:
        self._log.warn("accept", f"cannot accept connections for {self._use}: {error.strerror}")

    def _handshake_failed(self, host: str, error: ssl.SSLError) -> None:
        why = str(error.reason)
        if isinstance(error, ssl.SSLCertVerificationError):
            why += f" ({error.verify_message})"
        elif error.reason in ("WRONG_VERSION_NUMBER", "HTTP_REQUEST"):
            why += " (the client does not seem to use TLS)"
        self._log.warn(why, f"TLS handshake with {host} failed on the port for {self._use}: {why}")
