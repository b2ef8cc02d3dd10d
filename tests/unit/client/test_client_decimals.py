"""Decimal amounts in conditions and actions, and the warnings of text conditions."""

import decimal
import json
from decimal import Decimal

import pytest

from kvraft_client import ConditionFailed, InvalidRequest, MisleadingUse, actions
from kvraft_client import conditions as c
from kvraft_client._text.syntax import parse_action, parse_condition

USES = {
    "add": lambda x: actions.json_add("/n", x),
    "set": lambda x: actions.json_set("/n", {"prices": [x]}),
    "compare": lambda x: c.json("k", "/n") >= x,
    "isin": lambda x: c.json("k", "/n").isin([1, x]),
    "between": lambda x: c.json("k", "/n").between(0, x),
    "named subtract": lambda x: parse_action("value./n -= :x", values={"x": x}),
    "named set": lambda x: parse_action("value./n = [:x]", values={"x": x}),
    "named compare": lambda x: parse_condition("value./n = :x", b"k", values={"x": x}),
    "literal subtract": lambda x: parse_action(f"value./n -= {x}", strict=True),
    "literal set": lambda x: parse_action(f"value./n = {x}", strict=True),
    "literal compare": lambda x: parse_condition(f"value./n = {x}", b"k", strict=True),
}


@pytest.fixture(autouse=True)
def _strict_context():
    with decimal.localcontext(prec=1, traps=list(decimal.getcontext().traps)):
        yield


@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_a_decimal_works_like_a_float(use):
    for text in ("19.99", "5.00", "1E+30", "0.1" + "0" * 50):
        assert repr(use(Decimal(text))) == repr(use(float(text)))


@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_lost_digits_cause_one_warning_at_the_call(use):
    for text in ("12345678901234567.89", "1e-999999"):
        with pytest.warns(MisleadingUse) as caught:
            made = use(Decimal(text))
        assert made == use(float(text))
        assert [each.filename for each in caught] == [__file__]


def test_a_literal_can_have_any_exponent():
    with pytest.warns(MisleadingUse):
        assert parse_action("value./n += 1e-" + "9" * 5_000).operand == 0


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


@pytest.mark.parametrize(
    ("text", "build"),
    [
        ('value >= "75"', lambda: c.value("k") >= "75"),
        ("not value < :least", lambda: ~(c.value("k") < "75")),
        ('value between "1" and "5"', lambda: c.value("k").between("1", "5")),
        ("mod_revision != 0", lambda: c.mod_revision("k") != 0),
        ('count("a/*") = 1', lambda: c.count("a/*") == 1),
        ('value."/a[0]" = 1', lambda: c.json("k", "/a[0]") == 1),
        ('exists."/a[0]"', lambda: c.exists("k", "/a[0]")),
    ],
)
def test_text_warns_like_the_builder(text, build):
    with pytest.warns(MisleadingUse) as caught:
        assert parse_condition(text, b"k", values={"least": "75"}, strict=True) == build()
    of_text, of_builder = (str(each.message).partition(": ")[0] for each in caught)
    assert of_text == of_builder
