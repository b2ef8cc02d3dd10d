"""JSON numbers are decimals from cluster version 7 on, and equal their floats from version 8 on."""

import decimal
import subprocess
import sys
import tracemalloc

import pytest

from kvraft.core.format.commands import (
    Action,
    ActionKind,
    Put,
    Reason,
    Request,
    Txn,
    Update,
    Upgrade,
)
from kvraft.core.format.conditions import Clause, Operator, Target
from kvraft.core.format.results import Refused, Unmet
from tests.support.core.states import apply, knowing, upgraded

TINY = "1e-" + "9" * 5_000
ZEROS = "0" * 36
SUMS = [
    ("0.30", -0.1, "0.2"),
    ("0.1", 0.2, "0.3"),
    ("0.5", 0.5, "1.0"),
    ("99.75", 0.25, "100.0"),
    ("19.99", -19.99, "0.0"),
    ("-0.0", -0.0, "0.0"),
    ("1E2", 1, "101.0"),
    ("1", 1.0, "2.0"),
    ("1", 1, "2"),
    ("-0", 1, "1"),
    ("-9223372036854775808", 1, "-9223372036854775807"),
    ("9223372036854775807", 1, Reason.INVARIANT),
    ("9223372036854775807", 0.5, "9223372036854775807.5"),
    ("123456789012345678901", 1, "123456789012345678902.0"),
    ("0", 1e-4, "0.0001"),
    ("0", -1.5e-5, "-1.5e-05"),
    ("9" * 38, 1, "1e+38"),
    (f"1.{ZEROS}2", 5e-38, f"1.{ZEROS}2"),
    (f"1.{ZEROS}3", 5e-38, f"1.{ZEROS}4"),
    (f"1.{ZEROS}2{ZEROS * 200}1", 5e-38, f"1.{ZEROS}3"),
    (f"1.{'0' * 9_999}7", -1, "7e-10000"),
    ("1e308", 5e-324, "1e+308"),
    ("1e308", 1e308, Reason.INVARIANT),
    ("1e999999999", 1, Reason.WRONG_TYPE),
    ("true", 0.5, Reason.WRONG_TYPE),
    ("1e-99999999", 0, "1e-99999999"),
    ("1e-99999999", -1, "-1.0"),
    ("0e99999999", 0.1, "0.1"),
    ("0e-99999999", 0.1, "0.1"),
    ("0e" + "9" * 5_000, 0, "0.0"),
    ("5e-" + "0" * 5_000 + "1", 1, "1.5"),
    (TINY, 0.1, "0.1"),
    (TINY, 0, TINY),
]
COMPARISONS = [
    ("0.10", Operator.EQ, 0.1),
    ("1.00", Operator.EQ, 1),
    ("-0", Operator.EQ, 0.0),
    ("0.10000000000000000001", Operator.GT, 0.1),
    ("0.0" + "9" * 9_000, Operator.LT, 0.1),
    ("1." + "0" * 9_000 + "1", Operator.GT, 1),
    ("9007199254740993.0", Operator.EQ, 9007199254740993),
    ("1152921504606847000", Operator.EQ, 2.0**60),
    ("100000000000000000001", Operator.GT, 1e20),
    (TINY, Operator.GT, 0),
    (TINY, Operator.LT, 5e-324),
    (f"-{TINY}", Operator.LT, 0),
]
MATCHES = [
    ("100.3333333333333333", 100.33333333333333),
    ("0.10000000000000001", 0.1),
    ("-10000000000000001E-17", -0.1),
    ("0." + "9" * 9_000, 1),
    ("9007199254740991.4", 2**53 - 1),
    ("-9007199254740991.4", 1 - 2**53),
    ("9007199254740993.0", 2.0**53),
    ("100000000000000000001e0", 1e20),
    ("1.7976931348623158e308", sys.float_info.max),
    ("3e-324", 5e-324),
    ("-1e-400", 0.0),
    (TINY, 0),
]
"""Stored numbers, each with an operand that equals it from version 8 on."""
EXACT_DIFFERENCES = [
    ("100.3333333333333333", 100.33333333333334, "-6.7e-15"),
    ("9007199254740992.5", 2**53, "0.5"),
    ("-9007199254740992.5", -(2**53), "-0.5"),
    ("9007199254740993.0", 2**53 + 1, "0.0"),
    ("9007199254740993", 2.0**53, "1.0"),
    ("100000000000000000001", 1e20, "1.0"),
    ("-0", 0, "0"),
    ("5", 5, "0"),
]


def short(value):
    return str(value)[:24]


def add(*operands):
    return Update(b"k", tuple(Action(ActionKind.JSON_ADD, each, "") for each in operands))


def summed(stored, *operands, version=7):
    _, result = apply(upgraded(version), Put(b"k", stored.encode()), add(*operands))
    return result.reason if isinstance(result, Refused) else result.entry.value.decode()


def holds(stored, operator, *operands, version=7):
    probe = Request(Put(b"probe", b""), Clause(b"k", Target.JSON, operator, operands))
    _, result = apply(upgraded(version), Put(b"k", stored.encode()), probe)
    return not isinstance(result, Unmet)


@pytest.mark.parametrize(("stored", "operand", "total"), SUMS, ids=short)
def test_sum(stored, operand, total):
    assert summed(stored, operand) == total


@pytest.mark.parametrize(("stored", "operator", "operand"), COMPARISONS, ids=short)
def test_comparison(stored, operator, operand):
    outcomes = (Operator.LT, Operator.EQ, Operator.GT)
    assert [each for each in outcomes if holds(stored, each, operand)] == [operator]


@pytest.mark.parametrize(("stored", "operand"), MATCHES, ids=short)
def test_a_number_equals_its_nearest_float_from_version_8(stored, operand):
    operators = set(Operator) - {Operator.BETWEEN, Operator.BEGINS_WITH}
    true = {each.name for each in operators if holds(stored, each, operand, version=8)}
    assert true == {"EQ", "LE", "GE", "IN"}
    assert holds(stored, Operator.BETWEEN, operand, operand, version=8)
    assert summed(stored, -operand, version=8) == "0.0"

    assert holds(stored, Operator.NE, operand, version=7)
    assert summed(stored, -operand, version=7) != "0.0"


@pytest.mark.parametrize(("stored", "operand", "difference"), EXACT_DIFFERENCES, ids=short)
def test_every_digit_counts_without_a_match(stored, operand, difference):
    assert summed(stored, -operand, version=8) == difference
    assert holds(stored, Operator.LT, operand, version=8) == (float(difference) < 0)
    assert holds(stored, Operator.GT, operand, version=8) == (float(difference) > 0)


def test_version_8_changes_only_the_sums_that_subtract_a_match():
    changed = [each[:2] for each in SUMS if summed(*each[:2], version=8) != each[2]]
    assert changed == [(f"1.{'0' * 9_999}7", -1), ("1e-99999999", 0), (TINY, 0)]
    assert summed("0.10000000000000001", 0.1, version=8) == "0.20000000000000001"


def test_an_action_matches_the_sum_of_the_previous_action():
    assert summed("1e20", 0.01, -1e20, 0.5, version=8) == "0.5"


def test_a_boolean_matches_no_number():
    assert not holds("1.00000000000000000001", Operator.IN, True, 2, version=8)


def test_actions_of_one_update_keep_all_digits():
    assert summed("1e20", 0.01, -1e20) == "0.01"


def test_a_nested_transaction_compares_the_exact_sum():
    exact = Txn(Clause(b"k", Target.JSON, Operator.EQ, (0.3,)), (Put(b"exact", b""),), ())
    machine = upgraded(7)
    apply(machine, Put(b"k", b"0.1"), Txn(None, (add(0.2), exact), ()))
    assert machine.store.keys.entry(b"exact") is not None


def test_version_6_uses_floats():
    assert summed("0.30", -0.1, version=6) == "0.19999999999999998"
    assert holds("0.10000000000000000001", Operator.EQ, 0.1, version=6)


def test_decimals_begin_with_the_entry_after_the_upgrade():
    machine, commands = upgraded(6), (Put(b"k", b"0.1"), add(0.2))
    apply(machine, *knowing(7), Upgrade(7), *commands)
    assert machine.store.keys.entry(b"k").value == b"0.30000000000000004"
    apply(machine, *commands)
    assert machine.store.keys.entry(b"k").value == b"0.3"


def test_the_thread_context_is_neither_read_nor_changed():
    signals = list(decimal.getcontext().traps)
    strict = decimal.Context(1, decimal.ROUND_FLOOR, -1, 1, clamp=1, flags=[], traps=signals)
    with decimal.localcontext(strict) as context:
        assert all(summed(stored, operand) == total for stored, operand, total in SUMS)
        assert all(holds(*each) for each in COMPARISONS)
    assert not any(context.flags.values())


def test_the_default_context_at_import_has_no_effect():
    program = """
from decimal import ROUND_UP, Decimal, DefaultContext as default, Inexact
default.prec, default.rounding, default.Emax, default.traps[Inexact] = 1, ROUND_UP, 1, True
from kvraft.core.format.decimals import rounded_sum
print(rounded_sum(Decimal("1234.5"), Decimal("1e-50")))
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "1234.5\n"


@pytest.mark.parametrize("stored", ["1e-99999999", "0e-99999999", "0e99999999", TINY], ids=short)
def test_an_exponent_is_never_expanded_to_digits(stored):
    tracemalloc.start()
    try:
        assert summed(stored, 0, 1e308) == summed(stored, 1e308) == "1e+308"
        assert holds(stored, Operator.LT, 1e308)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 4 << 20, "the digits would take 40 MiB"
