"""Sums and comparisons of JSON numbers agree with equally rounded fractions, and with the model."""

import json
from fractions import Fraction
from math import inf, nextafter, ulp

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvraft.core.format.commands import (
    Action,
    ActionKind,
    Bootstrap,
    Entry,
    Put,
    Reason,
    Request,
    Update,
    Upgrade,
)
from kvraft.core.format.conditions import Clause, Exact, Operator, Target
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import PutResult
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.core.machine import StateMachine
from kvraft_sim.model.store import Model
from tests.support.core.states import MEMBERS, knowing

floats = st.floats(-1e300, 1e300)
int64s = st.integers(1 - (1 << 63), (1 << 63) - 1)
operands = (
    floats
    | st.integers(-(10**9), 10**9).map(lambda cents: cents / 100)
    | st.integers(-(1 << 63), (1 << 63) - 1)
)
exponents = st.integers(-60, 20) | st.integers(-400, 240)
decimals = st.builds("{}e{}".format, st.integers(1 - 10**38, 10**38 - 1), st.integers(-40, 9)).map(
    Exact
)
any_numbers = st.builds("{}e{}".format, st.integers(-(10**50), 10**50), exponents)
ties = st.builds("{}5e{}".format, st.integers(10**37, 10**38 - 1), exponents)
offsets = st.just("0") | st.builds("{}e{}".format, st.integers(-9, 9), exponents)
stored_texts = (
    any_numbers
    | floats.map(repr)
    | st.builds("{:.{}E}".format, floats, st.integers(0, 40))
    | st.builds("{}.{}".format, int64s | st.integers(2**53 - 3, 2**53 + 3), st.integers(0, 10**20))
    | st.floats(1e-9, 1e30).map(lambda low: text_of(Fraction(low) + Fraction(ulp(low)) / 2))
)
"""Numbers with a fraction or an exponent. The last kind lies halfway between two floats."""


def text_of(number):
    """Write a fraction whose denominator divides 10 ** 400, without an exponent."""
    digits = str(abs(number) * 10**400).zfill(401)
    return f"{'-' * (number < 0)}{digits[:-400]}.{digits[-400:].rstrip('0') or '0'}"


def rounded(number):
    places = 400 + 38 - len(str(abs(number) * 10**400))
    return round(number, places)  # a fraction rounds half to even


def without_message(result):
    return getattr(result, "reason", result)


def results_of(stored, *commands, version=7):
    """Return the state machine's results, which must also be the model's."""
    machine, model = StateMachine(), Model()
    setup = (Bootstrap(7, MEMBERS, ApplyLimits()), *knowing(version), Upgrade(version))
    for index, batch in enumerate([(*setup, Put(b"k", stored.encode())), commands], 1):
        results = machine.apply_whole(index, Entry(index, batch)).results
        expected = model.apply(index, Entry(index, batch))
        assert [*map(without_message, results)] == [*map(without_message, expected)]
    return results


def summed(stored, operand, version=7):
    update = Update(b"k", (Action(ActionKind.JSON_ADD, operand, ""),))
    (result,) = results_of(stored, update, version=version)
    return result.entry.value.decode()


def check_operators(stored, pair, differences, version):
    """Check every operator against the differences between a stored number and two operands."""
    (first, second), (one, other) = pair, differences
    expected = {
        (Operator.EQ, (first,)): one == 0,
        (Operator.NE, (first,)): one != 0,
        (Operator.LT, (first,)): one < 0,
        (Operator.LE, (first,)): one <= 0,
        (Operator.GT, (first,)): one > 0,
        (Operator.GE, (first,)): one >= 0,
        (Operator.IN, (second, None, first)): 0 in (one, other),
        (Operator.BETWEEN, (first, second)): one >= 0 >= other,
    }
    probes = [Request(Put(b"probe", b""), Clause(b"k", Target.JSON, *each)) for each in expected]
    results = results_of(stored, *probes, version=version)
    assert [isinstance(each, PutResult) for each in results] == list(expected.values())


@pytest.mark.tier("slow")
@given(any_numbers, operands)
def test_a_sum_equals_the_rounded_sum_of_fractions(stored, operand):
    assert Fraction(summed(stored, operand)) == rounded(Fraction(stored) + Fraction(repr(operand)))


@pytest.mark.tier("slow")
@given(ties | st.just("0"), offsets, operands)
def test_sums_near_a_tie_or_near_zero(target, offset, operand):
    total = Fraction(target) + Fraction(offset)
    assert Fraction(summed(text_of(total - Fraction(repr(operand))), operand)) == rounded(total)


@pytest.mark.tier("slow")
@given(st.integers(-(10**14), 10**14), st.integers(-(10**14), 10**14), st.integers(0, 30))
def test_a_short_sum_is_written_like_a_float(left, right, places):
    unit = 10**places
    for version in (7, NEWEST_VERSION):
        assert summed(repr(left / unit), right / unit, version) == repr((left + right) / unit)


@pytest.mark.tier("slow")
@given(st.integers(-99, 99), st.integers(1_000, 10**30), operands)
@example(10, 99_999_999, 0)
@example(10, 100_000_000, 0)
def test_a_negligible_number_does_not_change_the_operand(mantissa, places, operand):
    assert float(summed(f"{mantissa}e-{places}", operand)) == float(operand)


@pytest.mark.tier("slow")
@given(offsets | any_numbers, operands, operands)
def test_comparisons_equal_those_of_fractions(offset, first, second):
    one, other = Fraction(repr(first)), Fraction(repr(second))
    stored = one + Fraction(offset)
    check_operators(text_of(stored), (first, second), (stored - one, stored - other), 7)


@pytest.mark.tier("slow")
@given(stored_texts | int64s.map(str))
def test_a_number_equals_what_a_program_reads(stored):
    read = json.loads(stored)
    check_operators(stored, (read, read), (0, 0), NEWEST_VERSION)
    assert summed(stored, -read, NEWEST_VERSION) == ("0" if isinstance(read, int) else "0.0")


@pytest.mark.tier("slow")
@given(stored_texts, floats | st.floats(0, 1))
@example("100", 1 / 3)
def test_a_sum_of_the_store_equals_what_a_program_reads(stored, operand):
    total = summed(stored, operand, NEWEST_VERSION)
    read = json.loads(total)
    check_operators(total, (read, read), (0, 0), NEWEST_VERSION)


@pytest.mark.tier("slow")
@given(stored_texts | int64s.map(str), int64s | decimals)
def test_an_exact_operand_is_compared_and_added_without_rounding(stored, operand):
    amount = Fraction(operand.text if isinstance(operand, Exact) else operand)
    total = Fraction(stored) + amount
    check_operators(stored, (operand,) * 2, (total - 2 * amount,) * 2, NEWEST_VERSION)
    update = Update(b"k", (Action(ActionKind.JSON_ADD, operand, ""),))
    (result,) = results_of(stored, update, version=NEWEST_VERSION)
    if rounded(total) == total:
        assert Fraction(result.entry.value.decode()) == total
    else:
        assert result.reason is Reason.INVARIANT


@pytest.mark.tier("slow")
@given(stored_texts | int64s.map(str), st.data())
def test_a_comparison_agrees_with_the_sign_of_the_difference(stored, data):
    version = 10  # the last in which every sum is rounded
    nearest = float(stored)
    near = [nearest, nextafter(nearest, inf), nextafter(nearest, -inf)]
    near += [round(each) for each in near if abs(each) < 1 << 63]
    pair = tuple(data.draw(st.sampled_from(near) | floats) for _ in range(2))
    differences = [summed(stored, -each, version) for each in pair]
    check_operators(stored, pair, map(Fraction, differences), version)
    for operand, difference in zip(pair, differences, strict=True):
        assert operand == nearest or difference == summed(stored, -operand, 7)
