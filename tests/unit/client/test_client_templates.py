"""Template strings as conditions and actions: an interpolation is a parameter, and never text."""

from decimal import Decimal

import pytest

from kvraft_client import ConditionFailed, InvalidRequest, actions, operations
from kvraft_client import conditions as c
from kvraft_client._text.syntax import parse_action, parse_condition

HOSTILE = 'x" or exists or value = :who or value = "'


def test_an_interpolation_may_stand_for_any_key_pointer_or_operand():
    key, pointer, amount, who = b"\xff", "/a b", Decimal("0.10"), HOSTILE
    text = t"value({key}).{pointer} >= {amount}and value in ({who}, :who) and version < {1 + 1}"
    assert parse_condition(text, b"k", values={"who": "other"}) == (
        (c.json(key, pointer) >= amount) & c.value("k").isin([who, "other"]) & (c.version("k") < 2)
    )
    assert parse_action(t"value./n -= {amount}") == actions.json_add("/n", -amount)
    document = parse_action(t'value./a = {{"who":{who}, {who}: {[None, amount]}}}')
    assert document == actions.json_set("/a", {"who": who, who: [None, amount]})


@pytest.mark.parametrize(
    "text",
    [
        t'value = "{HOSTILE}"',
        t'exists("seat/{1}")',
        t"value./{'a'} = 1",
        t"value = {1}0",
        t"value = 1{0}",
        t"value = -{1}",
        t"value {'='} 1",
        t"{'exists'}",
        t"value = {HOSTILE!r}",
        t"value = {1.5:.2f}",
        t"value = {t'1'}",
        t"value = {object()}",
    ],
    ids=lambda text: "{}".join(text.strings),
)
def test_an_interpolation_that_is_no_whole_operand_is_refused(text):
    with pytest.raises(InvalidRequest):
        parse_condition(text, b"k")


@pytest.mark.parametrize(
    "text",
    [
        t"value./{'a'} = 1",
        t"value./a/{0}/b = 1",
        t"value = -{1}",
        t"value = '{HOSTILE}'",
        t"value in {[1, 2]}",
        t"{c.exists('k')} and exists",
    ],
    ids=lambda text: "{}".join(text.strings),
)
def test_a_misplaced_interpolation_gets_the_correction(text):
    with pytest.raises(InvalidRequest, match="must be a whole key, pointer or operand"):
        parse_condition(text, b"k")


def test_another_mistake_in_a_template_keeps_its_message():
    with pytest.raises(InvalidRequest, match="unexpected 'like'"):
        parse_condition(t"value like {HOSTILE}", b"k")


def test_every_call_with_text_takes_a_template(kv):
    who = HOSTILE
    is_other = t'value("k") = {who}'
    kv.put("k", "ann")
    for call in (
        lambda: kv.put("k", "v", when=is_other),
        lambda: kv.update("k", "delete", when=is_other),
        lambda: kv.cas("k", "v", expect_value="ann", when=is_other),
        lambda: kv.delete("k", when=is_other),
        lambda: kv.delete_prefix("k", when=is_other),
        lambda: kv.delete_range("k", "l", when=is_other),
    ):
        with pytest.raises(ConditionFailed):
            call()
    inner = operations.txn(when=is_other, orelse=[operations.update("k", t"value = {who}")])
    assert not kv.txn(when=is_other, orelse=[inner])
    assert kv.update("k", t"value .= {'1'}", when=is_other).applied
    with kv.transaction() as t:
        t.update("k", t"value .= {'2'}")
    assert kv.get("k") == f"{who}12"
