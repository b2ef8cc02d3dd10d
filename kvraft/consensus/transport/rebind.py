"""A node that listens for peers at a host name follows that name to its present address.

Addresses change while nodes run: a container is connected to its network again, or a machine gets
another lease. Peers look names up at each dial, and would find nobody there.
"""

import asyncio
import socket
from collections.abc import Callable

from kvraft.consensus.transport.framing import Address, EventLimiter, PeerListenError, cause, listen
from kvraft.net.listener import Listener

POLL_INTERVAL_S = 1.0
"""Pause between two looks, while a peer does not reach this node."""


class ListenerRebinder:
    """Moves a listener to where its host name leads."""

    def __init__(
        self,
        at: Address,
        listener: Listener,
        misses_peers: Callable[[], bool],
        events: EventLimiter,
    ) -> None:
        """Follow `at` from now on, but look only while `misses_peers`."""
        self._at = at
        self._listener = listener
        self._misses_peers = misses_peers
        self._events = events
        self._task = asyncio.create_task(self._follow(), name=f"follow {at.host}")

    async def close(self) -> None:
        """Stop."""
        self._task.cancel()
        await asyncio.wait([self._task])

    async def _follow(self) -> None:
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            if self._misses_peers():
                try:
                    await self._move()
                except OSError as error:
                    text = (
                        f"cannot look up {self._at.host}, where this node listens: {cause(error)}"
                    )
                    self._events.say("own name", text)

    async def _move(self) -> None:
        """Listen at the name's new addresses; leave the old ones once there is one."""
        infos = await asyncio.get_running_loop().getaddrinfo(*self._at, type=socket.SOCK_STREAM)
        present = {str(info[4][0]) for info in infos}
        for host in sorted(present - self._listener.hosts):
            here = Address(host, self._listener.port)
            try:
                self._listener.move(present, await listen(here))
            except PeerListenError as error:
                text = f"{self._at.host} leads to {host} now, but this node {error}"
                self._events.say("own address", text, warning=True)
            else:
                self._events.say(
                    "moved", f"listening for peers on {here}, as {self._at.host} leads there now"
                )
