"""Decimal arithmetic on the text of JSON numbers, used from cluster version 7 on.

The work is linear in the length of the text, whatever the exponent. No operation here depends on
the thread's decimal context, which belongs to the application if the store runs in its process.
"""

from decimal import ROUND_05UP, ROUND_HALF_EVEN, Context, Decimal

SUM_DIGITS = 38
"""Significant digits of a sum, as in DynamoDB."""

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
_COMPARISONS.rounding = ROUND_05UP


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
    """Return a number of at most 38 digits that compares with every operand as `number` does.

    An inexact result never ends in 0, so it cannot equal an operand, which has at most 19 digits.
    """
    return _COMPARISONS.plus(number)


def rounded_sum(left: Decimal, right: Decimal) -> str:
    """Return a sum as a JSON number that has a fraction or an exponent, like a float's text."""
    total = _SUMS.normalize(_SUMS.add(left, right))
    if total.is_zero():
        return "0.0"
    magnitude = total.adjusted()
    if magnitude not in _PLAIN_MAGNITUDES:
        return f"{_SUMS.scaleb(total, -magnitude):f}e{magnitude:+03d}"
    text = f"{total:f}"
    return text if "." in text else f"{text}.0"
