"""Template strings as conditions and actions: an interpolation is a parameter, and never text."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from functools import cache
from string.templatelib import Template
from types import SimpleNamespace

import pytest

from kvraft_client import ConditionFailed, InvalidRequest, actions, operations
from kvraft_client import conditions as c
from kvraft_client._text import syntax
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


@pytest.fixture
def parses(monkeypatch):
    """The texts that reach the parser."""
    texts, tree = [], syntax._tree
    monkeypatch.setattr(syntax, "_tree", lambda *given: texts.append(given[0]) or tree(*given))
    syntax._parse_short.cache_clear()
    syntax._parse_long.cache_clear()
    return texts


@pytest.mark.parametrize("spaces", [0, 1_000])
def test_a_template_is_parsed_once_and_each_call_has_its_own_values(parses, spaces):
    def parse(given, key):
        return parse_condition(t"value = {given}" + Template(" " * spaces), key)

    for given in (1, "1", Decimal("1.5"), HOSTILE):
        for key in (b"a", b"b"):
            target = c.value if isinstance(given, str) else c.number
            assert parse(given, key) == (target(key) == given)
    with pytest.raises(InvalidRequest, match="must be a string or a number"):
        parse([], b"a")
    assert len(parses) == 1


def test_equal_texts_share_a_tree_only_if_they_mean_the_same(parses):
    who = "template"
    assert parse_action(t"value = {who}") == actions.set("template")
    assert parse_action("value = :who", values={"who": "named"}) == actions.set("named")
    assert parse_condition(t"value = {who}", b"k") == (c.value("k") == "template")
    with pytest.raises(InvalidRequest, match="has a conversion"):
        parse_action(t"value = {who!r}")


@pytest.mark.parametrize("length", [syntax.SHORT_CHARACTERS, syntax.LONG_CHARACTERS, 60_000])
def test_the_cache_is_bounded(parses, length):
    for number in range(syntax.CACHED_CHARACTERS // length + 1):
        parse_action(f"value = {number}".ljust(length))
    parse_action(parses[0])
    assert parses[-1] == parses[0]


def test_threads_wait_for_one_parser_but_a_forked_child_does_not(monkeypatch):
    builds, parser = [], syntax._parser()
    arrivals, pid = threading.Semaphore(0), os.getpid()

    def build():
        builds.append(1)
        if len(builds) == 1:
            for _ in range(4):  # All threads have come as far as the lock.
                assert arrivals.acquire(timeout=30)
        return parser

    monkeypatch.setattr(syntax, "_built_parser", cache(build))
    monkeypatch.setattr(syntax, "os", SimpleNamespace(getpid=lambda: arrivals.release() or pid))
    with ThreadPoolExecutor(4) as pool:
        assert [*pool.map(lambda _: syntax._parser(), range(4))] == [parser] * 4
        assert builds == [1]
        with syntax._building[pid]:
            pid += 1
            assert pool.submit(syntax._parser).result(timeout=30) is parser
