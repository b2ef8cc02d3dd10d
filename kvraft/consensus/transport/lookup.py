"""Resolves the host names of peers.

Addresses are cached, so that a dead or slow DNS server does not disconnect the nodes. A resolver
tries the next DNS server only after 5 s, which is far longer than the dial timeout.
"""

import asyncio
import socket
from collections.abc import Sequence

from kvraft.net.address import Address


class Lookup:
    """Resolves and caches a peer's IP addresses; the last working address comes first."""

    def __init__(self, at: Address, patience_ms: int) -> None:
        """If a DNS lookup takes longer than `patience_ms`, the cached addresses are used."""
        self._at = at
        self._patience_s = patience_ms / 1_000
        self._known: Sequence[Address] = ()
        self._asking: asyncio.Task[None] | None = None
        self._is_name = at.is_named

    @property
    def is_unresolved(self) -> bool:
        """Whether the host is a name that has never resolved."""
        return self._is_name and not self._known

    @property
    def hosts(self) -> list[str]:
        """The IP addresses to which the host name last resolved."""
        return [address.host for address in self._known]

    async def addresses(self) -> Sequence[Address]:
        """Return the addresses to dial, in order; raise OSError if the name has never resolved."""
        if not self._is_name:
            return [self._at]
        if self._asking is None:  # one lookup at a time, because each lookup blocks a thread
            self._asking = asyncio.create_task(self._ask(), name=f"look up {self._at.host}")
        asking = self._asking
        await asyncio.wait([asking], timeout=self._patience_s if self._known else None)
        if asking.done():
            self._asking = None
            error = asking.exception()
            if error is not None and not self._known:
                raise error
        return self._known

    def failed(self) -> None:
        """Move the first address to the end of the list, because dialling it has failed."""
        self._known = [*self._known[1:], *self._known[:1]]

    def close(self) -> None:
        """Cancel the pending DNS lookup."""
        if self._asking is not None:
            self._asking.cancel()

    async def _ask(self) -> None:
        infos = await asyncio.get_running_loop().getaddrinfo(*self._at, type=socket.SOCK_STREAM)
        found = dict.fromkeys(Address(*info[4][:2]) for info in infos)
        # DNS shuffles its results. Put new addresses first, and keep the order of the known ones.
        rank = {address: place for place, address in enumerate(self._known)}
        self._known = sorted(found, key=lambda address: rank.get(address, -1))
