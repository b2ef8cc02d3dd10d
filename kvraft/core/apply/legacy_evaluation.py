"""Evaluates conditions as cluster versions 2 to 10 do, for their logs and for rolling upgrades.

A clause that cannot be evaluated is false, so its negation is true. For a missing key or member,
only "not equal" is true. JSON null is a type of its own. These results must not change.
"""

from collections.abc import Iterator
from typing import Any

from kvraft.core.apply.evaluation import COMPARE, Lookups, Verdict
from kvraft.core.format.conditions import (
    KEYLESS_TARGETS,
    RECORD_FIELDS,
    All,
    AnyOf,
    Clause,
    Condition,
    Literal,
    Not,
    Operator,
    Target,
    clauses_of,
    number,
)
from kvraft.core.format.decimals import shortened
from kvraft.core.format.json_value import (
    MISSING,
    JsonBudget,
    JsonNumber,
    Unreadable,
    Written,
    as_decimal,
    find,
    is_match,
)
from kvraft.core.tables.keyspace import prefix_end


def evaluate(condition: Condition, state: Lookups) -> Verdict:
    """Return whether a condition is true. Every clause is evaluated, from left to right."""
    truths = [_decide(clause, state) for clause in clauses_of(condition)]
    outcome, deciding = _combine(condition, enumerate(truths))
    return Verdict(
        outcome, deciding, tuple(index for index, truth in enumerate(truths) if truth is None)
    )


def _combine(condition: Condition, truths: Iterator[tuple[int, bool | None]]) -> tuple[bool, int]:
    match condition:
        case Clause():
            index, truth = next(truths)
            return truth is True, index
        case Not():
            holds, clause = _combine(condition.part, truths)
            return not holds, clause
        case All() | AnyOf():
            parts = [_combine(part, truths) for part in condition.parts]
            deciding = isinstance(condition, AnyOf)
            for holds, clause in parts:
                if holds is deciding:
                    return deciding, clause
            return not deciding, parts[0][1]


def _decide(clause: Clause, state: Lookups) -> bool | None:
    """Evaluate one clause; return None on a type mismatch."""
    target = clause.target
    if target in KEYLESS_TARGETS:
        return _decide_no_key(clause, state)
    record = state.get(clause.key)
    if target is Target.EXISTS and not clause.pointer:
        return _compare(clause, record is not None)
    if record is None:
        return _absent(clause)
    field = RECORD_FIELDS.get(target)
    if field is not None:
        return _compare(clause, record[field])
    if target is Target.NUMBER:
        value = number(record[0])
        return None if value is None else _compare(clause, value)
    return _decide_json(clause, record[0], state.json)


def _decide_no_key(clause: Clause, state: Lookups) -> bool | None:
    if clause.target is Target.COUNT:
        return _compare(clause, state.count(clause.key, prefix_end(clause.key)))
    if clause.target is Target.PREFIX_DIGEST:
        digest = state.digest(clause.key)
        return None if digest is None else _compare(clause, digest)
    token = clause.operands[0]
    if type(token) is not int:
        return None
    return state.holds(clause.key, token) is (clause.operator is Operator.EQ)


def _decide_json(clause: Clause, data: bytes, budget: JsonBudget) -> bool | None:
    document = budget.read(data)
    if isinstance(document, Unreadable):
        return None
    value = find(document, clause.pointer)
    if clause.target is Target.EXISTS:
        return _compare(clause, value is not MISSING)
    if value is MISSING:
        return _absent(clause)
    kind = _KIND.get(type(value))
    alike: tuple[Any, ...] = tuple(each for each in clause.operands if _KIND[type(each)] == kind)
    if not alike:
        return None
    if budget.is_decimal and kind == "number":
        assert isinstance(value, JsonNumber)
        stored = shortened(as_decimal(value))
        operands = tuple(
            stored if budget.matches_floats and is_match(value, each) else as_decimal(each)
            for each in alike
        )
        return COMPARE[clause.operator](stored, operands)
    return COMPARE[clause.operator](value, alike)


def _absent(clause: Clause) -> bool:
    if clause.target is Target.EXISTS:  # the key is absent, so its JSON element does not exist
        return _compare(clause, False)
    return clause.operator is Operator.NE


def _compare(clause: Clause, value: Literal) -> bool:
    return COMPARE[clause.operator](value, clause.operands)


_KIND: dict[type, str] = {
    type(None): "null",
    bool: "bool",
    int: "number",
    float: "number",
    Written: "number",
    str: "string",
}
"""The JSON type of each Python scalar. Only scalars of the same JSON type can be compared."""
