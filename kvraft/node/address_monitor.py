"""Notices that the machine has lost an address at which this node serves its clients.

Addresses change while nodes run: a container is connected to its network again, or a machine gets
another lease. gRPC opens no port later, so a node that serves at a host name starts again to follow
it. (The port for peers follows without that, see `kvraft.consensus.transport.rebind`.)
"""

import asyncio
import errno
import logging
import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

from kvraft.consensus.transport.framing import Address
from kvraft.problems import Code, Problem

logger = logging.getLogger("kvraft")

POLL_S: Final = 3.0
"""Pause between two looks."""


class _HostAddress(NamedTuple):
    """One address of a host."""

    family: int
    where: tuple[Any, ...]

    @property
    def is_here(self) -> bool:
        """Whether this machine has it."""
        with socket.socket(self.family) as probe:
            try:
                probe.bind((self.where[0], 0, *self.where[2:]))
            except OSError as error:
                return error.errno != errno.EADDRNOTAVAIL
        return True


class AddressMonitor:
    """The addresses of one node for its clients."""

    def __init__(self, listeners: Iterable[Address], moved: Callable[[], None]) -> None:
        """`moved` is called once a host name leads to another address of this machine."""
        self._served = {each: _resolve(each) for each in listeners}
        self._moved = moved
        self._trouble: tuple[Problem, ...] = ()

    def problems(self) -> Iterator[Problem]:
        """Yield where no client reaches this node any more."""
        yield from self._trouble

    async def run(self, pause_s: float = POLL_S) -> None:
        """Look again and again, until the node must start again."""
        while True:
            await asyncio.sleep(pause_s)
            lost = [
                address
                for address, places in self._served.items()
                if not any(place.is_here for place in places)
            ]
            for address in lost:
                with suppress(OSError):  # its name leads nowhere now
                    present = await asyncio.to_thread(_resolve, address)
                    if any(place.is_here for place in present):
                        logger.warning("%s leads to another address now", address.host)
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
