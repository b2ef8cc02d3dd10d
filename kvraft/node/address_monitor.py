"""Detects that the machine has lost an IP address on which this node serves clients.

Addresses can change at run time, when a container is reconnected to its network or a DHCP lease
changes. A running gRPC server cannot bind a new address, so a node that listens on a host name
restarts itself. The peer listener needs no restart; see `kvraft.consensus.transport.rebind`.
"""

import asyncio
import errno
import logging
import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

from kvraft.net.address import Address
from kvraft.problems import Code, Problem

logger = logging.getLogger("kvraft")

POLL_S: Final = 3.0


class _HostAddress(NamedTuple):
    family: int
    where: tuple[Any, ...]

    @property
    def is_here(self) -> bool:
        """Whether this IP address is assigned to one of the machine's network interfaces."""
        with socket.socket(self.family) as probe:
            try:
                probe.bind((self.where[0], 0, *self.where[2:]))
            except OSError as error:
                return error.errno != errno.EADDRNOTAVAIL
        return True


class AddressMonitor:
    """Monitors the addresses of a node's client listeners."""

    def __init__(self, listeners: Iterable[Address], moved: Callable[[], None]) -> None:
        """Monitor `listeners`, and call `moved` if one resolves to a new local IP address."""
        self._served = {each: _resolve(each) for each in listeners}
        self._moved = moved
        self._trouble: tuple[Problem, ...] = ()

    def problems(self) -> Iterator[Problem]:
        """Yield a warning for each listen address that is no longer assigned to the machine."""
        yield from self._trouble

    async def run(self, pause_s: float = POLL_S) -> None:
        """Check the addresses periodically, until the node has to restart."""
        while True:
            await asyncio.sleep(pause_s)
            lost = [
                address
                for address, places in self._served.items()
                if not any(place.is_here for place in places)
            ]
            for address in lost:
                with suppress(OSError):  # the host name no longer resolves
                    present = await asyncio.to_thread(_resolve, address)
                    if any(place.is_here for place in present):
                        logger.warning("%s resolves to a new address; restarting", address.host)
                        self._moved()
                        return
            before = self._trouble
            self._trouble = tuple(Code.ADDRESS_LOST.of(address=each) for each in lost)
            for problem in self._trouble:
                if problem not in before:
                    logger.warning("%s", problem)


def _resolve(address: Address) -> tuple[_HostAddress, ...]:
    found = socket.getaddrinfo(*address, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    return tuple(dict.fromkeys(_HostAddress(family, where) for family, *_, where in found))
