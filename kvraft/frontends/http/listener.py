"""One address that is listened on for HTTP, with or without TLS."""

import asyncio
import logging
import socket
import ssl
import time
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from kvraft.frontends.http.connection import Answer, Connection, HttpLimits, Refusal
from kvraft.net.listener import BindError, Listener, open_sockets
from kvraft.net.tls import Certificates

logger = logging.getLogger("kvraft")

REVIEW_S: Final = 5.0
"""Pause between two looks at the certificates of clients that are connected."""


class _ClientCertificate(NamedTuple):
    """By what a client was let in."""

    authorities: frozenset[bytes]
    end: float
    """When its certificate ends, in seconds since 1970."""


class HttpListener:
    """Accepts connections, each with the newest TLS context."""

    def __init__(
        self,
        answer: Answer,
        refusal: Refusal,
        connections: set[Connection],
        limits: HttpLimits,
        tls: Certificates | None = None,
    ) -> None:
        """`connections`: those that are open, each from its handshake on."""
        self._connections = connections
        self._handshakes: dict[asyncio.Task[None], socket.socket] = {}
        """Connections whose TLS handshake is under way: they take files too."""
        self._is_rejecting = False
        """Whether the last connection could not be accepted."""
        self._certificates: WeakKeyDictionary[Connection, _ClientCertificate] = WeakKeyDictionary()
        self._reviewing: asyncio.Task[None] | None = None
        self._limits = limits
        self._tls = tls
        self._connect = partial(Connection, answer, refusal, connections, limits)

    async def open(self, host: str, port: int) -> str:
        """Listen, and return the address with the port that was opened; else BindError."""
        try:
            sockets = await open_sockets(host, port)
        except OSError as error:
            raise BindError(f"cannot listen for HTTP on {host}:{port}: {error.strerror}") from error
        self._listener = Listener(sockets, self._admit, self._failed)
        if self._tls is not None:
            self._reviewing = asyncio.create_task(self._review(self._tls))
        shown = f"[{host}]" if ":" in host else host
        return f"{shown}:{sockets[0].getsockname()[1]}"

    async def close(self, grace_s: float) -> None:
        """Accept nothing more, and give the answers under way some time."""
        self._listener.close()
        if self._reviewing is not None:
            self._reviewing.cancel()
        if greeting := dict(self._handshakes):
            for each in greeting:
                each.cancel()
            await asyncio.wait(greeting)
            for sock in greeting.values():  # of a task that had not begun
                sock.close()
        under_way = [task for each in list(self._connections) if (task := each.finish())]
        if under_way:
            await asyncio.wait(under_way, timeout=grace_s)
        for connection in list(self._connections):
            connection.abort()

    def _admit(self, sock: socket.socket) -> None:
        """Begin with a connection, or close it if there are too many."""
        if len(self._connections) + len(self._handshakes) >= self._limits.connections:
            sock.close()
            self._refuses(f"{self._limits.connections} are open, which is the limit")
            return
        self._is_rejecting = False
        greeting = asyncio.create_task(self._handshake(sock))
        self._handshakes[greeting] = sock
        greeting.add_done_callback(self._handshakes.pop)

    async def _handshake(self, sock: socket.socket) -> None:
        """Hand a connection to its protocol, once a client has shown its certificate."""
        tls, connect = self._tls, asyncio.get_running_loop().connect_accepted_socket
        with suppress(OSError):  # it has left, or is not let in
            if tls is None:
                await connect(self._connect, sock)
                return
            context, limit_s = tls.server, self._limits.head_s
            transport, connection = await connect(
                self._connect, sock, ssl=context, ssl_handshake_timeout=limit_s
            )
            end = ssl.cert_time_to_seconds(transport.get_extra_info("peercert")["notAfter"])
            self._certificates[connection] = _ClientCertificate(_authorities(context), end)

    async def _review(self, tls: Certificates) -> None:
        """End connections of clients that would not be let in again, or perhaps not."""
        while True:
            await asyncio.sleep(REVIEW_S)
            now, authorities = time.time(), _authorities(tls.server)
            for connection, shown in list(self._certificates.items()):
                if shown.end < now or not shown.authorities <= authorities:
                    del self._certificates[connection]
                    connection.retire()

    def _failed(self, error: OSError) -> None:
        self._refuses(str(error.strerror))

    def _refuses(self, why: str) -> None:
        """Tell once that connections are not accepted."""
        if not self._is_rejecting:
            logger.warning("cannot accept HTTP connections: %s", why)
        self._is_rejecting = True


def _authorities(context: ssl.SSLContext) -> frozenset[bytes]:
    return frozenset(context.get_ca_certs(binary_form=True))
