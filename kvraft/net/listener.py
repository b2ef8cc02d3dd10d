"""Listening sockets whose connections are accepted by hand, so that each gets what holds now.

`asyncio` takes one TLS context for all connections of a server, and tells of them only after their
handshake.
"""

import asyncio
import contextlib
import socket
from collections.abc import Callable, Collection, Sequence

_BACKLOG = 128
_RETRY_S = 0.1
"""Pause after running out of file descriptors or memory."""


class BindError(OSError):
    """A listener for clients cannot be opened; the text names the address."""


async def open_sockets(
    host: str, port: int, segment_bytes: int | None = None
) -> list[socket.socket]:
    """Return non-blocking listening sockets for every address of a host; OSError if one fails.

    `segment_bytes`: largest TCP segment, for both sides of each connection.
    """
    sockets: list[socket.socket] = []
    try:
        infos = await asyncio.get_running_loop().getaddrinfo(
            host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        for family, kind, protocol, _, target in dict.fromkeys(infos):
            sockets.append(sock := socket.socket(family, kind, protocol))
            sock.setblocking(False)
            # A restart must not wait for TIME_WAIT. A second live listener is refused all the same.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            if segment_bytes is not None:
                with contextlib.suppress(OSError):  # macOS accepts no value above its default
                    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, segment_bytes)
            sock.bind(target)
            sock.listen(_BACKLOG)
    except OSError:
        for sock in sockets:
            sock.close()
        raise
    return sockets


class Listener:
    """Accepts the connections of listening sockets, until it is closed."""

    def __init__(
        self,
        sockets: list[socket.socket],
        admit: Callable[[socket.socket], None],
        failed: Callable[[OSError], None],
    ) -> None:
        """`admit` gets each connection, and `failed` why one could not be accepted."""
        self._sockets = sockets
        self._admit = admit
        self._failed = failed
        self._loop = asyncio.get_running_loop()
        self._watch()

    @property
    def hosts(self) -> set[str]:
        """The addresses where it listens."""
        return {sock.getsockname()[0] for sock in self._sockets}

    @property
    def port(self) -> int:
        """The port, which is the same for all addresses."""
        return int(self._sockets[0].getsockname()[1])

    def move(self, hosts: Collection[str], opened: Sequence[socket.socket]) -> None:
        """Add sockets, and leave all earlier ones whose address is not among `hosts`."""
        self._unwatch()
        before, self._sockets = self._sockets, list(opened)
        for sock in before:
            if sock.getsockname()[0] in hosts:
                self._sockets.append(sock)
            else:
                sock.close()
        self._watch()

    def close(self) -> None:
        """Accept nothing more."""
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
        """Accept one connection a turn, so that a flood of them does not block the loop.

        Not with `sock_accept`: if that is cancelled at the wrong moment, it loses the socket.
        """
        try:
            sock, _ = listening.accept()
        except (BlockingIOError, InterruptedError, ConnectionAbortedError):
            return
        except OSError as error:
            self._failed(error)
            self._unwatch()
            self._loop.call_later(_RETRY_S, self._watch)
            return
        sock.setblocking(False)
        self._admit(sock)
