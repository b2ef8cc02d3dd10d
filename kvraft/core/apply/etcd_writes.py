"""Plans the commands of etcd's API. `etcd_commands` states their rules."""

import operator
from collections.abc import Callable
from typing import Any

from kvraft.core.apply.writes import Overlay, Plan
from kvraft.core.checks.field_checks import shown
from kvraft.core.format.commands import Put, Reason
from kvraft.core.format.conditions import RECORD_FIELDS, Operator, Target
from kvraft.core.format.etcd_commands import (
    Compare,
    EtcdDelete,
    EtcdOperation,
    EtcdPut,
    EtcdTxn,
    EtcdWrite,
    bounds,
)
from kvraft.core.format.limits import COMPARED_BYTES, COMPARED_PER_TOUCHED
from kvraft.core.format.results import EtcdResult, Refused
from kvraft.core.tables.etcd_reads import future, refuse_revision
from kvraft.core.tables.history import History, event_bytes
from kvraft.core.tables.leases import lease_not_found


def plan_etcd(
    plan: Plan, command: EtcdWrite, history: History, version: int
) -> EtcdResult | Refused:
    """Add a command's changes to `plan`, and return the command's result or an error."""
    outcomes: list[int] = []
    pending: list[EtcdOperation] = [command]
    reads_history = False
    while pending:
        operation = pending.pop()
        if isinstance(operation, EtcdPut):
            outcome = _put(plan, operation)
            reads_history |= operation.prev_kv
        elif isinstance(operation, EtcdTxn):
            outcome = _decide(plan, operation.compares)
            pending += (operation.success if outcome else operation.failure)[::-1]
            if len(pending) > 1 and plan.overlay is None:  # a single operation needs no overlay
                plan.overlay = Overlay(plan.keyspace)
        elif isinstance(operation, EtcdDelete):
            outcome = _delete(plan, operation)
            reads_history |= operation.prev_kv
        else:
            outcome = refuse_revision(operation.revision, history, plan.revision - 1) or 0
            reads_history = True
        if isinstance(outcome, Refused):
            return outcome
        outcomes.append(outcome)
    if not plan.steps:
        return EtcdResult(plan.revision - 1, 0, tuple(outcomes))
    refused = refuse_unreadable(plan, written_bytes(plan, version)) if reads_history else None
    return refused or EtcdResult(plan.revision, len(plan.steps), tuple(outcomes))


def compact(history: History, revision: int, present: int) -> EtcdResult | Refused:
    """Raise the compaction floor to `revision`. `present` is the store's revision."""
    if revision <= history.floor:
        message = f"revision {revision} is not above the compaction floor {history.floor}"
        return Refused(Reason.COMPACTED, message)
    if revision > present:
        return future(revision, present)
    history.floor = revision
    return EtcdResult(present)


def _put(plan: Plan, command: EtcdPut) -> int | Refused:
    key, lease_id, value = command.key, command.lease_id, command.value
    if lease_id and lease_id not in plan.leases:
        return lease_not_found(lease_id)
    old = plan.keyspace.get(key)
    if command.ignore_value or command.ignore_lease:
        if old is None:
            return Refused(Reason.KEY_NOT_FOUND, f"key {shown(key)} does not exist")
        value = old[0] if command.ignore_value else value
    put = Put(key, value, lease_id or None)
    record = plan.write(put, value, old, keep_lease=command.ignore_lease)
    return record if isinstance(record, Refused) else 1


def _delete(plan: Plan, command: EtcdDelete) -> int | Refused:
    if command.range_end:
        return plan.delete_range(*bounds(command.key, command.range_end))
    old = plan.get(command.key)
    return 0 if old is None else plan.delete(command.key, old) or 1


def written_bytes(plan: Plan, version: int) -> int:
    """Return the number of bytes that a plan's changes will occupy in the history."""
    return sum([event_bytes(key, new, old, version) for key, new, old, _ in plan.steps])


def refuse_unreadable(plan: Plan, size: int) -> Refused | None:
    """Return an error if the history could drop events of this size before the reply is built."""
    limit = plan.limits.history_bytes
    if size <= limit // 2:
        return None
    message = (
        f"cannot return ranges or previous values: the request changes {size} bytes, which is more"
        f" than half of the limit history_bytes, {limit}; split the request"
    )
    return Refused(Reason.TOO_LARGE, message)


# -- Comparisons, which read the keyspace and therefore never see the planned changes


_RELATIONS: dict[Operator, Callable[[Any, Any], bool]] = {
    Operator.EQ: operator.eq,
    Operator.NE: operator.ne,
    Operator.LT: operator.lt,
    Operator.GT: operator.gt,
}


def _decide(plan: Plan, compares: tuple[Compare, ...]) -> int | Refused:
    """Return 1 if all comparisons hold, and otherwise 0 or an error."""
    for compare in compares:
        related, field = _RELATIONS[compare.operator], RECORD_FIELDS[compare.target]
        holds: bool | Refused | None
        if compare.range_end:
            holds = _holds_in_range(plan, compare)
            if isinstance(holds, Refused):
                return holds
        else:
            record = plan.keyspace.get(compare.key)
            holds = None if record is None else related(record[field], compare.operand)
        if holds is None:
            holds = compare.target is not Target.VALUE and related(0, compare.operand)
        if not holds:
            return 0
    return 1


def _holds_in_range(plan: Plan, compare: Compare) -> bool | Refused | None:
    """Return whether a comparison holds for every key of its range, or None if there is no key."""
    related, field = _RELATIONS[compare.operator], RECORD_FIELDS[compare.target]
    operand, keyspace = compare.operand, plan.keyspace
    cost = 1 + (len(operand) // COMPARED_BYTES if isinstance(operand, bytes) else 0)
    limit = COMPARED_PER_TOUCHED * plan.limits.touched_entries
    holds = None
    for record in map(keyspace.get, keyspace.between(*bounds(compare.key, compare.range_end))):
        assert record is not None
        plan.compared += cost
        if plan.compared > limit:
            message = f"the comparisons examine more than {limit // cost} keys; use smaller ranges"
            return Refused(Reason.TOO_MANY_ENTRIES, message)
        holds = related(record[field], operand)
        if not holds:
            break
    return holds
