"""Operations for transactions: `kv.txn(when=..., then=[operations.put("k", "v")])`.

Each function builds an operation and sends nothing. The operation's result appears in
`TxnResult.results`.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from string.templatelib import Template

from kvraft.v1 import kv_pb2
from kvraft_client._arguments.conversions import as_switch
from kvraft_client._text.named_values import Values
from kvraft_client._wire.ranges import key_range, some_prefix, some_range
from kvraft_client._wire.requests import (
    DEPTH_MAX,
    Data,
    HeldLease,
    action_protos,
    as_bytes,
    as_key,
    as_limit,
    as_prefix,
    attach,
    detach,
    keys_in,
    parsed_actions,
    when_proto,
)
from kvraft_client.actions import Action
from kvraft_client.conditions import Condition
from kvraft_client.errors import InvalidRequest


@dataclass(frozen=True, slots=True)
class Operation:
    """One step of a transaction. Create operations with the functions in
    `kvraft_client.operations`.

    Attributes:
        message: The operation's protobuf message.
    """

    message: kv_pb2.Operation
    _plain_puts: tuple[bytes, ...] = field(default=(), compare=False, repr=False)
    """The keys that the operation puts without any of `lease`, `ttl` and `keep_lease`."""


class _RequiredOperation(Operation):
    """A recipe's conditional operation, whose condition `kv.txn` adds to its own."""

    __slots__ = ()


class _FinalOperation(Operation):
    """A recipe's operation with an `orelse` that is always safe. Its keys belong to the recipe, so
    a transaction applies it last, and takes the `orelse` if it has put or updated a key of `then`.
    """

    __slots__ = ()


def get(key: Data) -> Operation:
    """Read a key, seeing the transaction's earlier writes. The result is an `Entry` or None.

    Args:
        key: The key to read.
    """
    return Operation(kv_pb2.Operation(get=kv_pb2.OperationGet(key=as_key(key))))


def list(  # noqa: A001 - used as `operations.list`
    prefix: Data = b"",
    *,
    start: Data | None = None,
    end: Data | None = None,
    limit: int = 0,
    keys_only: bool = False,
) -> Operation:
    """Read the keys with a prefix, or in a range. The result is a `ListResult`.

    Args:
        prefix: Read the keys that start with this prefix. Cannot be combined with `start` or `end`.
        start: The first key of the range, inclusive. None means no lower bound.
        end: The end of the range, exclusive. None means no upper bound.
        limit: Maximum number of entries. 0 uses the store's maximum.
        keys_only: Omit the values, so that reading one raises `ValueOmitted`.
    """
    wanted = kv_pb2.OperationList(limit=as_limit("limit", limit), keys_only=keys_only)
    if start is None and end is None:
        wanted.prefix = as_prefix(prefix)
    else:
        wanted.range.CopyFrom(key_range(prefix, start, end))
    return Operation(kv_pb2.Operation(list=wanted))


def put(
    key: Data,
    value: Data,
    *,
    lease: HeldLease | int | None = None,
    ttl: float | timedelta | None = None,
    keep_lease: bool | None = None,
    return_previous: bool = False,
) -> Operation:
    """Write a key. The result is a `PutResult`.

    Args:
        key: The key to write.
        value: The new value.
        lease: A lease, or a lease ID, to attach the key to. The key is deleted when the lease
            expires or is revoked.
        ttl: Seconds after which the key is deleted, at least 1. The default limit is one day.
        keep_lease: Keep the key's current lease or TTL. By default, a write without `lease` or
            `ttl` makes the key permanent, but a transaction that has read the key's lease requires
            an explicit False. Pass at most one of these three options.
        return_previous: Include the key's previous entry in the result.
    """
    wanted = kv_pb2.OperationPut(
        key=as_key(key), value=as_bytes("value", value), return_previous=return_previous
    )
    attach(wanted, lease, ttl, keep_lease=keep_lease or False)
    is_plain = lease is None and ttl is None and keep_lease is None
    return Operation(kv_pb2.Operation(put=wanted), (wanted.key,) if is_plain else ())


def delete(key: Data, *, return_previous: bool = False) -> Operation:
    """Delete a key. The result is a `DeleteResult`.

    Args:
        key: The key to delete.
        return_previous: Include the deleted entry in the result.
    """
    wanted = kv_pb2.OperationDelete(key=as_key(key), return_previous=return_previous)
    return Operation(kv_pb2.Operation(delete=wanted))


def delete_prefix(prefix: Data) -> Operation:
    """Delete every key that starts with a prefix. The result is a `DeleteResult`.

    Args:
        prefix: The prefix of the keys to delete. Must not be empty.
    """
    wanted = kv_pb2.OperationDelete(prefix=some_prefix(prefix))
    return Operation(kv_pb2.Operation(delete=wanted))


def delete_range(start: Data | None, end: Data | None) -> Operation:
    """Delete every key with `start <= key < end`. The result is a `DeleteResult`.

    Args:
        start: The first key of the range, inclusive. None means no lower bound.
        end: The end of the range, exclusive. None means no upper bound. At least one bound is
            required.
    """
    wanted = kv_pb2.OperationDelete(range=some_range(start, end))
    return Operation(kv_pb2.Operation(delete=wanted))


def update(
    key: Data,
    *actions: Action | Template | str,
    values: Values | None = None,
    lease: HeldLease | int | None = None,
    ttl: float | timedelta | None = None,
    keep_lease: bool = True,
) -> Operation:
    """Apply actions to a key's value. The result is an `UpdateResult`.

    Args:
        key: The key to change.
        *actions: Actions from `kvraft_client.actions`, or their text form.
        values: Values for the `:name` placeholders in text. Pass untrusted input here or in a
            template string, never in an f-string.
        lease: A lease, or a lease ID, to attach the key to. The key is deleted when the lease
            expires or is revoked.
        ttl: Seconds after which the key is deleted, at least 1. The default limit is one day.
        keep_lease: By default, the key keeps its current lease or TTL unless you pass `lease` or
            `ttl`. False detaches the key from its lease and makes the key permanent.
    """
    wanted = kv_pb2.OperationUpdate(key=as_key(key))
    if actions or keep_lease:
        wanted.actions.extend(action_protos(parsed_actions(wanted.key, actions, values)))
    if not as_switch("keep_lease", keep_lease, usual=True):
        detach(wanted, lease, ttl)
    attach(wanted, lease, ttl)
    return Operation(kv_pb2.Operation(update=wanted))


def txn(
    *,
    when: Condition | Template | str | None = None,
    values: Values | None = None,
    then: Iterable[Operation] = (),
    orelse: Iterable[Operation] = (),
) -> Operation:
    """Run a nested transaction, at most one level deep. The result is a `TxnResult`.

    In `kv.txn`, a false condition only selects `orelse`. In `Transaction.write`, `this_run().write`
    and the result of a queue's handler, the condition is required unless there is an `orelse`: if
    it is false, nothing is committed.

    Args:
        when: A condition, or its text form. The condition sees the outer transaction's earlier
            writes.
        values: Values for the `:name` placeholders in text. Pass untrusted input here or in a
            template string, never in an f-string.
        then: Operations to apply if the condition is true.
        orelse: Operations to apply if the condition is false.
    """
    then, orelse = _checked(then), _checked(orelse)
    wanted = kv_pb2.OperationTxn(
        condition=when_proto(when, None, values, keys_in(it.message for it in (*then, *orelse))),
        then=_messages(then),
        otherwise=_messages(orelse),
    )
    # The store enforces the exact limit. Far beyond it, protobuf could not copy the message.
    if _depth(wanted) > DEPTH_MAX:
        raise InvalidRequest("a transaction can be nested only one level deep")
    return Operation(kv_pb2.Operation(txn=wanted), _plain_puts_of((*then, *orelse)))


def _plain_puts_of(operations: Sequence[Operation]) -> tuple[bytes, ...]:
    """Return the keys that operations put without a lease option."""
    return tuple(key for each in operations for key in each._plain_puts)  # noqa: SLF001 - same module


def _depth(nested: kv_pb2.OperationTxn) -> int:
    inner = (each.txn for each in (*nested.then, *nested.otherwise) if each.HasField("txn"))
    return 1 + max(map(_depth, inner), default=0)


def _messages(operations: Iterable[Operation]) -> Sequence[kv_pb2.Operation]:
    """Convert operations to protobuf messages."""
    return [each.message for each in _checked(operations)]


def _checked(operations: Iterable[Operation]) -> Sequence[Operation]:
    """Return operations as a sequence.

    Args:
        operations: The operations. Any other object raises a TypeError.
    """
    if isinstance(operations, Operation):
        raise TypeError(
            "a transaction takes a list of operations, not a single operation: write "
            "then=[operation]"
        )
    # Copy the operations first, because a generator can be consumed only once.
    given = tuple(operations)
    for each in given:
        if not isinstance(each, Operation):
            raise TypeError(
                "an operation must be built with kvraft_client.operations, not "
                f"{type(each).__name__}"
            )
    return given
