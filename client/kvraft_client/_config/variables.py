"""The environment variables that configure a client. The command line reads the same variables."""

import os
import sys
from collections.abc import Callable, Sequence
from typing import TypedDict

from kvraft_client._config.connection import (
    MEMORY,
    ClientConfig,
    Network,
    Random,
    parse_endpoints,
    usable_endpoints,
)
from kvraft_client._config.credential import File
from kvraft_client._config.endpoint_list import scheme_of
from kvraft_client._config.redirection import redirected
from kvraft_client._config.tls_files import Pem
from kvraft_client.errors import InvalidRequest

VARIABLES = {
    "cluster": "KVRAFT_CLUSTER",
    "ca": "KVRAFT_TLS_CA",
    "cert": "KVRAFT_TLS_CERT",
    "key": "KVRAFT_TLS_KEY",
}
"""Maps each constructor argument that `from_env` reads from the environment to its variable. The
variables for the token, user and password are not listed, because the constructor itself reads
them.
"""


class ClientOptions(TypedDict, total=False):
    """The keyword arguments of `Client` and `AsyncClient`."""

    timeout: float
    ca: Pem | None
    cert: Pem | None
    key: Pem | None
    token: str | None
    token_file: File | None
    user: str | None
    password: str | None
    password_file: File | None
    allow_cleartext: bool | None
    exactly_once: bool
    sessions: bool
    cluster: str | None
    discover: bool
    max_block: float | None
    network: Network | None
    clock: Callable[[], float]
    random: Random


def find_endpoints(given: str | Sequence[str] | None) -> tuple[str, ...]:
    """Return the given endpoints, or else those of `KVRAFT_ENDPOINTS`, with their schemes."""
    found = given or os.environ.get("KVRAFT_ENDPOINTS")
    if found:
        usable = usable_endpoints(found)
        if scheme_of(usable) == "https":
            # A fixture that replaces this cluster has hidden the TLS variables that https:// needs.
            addresses = parse_endpoints(usable)
            if redirected(ClientConfig(addresses)).is_redirected:
                return addresses
        return usable
    # Use an in-memory store while pytest is collecting tests. An application module may read a
    # setting at import time, when no fixture has provided a store yet.
    if getattr(sys.modules.get("kvraft.pytest_plugin"), "is_collecting", False):
        return (MEMORY,)
    raise InvalidRequest(
        "no endpoints: set KVRAFT_ENDPOINTS to HOST:PORT,..., or pass them as an argument"
    )


def find_options(endpoints: Sequence[str]) -> dict[str, str]:
    """Return the client arguments that are set by environment variables. An empty variable counts
    as unset.

    The variables are ignored for an in-memory store, which has neither a name nor TLS.
    """
    if endpoints[0].startswith(MEMORY):
        return {}
    return {name: text for name, each in VARIABLES.items() if (text := os.environ.get(each))}
