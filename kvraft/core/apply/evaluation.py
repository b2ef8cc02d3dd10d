"""Evaluates conditions, from cluster version 11. Earlier versions use `legacy_evaluation`.

A clause is true, false, or an `Undecided` error. An error rejects the request only if it decides
the result: `false and error` is false, and `true or error` is true. Every clause is evaluated, from
left to right. Validation has ensured that the operands have the right types, that no group is
empty, and that the depth is bounded.

The errors' texts become part of the replicated state, so they must not change. They show no stored
value, because a stored result can outlive the caller's right to read it.
"""

import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, NamedTuple, Protocol

from kvraft.core.checks.field_checks import shown
from kvraft.core.format.conditions import (
    KEYLESS_TARGETS,
    RECORD_FIELDS,
    AnyOf,
    Clause,
    Condition,
    Exact,
    Not,
    Operator,
    Target,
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
from kvraft.core.format.limits import JSON_DEPTH, NUMERAL_BYTES
from kvraft.core.format.reasons import Reason
from kvraft.core.format.results import Refused
from kvraft.core.tables.keyspace import Record, prefix_end


class Lookups(Protocol):
    """The state that a condition reads."""

    @property
    def json(self) -> JsonBudget:
        """The command's remaining budget for parsing JSON."""

    def get(self, key: bytes) -> Record | None:
        """Return a key's record, or None if the key is absent."""

    def count(self, start: bytes, end: bytes | None) -> int:
        """Count the keys with start <= key < end."""

    def digest(self, prefix: bytes) -> bytes | None:
        """Return the digest of a prefix, or None if the prefix has too many keys."""

    def holds(self, lock: bytes, token: int) -> bool:
        """Return whether a fencing token belongs to a current holder of a lock."""


class Verdict(NamedTuple):
    holds: bool
    clause: int
    """Zero-based index, from the left, of the first clause that determined the result."""
    mismatched: tuple[int, ...]
    """Indexes of the clauses that could not be evaluated, but did not cause a rejection."""


class Undecided(NamedTuple):
    """Why a clause is neither true nor false, and what to write instead."""

    reason: Reason
    problem: str


Truth = bool | Undecided


def evaluate(condition: Condition, state: Lookups) -> Verdict | Refused:
    """Return whether a condition is true, or the error of the clause that leaves it undecided."""
    if isinstance(condition, Clause):  # the hot path
        truth = _decide(condition, state, is_negated=False)
        if isinstance(truth, bool):
            return Verdict(truth, 0, ())
        return _rejection(0, condition, truth)
    clauses: list[tuple[Clause, Truth]] = []
    truth, index = _combine(condition, state, clauses, is_negated=False)
    if isinstance(truth, Undecided):
        return _rejection(index, clauses[index][0], truth)
    undecided = [at for at, (_, each) in enumerate(clauses) if isinstance(each, Undecided)]
    return Verdict(truth, index, tuple(undecided))


def _combine(
    condition: Condition, state: Lookups, clauses: list[tuple[Clause, Truth]], *, is_negated: bool
) -> tuple[Truth, int]:
    """Return a part's truth and its deciding clause, and append its clauses to `clauses`."""
    if isinstance(condition, Clause):
        truth = _decide(condition, state, is_negated=is_negated)
        clauses.append((condition, truth))
        return truth, len(clauses) - 1
    if isinstance(condition, Not):
        truth, index = _combine(condition.part, state, clauses, is_negated=True)
        return (not truth if isinstance(truth, bool) else truth), index
    parts = [_combine(part, state, clauses, is_negated=is_negated) for part in condition.parts]
    deciding = isinstance(condition, AnyOf)
    for part in parts:
        if part[0] is deciding:
            return part
    return next((part for part in parts if isinstance(part[0], Undecided)), parts[0])


def _rejection(index: int, clause: Clause, undecided: Undecided) -> Refused:
    pointer = f" at {clause.pointer[:64]!a}" if clause.pointer else ""
    subject = f"clause {index} of the condition, on {shown(clause.key)}{pointer},"
    return Refused(undecided.reason, f"{subject} cannot be evaluated: {undecided.problem}")


# -- Clauses


COMPARE: frozendict[Operator, Callable[[Any, tuple[Any, ...]], bool]] = frozendict(
    {
        Operator.EQ: lambda value, operands: value == operands[0],
        Operator.NE: lambda value, operands: value != operands[0],
        Operator.LT: lambda value, operands: value < operands[0],
        Operator.LE: lambda value, operands: value <= operands[0],
        Operator.GT: lambda value, operands: value > operands[0],
        Operator.GE: lambda value, operands: value >= operands[0],
        Operator.IN: lambda value, operands: value in operands,
        Operator.BETWEEN: lambda value, operands: operands[0] <= value <= operands[1],
        Operator.BEGINS_WITH: lambda value, operands: value.startswith(operands[0]),
    }
)
"""The meaning of each operator, for a value and operands of one type."""
_ORDER = frozenset({Operator.LT, Operator.LE, Operator.GT, Operator.GE, Operator.BETWEEN})
_COUNTERS = frozenset({Target.VERSION, Target.CREATE_REVISION, Target.MOD_REVISION})


def _wrong_type(problem: str) -> Undecided:
    return Undecided(Reason.WRONG_TYPE, problem)


_UNREADABLE = {
    Unreadable.NOT_JSON: _wrong_type(
        f"the value is not valid JSON, or is nested deeper than {JSON_DEPTH} levels; store valid"
        " JSON, which has no NaN or Infinity, or compare the key's mod_revision"
    ),
    Unreadable.OVER_BUDGET: Undecided(
        Reason.TOO_LARGE,
        "the request's JSON values exceed the limit json_bytes; compare the key's mod_revision, or"
        " keep the tested member in a smaller key",
    ),
}
_NO_NUMBER = _wrong_type(
    "the value is not a number; compare it with a string, or select a member with a JSON pointer"
)
_TOO_MANY_KEYS = Undecided(
    Reason.TOO_LARGE,
    "the request's prefixes have more keys than the limit touched_entries; use longer prefixes",
)
_MISSING_ORDER = _wrong_type(
    "the key or member is missing, so a negated order test has no answer; to accept that case,"
    " write `not exists or ...`, and otherwise use the opposite operator without `not`"
)
_NULL_ORDER = _wrong_type(
    "the member is null, so a negated order test has no answer; to accept that case, write"
    " `value./MEMBER = null or ...`, and otherwise use the opposite operator without `not`"
)
_MISSING_NULL = _wrong_type(
    "the key or member is missing, so a negated null test has no answer; write `!= null` for a"
    " member that is set, or `not exists` for a missing member"
)
_NUMERALS_DISAGREE = _wrong_type(
    "the value and the operand are strings of digits, whose order as text differs from their order"
    " as numbers; store and compare numbers, or pad both strings to the same width"
)
_LONG_NUMERAL = Undecided(
    Reason.TOO_LARGE,
    f"the value begins with a numeral of over {NUMERAL_BYTES} bytes, which is too long to order;"
    " compare the key's mod_revision",
)


def _decide(clause: Clause, state: Lookups, *, is_negated: bool) -> Truth:  # noqa: PLR0911 - one for each target
    """Evaluate one clause. `is_negated` says whether it is anywhere below a `not`."""
    target = clause.target
    if target in KEYLESS_TARGETS:
        return _decide_without_key(clause, state)
    record = state.get(clause.key)
    if target is Target.EXISTS and (record is None or not clause.pointer):
        return COMPARE[clause.operator](record is not None, clause.operands)
    if record is None:
        return _decide_absent(clause, is_negated=is_negated)
    if target is Target.NUMBER:
        return _decide_plain_number(clause, record[0], state)
    if target is Target.VALUE:
        return _compare_text(clause.operator, record[0], clause.operands)
    if target in RECORD_FIELDS:
        return COMPARE[clause.operator](record[RECORD_FIELDS[target]], clause.operands)
    document = state.json.read(record[0])
    if isinstance(document, Unreadable):
        return _UNREADABLE[document]
    member = find(document, clause.pointer)
    if target is Target.EXISTS:
        return COMPARE[clause.operator](member is not MISSING, clause.operands)
    if member is MISSING or member is None:
        return _decide_unset(clause, is_null=member is None, is_negated=is_negated)
    return _decide_member(clause.operator, member, clause.operands)


def _decide_without_key(clause: Clause, state: Lookups) -> Truth:
    key, operands = clause.key, clause.operands
    if clause.target is Target.COUNT:
        return COMPARE[clause.operator](state.count(key, prefix_end(key)), operands)
    if clause.target is Target.PREFIX_DIGEST:
        digest = state.digest(key)
        return _TOO_MANY_KEYS if digest is None else COMPARE[clause.operator](digest, operands)
    token: Any = operands[0]
    return state.holds(key, token) is (clause.operator is Operator.EQ)


def _decide_absent(clause: Clause, *, is_negated: bool) -> Truth:
    if clause.target is Target.LEASE_ID:  # `lease_id != 0` means that a key has a lease
        return clause.operator is Operator.NE and clause.operands != (0,)
    if clause.target in _COUNTERS and clause.operator not in _ORDER:
        return COMPARE[clause.operator](0, clause.operands)
    return _decide_unset(clause, is_null=False, is_negated=is_negated)


def _decide_unset(clause: Clause, *, is_null: bool, is_negated: bool) -> Truth:
    """Evaluate a clause on a value that is missing or null."""
    if clause.operator in _ORDER:
        return is_negated and (_NULL_ORDER if is_null else _MISSING_ORDER)
    if None not in clause.operands:
        return clause.operator is Operator.NE
    if is_null:
        return clause.operator is not Operator.NE
    return is_negated and _MISSING_NULL


def _decide_plain_number(clause: Clause, value: bytes, state: Lookups) -> Truth:
    stored: Any = number(value)  # an int64 uses none of the JSON budget
    if stored is None:
        stored = state.json.read(value)
        if stored is Unreadable.OVER_BUDGET:
            return _UNREADABLE[stored]
        if _TYPES.get(type(stored)) != _NUMBER:
            return _NO_NUMBER
    return _compare_numbers(clause.operator, stored, clause.operands)


_NUMBER, _STRING = "a number", "a string"
_TYPES: dict[type, str] = {
    **dict.fromkeys((int, float, Written, Exact), _NUMBER),
    str: _STRING,
    bool: "a Boolean",
    list: "an array",
    dict: "an object",
    type(None): "null",
}
"""The JSON type of each member and operand."""


def _decide_member(operator: Operator, member: Any, operands: tuple[Any, ...]) -> Truth:
    """Evaluate a clause on a member that is set. Only IN can have operands of several types."""
    kind = _TYPES[type(member)]
    alike = tuple([each for each in operands if _TYPES[type(each)] == kind])
    if not alike:
        truth: Truth = operator is Operator.NE and operands == (None,)
    elif kind == _NUMBER:
        truth = _compare_numbers(operator, member, alike)
    elif kind == _STRING:
        truth = _compare_text(operator, member, alike)
    else:
        truth = COMPARE[operator](member, alike)
    if truth is not False:
        return truth
    for operand in operands:
        if operand is not None and _TYPES[type(operand)] != kind:
            return _mismatch(kind, _TYPES[type(operand)])
    return False


def _mismatch(stored: str, operand: str) -> Undecided:
    is_scalar = stored not in (_TYPES[list], _TYPES[dict])
    remedy = f"compare it with {stored}" if is_scalar else "select one of its elements"
    return _wrong_type(f"the member is {stored}, but the operand is {operand}; {remedy}")


_INTEGERS = frozenset({int})


def _compare_numbers(operator: Operator, stored: JsonNumber, operands: tuple[Any, ...]) -> bool:
    """Compare decimal values. Only a float operand also equals the numbers that round to it."""
    if type(stored) is int and _INTEGERS.issuperset(map(type, operands)):
        return COMPARE[operator](stored, operands)
    value = shortened(as_decimal(stored))
    decimals = [
        value if type(each) is float and is_match(stored, each) else as_decimal(each)
        for each in operands
    ]
    return COMPARE[operator](value, tuple(decimals))


_NUMERAL = re.compile(r"[-+]?[0-9]+(?:\.[0-9]+)?").fullmatch


def _compare_text(operator: Operator, stored: str | bytes, operands: tuple[Any, ...]) -> Truth:
    """Compare strings or bytes. Numerals must give the same answer as text and as numbers."""
    truth = COMPARE[operator](stored, operands)
    if operator not in _ORDER:
        return truth
    numerals = [*map(_numeral, operands)]
    value = _numeral(stored[: NUMERAL_BYTES + 1])
    if value is None and len(stored) > NUMERAL_BYTES:  # the cut may follow the decimal point
        value = _numeral(stored[:NUMERAL_BYTES])
    if value is None or not any(each is not None for each in numerals):
        return truth
    if len(stored) > NUMERAL_BYTES:
        return _LONG_NUMERAL
    tests = (Operator.GE, Operator.LE) if operator is Operator.BETWEEN else (operator,)
    as_numbers = all(
        COMPARE[test](stored, (text,)) if numeral is None else COMPARE[test](value, (numeral,))
        for test, text, numeral in zip(tests, operands, numerals, strict=True)
    )
    return truth if truth is as_numbers else _NUMERALS_DISAGREE


def _numeral(given: str | bytes) -> Decimal | None:
    text = given.decode("latin-1") if isinstance(given, bytes) else given
    return Decimal(text) if _NUMERAL(text) else None
