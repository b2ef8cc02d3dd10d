"""The order in which a busy node starts to serve new connections without TLS."""

import socket
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from typing import Final, Generic, TypeVar

from kvraft import platforms
from kvraft.net.protocol_switch import HTTP2_START, is_http1
from kvraft.scheduling.scheduler import Job, Priority, Scheduler

S = TypeVar("S", bound=socket.socket)

MANY: Final = 32
"""Number of connections that a loop iteration starts if no client's call is waiting for time."""
FEW: Final = 4
"""Number of connections that any other loop iteration starts."""
LONG_QUEUE: Final = 64
"""A longer queue is served from its newest end. `FEW` works off this length in half a second."""
POLLED: Final = 256
"""Number of the oldest connections that a loop iteration checks for clients that have left."""


class ConnectionQueue(Generic[S]):
    """Delays accepted connections, so that the calls of connected clients finish first.

    When thousands of clients fail over together, a node that served all of them at once, or in
    their order of arrival, would respond to each only after it has given up and connected again.
    A long queue is therefore served from its newest end, without the clients that have left.
    """

    def __init__(self, scheduler: Scheduler, start: Callable[[S], None]) -> None:
        self._scheduler, self._start = scheduler, start
        self._job = Job(scheduler, Priority.HANDSHAKE, self._run)
        self._waiting: OrderedDict[int, S] = OrderedDict()

    def add(self, sock: S) -> None:
        """Start a connection now if the node has time, and otherwise in a later iteration."""
        if not self._waiting and self._scheduler.has_time():
            self._start(sock)
            return
        self._waiting[sock.fileno()] = sock
        self._job.wake()

    def drop(self, sock: S) -> None:
        """Close a connection if it is still waiting."""
        if sock.fileno() in self._waiting:
            self._waiting.pop(sock.fileno()).close()

    def close(self) -> None:
        for sock in list(self._waiting.values()):
            self.drop(sock)

    def _run(self) -> bool:
        waiting, count = self._waiting, MANY if self._scheduler.has_time() else FEW
        if len(waiting) > LONG_QUEUE:
            self._drop_abandoned()
        for _ in range(min(count, len(waiting))):
            self._start(waiting.popitem(last=len(waiting) > LONG_QUEUE)[1])
        return bool(waiting)

    def _drop_abandoned(self) -> None:
        waiting = self._waiting
        for descriptor in platforms.hung_up(islice(waiting, POLLED)):
            if not _may_await_response(sock := waiting[descriptor]):
                self.drop(sock)


def _may_await_response(sock: socket.socket) -> bool:
    """Return whether the client speaks HTTP/1.1, which may half-close after its request."""
    with suppress(OSError):
        return is_http1(sock.recv(len(HTTP2_START), socket.MSG_PEEK))
    return False
