"""Sums and comparisons of JSON numbers agree with equally rounded fractions, and with the model."""

from fractions import Fraction

from core_states import MEMBERS, knowing
from hypothesis import example, given
from hypothesis import strategies as st

from kvraft.core.format.commands import (
    Action,
    ActionKind,
    Bootstrap,
    Entry,
    Put,
    Request,
    Update,
    Upgrade,
)
from kvraft.core.format.conditions import Clause, Operator, Target
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import PutResult
from kvraft.core.machine import StateMachine
from kvraft_chaos.model.store import Model

operands = (
    st.floats(-1e300, 1e300)
    | st.integers(-(10**9), 10**9).map(lambda cents: cents / 100)
    | st.integers(-(1 << 63), (1 << 63) - 1)
)
exponents = st.integers(-60, 20) | st.integers(-400, 240)
any_numbers = st.builds("{}e{}".format, st.integers(-(10**50), 10**50), exponents)
ties = st.builds("{}5e{}".format, st.integers(10**37, 10**38 - 1), exponents)
offsets = st.just("0") | st.builds("{}e{}".format, st.integers(-9, 9), exponents)


def text_of(number):
    """Write a fraction whose denominator divides 10 ** 400, without an exponent."""
    digits = str(abs(number) * 10**400).zfill(401)
    return f"{'-' * (number < 0)}{digits[:-400]}.{digits[-400:].rstrip('0') or '0'}"


def rounded(number):
    places = 400 + 38 - len(str(abs(number) * 10**400))
    return round(number, places)  # a fraction rounds half to even


def results_of(stored, *commands):
    """Return the state machine's results, which must also be the model's."""
    machine, model = StateMachine(), Model()
    setup = (Bootstrap(7, MEMBERS, ApplyLimits()), *knowing(7), Upgrade(7))
    for index, batch in enumerate([(*setup, Put(b"k", stored.encode())), commands], 1):
        results = machine.apply(index, Entry(index, batch))
        assert results == model.apply(index, Entry(index, batch))
    return results


def summed(stored, operand):
    (result,) = results_of(stored, Update(b"k", (Action(ActionKind.JSON_ADD, operand, ""),)))
    return result.entry.value.decode()


@given(any_numbers, operands)
def test_a_sum_equals_the_rounded_sum_of_fractions(stored, operand):
    assert Fraction(summed(stored, operand)) == rounded(Fraction(stored) + Fraction(repr(operand)))


@given(ties | st.just("0"), offsets, operands)
def test_sums_near_a_tie_or_near_zero(target, offset, operand):
    total = Fraction(target) + Fraction(offset)
    assert Fraction(summed(text_of(total - Fraction(repr(operand))), operand)) == rounded(total)


@given(st.integers(-(10**14), 10**14), st.integers(-(10**14), 10**14), st.integers(0, 30))
def test_a_short_sum_is_written_like_a_float(left, right, places):
    unit = 10**places
    assert summed(repr(left / unit), right / unit) == repr((left + right) / unit)


@given(st.integers(-99, 99), st.integers(1_000, 10**30), operands)
@example(10, 99_999_999, 0)
@example(10, 100_000_000, 0)
def test_a_negligible_number_does_not_change_the_operand(mantissa, places, operand):
    assert float(summed(f"{mantissa}e-{places}", operand)) == float(operand)


@given(offsets | any_numbers, operands, operands)
def test_comparisons_equal_those_of_fractions(offset, first, second):
    one, other = Fraction(repr(first)), Fraction(repr(second))
    stored = one + Fraction(offset)
    expected = {
        (Operator.EQ, (first,)): stored == one,
        (Operator.NE, (first,)): stored != one,
        (Operator.LT, (first,)): stored < one,
        (Operator.LE, (first,)): stored <= one,
        (Operator.GT, (first,)): stored > one,
        (Operator.GE, (first,)): stored >= one,
        (Operator.IN, (second, "text", first)): stored in (one, other),
        (Operator.BETWEEN, (first, second)): one <= stored <= other,
    }
    probes = [Request(Put(b"probe", b""), Clause(b"k", Target.JSON, *each)) for each in expected]
    results = results_of(text_of(stored), *probes)
    assert [isinstance(each, PutResult) for each in results] == list(expected.values())
