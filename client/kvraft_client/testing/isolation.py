"""Redirects an application's clients, including existing clients, to a test's store or cluster."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace

from kvraft_client import shared
from kvraft_client._config.connection import MEMORY, ClientConfig, parse_endpoints
from kvraft_client._config.credential import ANONYMOUS
from kvraft_client._config.endpoint_list import addresses_in
from kvraft_client._config.redirection import redirecting
from kvraft_client._policy.retry import RetrySettings
from kvraft_client._process.clocks import boot_time
from kvraft_client.testing.memory import NETWORK, RETRY, MemoryStore, stand_ins

_in_use: set[str] = set()
"""The addresses of the running test's fixtures. Their clients are never redirected, so that a test
can address a single node, or use both a store and a cluster.
"""


@contextmanager
def isolated(endpoints: str, replaced: Iterable[str]) -> Iterator[None]:
    """Redirect an application's clients to a test's `endpoints` during a `with` block.

    The redirection applies to clients of the endpoints listed in `replaced`, and to clients of
    earlier tests' stores and clusters. Cached settings and the process-wide shared clients are
    reset.
    """
    own = parse_endpoints(endpoints)
    store = MemoryStore.at(endpoints) if endpoints.startswith(MEMORY) else None
    addresses = set(addresses_in(replaced)) - {MEMORY}

    def rule(config: ClientConfig) -> ClientConfig:
        given = config.endpoints
        is_replaced = not addresses.isdisjoint(given) or ",".join(given) in stand_ins
        if not is_replaced or _in_use.issuperset(given):
            return config
        config = _for_cluster(config) if store is None else _for_store(config, store)
        return replace(
            config, endpoints=own, is_redirected=True, network=None, tls=None, cluster=""
        )

    shared.close()
    _in_use.update(own)
    try:
        with redirecting(rule):
            try:
                yield
            finally:
                shared.close()
    finally:
        _in_use.difference_update(own)
        stand_ins.add(endpoints)


def _for_store(config: ClientConfig, store: MemoryStore) -> ClientConfig:
    if config.memory is None:  # An in-memory store does not know a real cluster's users.
        config = replace(config, credential=ANONYMOUS)
    return replace(config, memory=NETWORK, clock=store.now, retry=RETRY, discover=False)


def _for_cluster(config: ClientConfig) -> ClientConfig:
    if config.memory is not None:
        config = replace(config, memory=None, clock=boot_time, retry=RetrySettings())
    return replace(config, credential=ANONYMOUS)
