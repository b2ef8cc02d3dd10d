"""The helpers that the recipes use, for your own copies of them.

`MemoryStore` and the race finder control this module's clock. The race finder also controls its
sleeps, random numbers and IDs.
"""

from collections.abc import Iterable

from kvraft_client import AsyncClient, Client, operations
from kvraft_client._arguments.client_kinds import checked_client
from kvraft_client._arguments.conversions import as_switch, check_has_run
from kvraft_client._arguments.misuse import CheckedSeconds
from kvraft_client._backends.runtime import new_id, random, random_id
from kvraft_client._backends.threads import sleep
from kvraft_client._config.connection import DEFAULT_TIMEOUT_S, check_timeout
from kvraft_client._process.recipe_prefixes import claim_key, claim_prefix
from kvraft_client._wire.fences import OneFence, fences_of, tell_stale
from kvraft_client._wire.requests import as_bytes, as_counter, clauses_of
from kvraft_client.conditions import Condition
from kvraft_client.operations import Operation, _FinalOperation, _RequiredOperation

__all__ = [
    "DEFAULT_TIMEOUT_S",
    "CheckedSeconds",
    "OneFence",
    "as_bytes",
    "as_counter",
    "as_switch",
    "check_has_run",
    "check_timeout",
    "checked_client",
    "claim_key",
    "claim_prefix",
    "clause_count",
    "fences_of",
    "new_id",
    "now",
    "preferred",
    "random",
    "random_id",
    "required",
    "sleep",
    "tell_stale",
]


def now(kv: Client | AsyncClient) -> float:
    """Return a client's monotonic time in seconds.

    Args:
        kv: The client.
    """
    return kv._caller.now()


def required(when: Condition, then: Iterable[Operation]) -> Operation:
    """Return a conditional operation that no transaction skips, not even `kv.txn`. If the condition
    is false, the whole transaction fails.

    Args:
        when: The condition.
        then: The operations to apply.
    """
    nested = operations.txn(when=when, then=then)
    return _RequiredOperation(nested.message, nested._plain_puts)  # noqa: SLF001 - same package


def preferred(when: Condition, then: Iterable[Operation], orelse: Iterable[Operation]) -> Operation:
    """Return a conditional operation on a recipe's own keys whose `orelse` is always safe. A
    `Transaction` applies it last, so that the later writes stay readable. It also takes `orelse` if
    it puts or updates a key of `then` itself. If it deletes such a key, the condition still sees
    the key, and only `orelse` deletes it.

    Args:
        when: The condition.
        then: One or more puts to apply if possible.
        orelse: The operations to apply otherwise.
    """
    return _FinalOperation(operations.txn(when=when, then=then, orelse=orelse).message)


def clause_count(condition: Condition) -> int:
    """Return the number of comparisons in a condition, as `ConditionFailed.clause` counts them.

    Args:
        condition: The condition.
    """
    return len(clauses_of(operations.txn(when=condition).message.txn.condition))
