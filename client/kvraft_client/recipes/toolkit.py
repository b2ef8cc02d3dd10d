"""The helpers that the recipes use, for your own copies of them.

`MemoryStore` and the race finder control this module's clock. The race finder also controls its
sleeps, random numbers and IDs.
"""

from kvraft_client import AsyncClient, Client
from kvraft_client._arguments.conversions import as_switch, check_has_run
from kvraft_client._arguments.misuse import CheckedSeconds
from kvraft_client._backends.runtime import new_id, random, random_id
from kvraft_client._backends.threads import sleep
from kvraft_client._config.connection import DEFAULT_TIMEOUT_S, check_timeout
from kvraft_client._process.recipe_prefixes import claim_prefix
from kvraft_client._wire.fences import OneFence, fences_of, tell_stale
from kvraft_client._wire.requests import as_bytes, as_counter

__all__ = [
    "DEFAULT_TIMEOUT_S",
    "CheckedSeconds",
    "OneFence",
    "as_bytes",
    "as_counter",
    "as_switch",
    "check_has_run",
    "check_timeout",
    "claim_prefix",
    "fences_of",
    "new_id",
    "now",
    "random",
    "random_id",
    "sleep",
    "tell_stale",
]


def now(kv: Client | AsyncClient) -> float:
    """Return a client's monotonic time in seconds.

    Args:
        kv: The client.
    """
    return kv._caller.now()
