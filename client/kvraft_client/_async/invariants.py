"""The client's methods for invariants."""
# ruff: noqa: ASYNC109 - `timeout` spans all attempts and travels to the server

from kvraft.v1 import cluster_pb2
from kvraft_client._async.caller import Caller
from kvraft_client._async.mutations import Mutations
from kvraft_client._prefixes import LiteralPrefix, without_wildcard
from kvraft_client._wire.fences import FenceLike
from kvraft_client._wire.requests import (
    NOT_GIVEN,
    Data,
    NotGiven,
    as_bytes,
    as_int64,
    as_key,
)
from kvraft_client._wire.responses import invariant_from
from kvraft_client._wire.rpc import (
    LIST_INVARIANTS,
    SET_INVARIANT,
)
from kvraft_client.errors import InvalidRequest
lazy from kvraft_client._results.cluster import (
    Invariant,
)


class InvariantMethods:
    """Methods for invariants: rules that the store enforces on a key or a prefix."""

    _caller: Caller
    _mutations: Mutations

    async def set_invariant(
        self,
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        minimum: int | None = None,
        maximum: int | None = None,
        immutable: bool = False,
        fence: FenceLike | NotGiven = NOT_GIVEN,
        idempotency_key: Data | None = None,
        timeout: float | None = None,
    ) -> None:
        """Make the store enforce a rule on all future writes to a key or a prefix.

        The rule replaces any existing invariant of the same key or prefix. Existing values are not
        checked. A later write that breaks the rule raises `InvariantViolated`. Pass either `key` or
        `prefix`, and at least one of `minimum`, `maximum` and `immutable`.

        Args:
            key: The key that the rule applies to. A key that ends in `*` must be a `LiteralPrefix`.
            prefix: Apply the rule to every key with this prefix. An empty prefix matches all keys.
            minimum: Values must be integers of at least this size.
            maximum: Values must be integers of at most this size.
            immutable: Once written, a key cannot be changed or deleted, except by the expiry or
                revocation of its lease.
            fence: A lock that you hold, a `(name, token)` pair, or a list of these. Unless all of
                these locks are still held, the call raises `LockLost` and changes nothing.
            idempotency_key: Your own request ID, 1 to 128 bytes. For ten minutes, a repeated
                request with this ID returns the first result and is not applied again, even from
                another process.
            timeout: Time limit in seconds, including retries. Defaults to the client's `timeout`.

        Raises:
            Exhausted: The store already has the maximum number of invariants.
            NotApplied: The request was rejected, or no node could serve it in time. Nothing
                changed.
            OutcomeUnknown: The request may have been applied. Call `outcome(error.identity)` to
                find out.
        """
        wanted = _invariant(key, prefix)
        if prefix is not None:
            without_wildcard(prefix, wanted.key)
        elif wanted.key.endswith(b"*") and not isinstance(key, LiteralPrefix):
            text = wanted.key.decode(errors="replace")
            raise InvalidRequest(
                f"keys do not support wildcards, so the invariant would protect only the key "
                f"{text!r}: write prefix={text.rstrip('*')!r}. For that one key, pass "
                f"LiteralPrefix({text!r}) as the key"
            )
        wanted.immutable = immutable
        if minimum is not None:
            wanted.min = as_int64("minimum", minimum)
        if maximum is not None:
            wanted.max = as_int64("maximum", maximum)
        if minimum is None and maximum is None and not immutable:
            raise InvalidRequest(
                "an invariant needs a rule: pass minimum=, maximum= or immutable=True"
            )
        await self._set(wanted, fence, idempotency_key, timeout)

    async def remove_invariant(
        self,
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        fence: FenceLike | NotGiven = NOT_GIVEN,
        idempotency_key: Data | None = None,
        timeout: float | None = None,
    ) -> None:
        """Remove the invariant of a key or a prefix.

        Args:
            key: The key whose invariant to remove.
            prefix: The prefix whose invariant to remove, exactly as it was set. Pass either `key`
                or `prefix`.
            fence: A lock that you hold, a `(name, token)` pair, or a list of these. Unless all of
                these locks are still held, the call raises `LockLost` and changes nothing.
            idempotency_key: Your own request ID, 1 to 128 bytes. For ten minutes, a repeated
                request with this ID returns the first result and is not applied again, even from
                another process.
            timeout: Time limit in seconds, including retries. Defaults to the client's `timeout`.

        Raises:
            NotApplied: The request was rejected, or no node could serve it in time. Nothing
                changed.
            OutcomeUnknown: The request may have been applied. Call `outcome(error.identity)` to
                find out.
        """
        await self._set(_invariant(key, prefix), fence, idempotency_key, timeout)

    async def _set(
        self,
        wanted: cluster_pb2.Invariant,
        fence: FenceLike | NotGiven,
        idempotency_key: Data | None,
        timeout: float | None,
    ) -> None:
        request = cluster_pb2.SetInvariantRequest(invariant=wanted)
        await self._mutations.send(
            SET_INVARIANT, request, timeout=timeout, idempotency_key=idempotency_key, fence=fence
        )

    async def invariants(self, *, timeout: float | None = None) -> list[Invariant]:
        """Return all invariants.

        Args:
            timeout: Time limit in seconds, including retries. Defaults to the client's `timeout`.
        """
        request = cluster_pb2.ListInvariantsRequest()
        answer = await self._caller.call(LIST_INVARIANTS, request, timeout=timeout)
        return [invariant_from(each) for each in answer.result.invariants]


def _invariant(key: Data | None, prefix: Data | None) -> cluster_pb2.Invariant:
    if (key is None) == (prefix is None):
        raise InvalidRequest(
            "an invariant applies to either a key or a prefix: pass exactly one of them"
        )
    if key is not None:
        return cluster_pb2.Invariant(key=as_key(key))
    return cluster_pb2.Invariant(key=as_bytes("prefix", prefix or b""), is_prefix=True)
