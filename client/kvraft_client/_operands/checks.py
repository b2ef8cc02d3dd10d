"""Checks of operands that conditions, actions and their text form share."""

import re
from decimal import Decimal
from typing import Any

from kvraft_client.errors import InvalidRequest


def is_above(low: object, high: object) -> bool:
    """Return whether the bounds of `between` are in the wrong order."""
    pair: Any = (low, high)
    if all(type(each) in (int, float, Decimal) for each in pair):
        pair = [Decimal(str(each)) for each in pair]  # a float means its shortest decimal form
        return all(each.is_finite() for each in pair) and bool(pair[0] > pair[1])
    return type(low) is type(high) and low is not None and bool(pair[0] > pair[1])


def as_pointer(pointer: str) -> str:
    """Validate a JSON pointer, and reject array indexes written as `[0]`."""
    if not isinstance(pointer, str):
        raise TypeError(
            f"a JSON pointer must be a str such as '/a/0', not {type(pointer).__name__}"
        )
    if re.search(r"\[[0-9]+\]", pointer):
        plain = pointer.replace("[", "/").replace("]", "")
        raise InvalidRequest(f"brackets do not index an array in a JSON pointer: write {plain!r}")
    return pointer
