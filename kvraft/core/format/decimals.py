"""Decimal arithmetic on the text of JSON numbers, used from cluster version 7 on.

The work is linear in the length of the text, whatever the exponent. No operation here depends on
the thread's decimal context, which belongs to the application if the store runs in its process.
"""

import re
from decimal import ROUND_05UP, ROUND_HALF_EVEN, Context, Decimal, Inexact
from math import isfinite

from kvraft.core.format.layouts import value

SUM_DIGITS = 38
"""Significant digits of a sum and of an exact operand, as in DynamoDB."""

_EXPONENT_DIGITS = 8
"""Exponents of up to this many digits fit a `Decimal` on every platform."""
_LOWEST_EXPONENT = -(10**_EXPONENT_DIGITS)
_PLAIN_MAGNITUDES = range(-4, SUM_DIGITS)
"""The powers of ten at which a sum is written without an exponent."""

# An omitted field would be copied from `decimal.DefaultContext`, which applications can change.
_SUMS = Context(
    prec=SUM_DIGITS,
    rounding=ROUND_HALF_EVEN,
    Emin=2 * _LOWEST_EXPONENT,
    Emax=-_LOWEST_EXPONENT,
    capitals=0,
    clamp=0,
    flags=[],
    traps=[],
)
_COMPARISONS = _SUMS.copy()
_COMPARISONS.prec, _COMPARISONS.rounding = SUM_DIGITS + 1, ROUND_05UP
_EXACT_SUMS = _SUMS.copy()
_EXACT_SUMS.traps[Inexact] = True

_JSON_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(?:\.([0-9]+))?(?:[eE][-+]?[0-9]{1,8})?").fullmatch
"""Matches a JSON number whose exponent fits a `Decimal`."""


@value
class Exact:
    """A number operand whose every digit counts, as the text of a JSON number."""

    text: str

    def fault(self) -> str | None:
        """Return why the text is not a valid operand, or None."""
        parts = _JSON_NUMBER(self.text)
        if parts is None:
            return "must be a JSON number, such as -12.50"
        digits = (parts[1] + (parts[2] or "").rstrip("0")).lstrip("0")
        if len(digits) > SUM_DIGITS:
            return f"must have at most {SUM_DIGITS} significant digits, got {len(digits)}"
        nearest = float(self.text)
        if not isfinite(nearest) or (digits and not nearest):
            return "must be within the range of a double"
        return None

    def as_float(self) -> float | None:
        """Return the float whose shortest decimal form is this number, or None if there is none."""
        nearest = float(self.text)
        return nearest if Decimal(repr(nearest)) == Decimal(self.text) else None


def parse_decimal(text: str) -> tuple[Decimal, bool]:
    """Return the value of a JSON number within a float's range, and whether that value is exact.

    A number whose exponent is too long is zero, or far smaller than any operand. Its substitute
    gives the same result in every comparison, and in every sum with an operand other than zero.
    """
    mantissa, _, exponent = text.lower().partition("e")
    if len(exponent.lstrip("+-0")) <= _EXPONENT_DIGITS:
        return Decimal(text), True
    substitute = Decimal(f"{mantissa}e{_LOWEST_EXPONENT}")
    return substitute, substitute.is_zero()


def shortened(number: Decimal) -> Decimal:
    """Return a number of at most 39 digits that compares with every operand as `number` does.

    An inexact result never ends in 0, so it cannot equal an operand, which has at most 38 digits.
    """
    return _COMPARISONS.plus(number)


def rounded_sum(left: Decimal, right: Decimal) -> str:
    """Return a sum as a JSON number that has a fraction or an exponent, like a float's text."""
    return _fraction_text(_SUMS.add(left, right))


def unrounded_sum(left: Decimal, right: Decimal, *, is_integer: bool) -> str | None:
    """Return a sum as a JSON number, or None if it needs more than 38 digits."""
    try:
        total = _EXACT_SUMS.add(left, right)
    except Inexact:
        return None
    if not is_integer:
        return _fraction_text(total)
    return str(int(total)) if total.adjusted() < SUM_DIGITS else None


def _fraction_text(number: Decimal) -> str:
    total = _SUMS.normalize(number)
    if total.is_zero():
        return "0.0"
    magnitude = total.adjusted()
    if magnitude not in _PLAIN_MAGNITUDES:
        return f"{_SUMS.scaleb(total, -magnitude):f}e{magnitude:+03d}"
    text = f"{total:f}"
    return text if "." in text else f"{text}.0"
