"""Each example of docs/conditions.md as text, in Python, and on the store."""

import re
from decimal import Decimal
from pathlib import Path

import pytest

from kvraft.api.common.requests import condition_of
from kvraft.api.native.keys import update_command
from kvraft.core.format.commands import Delete, Put, Request
from kvraft.core.format.limits import RequestLimits
from kvraft.core.format.results import PutResult, Refused, Unmet
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.v1 import kv_pb2
from kvraft_client import actions, conditions
from kvraft_client._text.syntax import parse_action, parse_condition
from kvraft_client._wire.requests import action_protos, condition_proto
from tests.harness.paths import ROOT
from tests.support.core.states import apply, upgraded
from tests.support.manual.reader import section

PAGE = (ROOT / "docs/conditions.md").read_text()
EXPRESSIONS = "docs/reference/expressions.md"
PROSE = " ".join(PAGE.split())
KEY = b"item/456"
BUILDERS = {name: getattr(conditions, name) for name in (
    "count", "create_revision", "exists", "fence", "json", "lease_id", "mod_revision", "number",
    "value", "version",
)}  # fmt: skip


def table(header, page=PAGE):
    """The rows below a header, as cells without their code marks."""
    lines = page[page.index(header) :].splitlines()[2:]
    end = next((number for number, line in enumerate(lines) if not line.startswith("|")), None)
    rows = [re.split(r" (?<!\\)\| ", line.strip("| ")) for line in lines[:end]]
    return [tuple(cell.strip().strip("`").replace("\\|", "|") for cell in row) for row in rows]


STATE = table("| key | value |")
CONDITIONS = table("| text | Python | result |")
ACTIONS = table("| text | Python | before | after |")


@pytest.fixture
def machine():
    machine = upgraded(NEWEST_VERSION)
    for key, value in STATE:
        done = apply(machine, Put(key.encode(), value.encode()))
        assert isinstance(done, PutResult)
    return machine


def built(code):
    return eval(code, {"actions": actions, "Decimal": Decimal, "key": "order/7", **BUILDERS})


def test_there_are_examples():
    assert STATE
    assert CONDITIONS
    assert ACTIONS


@pytest.mark.parametrize(("text", "code", "here"), CONDITIONS)
def test_a_condition_is_what_the_page_says(machine, text, code, here):
    parsed = parse_condition(text, KEY)
    assert parsed == built(code)
    assert result_of(machine, parsed) == here


def result_of(machine, condition):
    sent = condition_proto(condition, KEY)
    decided = condition_of(kv_pb2.Condition.FromString(sent.SerializeToString()), RequestLimits())
    result = apply(machine, Request(Put(b"probe", b""), decided, None))
    return {PutResult: "true", Unmet: "false", Refused: "error"}[type(result)]


STORED = {
    "missing key or member": [None, "{}"],
    "null": ['{"a": null}'],
    "100`, `100.0": ['{"a": 100}', '{"a": 100.0}'],
    "12.5": ['{"a": 12.5}'],
    "another type": ['{"a": "100"}', '{"a": true}', '{"a": [100]}', '{"a": {}}'],
    "unreadable, or past a limit": ['{"a": 100, "b": NaN}', '{"a": 100}'.ljust(600_000)],
}


@pytest.mark.parametrize("row", table("| stored |"))
def test_the_table_of_results(machine, row):
    header = PAGE[PAGE.index("| stored |") :].partition("\n")[0]
    tests = [f"{no}value./a {test}" for no, test in re.findall("`(not )?(.*?)`", header)]
    for stored in STORED[row[0]]:
        apply(machine, Delete(KEY) if stored is None else Put(KEY, stored.encode()))
        assert tuple(result_of(machine, each) for each in tests) == row[1:]


@pytest.mark.parametrize(
    ("text", "stored", "expected"),
    [
        ("not exists or not value >= 5", None, "true"),
        ("version = 0", None, "true"),
        ("version != 0", None, "false"),
        ("lease_id != 0", None, "false"),
        ("value./a != null", '{"a": 0}', "true"),
        ("not exists./a", '{"a": null}', "false"),
        ('value >= "1000"', "7", "error"),
    ],
)
def test_the_examples_in_the_rules(machine, text, stored, expected):
    assert f"`{text}`" in PROSE + section(EXPRESSIONS, "Comparisons")
    apply(machine, Delete(KEY) if stored is None else Put(KEY, stored.encode()))
    assert result_of(machine, text) == expected


@pytest.mark.parametrize(("text", "code", "before", "after"), ACTIONS)
def test_an_action_is_what_the_page_says(machine, text, code, before, after):
    assert parse_action(text) == built(code)
    if before == "absent":
        key = b"none"
    else:
        key = b"k"
        apply(machine, Put(key, before.encode()))
    request = kv_pb2.UpdateRequest(key=key, actions=action_protos([text]))
    result = apply(machine, update_command(request, RequestLimits()))

    if after in ("WRONG_TYPE", "INVARIANT"):
        assert isinstance(result, Refused)
        assert result.reason == after
    else:
        assert (result.entry.value.decode() if result.entry else "absent") == after


def test_every_target_operator_and_action_has_an_example():
    parsed = [parse_condition(text, KEY) for text, _, _ in CONDITIONS]
    clauses = [each for each in map(leaves, parsed) for each in each]

    # Only the commit of a transaction builds a digest, which has no text form and no builder.
    assert set(conditions.Target) - {it.target for it in clauses} == {
        conditions.Target.PREFIX_DIGEST
    }
    assert {each.operator for each in clauses} == set(conditions.Operator)
    assert {parse_action(text).kind for text, *_ in ACTIONS} == set(actions.Kind)


def leaves(condition):
    match condition:
        case conditions.Clause():
            return [condition]
        case conditions.Not():
            return leaves(condition.part)
    return [leaf for part in condition.parts for leaf in leaves(part)]


def test_a_large_integer_differs_from_the_double_that_a_program_reads(machine):
    stored, rounded = re.findall(r"`(\d{19})`", section(EXPRESSIONS, "Decimal numbers"))
    apply(machine, Put(KEY, f'{{"id": {stored}}}'.encode()))

    def is_equal(operand):
        sent = condition_proto(conditions.json(KEY, "/id") == operand)
        request = Request(Put(b"probe", b""), condition_of(sent, RequestLimits()), None)
        return isinstance(apply(machine, request), PutResult)

    assert float(stored) == float(rounded)
    assert [is_equal(it) for it in (int(stored), int(rounded), float(stored))] == [
        True,
        False,
        False,
    ]


def test_the_grammar_of_the_page_has_the_words_of_the_real_one():
    whole = (Path(conditions.__file__).parent / "_text/grammar.lark").read_text()
    grammar = "\n".join(line for line in whole.splitlines() if ": /" not in line)
    (page,) = re.findall(r"```.*?```", section(EXPRESSIONS, "Grammar"), re.DOTALL)
    real = set(re.findall(r'"([^"]+)"', grammar)) - {"[", "]", "{", "}", ":"}
    scalars = {"true", "false", "null"}
    assert real

    assert {word for word in real - scalars if f'"{word}"' not in page} == set()
