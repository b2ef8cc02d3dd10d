"""Finds the prefix and range deletes of a command, for the audit log.

A large delete can push its own events out of the history, so the history may not name its user.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from kvraft.core.format.commands import DeleteRange, Txn
from kvraft.core.format.etcd_commands import EtcdDelete, EtcdTxn, bounds
from kvraft.core.format.results import DeleteResult, EtcdResult, TxnResult, Unmet

MAY_DELETE_RANGES: Final = frozenset({DeleteRange, Txn, EtcdDelete, EtcdTxn})


class RangeDelete(NamedTuple):
    start: bytes
    end: bytes | None
    deleted: int | None = None
    """The number of deleted keys, if it is known."""


def requested(mutation: object) -> Iterator[RangeDelete]:
    """Yield the range deletes of all branches of a mutation."""
    match mutation:
        case DeleteRange(start, end):
            yield RangeDelete(start, end)
        case EtcdDelete(key, range_end) if range_end:
            yield RangeDelete(*bounds(key, range_end))
        case Txn(_, then, orelse) | EtcdTxn(_, then, orelse):
            for operation in then + orelse:
                if operation.__class__ in MAY_DELETE_RANGES:
                    yield from requested(operation)


def executed(mutation: object, result: object) -> Iterator[RangeDelete]:
    """Yield the range deletes that have run, according to the mutation's result."""
    match mutation, result:
        case _, Unmet():
            return
        case _, EtcdResult(outcomes=outcomes):
            yield from _of_etcd(mutation, iter(outcomes))
        case DeleteRange(start, end), DeleteResult(deleted):
            yield RangeDelete(start, end, deleted)
        case Txn(_, then, orelse), TxnResult(unmet, results):
            for number, operation in enumerate(then if unmet is None else orelse):
                # The result that is stored for a retry may lack those of the operations.
                yield from executed(operation, results[number] if results else None)
        case _:
            yield from requested(mutation)


def _of_etcd(operation: object, outcomes: Iterator[int]) -> Iterator[RangeDelete]:
    outcome = next(outcomes)
    if isinstance(operation, EtcdTxn):
        for each in operation.success if outcome else operation.failure:
            yield from _of_etcd(each, outcomes)
    else:
        yield from (each._replace(deleted=outcome) for each in requested(operation))
