"""Integers, Decimals and numbers in text keep all their digits."""

import decimal
import json
from decimal import Decimal
from fractions import Fraction

import pytest

from kvraft_client import ConditionFailed, InvalidRequest, InvariantViolated, actions
from kvraft_client import conditions as c
from kvraft_client._text.syntax import parse_action, parse_condition
from kvraft_client._wire.requests import action_protos, condition_proto

USES = {
    "add": lambda x: actions.json_add("/n", x),
    "set": lambda x: actions.json_set("/n", {"prices": [x]}),
    "compare": lambda x: c.json("k", "/n") >= x,
    "isin": lambda x: c.json("k", "/n").isin([1, x]),
    "between": lambda x: c.json("k", "/n").between(0, x),
    "named subtract": lambda x: parse_action("value./n -= :x", values={"x": x}),
    "template add": lambda x: parse_action(t"value./n += {x}"),
    "plain compare": lambda x: c.number("k") < x,
    "named set": lambda x: parse_action("value./n = [:x]", values={"x": x}),
    "named compare": lambda x: parse_condition("value./n = :x", b"k", values={"x": x}),
    "literal subtract": lambda x: parse_action(f"value./n -= {x}"),
    "literal set": lambda x: parse_action(f"value./n = {x}"),
    "literal compare": lambda x: parse_condition(f"value./n = {x}", b"k"),
}


@pytest.fixture(autouse=True)
def _strict_context():
    with decimal.localcontext(prec=1, traps=list(decimal.getcontext().traps)):
        yield


@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_an_exact_number_keeps_up_to_38_digits(use):
    for number in (
        Decimal("19.90"),
        Decimal("1." + "0" * 36 + "1"),
        Decimal("1." + "0" * 50),
        10**38 - 1,
    ):
        assert str(number) in repr(use(number))
    for number in (Decimal("1." + "0" * 37 + "1"), Decimal(10**38), 10**38, Decimal("1e-999")):
        with pytest.raises(InvalidRequest):
            use(number)


@pytest.mark.parametrize("name", [each for each in USES if "literal" not in each])
def test_a_fraction_is_exact_or_refused(name):
    assert "1.000000000000000000001" in repr(USES[name](1 + Fraction(1, 10**21)))
    for number in (Fraction(1, 3), Fraction(10**38 + 1), Fraction(1, 10**999)):
        with pytest.raises(InvalidRequest):
            USES[name](number)


@pytest.mark.parametrize("number", ["007", "-07", "01.50", "00.5", "07e0"])
def test_leading_zeros_are_refused(number):
    with pytest.raises(InvalidRequest, match="leading zeros"):
        parse_condition(f"value./n = {number}", b"k")
    with pytest.raises(InvalidRequest, match="leading zeros"):
        parse_action(f"value./n = [{number}]")


def test_a_literal_with_a_long_exponent_is_refused():
    with pytest.raises(InvalidRequest):
        parse_action("value./n += 1e-" + "9" * 5_000)


@pytest.mark.parametrize(
    ("operand", "fields"),
    [
        (0.1, {"number": 0.1}),
        (2**63 - 1, {"integer": 2**63 - 1}),
        (Decimal("0.10"), {"number": 0.1, "decimal": "0.10"}),
        (Decimal("0.10000000000000001"), {"decimal": "0.10000000000000001"}),
        (2**63 + 1, {"decimal": str(2**63 + 1)}),
    ],
)
def test_an_older_node_can_read_only_the_numbers_that_it_gets_right(operand, fields):
    (literal,) = condition_proto(c.json("k", "") == operand).clause.operands
    (action,) = action_protos([actions.json_add("", operand)])
    for message in (literal, action.json_add):
        assert {field.name: value for field, value in message.ListFields()} == fields


@pytest.mark.parametrize("amount", [1, Decimal(1), Fraction(1)])
def test_a_withdrawal_is_exact(connect, store, amount):
    kv = connect(store)

    def withdraw(balance):
        kv.put("k", f'{{"n": {balance}}}')
        return kv.update("k", t"value./n -= {amount}", when=t"value./n >= {amount}").entry.value

    assert withdraw("1.000000000000000001") == b'{"n":1e-18}'
    with pytest.raises(ConditionFailed):
        withdraw("0.999999999999999999")
    with pytest.raises(InvariantViolated):
        withdraw("1e40")


def test_json_set_writes_what_json_dumps_writes():
    value = {"\xe4": [1, 2.5, None, (True,)], 7: {}, None: 'a"'}
    expected = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    assert actions.json_set("", value).operand == expected
    value["self"] = value
    with pytest.raises(InvalidRequest):
        actions.json_set("", value)


def test_a_decimal_that_is_no_finite_float_is_rejected(connect, store):
    kv = connect(store)
    for text in ("NaN", "sNaN", "-Infinity", "1e999999"):
        for action in ("value./n += :x", "value./n = :x"):
            with pytest.raises(InvalidRequest):
                kv.update("k", action, values={"x": Decimal(text)})


@pytest.mark.parametrize(("balance", "price"), [("0.30", 0.1), ("59.97", Decimal("19.99"))])
def test_three_withdrawals_empty_an_account(connect, store, balance, price):
    kv = connect(store)
    kv.put("account", f'{{"n": {balance}}}')

    def withdraw():
        return kv.update("account", "value./n -= :x", when="value./n >= :x", values={"x": price})

    assert [withdraw() for _ in range(3)][-1].entry.value == b'{"n":0.0}'
    with pytest.raises(ConditionFailed):
        withdraw()


@pytest.mark.parametrize("amount", [1 / 3, 1e-20, -1e-20, 1e30])
def test_a_program_can_withdraw_the_sum_that_it_has_read(connect, store, amount):
    kv = connect(store)
    kv.put("usage", '{"n": 100}')
    read = json.loads(kv.update("usage", actions.json_add("/n", amount)).entry.value)

    emptied = kv.update("usage", "value./n -= :n", when="value./n = :n", values=read)

    assert emptied.entry.value == b'{"n":0.0}'


def test_a_frozendict_keeps_the_digits_of_its_decimals():
    assert actions.json_set("/n", frozendict(price=Decimal("0.10"))).operand == '{"price":0.10}'
