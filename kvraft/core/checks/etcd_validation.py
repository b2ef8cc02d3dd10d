"""Validates the commands of etcd's API before they are proposed, without reading the state.

The API layer enforces etcd's own limit of 128 entries in a list. The limits here bound the work of
the state machine.
"""

from bisect import bisect_left

from kvraft.core.checks.field_checks import (
    invalid,
    lease_id_refusal,
    name_refusal,
    not_int64,
    shown,
    too_large,
)
from kvraft.core.format.commands import Reason
from kvraft.core.format.conditions import RECORD_FIELDS, Operator, Target
from kvraft.core.format.etcd_commands import (
    Compact,
    Compare,
    EtcdCommand,
    EtcdDelete,
    EtcdLeaseGrant,
    EtcdOperation,
    EtcdPut,
    EtcdRange,
    EtcdTxn,
    bounds,
)
from kvraft.core.format.layouts import INT64_MAX, INT64_MIN
from kvraft.core.format.limits import ETCD_TXN_DEPTH, ETCD_TXN_ENTRIES, RequestLimits
from kvraft.core.format.results import Malformed, Refused

_OPERATORS = frozenset({Operator.EQ, Operator.NE, Operator.LT, Operator.GT})


def etcd_refusal(command: EtcdCommand, limits: RequestLimits, extra: int = 0) -> Refused | None:
    """Return an error if a command is invalid. `extra` is the size of the rest of its request.

    The reason is TOO_LARGE if a key, a value or the request is too long, and TOO_MANY_ENTRIES above
    `ETCD_TXN_ENTRIES` or `ETCD_TXN_DEPTH`. Otherwise it is DUPLICATE_KEY or INVALID.
    """
    if isinstance(command, EtcdPut):
        size = _put(command, limits)
    elif isinstance(command, EtcdTxn):
        size = _txn(command, limits)
    elif isinstance(command, EtcdLeaseGrant):
        return lease_id_refusal(command.lease_id, limits) or not_int64("ttl_ms", command.ttl_ms)
    elif isinstance(command, Compact):
        return not_int64("revision", command.revision)
    else:
        size = _range(command, limits)
    if isinstance(size, Refused):
        return size
    return too_large("request", size + extra, limits.request_bytes)


# Each function below returns the bytes that its part counts toward the request size, or an error.


def _put(put: EtcdPut, limits: RequestLimits) -> int | Refused:
    key_bytes, value_bytes = len(put.key), len(put.value)
    if put.ignore_value and value_bytes:
        return invalid("value: must be empty if ignore_value is set")
    if put.ignore_lease and put.lease_id:
        return invalid("lease: must be 0 if ignore_lease is set")
    fits = 0 < key_bytes <= limits.key_bytes and value_bytes <= limits.value_bytes
    if fits and not put.lease_id:  # the hot path
        return key_bytes + value_bytes
    return (
        name_refusal("key", put.key, limits.key_bytes)
        or too_large("value", value_bytes, limits.value_bytes)
        or not_int64("lease", put.lease_id)
        or key_bytes + value_bytes
    )


def _range(part: EtcdDelete | EtcdRange | Compare, limits: RequestLimits) -> int | Refused:
    key_bytes, end_bytes = len(part.key), len(part.range_end)
    if 0 < key_bytes <= limits.key_bytes and not end_bytes:  # the hot path
        return key_bytes
    # Clients continue a listing at the last key plus a zero byte, so bounds may be that long.
    longest = limits.key_bytes + (end_bytes > 0)
    return (
        name_refusal("key", part.key, longest)
        or too_large("range_end", end_bytes, longest)
        or key_bytes + end_bytes
    )


def _compare(compare: Compare, limits: RequestLimits) -> int | Refused:
    size, operand = _range(compare, limits), compare.operand
    if isinstance(size, Refused):
        return size
    if compare.target not in RECORD_FIELDS or compare.operator not in _OPERATORS:
        return invalid(f"compare: {compare.operator.name} of {compare.target.name} is unsupported")
    if compare.target is Target.VALUE:
        if type(operand) is bytes:
            return size + len(operand)
    elif type(operand) is int and INT64_MIN <= operand <= INT64_MAX:
        return size
    return invalid("compare: the operand must be bytes for VALUE, and otherwise an int64")


def _txn(outermost: EtcdTxn, limits: RequestLimits) -> int | Refused:
    total = entries = 0
    can_conflict = False
    levels = [(outermost, 1)]
    for txn, depth in levels:
        parts = txn.compares + txn.success + txn.failure
        entries += len(parts)
        if entries > ETCD_TXN_ENTRIES:
            return _too_many("comparisons and operations", entries, ETCD_TXN_ENTRIES)
        if depth > ETCD_TXN_DEPTH:
            return _too_many("levels", depth, ETCD_TXN_DEPTH)
        can_conflict = can_conflict or len(txn.success) > 1 or len(txn.failure) > 1
        for part in parts:
            if isinstance(part, Compare):
                size = _compare(part, limits)
            elif isinstance(part, EtcdPut):
                size = _put(part, limits)
            elif isinstance(part, EtcdTxn):
                size = 0
                levels.append((part, depth + 1))
            elif isinstance(part, EtcdRange):
                size = not_int64("revision", part.revision) or _range(part, limits)
            else:
                size = _range(part, limits)
            if isinstance(size, Refused):
                return size
            total += size
    writes = _writes(outermost) if can_conflict else None
    return writes if isinstance(writes, Refused) else total


def _too_many(what: str, actual: int, limit: int) -> Refused:
    message = f"a transaction may have at most {limit} {what}, got {actual} or more"
    return Malformed(Reason.TOO_MANY_ENTRIES, message, limit, actual)


# -- Keys that a transaction could write twice


_Writes = tuple[set[bytes], list[tuple[bytes, bytes | None]]]
"""The keys that an operation may put, and the ranges that it may delete."""


def _writes(operation: EtcdOperation) -> _Writes | Refused:
    """Return the possible writes of an operation, or an error if they conflict."""
    if isinstance(operation, EtcdPut):
        return {operation.key}, []
    if isinstance(operation, EtcdDelete):
        return set(), [bounds(operation.key, operation.range_end)]
    keys: set[bytes] = set()
    ranges = []
    for branch in (operation.success, operation.failure) if isinstance(operation, EtcdTxn) else ():
        parts = []
        for part in map(_writes, branch):
            if isinstance(part, Refused):
                return part
            parts.append(part)
            keys |= part[0]
            ranges += part[1]
        key = _conflict(parts)
        if key is not None:
            message = f"the key {shown(key)} is written twice in one transaction"
            return Malformed(Reason.DUPLICATE_KEY, message)
    return keys, ranges


def _conflict(parts: list[_Writes]) -> bytes | None:
    """Return a key that one operation of a branch may put and another may put or delete."""
    owners: dict[bytes, int] = {}
    for owner, (keys, _) in enumerate(parts):
        if twice := owners.keys() & keys:
            return min(twice)
        owners |= dict.fromkeys(keys, owner)
    put = sorted(owners)
    for owner, (own_keys, ranges) in enumerate(parts):
        own = sorted(own_keys) if ranges else []
        for start, end in ranges:
            inside = _span(put, start, end)
            if len(inside) > len(_span(own, start, end)):
                return next(put[index] for index in inside if owners[put[index]] != owner)
    return None


def _span(keys: list[bytes], start: bytes, end: bytes | None) -> range:
    return range(bisect_left(keys, start), len(keys) if end is None else bisect_left(keys, end))
