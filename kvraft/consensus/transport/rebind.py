"""Rebinds the peer listener when its host name resolves to a new IP address.

An address can change while a node runs, for example when a container is reconnected or a DHCP lease
changes. Peers resolve the name for each dial, and would find no listener at the new address.
"""

import asyncio
import socket
from collections.abc import Callable
from ipaddress import ip_address

from kvraft.consensus.transport.plane import EventLimiter
from kvraft.consensus.transport.sockets import PeerListenError, cause, listen
from kvraft.net.address import Address
from kvraft.net.listener import Listener

POLL_INTERVAL_S = 1.0
"""Interval between DNS lookups of the node's own name, while some peer is not connected."""


class ListenerRebinder:
    """Moves a listener to the IP addresses that its host name currently resolves to."""

    def __init__(
        self,
        at: Address,
        listener: Listener,
        misses_peers: Callable[[], bool],
        events: EventLimiter,
    ) -> None:
        """Start polling DNS for the listener's host name whenever a peer is disconnected."""
        self._at = at
        self._listener = listener
        self._misses_peers = misses_peers
        self._events = events
        self._is_local = all(ip_address(host).is_loopback for host in listener.hosts)
        """Whether the listener started on loopback, where it may lack all protection."""
        self._task = asyncio.create_task(self._follow(), name=f"follow {at.host}")

    async def close(self) -> None:
        self._task.cancel()
        await asyncio.wait([self._task])

    async def _follow(self) -> None:
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            if self._misses_peers():
                try:
                    await self._move()
                except OSError as error:
                    text = f"cannot resolve this node's host name {self._at.host}: {cause(error)}"
                    self._events.say("own name", text)

    async def _move(self) -> None:
        """Listen on the host name's new addresses, and only then close the old sockets."""
        infos = await asyncio.get_running_loop().getaddrinfo(*self._at, type=socket.SOCK_STREAM)
        present = {str(info[4][0]) for info in infos}
        for host in sorted(present - self._listener.hosts):
            if self._is_local and not ip_address(host).is_loopback:
                text = (
                    f"{self._at.host} now resolves to {host}, but the peer listener does not leave "
                    "loopback by itself; restart the node"
                )
                self._events.say("own address", text, warning=True)
                continue
            here = Address(host, self._listener.port)
            try:
                self._listener.move(present, await listen(here))
            except PeerListenError as error:
                text = f"{self._at.host} now resolves to {host}, but this node {error}"
                self._events.say("own address", text, warning=True)
            else:
                self._events.say(
                    "moved", f"listening for peers on {here}, the new address of {self._at.host}"
                )
