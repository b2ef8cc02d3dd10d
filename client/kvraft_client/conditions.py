"""Conditions as Python expressions: `(number("stock") > 5) & ~exists("hold/7")`.

Compare a target, such as `value(key)`, with an operand to create a clause. Combine clauses with
`&`, `|` and `~`; Python's `and`, `or` and `not` cannot be overloaded. Pass the result as `when=`.

For an absent key, or a JSON member that is missing or null, `!=` with a number or a string is true,
and the other comparisons are false. A comparison that the store cannot make, for example with a
value of another type, raises `WrongType` or `TooLarge` if it decides the condition.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from decimal import Decimal
from enum import IntEnum

from kvraft_client._arguments.conversions import (
    plain_bytes,
    plain_int,
    plain_number,
    shown,
)
from kvraft_client._operands.checks import as_pointer, is_above
from kvraft_client._operands.json_numbers import json_number
from kvraft_client._prefixes import without_wildcard
from kvraft_client.errors import InvalidRequest

Scalar = bytes | int | float | Decimal | str | bool | None
"""The right side of a comparison: bytes for `value()`, a number for `number()`, or any JSON
scalar for `json()`.
"""
JsonScalar = int | float | Decimal | str | bool | None
Data = str | bytes

INT64_MIN, INT64_MAX = -(1 << 63), (1 << 63) - 1


class Target(IntEnum):
    """The property that a clause compares. The values match the wire protocol."""

    EXISTS = 1
    VERSION = 2
    CREATE_REVISION = 3
    MOD_REVISION = 4
    LEASE_ID = 5
    VALUE = 6
    NUMBER = 7
    JSON = 8
    COUNT = 9
    FENCE = 10
    PREFIX_DIGEST = 11


class Operator(IntEnum):
    """The comparison operator of a clause. The values match the wire protocol."""

    EQ = 1
    NE = 2
    LT = 3
    LE = 4
    GT = 5
    GE = 6
    IN = 7
    BETWEEN = 8
    BEGINS_WITH = 9


class Condition:
    """A condition for `when=`: one clause, or several clauses combined with `&`, `|` and `~`.

    Create conditions with the functions in `kvraft_client.conditions`.
    """

    __slots__ = ()

    def __and__(self, other: Condition) -> Condition:
        return All(_joined(All, self) + _joined(All, _condition(other)))

    def __or__(self, other: Condition) -> Condition:
        return AnyOf(_joined(AnyOf, self) + _joined(AnyOf, _condition(other)))

    def __invert__(self) -> Condition:
        return Not(self)

    def __bool__(self) -> bool:
        raise TypeError(
            "Python's `and`, `or` and `not` do not work on conditions: combine conditions with &, "
            "| and ~"
        )


@dataclass(frozen=True, slots=True)
class Clause(Condition):
    """One comparison, evaluated by the store.

    Attributes:
        key: The key, prefix or lock name that the clause refers to.
        target: The property to compare.
        operator: The comparison operator.
        operands: The values to compare with.
        pointer: The JSON pointer, if the clause refers to a JSON member.
    """

    key: bytes
    target: Target
    operator: Operator
    operands: tuple[Scalar, ...]
    pointer: str = ""


@dataclass(frozen=True, slots=True)
class All(Condition):
    """A condition that is true if all of its parts are true. Created by `&`.

    Attributes:
        parts: The combined conditions.
    """

    parts: tuple[Condition, ...]


@dataclass(frozen=True, slots=True)
class AnyOf(Condition):
    """A condition that is true if at least one of its parts is true. Created by `|`.

    Attributes:
        parts: The combined conditions.
    """

    parts: tuple[Condition, ...]


@dataclass(frozen=True, slots=True)
class Not(Condition):
    """A condition that is true if its part is false. Created by `~`.

    Attributes:
        part: The negated condition.
    """

    part: Condition


def _condition(given: object) -> Condition:
    if not isinstance(given, Condition):
        raise TypeError(
            f"a condition can be combined only with another condition, not {type(given).__name__}"
        )
    return given


def _joined(kind: type[All | AnyOf], condition: Condition) -> tuple[Condition, ...]:
    """Return the operands of an AND or OR condition, so that `a & b & c` becomes one flat list
    instead of nested pairs.
    """
    if isinstance(condition, (All, AnyOf)) and isinstance(condition, kind):
        return condition.parts
    return (condition,)


class Place[Operand]:
    """The left side of a comparison, such as `number(key)`.

    The operators `==`, `!=`, `<`, `<=`, `>` and `>=` return a `Clause`.
    """

    __slots__ = ("_convert", "_key", "_pointer", "_target")
    __hash__ = None  # type: ignore[assignment]  # == makes a clause

    def __init__(
        self,
        key: bytes,
        target: Target,
        convert: Callable[[object], Scalar],
        pointer: str = "",
    ) -> None:
        self._key, self._target, self._convert, self._pointer = key, target, convert, pointer

    def __bool__(self) -> bool:
        raise TypeError(
            "only the store knows this value: compare it and pass the condition as when=, or read "
            "the key with kv.get"
        )

    def _clause(self, operator: Operator, *operands: object) -> Clause:
        checked = tuple(self._convert(each) for each in operands)
        return Clause(self._key, self._target, operator, checked, self._pointer)

    def __eq__(self, other: Operand) -> Condition:  # type: ignore[override]
        return self._clause(Operator.EQ, other)

    def __ne__(self, other: Operand) -> Condition:  # type: ignore[override]
        return self._clause(Operator.NE, other)

    def __lt__(self, other: Operand) -> Condition:
        return self._clause(Operator.LT, other)

    def __le__(self, other: Operand) -> Condition:
        return self._clause(Operator.LE, other)

    def __gt__(self, other: Operand) -> Condition:
        return self._clause(Operator.GT, other)

    def __ge__(self, other: Operand) -> Condition:
        return self._clause(Operator.GE, other)

    def isin(self, operands: Iterable[Operand]) -> Condition:
        """Return a clause that is true if the target equals one of the operands.

        Args:
            operands: One or more values to compare with.
        """
        if isinstance(operands, (str, bytes)):
            raise TypeError(
                f"isin() takes a collection of operands, not a {type(operands).__name__}"
            )
        found = tuple(operands)
        if not found:
            raise InvalidRequest("isin() needs at least one operand")
        return self._clause(Operator.IN, *found)

    def between(self, low: Operand, high: Operand) -> Condition:
        """Return a clause that is true if `low <= target <= high`.

        Args:
            low: The lower bound, inclusive.
            high: The upper bound, inclusive. Must not be below `low`.
        """
        clause = self._clause(Operator.BETWEEN, low, high)
        if is_above(*clause.operands):
            raise InvalidRequest(
                f"between({low!r}, {high!r}) is never true: the lower bound must come first, and "
                "strings are ordered as text"
            )
        return clause


class Text[Operand](Place[Operand]):
    """The left side of a comparison with bytes or JSON. Also supports `startswith`."""

    __slots__ = ()

    def startswith(self, prefix: Operand) -> Condition:
        """Return a clause that is true if the target starts with a prefix.

        Args:
            prefix: The bytes or text that the target must start with.
        """
        return self._clause(Operator.BEGINS_WITH, prefix)


def value(key: Data) -> Text[Data]:
    """Refer to a key's value as bytes: `value("seat") == "free"`.

    Values are ordered bytewise, but ordering "9" against "10" raises `WrongType`, because text
    and number disagree. Use `number` for numbers.

    Args:
        key: The key whose value to compare.
    """
    return Text(_key(key), Target.VALUE, _value)


def number(key: Data) -> Place[int | float | Decimal]:
    """Refer to a key's value as a number: `number("stock") > 0`.

    The value must be a JSON number, such as `7` or `12.5`. It is compared as in `json`.

    Args:
        key: The key whose value to compare.
    """
    return Place(_key(key), Target.NUMBER, _number)


def json(key: Data, pointer: str) -> Text[JsonScalar]:
    """Refer to a member of a key's JSON value: `json("order/7", "/price") >= 5`.

    An int or a `Decimal` is compared exactly, and may have 38 digits. A float means its shortest
    decimal form, and also equals a stored number for which `json.loads` returns that float.

    Args:
        key: The key that holds the JSON value.
        pointer: A JSON pointer (RFC 6901) to the member.
    """
    return Text(_key(key), Target.JSON, _json_scalar, as_pointer(pointer))


def version(key: Data) -> Place[int]:
    """Refer to a key's version, which counts the writes since the key was created.

    The version restarts at 1 when a key is deleted and created again. To detect every change, use
    `mod_revision`. Under `==`, `!=` and `isin`, an absent key has version and revisions 0.

    Args:
        key: The key whose version to compare.
    """
    return Place(_key(key), Target.VERSION, _integer)


def mod_revision(key: Data) -> Place[int]:
    """Refer to the revision of a key's last write.

    Revisions are never reused, so this comparison is safe against the ABA problem.

    Args:
        key: The key whose revision to compare.
    """
    return Place(_key(key), Target.MOD_REVISION, _integer)


def create_revision(key: Data) -> Place[int]:
    """Refer to the revision at which a key was created.

    Args:
        key: The key whose revision to compare.
    """
    return Place(_key(key), Target.CREATE_REVISION, _integer)


def lease_id(key: Data) -> Place[int]:
    """Refer to the ID of a key's lease, which is 0 for a key without a lease.

    For an absent key, both `== 0` and `!= 0` are false.

    Args:
        key: The key whose lease ID to compare.
    """
    return Place(_key(key), Target.LEASE_ID, _integer)


def count(prefix: Data) -> Place[int]:
    """Refer to the number of keys with a prefix: `count("seat/") < 10`.

    Args:
        prefix: The prefix of the keys to count. An empty prefix counts all keys.
    """
    return Place(without_wildcard(prefix, _bytes(prefix)), Target.COUNT, _integer)


def exists(key: Data, pointer: str = "") -> Condition:
    """Return a clause that is true if a key exists. Write `~exists(key)` for an absent key.

    Args:
        key: The key to test.
        pointer: A JSON pointer (RFC 6901). If given, test for this member of the key's JSON value.
    """
    return Clause(_key(key), Target.EXISTS, Operator.EQ, (True,), as_pointer(pointer or ""))


def fence(lock: Data, token: int) -> Condition:
    """Return a clause that is true while a current holder of a lock has the given token.

    Args:
        lock: The name of the lock.
        token: The fencing token.
    """
    return Clause(_key(lock), Target.FENCE, Operator.EQ, (_integer(token),))


def _key(key: Data) -> bytes:
    encoded = _bytes(key)
    if not encoded:
        raise InvalidRequest("the key of a condition is empty")
    return encoded


def _bytes(given: object) -> bytes:
    plain = plain_bytes(given)
    if plain is not None:
        return plain
    raise TypeError(f"expected bytes or str in a condition, not {type(given).__name__}")


def _value(given: object) -> bytes:
    """Encode the right side of a `value(key)` comparison. Raises TypeError for None or a number."""
    if given is None:
        raise TypeError(
            "a stored value is never None: to test for an absent key, write ~exists(key)"
        )
    if plain_number(given) is not None:
        raise TypeError(
            "value(key) must be compared with bytes or str: for numbers write number(key)"
        )
    return _bytes(given)


def _integer(given: object) -> int:
    plain = plain_int(given)
    if plain is None:
        raise TypeError(f"expected an int in this condition, not {type(given).__name__}")
    if not INT64_MIN <= plain <= INT64_MAX:
        raise InvalidRequest(f"the condition's operand, {shown(plain)}, does not fit int64")
    return plain


def _number(given: object) -> int | float | Decimal:
    number = json_number(given)
    if number is None:
        raise TypeError(f"expected a number in this condition, not {type(given).__name__}")
    return number


def _json_scalar(given: object) -> Scalar:
    return given if isinstance(given, (bool, str)) or given is None else _number(given)
