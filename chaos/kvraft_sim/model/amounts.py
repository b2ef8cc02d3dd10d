"""The reference model of decimal JSON numbers. It uses fractions, unlike the state machine."""

import re
from fractions import Fraction
from math import floor, log10

DIGITS = 38
FLOAT_BITS = 53
TEN = Fraction(10)
NEGLIGIBLE = 1_000
"""A number with this many zeros after its point is far below the last digit of every operand."""
UNROUNDED_EXPONENT = -100_000_000
"""Adding zero does not rewrite a number that is written with this exponent or a lower one."""


def integer_of(digits: str) -> int:
    """Parse an integer of any length, which `int` refuses to do."""
    total = 0
    for piece in re.findall("[0-9]{1,500}", digits):
        total = total * 10 ** len(piece) + int(piece)
    return -total if digits.startswith("-") else total


def parts_of(text: str) -> tuple[Fraction, int]:
    """Return the mantissa and the exponent of a JSON number."""
    mantissa, *exponent = re.split("[eE]", text)
    whole, _, lock_requests = mantissa.partition(".")
    value = Fraction(integer_of(whole + lock_requests), 10 ** len(lock_requests))
    return value, integer_of(exponent[0]) if exponent and value else 0


def amount_of(text: str) -> Fraction:
    """Return the value of a JSON number. A negligible number only stays negligible."""
    mantissa, exponent = parts_of(text)
    return mantissa * TEN ** max(exponent, -len(text) - NEGLIGIBLE)


def matches(operand: float, stored: str) -> bool:
    """Return whether an operand is the float nearest to a number with a fraction or an exponent."""
    if not set(stored) & set(".eE"):
        return False
    if isinstance(operand, int) and operand.bit_length() > FLOAT_BITS:
        return False
    amount = amount_of(stored)
    return amount.numerator / amount.denominator == operand  # the quotient is correctly rounded


def sum_of(stored: str, operand: str) -> str:
    """Add two JSON numbers, and return the text that the store writes."""
    if amount_of(operand):
        return written(amount_of(stored) + amount_of(operand), 0)
    mantissa, exponent = parts_of(stored)
    return stored if exponent <= UNROUNDED_EXPONENT else written(mantissa, exponent)


def exact_sum_of(stored: str, operand: str) -> str | None:
    """Return the text of an exact sum, or None if the sum needs more than 38 digits."""
    total = amount_of(stored) + amount_of(operand)
    if not set(stored + operand) & set(".eE"):
        return str(total) if abs(total) < TEN**DIGITS else None
    text = sum_of(stored, operand)
    if amount_of(operand):
        return text if amount_of(text) == total else None
    (before, exponent), (after, shifted) = parts_of(stored), parts_of(text)
    return text if before == after * TEN ** (shifted - exponent) else None


def written(mantissa: Fraction, exponent: int) -> str:
    """Round `mantissa * 10 ** exponent` half to even, and format it."""
    if not mantissa:
        return "0.0"
    sign, size = "-" if mantissa < 0 else "", abs(mantissa)
    last = floor(log10(size.numerator) - log10(size.denominator)) - DIGITS  # never too high
    while size >= TEN ** (last + DIGITS):
        last += 1
    rounded = str(round(size / TEN**last))
    digits, point = rounded.rstrip("0"), len(rounded) + last + exponent
    if 0 < point <= DIGITS:
        return f"{sign}{digits[:point].ljust(point, '0')}.{digits[point:] or '0'}"
    if -3 <= point <= 0:
        return f"{sign}0.{'0' * -point}{digits}"
    return f"{sign}{digits[0]}.{digits[1:]}".rstrip(".") + f"e{point - 1:+03d}"
