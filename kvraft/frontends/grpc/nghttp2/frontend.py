"""The gRPC frontend on libnghttp2, which serves HTTP/2 in the node's own event loop."""

import asyncio
from typing import Final

from kvraft.api.services import Services
from kvraft.frontends.grpc.nghttp2.calls import Router
from kvraft.frontends.grpc.nghttp2.connection import Connection, Shared
from kvraft.frontends.grpc.nghttp2.flushing import Flusher
from kvraft.net.protocol_switch import Connect
from kvraft.net.throttled_log import ThrottledLog
from kvraft.scheduling.scheduler import Job, Priority

RECEIVE_BYTES: Final = 256 << 10
"""Size of the receive buffer that all connections share."""
CHECK_S: Final = 1.0
"""Longest interval between checks of the connections' keepalives and deadlines."""
STOP_POLL_S: Final = 0.005


class Nghttp2Frontend:
    """Serves gRPC on the connections that a listener has accepted."""

    def __init__(self, services: Services, http: Connect | None = None) -> None:
        """`http` creates the protocol that serves a request which is not gRPC."""
        self._scheduler = scheduler = services.gateway.scheduler
        self._router = Router(services)
        self._connections: set[Connection] = set()
        buffer = memoryview(bytearray(RECEIVE_BYTES))
        flusher = Flusher(scheduler, self._router.heavy_steps)
        self._shared = Shared(
            self._router, flusher, self._connections, buffer, ThrottledLog(), http
        )
        self._check_s = min(CHECK_S, services.limits.keepalive_ms / 4_000)
        self._checking = Job(scheduler, Priority.BACKGROUND, self._check)
        self._unchecked: list[Connection] = []

    def connection(self) -> Connection:
        """Return the asyncio protocol for a new connection."""
        self._checking.wake_in(self._check_s)
        return Connection(self._shared)

    async def stop(self, grace_s: float) -> None:
        """Ask the clients to leave, give their calls `grace_s` seconds, and disconnect them."""
        loop, connections = self._router.loop, self._connections
        end = loop.time() + grace_s
        while connections and loop.time() < end:
            for connection in tuple(connections):
                connection.leave()
            await asyncio.sleep(STOP_POLL_S)
        for connection in tuple(connections):
            connection.close()
        if self._router.tasks:
            await asyncio.wait(self._router.tasks)

    def _check(self) -> bool:
        self._unchecked = unchecked = self._unchecked or list(self._connections)
        while unchecked:
            if (connection := unchecked.pop()) in self._connections:
                connection.check(self._router.loop.time())
            if unchecked and self._scheduler.should_yield():
                return True
        if self._connections:
            self._checking.wake_in(self._check_s)
        return False
