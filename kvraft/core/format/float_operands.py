"""Replaces exact operands by the floats that have the same digits.

Cluster version 10 has no exact operands, so its nodes propose a request in this form. Later
versions hash the request in this form, so that a retry is recognized across the upgrade.
"""

from dataclasses import replace
from typing import Any

from kvraft.core.format.commands import Action, As, Command, Operation, Request, Txn, Update
from kvraft.core.format.conditions import Clause, Condition, Exact, Not, clauses_of

WITH_OPERANDS = (Update, Txn)
"""The mutations that can contain number operands."""


def has_exact(command: object, condition: Condition | None = None) -> bool:
    """Return whether a mutation or operation, or the condition beside it, has an exact operand."""
    for clause in clauses_of(condition):
        if Exact in map(type, clause.operands):
            return True
    if isinstance(command, Update):
        return Exact in [type(action.operand) for action in command.actions]
    if isinstance(command, Txn):
        operations = (*command.then, *command.orelse)
        return has_exact(None, command.condition) or any(map(has_exact, operations))
    return False


def with_floats[C: Command | Operation](command: C) -> C:
    """Return a command in which only the exact operands that no float can carry remain."""
    result: Any = command
    if isinstance(command, Update):
        actions = [Action(it.kind, _operand(it.operand), it.pointer) for it in command.actions]
        result = type(command)(command.key, tuple(actions), command.lease_id, command.ttl_ms)
    elif isinstance(command, Txn):
        then, orelse = (tuple(map(with_floats, it)) for it in (command.then, command.orelse))
        result = Txn(condition_with_floats(command.condition), then, orelse)
    elif isinstance(command, Request):
        mutation, condition = (
            with_floats(command.mutation),
            condition_with_floats(command.condition),
        )
        result = replace(command, mutation=mutation, condition=condition, digest=None)
    elif isinstance(command, As):
        result = replace(command, command=with_floats(command.command))
    return result  # type: ignore[no-any-return]  # each branch keeps the class


def condition_with_floats(condition: Condition | None) -> Condition | None:
    """Return a condition in which only the exact operands that no float can carry remain."""
    return None if condition is None else _part(condition)


def _part(part: Condition) -> Condition:
    if isinstance(part, Clause):
        operands = tuple(map(_operand, part.operands))
        return Clause(part.key, part.target, part.operator, operands, part.pointer)
    return (
        Not(_part(part.part))
        if isinstance(part, Not)
        else type(part)(tuple(map(_part, part.parts)))
    )


def _operand[T](operand: T) -> T | float:
    nearest = operand.as_float() if isinstance(operand, Exact) else None
    return operand if nearest is None else nearest
