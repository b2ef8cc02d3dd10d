"""The listener for one HTTP address, with or without TLS."""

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
"""Interval between checks of the certificates of connected clients."""


class _ClientCertificate(NamedTuple):
    """The CAs that were trusted when a client connected, and the expiry of its certificate."""

    authorities: frozenset[bytes]
    end: float


class HttpListener:
    """Accepts HTTP connections. Each TLS handshake uses the most recently loaded certificates."""

    def __init__(
        self,
        answer: Answer,
        refusal: Refusal,
        connections: set[Connection],
        limits: HttpLimits,
        tls: Certificates | None = None,
    ) -> None:
        self._connections = connections
        self._handshakes: dict[asyncio.Task[None], socket.socket] = {}
        """Connections in the TLS handshake. They count towards the connection limit."""
        self._is_rejecting = False
        """Whether the last connection was rejected. Only the first rejection in a row is logged."""
        self._certificates: WeakKeyDictionary[Connection, _ClientCertificate] = WeakKeyDictionary()
        self._reviewing: asyncio.Task[None] | None = None
        self._limits = limits
        self._tls = tls
        self._connect = partial(Connection, answer, refusal, connections, limits)

    async def open(self, host: str, port: int) -> str:
        """Start listening and return the address with the actual port, or raise BindError."""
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
        """Stop accepting connections, and give pending responses `grace_s` seconds to finish."""
        self._listener.close()
        if self._reviewing is not None:
            self._reviewing.cancel()
        if greeting := dict(self._handshakes):
            for each in greeting:
                each.cancel()
            await asyncio.wait(greeting)
            # A handshake task that was cancelled before it started has not closed its socket.
            for sock in greeting.values():
                sock.close()
        under_way = [task for each in list(self._connections) if (task := each.finish())]
        if under_way:
            await asyncio.wait(under_way, timeout=grace_s)
        for connection in list(self._connections):
            connection.abort()

    def _admit(self, sock: socket.socket) -> None:
        if len(self._connections) + len(self._handshakes) >= self._limits.connections:
            sock.close()
            self._refuses(f"the limit of {self._limits.connections} connections is reached")
            return
        self._is_rejecting = False
        greeting = asyncio.create_task(self._handshake(sock))
        self._handshakes[greeting] = sock
        greeting.add_done_callback(self._handshakes.pop)

    async def _handshake(self, sock: socket.socket) -> None:
        tls, connect = self._tls, asyncio.get_running_loop().connect_accepted_socket
        with suppress(OSError):  # the client disconnected, or its certificate was rejected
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
        """Close a connection if its client certificate expires or a CA is no longer trusted."""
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
        if not self._is_rejecting:
            logger.warning("cannot accept HTTP connections: %s", why)
        self._is_rejecting = True


def _authorities(context: ssl.SSLContext) -> frozenset[bytes]:
    return frozenset(context.get_ca_certs(binary_form=True))
