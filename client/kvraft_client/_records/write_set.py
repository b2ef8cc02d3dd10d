"""The buffered writes of a transaction, and the conditions that they require.

The store writes each key at most once in a transaction, so the buffer merges the operations on one
key. A conditional operation without `orelse` becomes a requirement of the whole commit, so that the
store never skips it silently.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from kvraft.v1 import kv_pb2
from kvraft_client._wire.requests import clauses_of
from kvraft_client.errors import InvalidRequest
from kvraft_client.operations import Operation, _FinalOperation, _RequiredOperation


class Refusal(NamedTuple):
    """The application's error for a false requirement, from `require(..., raises=)`."""

    number: int
    """The position of that call among the transaction's calls with `raises=`."""
    error: Exception


@dataclass(slots=True)
class WriteSet:
    """The buffered writes of one transaction."""

    required: list[kv_pb2.Condition] = field(default_factory=list)
    by_key: dict[bytes, kv_pb2.Operation] = field(default_factory=dict)
    """The one put, delete or update of each written key."""
    opaque: list[kv_pb2.Operation] = field(default_factory=list)
    """The first operation whose effect only the store can tell, and all later operations."""
    final: frozendict[bytes, kv_pb2.Operation] = frozendict()
    """Each `_FinalOperation`, by the first key of its `then`."""
    refusals: frozendict[int, Refusal] = frozendict()
    """The application's errors, by the position in `required`."""

    def __bool__(self) -> bool:
        return bool(self.by_key or self.opaque or self.required or self.final)

    @property
    def operations(self) -> list[kv_pb2.Operation]:
        """The operations of the commit."""
        found = [*self.by_key.values(), *self.opaque]
        for each in self.final.values():
            found = _with_final(found, each.txn)
        return found

    def plus(self, changes: Iterable[Operation]) -> WriteSet:
        """Return a copy with more operations. Raises InvalidRequest if one cannot be buffered."""
        both = WriteSet(
            [*self.required], {**self.by_key}, [*self.opaque], self.final, self.refusals
        )
        for each in changes:
            if isinstance(each, _RequiredOperation):
                both._require(each)
            elif isinstance(each, _FinalOperation):
                both.final |= {_key_of(each.message.txn.then[0]): each.message}
            else:
                both._add(each.message)
        return both

    def _require(self, given: _RequiredOperation) -> None:
        """Add a required operation, which may follow others on the same counters."""
        for part in _conjuncts(given.message.txn.condition):
            if (rebased := self._before_additions(part)) is None:
                _check_precedes(part, self.operations)
            self.required.append(part if rebased is None else rebased)
        for each in given.message.txn.then:
            self._add(each)

    def _before_additions(self, condition: kv_pb2.Condition) -> kv_pb2.Condition | None:
        """Return the condition that holds before the buffered additions to a counter exactly if
        `condition` holds after them, or None if there is no such condition.
        """
        key = condition.clause.key
        written = self.by_key.get(key)
        if written is None or not _implies_existence(condition):
            return None
        actions = written.update.actions
        earlier = [it for each in self.required for it in _conjuncts(each) if it.clause.key == key]
        if (
            not (actions and all(each.HasField("add") for each in actions))
            or not any(map(_implies_existence, earlier))
            or any(_may_write(each, key, is_prefix=False) for each in self.opaque)
        ):
            return None
        rebased = kv_pb2.Condition(clause=condition.clause)
        if condition.clause.target == kv_pb2.TARGET_NUMBER:
            for operand in rebased.clause.operands:
                bound = operand.integer - sum(each.add for each in actions)
                if not -(1 << 63) <= bound < 1 << 63:
                    return None
                operand.integer = bound
        return rebased

    def _add(self, given: kv_pb2.Operation) -> None:
        if given.HasField("txn") and not given.txn.otherwise:
            if given.txn.HasField("condition"):
                _check_precedes(given.txn.condition, self.operations)
                self.required.append(given.txn.condition)
            for each in given.txn.then:
                self._add(each)
        elif (key := _key_of(given)) and not self.opaque:
            earlier = self.by_key.get(key)
            self.by_key[key] = given if earlier is None else _merged(earlier, given)
        else:
            self.opaque.append(given)

    def may_write(self, key: bytes, *, is_prefix: bool) -> bool:
        """Return whether a buffered operation may write a key, or any key with a prefix."""
        return any(_may_write(each, key, is_prefix=is_prefix) for each in self.operations)

    def check_readable(self, key: bytes, *, is_prefix: bool = False) -> None:
        """Raise InvalidRequest if an opaque operation may have written a key or below a prefix."""
        unknown = *self.opaque, *self.final.values()
        if any(_may_write(each, key, is_prefix=is_prefix) for each in unknown):
            raise InvalidRequest(
                f"cannot read {key!r}: its write is, or follows, an operation whose effect is "
                "unknown until the commit, such as delete_prefix. Read before that operation"
            )


def requirements_of(operations: Sequence[Operation]) -> list[kv_pb2.Condition]:
    """Return the conditions of the operations that even `kv.txn` must not skip."""
    found = []
    for position, each in enumerate(operations):
        if isinstance(each, _RequiredOperation):
            earlier = [it.message for it in operations[:position]]
            _check_precedes(each.message.txn.condition, earlier)
            found.append(each.message.txn.condition)
    return found


def replaces(written: kv_pb2.Operation) -> bool:
    """Return whether a key's operation is a put, or ends with a delete."""
    actions = written.update.actions
    return actions[-1].HasField("delete") if actions else not written.HasField("update")


def _with_final(
    earlier: list[kv_pb2.Operation], final: kv_pb2.OperationTxn
) -> list[kv_pb2.Operation]:
    """Append a `_FinalOperation`. The store writes a key only once, so an earlier delete of a key
    of `then` moves to `orelse`, and any other write of such a key rules `then` out.
    """
    keys = {*map(_key_of, final.then)}
    others = [each for each in earlier if each.delete.key not in keys]
    if any(_may_write(each, key, is_prefix=False) for key in keys for each in others):
        return [*earlier, *final.otherwise]
    last = kv_pb2.Operation(txn=final)
    last.txn.otherwise.extend(each for each in earlier if each.delete.key in keys)
    return [*others, last]


def _conjuncts(condition: kv_pb2.Condition) -> Sequence[kv_pb2.Condition]:
    return condition.all.parts or [condition]


def _implies_existence(condition: kv_pb2.Condition) -> bool:
    """Return whether a condition is `exists(key)`, or compares `number(key)` with integers by an
    operator that is false for an absent key.
    """
    clause = condition.clause
    match clause.target, clause.operator:
        case kv_pb2.TARGET_EXISTS, kv_pb2.OPERATOR_EQUAL:
            return clause.operands[0].flag
        case kv_pb2.TARGET_NUMBER, operator if operator != kv_pb2.OPERATOR_NOT_EQUAL:
            return all(each.HasField("integer") for each in clause.operands)
    return False


def _key_of(operation: kv_pb2.Operation) -> bytes:
    """Return the one key that an operation writes, or b"" for any other operation."""
    return operation.put.key or operation.delete.key or operation.update.key


def _merged(earlier: kv_pb2.Operation, later: kv_pb2.Operation) -> kv_pb2.Operation:
    """Return the one operation that has the effect of two operations on a key."""
    both = kv_pb2.Operation()
    if later.HasField("update"):
        if not earlier.HasField("update"):
            raise InvalidRequest(
                f"cannot update {later.update.key!r}: it was put or deleted earlier in this "
                "transaction. Compute the change yourself, and put its final value instead"
            )
        if later.update.detach or later.update.ttl_ms or later.update.lease_id:
            both.update.actions.extend(earlier.update.actions)
        else:
            both.CopyFrom(earlier)
        both.MergeFrom(later)
        return both
    if not later.put.keep_lease:
        return later
    # The lease to keep is that of the earlier operation. A delete leaves no lease.
    update = earlier.update
    if replaces(earlier):
        both.put.CopyFrom(earlier.put)
    elif update.ttl_ms:
        both.put.ttl_ms = update.ttl_ms
    elif update.lease_id:
        both.put.lease_id = update.lease_id
    else:
        both.put.keep_lease = not update.detach
    both.put.key, both.put.value = later.put.key, later.put.value
    return both


def _check_precedes(condition: kv_pb2.Condition, earlier: Sequence[kv_pb2.Operation]) -> None:
    """The store checks a requirement before all writes, so it must not depend on one."""
    for clause in clauses_of(condition):
        is_prefix = clause.target in (kv_pb2.TARGET_COUNT, kv_pb2.TARGET_PREFIX_DIGEST)
        if clause.target != kv_pb2.TARGET_FENCE and any(
            _may_write(each, clause.key, is_prefix=is_prefix) for each in earlier
        ):
            raise InvalidRequest(
                f"cannot require a condition on {clause.key!r} after an operation that may have "
                "written it: put the requirement or the conditional operation first, and let it "
                "cover all changes of that key. Guarded additions to a counter, such as those of "
                "Accounts.move, can follow each other in a Transaction, but not in kv.txn"
            )


def _may_write(operation: kv_pb2.Operation, key: bytes, *, is_prefix: bool) -> bool:
    """Return whether an operation may write a key, or any key with a prefix."""
    if operation.HasField("txn"):
        nested = *operation.txn.then, *operation.txn.otherwise
        return any(_may_write(each, key, is_prefix=is_prefix) for each in nested)
    if operation.delete.HasField("range"):
        span = operation.delete.range
        is_after_start = key >= span.start or (is_prefix and span.start.startswith(key))
        return is_after_start and (not span.HasField("end") or key < span.end)
    if prefix := operation.delete.prefix:
        return key.startswith(prefix) or (is_prefix and prefix.startswith(key))
    written = _key_of(operation)
    return bool(written) and (written.startswith(key) if is_prefix else written == key)
