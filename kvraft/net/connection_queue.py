"""The order in which a busy node starts to serve new connections without TLS."""

import socket
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from time import monotonic
from typing import Final, Generic, TypeVar

from kvraft import platforms
from kvraft.net.protocol_switch import HTTP2_START, is_http1
from kvraft.scheduling.scheduler import Job, Priority, Scheduler

S = TypeVar("S", bound=socket.socket)

MANY: Final = 32
"""Number of connections that a loop iteration starts if no light call is waiting for time."""
FEW: Final = 4
"""Number of connections that a loop iteration starts while light calls are waiting."""
LONG_QUEUE: Final = 64
"""A longer queue uses LIFO order. A busy node starts this many connections in half a second."""
POLLED: Final = 256
"""Number of the oldest connections that a loop iteration checks for clients that have left."""


class ConnectionQueue(Generic[S]):
    """Delays accepted connections, so that the calls of connected clients finish first.

    When thousands of clients fail over together, FIFO order would serve each connection only after
    its client has timed out. A long queue therefore uses LIFO order. On Linux, it also drops the
    connections that their clients have closed.
    """

    def __init__(
        self, scheduler: Scheduler, priority: Priority, start: Callable[[S], None], limit_s: float
    ) -> None:
        """A long queue closes the connections that have waited for more than `limit_s`."""
        self._scheduler, self._start, self._limit_s = scheduler, start, limit_s
        self._job = Job(scheduler, priority, self._run)
        self._waiting: OrderedDict[int, tuple[S, float]] = OrderedDict()
        """The connections by file descriptor, with the times at which they were queued."""

    def add(self, sock: S) -> None:
        """Start a connection now if the node has time, and otherwise in a later iteration."""
        if not self._waiting and self._scheduler.has_time():
            self._start(sock)
            return
        self._waiting[sock.fileno()] = sock, monotonic()
        self._job.wake()

    def drop(self, sock: S) -> None:
        """Close a connection if it is still waiting."""
        if self._waiting.pop(sock.fileno(), None):
            sock.close()

    def close(self) -> None:
        for sock, _ in list(self._waiting.values()):
            self.drop(sock)

    def _run(self) -> bool:
        waiting, count = self._waiting, MANY if self._scheduler.has_time() else FEW
        if len(waiting) > LONG_QUEUE:
            self._drop_abandoned()
        for _ in range(min(count, len(waiting))):
            _, (sock, _) = waiting.popitem(last=len(waiting) > LONG_QUEUE)
            self._start(sock)
        return bool(waiting)

    def _drop_abandoned(self) -> None:
        oldest = dict(islice(self._waiting.items(), POLLED))
        hung_up, expired_at = platforms.hung_up(oldest), monotonic() - self._limit_s
        for descriptor, (sock, queued_at) in oldest.items():
            if queued_at < expired_at or (descriptor in hung_up and not _may_await_response(sock)):
                self.drop(sock)


def _may_await_response(sock: socket.socket) -> bool:
    """Return whether the client speaks HTTP/1.1, which may half-close after its request."""
    with suppress(OSError):
        return is_http1(sock.recv(len(HTTP2_START), socket.MSG_PEEK))
    return False
