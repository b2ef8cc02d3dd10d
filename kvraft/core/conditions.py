"""Conditions on the state: what they consist of, as bytes, and how they are evaluated."""

import re
from collections.abc import Callable, Iterator
from enum import IntEnum
from math import isfinite
from struct import Struct
from typing import Any, NamedTuple

from kvraft.core.json_value import JsonBudget, JsonValue, Missing, Unreadable, find
from kvraft.core.layouts import (
    BYTES_16,
    BYTES_32,
    INT64,
    INT64_MAX,
    INT64_MIN,
    TEXT_16,
    TEXT_32,
    U8,
    U16,
    U32,
    CodecError,
    Form,
    Reader,
    constant,
    layout,
    many,
    one_of,
    refused,
    tagged,
    value,
)
from kvraft.core.limits import ENCODED_DEPTH

# -- Conditions: trees of clauses
#
# User data never raises an exception here: if it cannot be compared, the clause is false, and the
# answer reports a mismatch.


Literal = bytes | int | float | str | bool | None
"""The operand of a clause: bytes for `value`, int for numbers, any JSON scalar for a JSON
pointer."""


class Target(IntEnum):
    """What a clause compares."""

    EXISTS = 1
    """Whether the key exists or, with a pointer, the place in its JSON value; = or != with a
    bool."""
    VERSION = 2
    CREATE_REVISION = 3
    MOD_REVISION = 4
    LEASE_ID = 5
    """The key's lease; 0 if there is none."""
    VALUE = 6
    """The value as bytes."""
    NUMBER = 7
    """The value as int64, ASCII decimal."""
    JSON = 8
    """The JSON value at `pointer` (RFC 6901)."""
    COUNT = 9
    """The number of keys that begin with `key`."""
    FENCE = 10
    """Whether the operand is the token of a current holder of the lock `key`: = or != only."""


class Operator(IntEnum):
    """How a clause compares."""

    EQ = 1
    NE = 2
    LT = 3
    LE = 4
    GT = 5
    GE = 6
    IN = 7
    """Equal to one of the operands."""
    BETWEEN = 8
    """Two operands, both ends included."""
    BEGINS_WITH = 9
    """Bytes, or a JSON string."""


@value
class Clause:
    """One comparison; for an absent key or place, only NE is true, and EXISTS is decided."""

    key: bytes
    target: Target
    operator: Operator
    operands: tuple[Literal, ...]
    pointer: str = ""


@value
class All:
    """True if every part is."""

    parts: tuple["Condition", ...]


@value
class AnyOf:
    """True if any part is."""

    parts: tuple["Condition", ...]


@value
class Not:
    """True if its part is false."""

    part: "Condition"


Condition = Clause | All | AnyOf | Not


def clauses_of(condition: Condition | None) -> list[Clause]:
    """Return the clauses of a condition in reading order; validation bounds its depth."""
    if isinstance(condition, Clause):
        return [condition]
    if condition is None:
        return []
    if isinstance(condition, Not):
        return clauses_of(condition.part)
    return [clause for part in condition.parts for clause in clauses_of(part)]


# -- Numbers as values: int64 in decimal ASCII
#
# Only one spelling is a number, so that a number that is read and written back has the same bytes.


_DECIMAL = re.compile(rb"-?(?:0|[1-9][0-9]{0,18})").fullmatch


def number(value: bytes) -> int | None:
    """Return a value as int64; None if it is no number."""
    if not _DECIMAL(value):
        return None
    parsed = int(value)
    return parsed if INT64_MIN <= parsed <= INT64_MAX else None


# -- Literals as bytes: the operands of clauses and actions, behind a tag each


def _finite(value: float) -> float:
    if not isfinite(value):
        raise CodecError(f"{value} is no number that JSON has")
    return value


_F64 = Struct("<d")
_FLOAT = Form(
    lambda value: _F64.pack(_finite(value)), lambda reader: _finite(reader.unpack(_F64)[0]), float
)
_OPERANDS: dict[int, Form[Any]] = {0: constant(None), 3: INT64, 4: _FLOAT, 6: BYTES_32}
OPERAND = tagged("is no operand of an action", _OPERANDS)
_FALSE = 1
_LITERAL = tagged(
    "is no literal", {**_OPERANDS, _FALSE: constant(False), 2: constant(True), 5: TEXT_32}
)


def _encode_literal(literal: Literal) -> bytes:
    # `tagged` knows one tag for each class, and took the last: True's.
    return U8.pack(_FALSE) if literal is False else _LITERAL.encode(literal)


# -- Conditions as bytes: a tag before each, the parts of a tree in reading order
#
# The depth of a tree is bounded both ways: forged bytes must not cost the stack.


_NO_CONDITION, _CLAUSE_TAG, _ALL, _ANY, _NOT = range(5)
_CLAUSE = layout(
    Clause,
    target=one_of(Target),
    operator=one_of(Operator),
    key=BYTES_16,
    pointer=TEXT_16,
    operands=many(U32, Form(_encode_literal, _LITERAL.read)),
)


def encode_condition(condition: Condition | None, depth: int = ENCODED_DEPTH) -> bytes:
    if depth < 0:
        raise CodecError(f"a condition of more than {ENCODED_DEPTH} levels does not fit")
    match condition:
        case None:
            return U8.pack(_NO_CONDITION)
        case Clause():
            return U8.pack(_CLAUSE_TAG) + _CLAUSE.encode(condition)
        case Not(part):
            return U8.pack(_NOT) + encode_condition(part, depth - 1)
        case All(parts) | AnyOf(parts):
            head = U8.pack(_ALL if isinstance(condition, All) else _ANY) + U16.pack(len(parts))
            return head + b"".join([encode_condition(part, depth - 1) for part in parts])


def read_condition(reader: Reader) -> Condition | None:
    return None if reader.accept(U8.pack(_NO_CONDITION)) else _read_part(reader, ENCODED_DEPTH)


def _read_part(reader: Reader, depth: int) -> Condition:
    if depth < 0:
        refused(reader, f"a condition of more than {ENCODED_DEPTH} levels")
    tag = reader.number(U8)
    if tag == _CLAUSE_TAG:
        return _CLAUSE.read(reader)
    if tag == _NOT:
        return Not(_read_part(reader, depth - 1))
    if tag not in {_ALL, _ANY}:
        refused(reader, f"unknown condition {tag}")
    parts = tuple([_read_part(reader, depth - 1) for _ in range(reader.number(U16))])
    return All(parts) if tag == _ALL else AnyOf(parts)


# -- Evaluation: every clause is evaluated, and none raises
#
# The condition was validated: its operands fit, no group is empty, and its depth is bounded, so
# recursion is safe.


GetRecord = Callable[[bytes], tuple[bytes, int, int, int, int] | None]
"""Returns a key's record (`keyspace.Record`), or None."""
Count = Callable[[bytes], int]
Holds = Callable[[bytes, int], bool]


class _Lookups(NamedTuple):
    """The data that clauses read."""

    get: GetRecord
    count: Count
    holds: Holds


class Verdict(NamedTuple):
    """The result of a condition."""

    holds: bool
    clause: int
    """Index, in reading order, of the first clause that decided it."""
    mismatched: tuple[int, ...]
    """Clauses that could not be compared, because the types differ."""


def evaluate(
    condition: Condition,
    get: GetRecord,
    count: Count,
    budget: JsonBudget,
    *,
    holds: Holds = lambda _lock, _token: False,
) -> Verdict:
    """Evaluate a condition on the current state.

    `count` returns the number of keys with a prefix, `holds` whether a holder of a lock has a
    token.
    """
    lookups = _Lookups(get, count, holds)
    if isinstance(condition, Clause):
        truth = _decide(condition, lookups, budget)
        return Verdict(truth is True, 0, (0,) if truth is None else ())
    truths = [_decide(clause, lookups, budget) for clause in clauses_of(condition)]
    outcome, deciding = _combine(condition, enumerate(truths))
    return Verdict(
        outcome, deciding, tuple(index for index, truth in enumerate(truths) if truth is None)
    )


def keys_of(condition: Condition) -> tuple[bytes, ...]:
    """Return the distinct keys of a condition in reading order, without prefixes and locks."""
    clauses = clauses_of(condition)
    return tuple(dict.fromkeys([part.key for part in clauses if part.target not in _NO_KEY]))


def _combine(condition: Condition, truths: Iterator[tuple[int, bool | None]]) -> tuple[bool, int]:
    """Return whether a condition is true, from its clauses' results, and which one decided."""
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


_FIELD = {
    Target.VALUE: 0,
    Target.CREATE_REVISION: 1,
    Target.MOD_REVISION: 2,
    Target.VERSION: 3,
    Target.LEASE_ID: 4,
}
"""The field of a Record for each target."""

_NO_KEY = frozenset({Target.COUNT, Target.FENCE})
"""Targets whose `key` is a prefix or a lock."""


def _decide(clause: Clause, lookups: _Lookups, budget: JsonBudget) -> bool | None:
    """Evaluate one clause; None if it could not be compared."""
    target = clause.target
    if target in _NO_KEY:
        return _decide_no_key(clause, lookups)
    record = lookups.get(clause.key)
    if target is Target.EXISTS and not clause.pointer:
        return _compare(clause, record is not None)
    if record is None:
        return _absent(clause)
    field = _FIELD.get(target)
    if field is not None:
        return _compare(clause, record[field])
    if target is Target.NUMBER:
        value = number(record[0])
        return None if value is None else _compare(clause, value)
    return _decide_json(clause, budget.read(record[0]))


def _decide_no_key(clause: Clause, lookups: _Lookups) -> bool | None:
    if clause.target is Target.COUNT:
        return _compare(clause, lookups.count(clause.key))
    token = clause.operands[0]
    if type(token) is not int:
        return None
    return lookups.holds(clause.key, token) is (clause.operator is Operator.EQ)


def _decide_json(clause: Clause, document: JsonValue | Unreadable) -> bool | None:
    if isinstance(document, Unreadable):
        return None
    value = find(document, clause.pointer)
    if clause.target is Target.EXISTS:
        return _compare(clause, value is not Missing.MISSING)
    if isinstance(value, Missing):
        return _absent(clause)
    kind = _KIND.get(type(value))
    alike = tuple(operand for operand in clause.operands if _KIND[type(operand)] == kind)
    return _COMPARE[clause.operator](value, alike) if alike else None


def _absent(clause: Clause) -> bool:
    if clause.target is Target.EXISTS:  # with a pointer, and the key itself is absent
        return _compare(clause, False)
    return clause.operator is Operator.NE


def _compare(clause: Clause, value: Literal) -> bool:
    return _COMPARE[clause.operator](value, clause.operands)


_KIND: dict[type, str] = {
    type(None): "null",
    bool: "bool",
    int: "number",
    float: "number",
    str: "string",
}
"""Kinds of scalars: only those of the same kind compare. Arrays and objects have none."""

_COMPARE: dict[Operator, Callable[[Any, tuple[Any, ...]], bool]] = {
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
