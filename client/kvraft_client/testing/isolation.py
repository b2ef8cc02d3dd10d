"""Redirects an application's clients, including existing clients, to a test's in-memory store."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace

from kvraft_client import shared
from kvraft_client.config import MEMORY, SEPARATOR, ClientConfig
from kvraft_client.credential import ANONYMOUS, Credential
from kvraft_client.redirection import redirecting
from kvraft_client.testing.memory import NETWORK, RETRY, MemoryStore, stand_ins


def _in_test(config: ClientConfig) -> Credential:
    """Return the credential that a redirected client uses during a test. The client keeps its
    credential only if it was configured for an in-memory store, because such a store does not know
    a real cluster's users.
    """
    return config.credential if config.endpoints[0].startswith(MEMORY) else ANONYMOUS


@contextmanager
def isolated(store: MemoryStore, replaced: Iterable[str]) -> Iterator[None]:
    """Redirect an application's clients to a test's in-memory store during a `with` block.

    The redirection applies to clients of the endpoints listed in `replaced`, and to clients of
    earlier tests' stores. Cached settings and the process-wide shared clients are reset.
    """
    addresses = {each for text in replaced for each in SEPARATOR.split(text)} - {MEMORY}

    def rule(config: ClientConfig) -> ClientConfig:
        if not any(each in addresses or each in stand_ins for each in config.endpoints):
            return config
        return replace(
            config,
            redirect=store.endpoints,
            memory=NETWORK,
            network=None,
            cluster="",
            credential=_in_test(config),
            clock=store.now,
            retry=RETRY,
            discover=False,
        )

    shared.close()
    try:
        with redirecting(rule):
            try:
                yield
            finally:
                shared.close()
    finally:
        stand_ins.add(store.endpoints)
