"""Decimal amounts, notes about conditions, and advice on limits, with the real state machine."""

import re

import pytest
from click.testing import CliRunner

from kvraft.cli.app import app
from tests.support.nodes.access_node import open_node  # noqa: F401 - a fixture

pytestmark = pytest.mark.tier("slow")

LONG = "0.12345678901234567891"


@pytest.fixture
def run(open_node, monkeypatch):  # noqa: F811
    monkeypatch.setenv("KVRAFT_ENDPOINTS", open_node.endpoint)
    return lambda *words: CliRunner().invoke(app, words)


def test_three_withdrawals_empty_an_account(run):
    run("put", "k", '{"n": 0.30}')
    words = ("update", "k", "value./n -= 0.10", "--if", "value./n >= :x", "--number", "x=0.10")
    results = [run(*words) for _ in range(4)]

    assert [each.exit_code for each in results] == [0, 0, 0, 2]
    assert results[2].stderr == ""
    assert '{"n":0.0}' in results[2].stdout


@pytest.mark.parametrize(
    ("words", "correction"),
    [
        (("put", "k", "1", "--if", 'value >= "75"'), "store and compare numbers"),
        (("delete", "k", "--if", "value < :x", "--text", "x=75"), "store and compare numbers"),
        (("put", "k", "1", "--if", 'exists."/a[0]"'), "write '/a/0'"),
    ],
)
def test_a_condition_without_a_true_answer_is_an_error(run, words, correction):
    run("put", "k", "9")
    result = run(*words)

    assert result.exit_code == 1
    assert correction in result.stderr
    assert run("cas", "k", "10", "--expect-version", "1").exit_code == 0


@pytest.mark.parametrize(
    "words", [[f"value./n += {LONG}"], ["value./n += :x", f"--number=x={LONG}"]]
)
def test_a_number_keeps_all_its_digits(run, words):
    result = run("update", "j", *words)

    assert (result.exit_code, result.stderr) == (0, "")
    assert f'{{"n":{LONG}}}' in result.stdout


def test_a_wildcard_in_a_count_is_refused(run):
    result = run("txn", "--if", 'count("k*") = 0', "--then", "get k")

    assert (result.exit_code, "wildcards" in result.stderr) == (1, True)


def test_the_advice_for_a_long_ttl_works(run):
    put = ("put", "k", "v", "--ttl", "604800")
    (advice,) = re.findall("`kvraft (.*?)`", run(*put).stderr)

    assert run(*advice.replace("MS", "604800000").split()).exit_code == 0
    assert run(*put).exit_code == 0
