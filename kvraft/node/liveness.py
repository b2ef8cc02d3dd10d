"""Shows the image's health check (`docker/healthcheck.sh`) that the node's event loop is running.

The node writes one line to each connection of an abstract Unix socket, and reads nothing. The
socket's name follows from the process, so the check needs neither the settings nor a certificate.
"""

import asyncio
import logging
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import cast

logger = logging.getLogger("kvraft")

ANSWER = b"alive\n"
PID_NAMESPACE = Path("/proc/self/ns/pid")


def socket_name() -> str:
    """Return this process's name for the socket.

    It includes the PID namespace, because containers on the host's network share the names.
    """
    return f"\0kvraft/liveness/{PID_NAMESPACE.stat().st_ino}/{os.getpid()}"


def _has_namespaces() -> bool:
    """Return whether this is Linux with /proc. Other systems also lack abstract sockets."""
    return PID_NAMESPACE.exists()


class _Answer(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        cast("asyncio.Transport", transport).write(ANSWER)
        transport.close()


@asynccontextmanager
async def answering_health_checks() -> AsyncIterator[None]:
    """Listen during the block. A failure is only logged, because any user can take the name."""
    async with AsyncExitStack() as stack:
        if _has_namespaces():
            try:
                server = await asyncio.get_running_loop().create_unix_server(_Answer, socket_name())
            except OSError as error:
                logger.warning("a container's health check cannot reach this node: %s", error)
            else:
                stack.callback(server.close)
        yield
