"""Numbers as operands of JSON conditions and actions. An int or a Decimal keeps all its digits."""

import json
from decimal import Context, Decimal
from fractions import Fraction
from math import isfinite

from kvraft_client._arguments.conversions import plain_int, plain_json, plain_number, shown
from kvraft_client.errors import InvalidRequest

JsonNumber = int | float | Decimal
DIGITS = 38
"""The store's limit for the significant digits of an exact number."""
DEPTH = 64
"""The store's limit for the nesting depth of a JSON value."""


def decimal_of(text: str) -> Decimal:
    """Parse a number, whatever the thread's decimal context. Invalid text gives NaN."""
    return Decimal(text, Context(traps=[]))


def json_number(given: object) -> JsonNumber | None:
    """Return a number as an int, a Decimal or a float, and None for a non-number.

    Raises InvalidRequest for an int, a Decimal or a Fraction that the store cannot keep exactly.
    """
    if isinstance(given, Fraction):
        return _exact_decimal(_as_decimal(given))
    if isinstance(given, Decimal):
        return _exact_decimal(Decimal(given))
    number = plain_number(given)
    if isinstance(number, int) and abs(number) >= 10**DIGITS:
        raise _too_long(shown(number))
    return number


def _as_decimal(fraction: Fraction) -> Decimal:
    number = Context(prec=DIGITS, traps=[]).divide(fraction.numerator, fraction.denominator)
    if number != fraction:
        raise _too_long(f"the fraction {number}...")
    return number


def _exact_decimal(number: Decimal) -> Decimal:
    if not number.is_finite() or not isfinite(nearest := float(number)) or (number and not nearest):
        raise InvalidRequest(
            f"{str(number)[:60]} is not a finite number within the range of a float, which JSON "
            "numbers must be"
        )
    _, digits, exponent = number.as_tuple()
    assert isinstance(exponent, int)
    whole_digits = len(digits) + min(exponent, 0)  # only the zeros that end a fraction are free
    if whole_digits > DIGITS or any(digits[DIGITS:]):
        raise _too_long(str(number)[:60])
    return number


def _too_long(number: str) -> InvalidRequest:
    return InvalidRequest(
        f"{number} has more than {DIGITS} digits, which is the limit for an exact number: round "
        "it, or store it as a string"
    )


def exact_float(number: int | Decimal) -> float | None:
    """Return the float whose shortest decimal form is this number, or None if there is none."""
    nearest = float(number)
    return nearest if Decimal(repr(nearest)) == number else None


def json_text(given: object, depth: int = 0) -> str:
    """Like a compact `json.dumps`, but write an exact number with all its digits."""
    if isinstance(given, (dict, frozendict, list, tuple)):
        if depth == DEPTH:
            raise InvalidRequest(f"the JSON value is nested more than {DEPTH} levels deep")
        if isinstance(given, (list, tuple)):
            return f"[{','.join([json_text(each, depth + 1) for each in given])}]"
        members = [_name(name) + json_text(each, depth + 1) for name, each in given.items()]
        return f"{{{','.join(members)}}}"
    if isinstance(given, (Decimal, Fraction)) or plain_int(given) is not None:
        return str(json_number(given))
    return _encode(given)


def _name(name: object) -> str:
    """Return a member's name with its colon. `json.dumps` also accepts a number as a name."""
    return _encode({name: 0}).removeprefix("{").removesuffix("0}")


_encode = json.JSONEncoder(
    ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=plain_json
).encode
