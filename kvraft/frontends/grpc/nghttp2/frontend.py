"""The gRPC frontend on libnghttp2, which serves HTTP/2 in the node's own event loop."""

import asyncio
from time import monotonic
from typing import Final

from kvraft.api.services import Services
from kvraft.frontends.grpc.nghttp2.calls import Router
from kvraft.frontends.grpc.nghttp2.connection import Connection, Shared
from kvraft.frontends.grpc.nghttp2.scheduler import Scheduler

RECEIVE_BYTES: Final = 256 << 10
"""Size of the receive buffer that all connections share."""
CHECK_S: Final = 1.0
"""Longest interval between checks of the connections' keepalives and deadlines."""
STOP_POLL_S: Final = 0.005


class Nghttp2Frontend:
    """Serves gRPC on the connections that a listener has accepted."""

    def __init__(self, services: Services) -> None:
        self._limits = limits = services.limits
        self._router = Router(services, Scheduler(limits.frontend_slice_ms / 1000))
        self._connections: set[Connection] = set()
        buffer = memoryview(bytearray(RECEIVE_BYTES))
        self._shared = Shared(self._router, self._connections, buffer)
        self._checking: asyncio.Task[None] | None = None

    def connection(self) -> Connection:
        """Return the asyncio protocol for a new connection."""
        if self._checking is None:
            self._checking = asyncio.create_task(self._check())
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
        if self._checking is not None:
            self._checking.cancel()
            await asyncio.wait((self._checking, *self._router.tasks))

    async def _check(self) -> None:
        pause_s = min(CHECK_S, self._limits.keepalive_ms / 4_000)
        while True:
            await asyncio.sleep(pause_s)
            await self._check_once()

    async def _check_once(self) -> None:
        began = monotonic()
        for connection in tuple(self._connections):
            if connection in self._connections:
                connection.check(self._router.loop.time())
            if (monotonic() - began) * 1000 >= self._limits.frontend_slice_ms:
                await asyncio.sleep(0)
                began = monotonic()
