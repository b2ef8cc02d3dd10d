"""Lets a test fixture redirect existing and new clients to an in-memory store."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol
from weakref import WeakSet

from kvraft_client.config import ClientConfig

Rule = Callable[[ClientConfig], ClientConfig]
"""Maps a client's configuration to the configuration to use. Returns its argument for a client that
is not redirected.
"""


class Redirectable(Protocol):
    """A client whose connections can be redirected to an in-memory store."""

    def reconfigure(self) -> None:
        """Switch to the configuration that `redirected` now returns."""


_clients: WeakSet[Redirectable] = WeakSet()
_rules: list[Rule] = []


def register(client: Redirectable) -> None:
    """Reconfigure a client whenever a redirection starts or ends."""
    _clients.add(client)


def redirected(config: ClientConfig) -> ClientConfig:
    """Return the configuration that applies now to a client that was created with `config`."""
    return _rules[-1](config) if _rules else config


@contextmanager
def redirecting(rule: Rule) -> Iterator[None]:
    """Apply a rule to all clients of this process for the duration of a block."""
    _rules.append(rule)
    try:
        _reconfigure()
        yield
    finally:
        _rules.remove(rule)
        _reconfigure()


def _reconfigure() -> None:
    for client in list(_clients):
        client.reconfigure()
