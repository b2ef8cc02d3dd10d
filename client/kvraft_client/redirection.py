"""Lets a test fixture redirect existing and new clients to an in-memory store."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol
from weakref import WeakSet

from kvraft_client.config import ClientConfig

Rule = Callable[[ClientConfig], ClientConfig]
"""A function that decides whether a test redirects a client. It returns a configuration for an
in-memory store, or the client's own configuration unchanged.
"""


class Redirectable(Protocol):
    """A client whose connections can be redirected to an in-memory store."""

    def reconfigure(self) -> None:
        """Switch to or from an in-memory store, after a test has started or stopped redirecting
        clients.
        """


_clients: WeakSet[Redirectable] = WeakSet()
_rules: list[Rule] = []


def register(client: Redirectable) -> None:
    """Register a client, so that it is reconfigured whenever a test starts or stops redirecting
    clients to an in-memory store.
    """
    _clients.add(client)


def redirected(config: ClientConfig) -> ClientConfig:
    """Return the configuration that a client should use now. This is `config`, unless a test is
    redirecting clients to an in-memory store.
    """
    return _rules[-1](config) if _rules else config


@contextmanager
def redirecting(rule: Rule) -> Iterator[None]:
    """Redirect the clients of this process according to `rule`, for the duration of a `with`
    block.
    """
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
