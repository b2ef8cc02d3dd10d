"""Lets a test fixture redirect existing and new clients to its store or cluster."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol
from weakref import WeakSet

from kvraft_client._config.connection import ClientConfig

Rule = Callable[[ClientConfig], ClientConfig]
"""A function that decides whether a test redirects a client. It returns a configuration for the
test's store or cluster, or the client's own configuration unchanged.
"""


class Redirectable(Protocol):
    """A client whose connections can be redirected by a test."""

    def reconfigure(self) -> None:
        """Switch endpoints, after a test has started or stopped redirecting clients."""


_clients: WeakSet[Redirectable] = WeakSet()
_rules: list[Rule] = []


def register(client: Redirectable) -> None:
    """Register a client, so that it is reconfigured whenever a test starts or stops redirecting
    clients.
    """
    _clients.add(client)


def redirected(config: ClientConfig) -> ClientConfig:
    """Return the configuration that a client should use now. This is `config`, unless a test is
    redirecting clients.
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
