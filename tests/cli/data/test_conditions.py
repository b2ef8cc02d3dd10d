"""update, and --if and --idempotency-key wherever they can be given."""

import json
import shlex

import pytest

from kvraft.v1 import kv_pb2

pytestmark = pytest.mark.tier("slow")


@pytest.fixture
def item(node):
    """The example of DynamoDB's documentation: an item that costs 650."""
    node.store.put(b"item/456", b"650")


REDUCE = ("update", "item/456", "--if", "value > 500", "value -= 75")


def test_a_price_is_reduced_while_it_is_above_500(kvraft, item):
    values = []
    for _ in range(2):
        result = kvraft(*REDUCE, "-o", "json")
        assert (result.exit_code, result.stderr) == (0, "")
        values.append(json.loads(result.stdout))
    refused = kvraft(*REDUCE)

    assert [each["entry"]["value"] for each in values] == ["575", "500"]
    assert [each["previous"]["value"] for each in values] == ["650", "575"]
    assert all(each["applied"] for each in values)
    assert (refused.exit_code, refused.stderr) == (2, "condition false: value > 500\n")
    assert " 500 " in refused.stdout
    assert json.loads(kvraft("get", "item/456", "-o", "json").stdout)["value"] == "500"


def test_an_update_for_people(kvraft):
    shown = kvraft("update", "k", 'value ?= "a"', 'value .= "b"')

    assert (shown.exit_code, shown.stderr) == (0, "")
    assert " ab " in shown.stdout
    assert kvraft("get", "k").stdout == shown.stdout


def test_an_update_that_writes_nothing_says_so(kvraft):
    kvraft("put", "k", "v")
    shown = kvraft("update", "k", 'value ?= "w"', "-o", "json")

    assert json.loads(shown.stdout)["applied"] is False
    shown = kvraft("update", "k", 'value ?= "w"')
    assert (shown.exit_code, shown.stderr) == (0, "nothing to change; current entry:\n")


def test_an_update_can_attach_a_lease_or_a_ttl(kvraft, node):
    node.store.grant(9, 60_000)
    kvraft("update", "k", "value += 1", "--ttl", "1.5")
    kvraft("update", "k", "value += 1", "--lease", "9")
    ttl, lease = node.named("Update")

    assert (ttl.ttl_ms, lease.lease_id) == (1_500, 9)


@pytest.mark.parametrize(
    "words",
    [
        ("put", "item/456", "v"),
        ("delete", "item/456"),
        ("delete", "--prefix", "item/"),
        ("cas", "item/456", "v", "--expect-value", "650"),
        ("update", "item/456", "value += 1"),
    ],
    ids=lambda words: words[0],
)
def test_a_false_condition_prints_its_clause_and_the_current_value(kvraft, node, item, words):
    condition = 'exists("item/456") and value("item/456") > 700'
    revision = node.store.revision
    people = kvraft(*words, "--if", condition)
    program = kvraft(*words, "--if", condition, "-o", "json")
    unmet = json.loads(program.stdout)["unmet"]

    assert people.exit_code == program.exit_code == 2
    assert "> 700\n" in people.stderr
    assert " 650 " in people.stdout
    assert unmet["clause"] == 1
    assert unmet["text"].endswith("> 700")
    assert [entry["value"] for entry in unmet["entries"]] == ["650"]
    assert node.store.revision == revision


@pytest.mark.parametrize(
    "words", [("put", "k", "v"), ("cas", "k", "v", "--expect-absent"), ("delete", "k")]
)
def test_a_true_condition_lets_it_be_done(kvraft, node, words):
    result = kvraft(*words, "--if", "not exists")

    assert result.exit_code == 0
    mutations = [request for name, request in node.calls if hasattr(request, "condition")]
    assert [request.HasField("condition") for request in mutations] == [True]


@pytest.mark.parametrize(
    "words", [("put", "item/456", "5"), ("cas", "item/456", "5", "--expect-version", "1")]
)
def test_several_conditions_must_all_be_true(kvraft, item, words):
    one, other = ("--if", "value > 700"), ("--if", "value < 900")

    assert kvraft(*words, *one, *other).exit_code == kvraft(*words, *other, *one).exit_code == 2
    assert kvraft(*words, "--if", "value > 600", *other).exit_code == 0


def test_several_conditions_of_a_transaction_must_all_be_true(kvraft, item):
    conditions = ("--if", 'value("item/456") > 700', "--if", 'exists("item/456")')

    assert kvraft("txn", *conditions, "--then", "put item/456 5").exit_code == 2


def test_a_text_in_another_encoding_is_compared_and_written_byte_for_byte(kvraft, node):
    text = 'value = "\udcfc"'  # an argument of the one byte FC, as Python reads it

    assert kvraft("update", "k", text).exit_code == 0
    assert node.store.entries[b"k"].value == b"\xfc"
    assert kvraft("put", "k", "v", "--if", text).exit_code == 0


def test_an_action_is_read_as_people_type_it(kvraft, item):
    assert kvraft("update", "item/456", "VALUE \u2212= 75").exit_code == 0
    assert kvraft("txn", "--then", "update item/456 'Value += 5'").exit_code == 0
    assert kvraft("get", "item/456", "--raw").stdout == "580"


def test_not_null_is_false_for_a_missing_member(kvraft, node):
    node.store.put(b"order", b"{}")
    result = kvraft("update", "order", "value./shipped = true", "--if", "value./receipt != null")

    assert result.exit_code == 2


def test_a_number_keeps_its_digits(kvraft, node):
    node.store.put(b"k", b'{"n": 1}')
    words = "update", "k", "value./n -= :n", "--if", "value./n >= :n", "--number"

    assert kvraft(*words, "n=1.000000000000000001").exit_code == 2
    assert kvraft(*words, "n=0.999999999999999999").exit_code == 0
    assert node.store.entries[b"k"].value == b'{"n":1e-18}'


def test_an_absent_key_is_named(kvraft):
    result = kvraft("put", "k", "v", "--if", 'exists and exists("other")')

    assert result.exit_code == 2
    assert result.stderr == "condition false: exists\nabsent: k\nabsent: other\n"
    assert result.stdout == ""


def test_clauses_of_another_type_are_named(kvraft, node, item):
    def answer(request, context):
        unmet = kv_pb2.Unmet(clause=0, mismatched=[0])
        return kv_pb2.PutResponse(header=node.header(), unmet=unmet)

    node.script["Put"] = [answer]
    result = kvraft("put", "item/456", "v", "--if", "value > 3")

    assert "cannot be evaluated: value > 3\n" in result.stderr


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        (
            ("put", "k", "v", "--if", "value >> 5"),
            ["--if: unexpected '>'", "  value >> 5", "         ^"],
        ),
        (
            ("update", "k", "value += 1", "value -= x"),
            [
                "ACTION (quote each action as one argument): unexpected 'x'",
                "  value -= x",
                "           ^",
            ],
        ),
        (
            ("update", "k", "value", "+=", "1"),
            [
                "ACTION (quote each action as one argument): the action ends too early",
                "  value",
                "       ^",
            ],
        ),
        (
            ("put", "k", "v", "--if", "value = 01234"),
            [
                '--if: a number must not have leading zeros: write 1234, or "01234" for a string',
                "  value = 01234",
                "          ^",
            ],
        ),
        (
            ("update", "k", "value = free"),
            ["ACTION: a string must be in double quotes", "  value = free", "          ^"],
        ),
        (
            ("txn", "--if", "value > 5", "--then", "get k"),
            ['--if: value needs an argument here: write value("...")', "  value > 5", "  ^"],
        ),
        (
            ("txn", "--then", "update k 'value += '"),
            ["--then: the action ends too early", "  value += ", "           ^"],
        ),
    ],
    ids=lambda words: words[0],
)
def test_a_mistake_in_a_text_is_pointed_at_and_nothing_is_sent(kvraft, node, words, shown):
    result = kvraft(*words)

    assert (result.exit_code, result.stdout) == (1, "")
    assert result.stderr.splitlines() == [f"kvraft: error: {shown[0]}", *shown[1:]]
    assert node.calls == []


@pytest.mark.parametrize(
    "words",
    [
        ("put", "k", "v"),
        ("delete", "k"),
        ("delete", "k", "--prefix"),
        ("cas", "k", "v", "--expect-absent"),
        ("update", "k", "value += 1"),
        ("txn", "--then", "put k v"),
    ],
    ids=" ".join,
)
def test_the_same_command_with_the_same_key_is_done_once(kvraft, node, words):
    first = kvraft(*words, "--idempotency-key", "order-17", "-o", "json")
    revision = node.store.revision
    again = kvraft(*words, "--idempotency-key", "order-17", "-o", "json")

    assert (first.exit_code, again.exit_code) == (0, 0)
    assert again.stdout == first.stdout
    assert node.store.revision == revision
    assert [name for name, _ in node.calls if name == "Open"] == []


def test_user_input_is_bound_as_a_parameter_of_the_condition(kvraft):
    typed = 'x" or exists("k'
    kvraft("put", "k", typed)
    free = ("--if", "value = :who", "--text", f"who={typed}")
    for command in (
        ("put", "k", typed),
        ("cas", "k", typed, "--expect-value", typed),
        ("update", "k", "value = :who"),
        ("delete", "k"),
    ):
        assert kvraft(*command, "--if", "value = :who", "--text", "who=x").exit_code == 2
        assert kvraft(*command, *free).exit_code == 0
    assert kvraft("update", "k", "value += :n", "--number", "n=-3").exit_code == 0
    assert kvraft("get", "k", "--raw").stdout == "-3"


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        (("--text", "alice"), "--text: 'alice' is not NAME=VALUE, such as who=alice"),
        (("--text", "n=1", "--number", "n=1"), "--number: n is given twice"),
        (("--number", "n=nan"), "--number: 'nan' is not a number"),
        (("--text", "who=a"), "uses these values: :who"),
        (("--if", "value = :who"), "--if: no value is given for :who"),
    ],
)
def test_a_value_without_a_placeholder_is_refused(kvraft, node, options, problem):
    refused = kvraft("put", "k", "v", *options)

    assert refused.exit_code != 0
    assert problem in refused.stderr
    assert not node.named("Put")


@pytest.mark.parametrize(
    "command",
    [
        ("cas", "k", "v", "--expect-absent"),
        ("update", "k", "value += 1"),
        ("txn", "--then", "put k v"),
        ("put", "k", "v"),
        ("put", "k", "v", "--if", "exists"),
    ],
)
def test_a_repeated_answer_says_so(kvraft, command):
    shown = [kvraft(*command, "--idempotency-key", "a", "-o", "json") for _ in range(2)]

    assert [each.exit_code for each in shown] == [2 if "--if" in command else 0] * 2
    assert ["same idempotency key" in each.stderr for each in shown] == [0, 1]


def test_an_update_can_detach_its_key(kvraft, node):
    node.store.grant(5, 60_000)
    for key in "ab":
        kvraft("put", key, "held", "--lease", "5")
    paid = kvraft("update", "a", "value = :how", "--text", "how=paid", "--detach", "-o", "json")
    assert json.loads(paid.stdout)["entry"]["lease_id"] == 0
    assert kvraft("txn", "--then", "update b --detach").exit_code == 0
    assert json.loads(kvraft("get", "b", "-o", "json").stdout)["lease_id"] == 0
    assert kvraft("update", "b").exit_code == 1


def test_json_escapes_work_in_updates_conditions_and_transactions(kvraft, node):
    text = "K\u00e4se \U0001f600\b\f"
    string = json.dumps(text)
    assert kvraft("update", "k", f"value = {string}").exit_code == 0
    update = shlex.join(["update", "k", f"value .= {string}"])
    assert kvraft("txn", "--if", f'value("k") = {string}', "--then", update).exit_code == 0
    assert node.store.entries[b"k"].value.decode() == text + text

    refused = kvraft("update", "k", r'value = "\ud83d"')
    assert (refused.exit_code, r"\ud83d is a lone surrogate" in refused.stderr) == (1, True)
