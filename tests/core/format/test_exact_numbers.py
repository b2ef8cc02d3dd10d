"""Integer and decimal operands keep all their digits, from cluster version 11."""

from decimal import ROUND_DOWN, Context, Inexact, localcontext

import pytest

from kvraft.core.checks.validation import validate
from kvraft.core.format.access_commands import Caller
from kvraft.core.format.commands import (
    Action,
    ActionKind,
    As,
    DetachingUpdate,
    Get,
    KeyRequestId,
    Put,
    Reason,
    Request,
    Txn,
    Update,
    Upgrade,
)
from kvraft.core.format.conditions import All, Exact, Not
from kvraft.core.format.encoding import decode_command, encode_command, version_of
from kvraft.core.format.float_operands import with_floats
from kvraft.core.format.limits import RequestLimits
from kvraft.core.format.results import Refused, Replayed
from tests.support.core.conditions import clause
from tests.support.core.states import apply, knowing, upgraded

ALMOST_ONE, LONGEST = "0.999999999999999999", "1." + "0" * 36 + "1"


def add(operand, kind=Update):
    return kind(b"k", (Action(ActionKind.JSON_ADD, operand),))


def at_least(operand, target="JSON"):
    return clause("k", target, "GE", operand)


def result_of(stored, command):
    assert validate(command, RequestLimits()) is None
    return apply(upgraded(11), Put(b"k", stored.encode()), command)[1]


@pytest.mark.parametrize("target", ["JSON", "NUMBER"])
@pytest.mark.parametrize(
    ("stored", "operand", "holds"),
    [
        (ALMOST_ONE, 1, False),
        (ALMOST_ONE, Exact("1"), False),
        (ALMOST_ONE, Exact(ALMOST_ONE), True),
        (ALMOST_ONE, 1.0, True),
        ("1." + "0" * 60 + "1", Exact(LONGEST), False),
        (LONGEST, Exact(LONGEST), True),
        ("9" * 37 + "8", Exact("9" * 38), False),
    ],
)
def test_only_a_float_matches_a_number_that_rounds_to_it(stored, operand, holds, target):
    assert (result_of(stored, Txn(at_least(operand, target), ())).unmet is None) is holds


@pytest.mark.parametrize(
    ("stored", "operand", "total"),
    [
        ("1.000000000000000001", -1, "1e-18"),
        ("1.000000000000000001", -1.0, "0.0"),
        ("0.30", Exact("-0.10"), "0.2"),
        ("123456789", Exact("0.123456789"), "123456789.123456789"),
        ("10", Exact("5"), "15"),
        ("10", Exact("5.00"), "15.0"),
        ("0.5", 1, "1.5"),
        ("9223372036854775807", 1, "9223372036854775808"),
        ("9" * 37 + "8", 1, "9" * 38),
        ("1e-999999999999", 0, "1e-999999999999"),
        ("1e-999999999999", 1, None),
        ("9" * 38, 1, None),
        ("10", Exact(LONGEST), None),
        ("1e308", Exact("1e308"), None),
    ],
)
def test_a_sum_is_exact_or_refused(stored, operand, total):
    with localcontext(Context(prec=3, rounding=ROUND_DOWN, traps=[Inexact])):
        result = result_of(stored, add(operand))
    if total is None:
        assert result.reason is Reason.INVARIANT
    else:
        assert result.entry.value.decode() == total


@pytest.mark.parametrize(
    "text",
    [
        "",
        "NaN",
        "+1",
        "01",
        "1.",
        " 1",
        "1\n",
        "1_0",
        "\u0661",
        "1" * 39,
        "1e309",
        "1e-999",
        "0e" + "9" * 30,
    ],
)
def test_an_invalid_decimal_is_refused(text):
    for command in (add(Exact(text)), Txn(at_least(Exact(text)), ())):
        assert validate(command, RequestLimits()).reason is Reason.INVALID


@pytest.mark.parametrize("text", ["0." + "0" * 50 + "1", "1." + "0" * 50, "-0", "0e99999999"])
def test_zeros_that_carry_no_digit_are_accepted(text):
    assert not isinstance(result_of("0", add(Exact(text))), Refused)


def places(operand):
    nested = Txn(None, (Get(b"k"),), (Txn(None, (add(operand, DetachingUpdate),)),))
    conditional = Request(Put(b"k", b""), All((Not(at_least(operand)),)))
    return [add(operand), nested, Txn(at_least(operand), ()), As(Caller("ann", 1), conditional)]


def test_a_decimal_needs_version_11_unless_a_float_has_its_digits():
    assert {version_of(each) for each in places(Exact("0.10"))} == {11}
    assert [*map(with_floats, places(Exact("0.10")))] == places(0.1)
    assert max(map(version_of, places(0.1))) <= 10
    assert [*map(with_floats, places(Exact(ALMOST_ONE)))] == places(Exact(ALMOST_ONE))
    assert version_of(Txn(at_least(0.5, "NUMBER"), ())) == 11


@pytest.mark.parametrize("position", range(3))
def test_a_retry_is_recognized_in_either_form(position):
    exact = Request(places(Exact("0.10"))[position], None, KeyRequestId(b"id"))
    exact = decode_command(encode_command(exact))
    for first, version, retry in ((with_floats(exact), 10, exact), (exact, 11, with_floats(exact))):
        machine = upgraded(version)
        apply(machine, first, *knowing(11), Upgrade(11))
        assert isinstance(apply(machine, retry), Replayed)
        other = Request(places(Exact("0.1000000000000000001"))[position], None, exact.identity)
        assert apply(machine, other).reason is Reason.KEY_REUSED
