"""Conditions on the store: their structure and binary encoding."""

import re
from collections.abc import Sequence
from enum import IntEnum
from hashlib import sha256
from math import isfinite
from struct import Struct, pack
from typing import Any

from kvraft.core.format.decimals import Exact as Exact  # noqa: PLC0414 - exported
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


Literal = bytes | int | float | Exact | str | bool | None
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
    """The value parsed as a JSON number; below cluster version 11, as a decimal int64."""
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
KEYLESS_TARGETS = PREFIX_TARGETS | {Target.FENCE}
"""The targets whose clause names a prefix or a lock instead of a key."""
RECORD_FIELDS = {
    Target.VALUE: 0,
    Target.CREATE_REVISION: 1,
    Target.MOD_REVISION: 2,
    Target.VERSION: 3,
    Target.LEASE_ID: 4,
}
"""For each comparable property of a key, its position in the key's record tuple."""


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
    """One comparison. `apply.evaluation` has its rules."""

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


def keys_of(condition: Condition) -> tuple[bytes, ...]:
    """Return the distinct keys that a condition reads, excluding prefixes and lock names."""
    keys = [part.key for part in clauses_of(condition) if part.target not in KEYLESS_TARGETS]
    return tuple(dict.fromkeys(keys))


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
_OPERANDS[7] = layout(Exact, text=TEXT_32)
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
