"""Conditions on the store: their structure, binary encoding and evaluation."""

import re
from collections.abc import Callable, Iterator, Sequence
from enum import IntEnum
from hashlib import sha256
from math import isfinite
from struct import Struct, pack
from typing import Any, NamedTuple

from kvraft.core.format.decimals import shortened
from kvraft.core.format.json_value import (
    JsonBudget,
    JsonNumber,
    Missing,
    Unreadable,
    Written,
    as_decimal,
    find,
    is_match,
)
from kvraft.core.format.layouts import (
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
from kvraft.core.format.limits import ENCODED_DEPTH

# -- Conditions: trees of clauses
# Evaluating a condition never raises an exception. If a stored value cannot be compared with the
# operand, the clause is false and the response reports a type mismatch.


Literal = bytes | int | float | str | bool | None
"""The constant that a clause compares with: bytes, an integer, or a JSON scalar."""


class Target(IntEnum):
    """The property of a key that a clause compares."""

    EXISTS = 1
    """Whether the key, or the JSON element at `pointer`, exists. Only EQ and NE apply."""
    VERSION = 2
    CREATE_REVISION = 3
    MOD_REVISION = 4
    LEASE_ID = 5
    """The key's lease ID, or 0 if the key has no lease."""
    VALUE = 6
    """The value as bytes."""
    NUMBER = 7
    """The value parsed as a decimal int64."""
    JSON = 8
    """The JSON value at `pointer` (RFC 6901)."""
    COUNT = 9
    """The number of keys with the prefix `key`."""
    FENCE = 10
    """Whether the operand is a valid fencing token of the lock `key`. Only EQ and NE apply."""
    PREFIX_DIGEST = 11
    """The `prefix_digest` of the keys with the prefix `key`. Only EQ and NE apply."""


PREFIX_TARGETS = frozenset({Target.COUNT, Target.PREFIX_DIGEST})
"""The targets whose clause names a prefix instead of a key."""


class Operator(IntEnum):
    EQ = 1
    NE = 2
    LT = 3
    LE = 4
    GT = 5
    GE = 6
    IN = 7
    """Equal to one of the operands."""
    BETWEEN = 8
    """Within the inclusive range given by two operands."""
    BEGINS_WITH = 9
    """Prefix match on bytes or on a JSON string."""


@value
class Clause:
    """One comparison. If the key or JSON element is absent, only "not equal" is true. The exception
    is a clause that tests for existence, which is evaluated normally.
    """

    key: bytes
    target: Target
    operator: Operator
    operands: tuple[Literal, ...]
    pointer: str = ""


@value
class All:
    parts: tuple[Condition, ...]


@value
class AnyOf:
    parts: tuple[Condition, ...]


@value
class Not:
    part: Condition


Condition = Clause | All | AnyOf | Not


def clauses_of(condition: Condition | None) -> list[Clause]:
    """Return the clauses of a condition from left to right. Validation limits the nesting depth."""
    if isinstance(condition, Clause):
        return [condition]
    if condition is None:
        return []
    if isinstance(condition, Not):
        return clauses_of(condition.part)
    return [clause for part in condition.parts for clause in clauses_of(part)]


def prefix_digest(mod_revisions: Sequence[int]) -> bytes:
    """Return the digest of the keys below a prefix, given their mod_revisions in key order.

    The keys need not be hashed: a write adds a new revision, and a delete shortens the sequence.
    Only `ImportKeys` adds old revisions, which can conceal the delete of a key that had one.
    """
    return sha256(pack(f">{len(mod_revisions)}q", *mod_revisions)).digest()


# -- Numbers as values: int64 in decimal ASCII
# A plus sign, leading zeros and whitespace are not accepted in a number.


_DECIMAL = re.compile(rb"-?(?:0|[1-9][0-9]{0,18})").fullmatch


def number(value: bytes) -> int | None:
    """Parse a value as a decimal int64; return None if it is not one."""
    if not _DECIMAL(value):
        return None
    parsed = int(value)
    return parsed if INT64_MIN <= parsed <= INT64_MAX else None


# -- Encoding of the operands of clauses and actions, each with a type tag


def _finite(value: float) -> float:
    if not isfinite(value):
        raise CodecError(f"{value} is not a valid JSON number")
    return value


_F64 = Struct("<d")
_FLOAT = Form(
    lambda value: _F64.pack(_finite(value)), lambda reader: _finite(reader.unpack(_F64)[0]), float
)
_OPERANDS: dict[int, Form[Any]] = {0: constant(None), 3: INT64, 4: _FLOAT, 6: BYTES_32}
OPERAND = tagged("is not a valid action operand", _OPERANDS)
_FALSE = 1
_LITERAL = tagged(
    "is not a valid literal", {**_OPERANDS, _FALSE: constant(False), 2: constant(True), 5: TEXT_32}
)


def _encode_literal(literal: Literal) -> bytes:
    # True and False are encoded with different tags, but the generic encoder has one tag per class.
    return U8.pack(_FALSE) if literal is False else _LITERAL.encode(literal)


# -- Encoding of conditions: a pre-order traversal, with a tag before each node
# Encoding and decoding both limit the depth, so that malicious input cannot overflow the stack.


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
        raise CodecError(f"cannot encode a condition nested over {ENCODED_DEPTH} levels deep")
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


# -- Evaluation, without short-circuiting
# Conditions are validated before they are proposed: operands have the right types, no group is
# empty, and the depth is bounded, so recursion is safe.


GetRecord = Callable[[bytes], tuple[bytes, int, int, int, int] | None]
"""A function that returns a key's value and metadata, or None if the key is absent."""
Count = Callable[[bytes], int]
Holds = Callable[[bytes, int], bool]
Digest = Callable[[bytes], bytes | None]


class _Lookups(NamedTuple):
    get: GetRecord
    count: Count
    holds: Holds
    digest: Digest


class Verdict(NamedTuple):
    holds: bool
    clause: int
    """Zero-based index, from the left, of the first comparison that determined the result."""
    mismatched: tuple[int, ...]
    """Indexes of the clauses that could not be compared because of a type mismatch."""


def evaluate(
    condition: Condition,
    get: GetRecord,
    count: Count,
    budget: JsonBudget,
    *,
    holds: Holds = lambda _lock, _token: False,
    digest: Digest = lambda _prefix: None,
) -> Verdict:
    """Evaluate a condition against the current state.

    `count` returns the number of keys with a prefix, and `holds` checks a lock's fencing token.
    `digest` returns the digest of a prefix, or None if the prefix has too many keys.
    """
    lookups = _Lookups(get, count, holds, digest)
    if isinstance(condition, Clause):
        truth = _decide(condition, lookups, budget)
        return Verdict(truth is True, 0, (0,) if truth is None else ())
    truths = [_decide(clause, lookups, budget) for clause in clauses_of(condition)]
    outcome, deciding = _combine(condition, enumerate(truths))
    return Verdict(
        outcome, deciding, tuple(index for index, truth in enumerate(truths) if truth is None)
    )


def keys_of(condition: Condition) -> tuple[bytes, ...]:
    """Return the distinct keys that a condition reads, excluding prefixes and lock names."""
    clauses = clauses_of(condition)
    return tuple(dict.fromkeys([part.key for part in clauses if part.target not in _NO_KEY]))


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


RECORD_FIELDS = {
    Target.VALUE: 0,
    Target.CREATE_REVISION: 1,
    Target.MOD_REVISION: 2,
    Target.VERSION: 3,
    Target.LEASE_ID: 4,
}
"""For each comparable property of a key, its position in the key's record tuple."""

_NO_KEY = PREFIX_TARGETS | {Target.FENCE}
"""The clause types whose `key` field holds a prefix or a lock name rather than a key."""


def _decide(clause: Clause, lookups: _Lookups, budget: JsonBudget) -> bool | None:
    """Evaluate one clause; return None on a type mismatch."""
    target = clause.target
    if target in _NO_KEY:
        return _decide_no_key(clause, lookups)
    record = lookups.get(clause.key)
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
    return _decide_json(clause, record[0], budget)


def _decide_no_key(clause: Clause, lookups: _Lookups) -> bool | None:
    if clause.target is Target.COUNT:
        return _compare(clause, lookups.count(clause.key))
    if clause.target is Target.PREFIX_DIGEST:
        digest = lookups.digest(clause.key)
        return None if digest is None else _compare(clause, digest)
    token = clause.operands[0]
    if type(token) is not int:
        return None
    return lookups.holds(clause.key, token) is (clause.operator is Operator.EQ)


def _decide_json(clause: Clause, data: bytes, budget: JsonBudget) -> bool | None:
    document = budget.read(data)
    if isinstance(document, Unreadable):
        return None
    value = find(document, clause.pointer)
    if clause.target is Target.EXISTS:
        return _compare(clause, value is not Missing.MISSING)
    if isinstance(value, Missing):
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
        return _COMPARE[clause.operator](stored, operands)
    return _COMPARE[clause.operator](value, alike)


def _absent(clause: Clause) -> bool:
    if clause.target is Target.EXISTS:  # the key is absent, so its JSON element does not exist
        return _compare(clause, False)
    return clause.operator is Operator.NE


def _compare(clause: Clause, value: Literal) -> bool:
    return _COMPARE[clause.operator](value, clause.operands)


_KIND: dict[type, str] = {
    type(None): "null",
    bool: "bool",
    int: "number",
    float: "number",
    Written: "number",
    str: "string",
}
"""The JSON type of each Python scalar. Only scalars of the same JSON type can be compared."""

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
