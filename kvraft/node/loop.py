"""The event loop on which a node runs: uvloop, which needs less processor time per socket event.

uvloop differs from the loop of `asyncio` in ways that the node's code must allow for:

- Its clock and timers count whole milliseconds, so a timer can fire up to 1.5 ms early.
- A write to a transport raises an exception after `connection_lost`, instead of being dropped.
- It does not call `connection_lost` if the setup of a connection is cancelled.
- It closes the descriptor of an adopted socket itself, and then calls the socket's `detach`.
- It reads a socket up to 32 times per iteration, for as long as each read fills the buffer.
"""

import socket
from functools import partial
from typing import Any

import uvloop


class NodeLoop(uvloop.Loop):
    """uvloop with the name resolution of `asyncio`."""

    async def getaddrinfo(self, *arguments: Any, **options: Any) -> Any:
        """Resolve a name on the default executor. libuv runs only two lookups at a time, so two
        names without a DNS response would delay the lookups of all other peers.
        """
        return await self.run_in_executor(None, partial(socket.getaddrinfo, *arguments, **options))
