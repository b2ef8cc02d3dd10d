"""Actions that change a value in place: `kv.update("stock", actions.add(-1))`.

Import the module rather than its functions, because `set`, `min` and `max` would shadow Python's
built-ins.

The JSON actions rewrite the whole value without whitespace. They keep the text of the numbers that
they do not change.
"""
# ruff: noqa: A001 - `set`, `min` and `max` are used as `actions.set` and so on

from dataclasses import dataclass
from decimal import Decimal
from enum import IntEnum
from typing import Any

from kvraft_client._arguments.conversions import (
    plain_bytes,
    plain_int,
    shown,
    text_hint,
)
from kvraft_client._operands.checks import as_pointer
from kvraft_client._operands.json_numbers import json_number, json_text
from kvraft_client.conditions import INT64_MAX, INT64_MIN, Data
from kvraft_client.errors import InvalidRequest


class Kind(IntEnum):
    """The kinds of action. The values match the wire protocol."""

    SET = 1
    DELETE = 2
    ADD = 3
    MIN = 4
    MAX = 5
    APPEND = 6
    SET_IF_ABSENT = 7
    JSON_SET = 8
    JSON_ADD = 9
    JSON_REMOVE = 10


@dataclass(frozen=True, slots=True)
class Action:
    """One step of an update. Create actions with the functions in `kvraft_client.actions`.

    Attributes:
        kind: The kind of action.
        operand: The argument: bytes, a number, JSON text for JSON_SET, or None.
        pointer: The JSON pointer of a JSON action.
    """

    kind: Kind
    operand: bytes | int | float | Decimal | str | None = None
    pointer: str = ""


def set(value: Data) -> Action:
    """Replace the value, or create the key.

    Args:
        value: The new value.
    """
    return Action(Kind.SET, _bytes(value))


def delete() -> Action:
    """Delete the key. Does nothing if the key is absent."""
    return Action(Kind.DELETE)


def add(delta: int) -> Action:
    """Add to an integer value, stored as a decimal int64. An absent key counts as 0.

    The update raises `WrongType` if the value is not an integer, and `InvariantViolated` on
    overflow.

    Args:
        delta: The amount to add. May be negative.
    """
    return Action(Kind.ADD, _int64(delta))


def min(bound: int) -> Action:
    """Set an integer value to the smaller of itself and `bound`.

    Args:
        bound: The upper bound. An absent key is set to this number.
    """
    return Action(Kind.MIN, _int64(bound))


def max(bound: int) -> Action:
    """Set an integer value to the larger of itself and `bound`.

    Args:
        bound: The lower bound. An absent key is set to this number.
    """
    return Action(Kind.MAX, _int64(bound))


def append(tail: Data) -> Action:
    """Append to the value. An absent key counts as empty.

    Args:
        tail: The bytes or text to append.
    """
    return Action(Kind.APPEND, _bytes(tail))


def set_if_absent(value: Data) -> Action:
    """Create the key if it is absent, and otherwise leave it unchanged.

    Args:
        value: The value of the new key.
    """
    return Action(Kind.SET_IF_ABSENT, _bytes(value))


def json_set(pointer: str, value: Any) -> Action:
    """Set one member of a JSON value.

    Args:
        pointer: A JSON pointer (RFC 6901) to the member, such as `"/price"`. The member's parent
            must exist. An absent key counts as an empty object.
        value: Anything that `json.dumps` accepts, except NaN and infinities. An int or a
            `Decimal` is stored with all its digits, and may have 38.
    """
    try:
        text = json_text(value)
    except InvalidRequest:
        raise
    except ValueError as error:
        raise InvalidRequest(
            f"the value passed to json_set is not a JSON value: {error}"
        ) from error
    return Action(Kind.JSON_SET, text, as_pointer(pointer))


def json_add(pointer: str, delta: float | Decimal) -> Action:
    """Add to a number inside a JSON value.

    The sum with an int or a `Decimal` is exact. If it needs more than 38 digits, the update raises
    `InvariantViolated`. The sum with a float is rounded half to even at 38 digits, and subtracting
    the float that `json.loads` returns for the number stores 0.0.

    Args:
        pointer: A JSON pointer (RFC 6901) to the number. A missing member counts as 0.
        delta: The amount to add. May be negative. A float means its shortest decimal form.
    """
    operand = json_number(delta)
    if operand is None:
        raise TypeError(f"the action's operand must be a number, not {type(delta).__name__}")
    return Action(Kind.JSON_ADD, operand, as_pointer(pointer))


def json_remove(pointer: str) -> Action:
    """Remove one member of a JSON value. Does nothing if the member is missing.

    Args:
        pointer: A JSON pointer (RFC 6901) to the member.
    """
    return Action(Kind.JSON_REMOVE, None, as_pointer(pointer))


def _bytes(given: object) -> bytes:
    plain = plain_bytes(given)
    if plain is not None:
        return plain
    way = text_hint(given)
    raise TypeError(f"the action's operand must be bytes or str, not {type(given).__name__}{way}")


def _int64(given: object) -> int:
    """Validate an integer operand."""
    plain = plain_int(given)
    if plain is None:
        raise TypeError(f"the action's operand must be an int, not {type(given).__name__}")
    if not INT64_MIN <= plain <= INT64_MAX:
        raise InvalidRequest(f"the action's operand, {shown(plain)}, does not fit int64")
    return plain
