"""Recognizes transactions that write, but cannot make the store larger.

A full store accepts them, as a prefix at its quota does. Otherwise a backlog that has filled the
store could not be drained by consumers that delete each item together with writing its result.
"""

import json

from kvraft.core.format.commands import (
    Action,
    Command,
    Delete,
    Operation,
    Put,
    Request,
    Txn,
    Update,
)
from kvraft.core.format.conditions import All, Clause, Condition, Exact, Operator, Target
from kvraft.core.view import StoreView
from kvraft.replica.writes.traits import takes_space

PUNCTUATION_BYTES = 4
"""Allowance for the punctuation of one level of a JSON pointer, or for a sum's sign and carry."""


def cannot_grow(command: Command, store: StoreView, *, key_bytes: int) -> bool:
    """Return whether a command deletes at least as much as it writes, or is certain to fail.

    Other commands can be applied first. A deleted key therefore counts only if the condition
    requires its current revision, and every written key counts as new. `key_bytes` is the cost of
    a key, or of a key's TTL, beyond its name and value.
    """
    txn = command.mutation if isinstance(command, Request) else command
    if not isinstance(txn, Txn) or any(map(takes_space, txn.orelse)):
        return False
    deleted = {each.key for each in txn.then if isinstance(each, Delete)}
    freed = 0
    for key, revision in _required_revisions(txn.condition).items():
        if key in deleted and revision <= store.revision:
            entry = store.keys.entry(key)
            if entry is None or entry.mod_revision != revision:
                return True  # revisions are never reused, so the condition stays false
            freed += key_bytes + len(key) + len(entry.value)
    return freed > 0 and _written(txn, key_bytes) <= freed


def _required_revisions(condition: Condition | None) -> dict[bytes, int]:
    match condition:
        case Clause(key, Target.MOD_REVISION, Operator.EQ, (int(revision),)):
            return {key: revision}
        case All(parts):
            return {key: at for part in parts for key, at in _required_revisions(part).items()}
        case _:
            return {}


def _written(operation: Operation, key_bytes: int) -> int:
    """Return the most bytes that an operation can add."""
    match operation:
        case Txn(_, then, orelse):
            return max(sum(_written(each, key_bytes) for each in it) for it in (then, orelse))
        case Put():
            size = len(operation.value)
        case Update():
            size = sum(map(_added, operation.actions))
        case _:
            return 0
    return key_bytes * (1 if operation.ttl_ms is None else 2) + len(operation.key) + size


def _added(action: Action) -> int:
    """Return the bytes that an action can add. A sum that spells out a stored exponent can take a
    few more digits, once.
    """
    given = action.operand.text if isinstance(action.operand, Exact) else action.operand
    operand = given if isinstance(given, bytes) else str(given)
    levels = 1 + action.pointer.count("/")
    return len(operand) + len(json.dumps(action.pointer)) + levels * PUNCTUATION_BYTES
