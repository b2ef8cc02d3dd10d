"""A TCP listener with its own accept loop, so that each connection gets the current TLS context.

An `asyncio` server uses one TLS context for all connections, and reports a connection only after
its handshake.
"""

import asyncio
import contextlib
import socket
from collections.abc import Callable, Collection, Sequence

_BACKLOG = 128
_RETRY_S = 0.1
"""Delay before accepting again after running out of file descriptors or memory."""


class BindError(OSError):
    """A client listener could not be opened. The message includes the address."""


async def open_sockets(
    host: str, port: int, segment_bytes: int | None = None, *, backlog: int = _BACKLOG
) -> list[socket.socket]:
    """Open non-blocking listening sockets on every address of a host, or raise OSError.

    The host `::` accepts both IPv6 and IPv4 connections, as it does for the gRPC listener.
    `segment_bytes` sets the maximum TCP segment size for both directions of each connection.
    """
    sockets: list[socket.socket] = []
    try:
        infos = await asyncio.get_running_loop().getaddrinfo(
            host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        for family, kind, protocol, _, target in dict.fromkeys(infos):
            sockets.append(sock := socket.socket(family, kind, protocol))
            sock.setblocking(False)
            # Allow a restart during TIME_WAIT. Binding still fails if another process is listening.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, host != "::")
            if segment_bytes is not None:
                with contextlib.suppress(OSError):  # macOS rejects values above its default
                    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, segment_bytes)
            if sockets[1:]:  # with port 0, all addresses use the port that the first one got
                sock.bind((target[0], sockets[0].getsockname()[1], *target[2:]))
            else:
                sock.bind(target)
            sock.listen(backlog)
    except OSError:
        for sock in sockets:
            sock.close()
        raise
    return sockets


class Listener:
    """Accepts connections on a set of listening sockets."""

    def __init__(
        self,
        sockets: list[socket.socket],
        admit: Callable[[socket.socket], None],
        failed: Callable[[OSError], None],
        batch: int = 1,
        is_ready: Callable[[], bool] = lambda: True,
    ) -> None:
        """`admit` is called with each new connection, and `failed` with each accept error.

        `batch` limits the accepts per loop iteration, so that a flood cannot block the event loop.
        Connections wait in the backlog for the few iterations in which `is_ready` returns False.
        """
        self._batch, self._is_ready = batch, is_ready
        self._sockets = sockets
        self._admit = admit
        self._failed = failed
        self._loop = asyncio.get_running_loop()
        self._watch()

    @property
    def hosts(self) -> set[str]:
        return {sock.getsockname()[0] for sock in self._sockets}

    @property
    def port(self) -> int:
        """The TCP port, which is the same on all addresses."""
        return int(self._sockets[0].getsockname()[1])

    def move(self, hosts: Collection[str], opened: Sequence[socket.socket]) -> None:
        """Change addresses: add the `opened` sockets and close those not bound to `hosts`."""
        self._unwatch()
        before, self._sockets = self._sockets, list(opened)
        for sock in before:
            if sock.getsockname()[0] in hosts:
                self._sockets.append(sock)
            else:
                sock.close()
        self._watch()

    def close(self) -> None:
        self._unwatch()
        sockets, self._sockets = self._sockets, []
        for sock in sockets:
            sock.close()

    def _watch(self) -> None:
        for sock in self._sockets:
            self._loop.add_reader(sock, self.accept, sock)

    def _unwatch(self) -> None:
        for sock in self._sockets:
            self._loop.remove_reader(sock)

    def accept(self, listening: socket.socket) -> None:
        """Accept one batch of the waiting connections.

        `loop.sock_accept` is not used, because cancelling it at the wrong moment leaks the socket.
        """
        for _ in range(self._batch):
            if not self._is_ready():
                return
            try:
                sock, _ = listening.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                self._failed(error)
                self._unwatch()
                self._loop.call_later(_RETRY_S, self._watch)
                return
            sock.setblocking(False)
            self._admit(sock)
