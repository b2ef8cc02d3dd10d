"""verify: three verdicts, three statuses, and one clear line for what cannot be judged."""

import gzip
import json
import os
import re
import subprocess
import sys

import pytest
from click.testing import CliRunner

from kvraft.cli.app import app
from kvraft_chaos.history.events import Recorder

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def verify(*arguments):
    return CliRunner().invoke(app, ["verify", *map(str, arguments)])


@pytest.fixture
def written(tmp_path):
    """Write calls down, each with the process that made it; the file."""

    def write(*calls):
        file = tmp_path / "history.jsonl"
        with Recorder(file) as recorder:
            for process, kind, f, key, value in calls:
                recorder.record(process, kind, f, key=key, value=value)
        return file

    return write


def did(process, f, key, argument, result):
    return [(process, "invoke", f, key, argument), (process, "ok", f, key, result)]


FRESH = [
    *did(0, "put", "seat", {"value": "free"}, {}),
    *did(0, "put", "seat", {"value": "ann"}, {}),
    *did(1, "get", "seat", None, {"value": "ann"}),
]
STALE = [*FRESH[:4], *did(1, "get", "seat", None, {"value": "free"})]
OPEN = did(0, "open", None, {"balances": {"ann": 10}}, None)
PAID = did(0, "transfer", None, {"from": "ann", "to": "bob", "amount": 7}, None)


def test_an_unknown_operation_is_named(written):
    """A misspelt operation must not count as checked."""
    file = written(*FRESH, *did(1, "gett", "seat", None, {"value": "free"}))

    told = verify(file, "--model", "register")
    assert (told.exit_code, told.stdout.splitlines()[0]) == (2, "unknown")
    assert "not judged: 1 of 'gett', which is not a register operation" in told.stdout
    as_json = json.loads(verify(file, "--model", "register", "--json").stdout)
    assert as_json["not_judged"] == {"gett": 1}
    assert "not judged" not in verify(written(*FRESH), "--model", "register").stdout


@pytest.mark.parametrize(
    ("model", "calls", "words"),
    [
        (
            "register",
            [*FRESH, *did(1, "get", "seat", None, {"value": "ann", "modRevision": 7})],
            "'modRevision' in the answer of get (first: event 7); did you mean mod_revision?",
        ),
        (
            "register",
            did(0, "put", "seat", {"value": "ann", "expect": {"absent": True}}, {}),
            "'expect' in the argument of put (first: event 0); the argument of put has value",
        ),
        (
            "register",
            did(
                0,
                "cas",
                "seat",
                {"value": "ann", "expect": {"value": "free"}},
                {"succeeded": False, "current": {"value": None, "revision": 9}},
            ),
            "'revision' in the current of cas",
        ),
        (
            "bank",
            did(0, "transfer", None, {"from": "a", "to": "b", "amount": 0}, {"ok": 1}),
            "'ok' in",
        ),
        ("lock", did(0, "acquire", "job", None, {"fencing_token": 1}), "'fencing_token' in the"),
    ],
)
def test_an_unread_field_leaves_the_verdict_unknown(written, model, calls, words):
    told = verify(written(*calls), "--model", model)

    assert (told.exit_code, told.stdout.splitlines()[0]) == (2, "unknown")
    assert f"not compared: 1 of {words}" in told.stdout


@pytest.mark.parametrize(("stored", "read"), [(1, True), (False, 0)])
def test_a_number_is_not_treated_as_a_boolean(written, stored, read):
    file = written(
        *did(0, "put", "k", {"value": stored}, {}), *did(1, "get", "k", None, {"value": read})
    )

    told = verify(file, "--model", "register")

    assert (told.exit_code, told.stdout.splitlines()[0]) == (2, "unknown")
    assert "not compared: booleans are mixed with numbers in the values of key 'k'" in told.stdout
    same = written(
        *did(0, "put", "k", {"value": read}, {}), *did(1, "get", "k", None, {"value": read})
    )
    assert verify(same, "--model", "register").exit_code == 0


COUNTED = [*did(0, "put", "n", {"value": 5}, {}), *did(0, "incr", "n", None, {})]


@pytest.mark.parametrize(
    ("model", "calls", "words"),
    [
        (
            "register",
            [*COUNTED, *did(0, "get", "n", None, {"value": 6})],
            "'incr' (event 3) is not",
        ),
        (
            "register",
            [*COUNTED[:2], *did(0, "get", "n", None, {"value": "5"})],
            "5 and the text '5'",
        ),
        (
            "register",
            [
                *did(0, "put", None, {"key": "a", "value": 1}, {}),
                *did(0, "put", None, {"key": "b", "value": 2}, {}),
                *did(0, "get", None, {"key": "a"}, {"value": 1}),
            ],
            "the key is recorded in the argument",
        ),
        (
            "bank",
            [*did(0, "open", "ann", {"balances": {"ann": 10}}, {}), *PAID],
            "the accounts were opened under another key",
        ),
        (
            "lock",
            [
                *did(0, "acquire", "job", None, {}),
                *did(0, "unlock", "job", None, {}),
                *did(1, "acquire", "job", None, {}),
                *did(1, "release", "job", None, {}),
                *did(0, "release", "job", None, {}),
            ],
            "'unlock' (event 3) is not judged",
        ),
    ],
)
def test_a_contradiction_that_may_come_from_recording_is_unknown(written, model, calls, words):
    told = verify(written(*calls), "--model", model)

    assert (told.exit_code, told.stdout.splitlines()[0]) == (2, "unknown")
    assert "not certain, because " in told.stdout
    assert words in told.stdout


def test_a_lock_may_share_its_name_with_a_key(written):
    stale = did(1, "get", "seat", None, {"value": "free"})
    taken = [*did(0, "acquire", "seat", None, {}), *FRESH, *did(0, "release", "seat", None, {})]

    assert verify(written(*taken), "--model", "register").exit_code == 0
    assert verify(written(*taken, *stale), "--model", "register").exit_code == 1


@pytest.mark.parametrize("outcome", ["fail", "info"])
@pytest.mark.parametrize(
    ("model", "f", "argument"),
    [
        ("register", "put", {"value": 1}),
        ("bank", "transfer", {"from": "a", "to": "b", "amount": 1}),
    ],
)
def test_a_history_without_successful_operations_is_unknown(written, model, f, argument, outcome):
    """As with a wrong address."""
    told = verify(
        written((0, "invoke", f, "k", argument), (0, outcome, f, "k", None)), "--model", model
    )

    assert (told.exit_code, told.stdout.splitlines()[0]) == (2, "unknown")
    assert "no operation succeeded: nothing was compared" in told.stdout


def test_a_truncated_history_is_reported(written):
    told = verify(written(*FRESH[:-1]), "--model", "register")

    assert told.exit_code == 0
    assert "the last call of 1 processes has no response" in told.stdout
    assert "no answer" not in verify(written(*FRESH), "--model", "register").stdout


@pytest.mark.parametrize(("calls", "status"), [(FRESH, 0), (STALE, 1)])
def test_a_list_of_events_and_standard_input_are_read_too(written, calls, status):
    file = written(*calls)
    events = [json.loads(line) for line in file.read_text().splitlines()]
    for indent in (None, 2):
        file.write_text(json.dumps(events, indent=indent))
        assert verify(file, "--model", "register").exit_code == status

    command = [sys.executable, "-m", "kvraft", "verify", "-", "--model=register"]
    with file.open() as stdin:
        assert subprocess.run(command, check=False, stdin=stdin).returncode == status


def test_a_compressed_history_is_recognised(written):
    file = written(*FRESH)
    file.write_bytes(gzip.compress(file.read_bytes()))

    assert (
        "history.jsonl: the file is compressed: unpack it first"
        in verify(file, "--model=register").stderr
    )


def test_a_value_that_was_never_written_gets_a_hint(written):
    """As on a store that was not empty."""
    found = did(0, "get", "seat", None, {"value": "old"})

    told = verify(written(*found), "--model", "register")
    assert told.exit_code == 1
    assert "wrote that value: it may be the initial value" in told.stdout
    assert "wrote that value" not in verify(written(*STALE), "--model", "register").stdout


def test_a_write_whose_answer_has_another_value_is_invalid(written):
    file = written(*did(0, "put", "seat", {"value": "ann"}, {"value": "bob"}))

    assert verify(file, "--model", "register").exit_code == 1


def count(ann, bob):
    return did(1, "read", None, None, {"balances": {"ann": ann, "bob": bob}})


HELD = [
    *did(0, "acquire", "job", None, {"token": 1}),
    *did(0, "release", "job", None, None),
    *did(1, "acquire", "job", None, {"token": 2}),
    *did(1, "release", "job", None, None),
]
NEVER_HELD = [(0, kind, "acquire", "job", None) for kind in ("invoke", "info")]
HELD_TWICE = [
    *did(0, "acquire", "job", None, {"token": 1}),
    *did(1, "acquire", "job", None, {"token": 2}),
    *did(0, "release", "job", None, None),
    *did(1, "release", "job", None, None),
]


@pytest.mark.parametrize(
    ("model", "calls", "status", "words"),
    [
        ("register", FRESH, 0, "checked 3 operations on 1 keys"),
        ("register", STALE, 1, 'get -> {"value": "free"} (process 1, events 4 to 5) is impossible'),
        ("bank", [*OPEN, *PAID, *count(3, 7)], 0, "checked 3 operations"),
        ("bank", [*OPEN, *PAID, *count(10, 0)], 1, "leaves ann: 3, bob: 7; read -> "),
        ("bank", [*OPEN, *PAID, *PAID], 1, "is impossible after that"),
        ("lock", HELD, 0, "2 grants of 1 locks, never two holders at once"),
        ("lock", HELD_TWICE, 1, ": token 1 (event 1) and token 2 (event 3)"),
        ("lock", [*HELD[:4], *did(1, "acquire", "job", None, {"token": 1})], 1, "granted twice"),
        ("lock", NEVER_HELD, 2, "no client held a lock"),
    ],
)
def test_each_verdict_has_its_status_and_its_words(written, model, calls, status, words):
    file = written(*calls)

    result = verify(file, "--model", model)
    assert result.exit_code == status, result.output
    assert words in result.stdout

    told = json.loads(verify(file, "--model", model, "--json").stdout)
    assert told["verdict"] == ["valid", "invalid", "unknown"][status]
    assert told["model"] == model
    assert any(words in each["sentence"] for each in told["findings"])


@pytest.mark.parametrize(
    ("model", "calls", "events"),
    [
        ("register", STALE, [1, 3, 5]),
        ("register", FRESH, []),
        ("bank", [*OPEN, *PAID, *count(10, 0)], [3, 5]),
        ("lock", HELD_TWICE, [1, 5, 3, 7]),
    ],
)
def test_the_conflicting_calls_are_listed(written, model, calls, events):
    file = written(*calls)

    shown = re.findall(
        r"^    .*\(event (\d+)\)$", verify(file, "--model", model).stdout, re.MULTILINE
    )
    told = json.loads(verify(file, "--model", model, "--json").stdout)

    assert list(map(int, shown)) == events
    assert sum(len(each["calls"]) for each in told["findings"]) == len(events)


def test_locks_need_no_tokens(written):
    calls = [(who, kind, f, key, None) for who, kind, f, key, _ in HELD_TWICE]

    assert verify(written(*calls), "--model", "lock").exit_code == 1
    calls = [(who, kind, f, key, None) for who, kind, f, key, _ in HELD]
    assert verify(written(*calls), "--model", "lock").exit_code == 0


def test_a_hold_without_a_release_may_have_ended(written):
    """As for a worker that was paused for longer than its lease, so that its release failed."""
    calls = [each for each in HELD_TWICE if each[:3] != (0, "ok", "release")]
    calls.append((0, "fail", "release", "job", None))

    assert verify(written(*calls), "--model", "lock").exit_code == 0


SPENT = {"from": "ann", "to": "bob", "amount": 70}


@pytest.mark.parametrize(
    ("model", "calls", "words"),
    [
        (
            "register",
            [*FRESH, *did(1, "get", "seat", None, "")],
            'of get must be an object, not ""',
        ),
        (
            "register",
            [*FRESH, *did(1, "get", "seat", None, False)],
            "of get must be an object, not f",
        ),
        (
            "register",
            [*FRESH, *did(1, "delete", "seat", None, False)],
            "of delete must be an object",
        ),
        (
            "register",
            did(0, "put", "seat", "ann", None),
            "event 0: the argument of put must be an obj",
        ),
        ("register", did(0, "put", "seat", {"value": ["ann"]}, None), 'as text), not ["ann"]'),
        ("register", did(0, "put", "seat", {"value": float("nan")}, None), "not nan: record it as"),
        ("register", did(0, "put", "seat", {"value": "ann"}, {"mod_revision": "5"}), "not '5'"),
        ("register", did(0, "delete", "seat", None, {"deleted": "false"}), "true or false, not 'f"),
        ("bank", [*OPEN, *did(0, "transfer", None, SPENT, False)], "of transfer must be an object"),
        ("bank", [*OPEN, *did(0, "transfer", None, SPENT, {"done": "no"})], "or false, not 'no'"),
        (
            "lock",
            did(0, "acquire", "job", None, 7),
            "the result of acquire must be an object, not 7",
        ),
    ],
)
def test_an_answer_of_another_type_is_not_treated_as_missing(written, model, calls, words):
    """It would constrain nothing, and the verdict could be wrong."""
    result = verify(written(*calls), "--model", model)

    assert result.exit_code == 3, result.output
    assert result.stderr.startswith("kvraft: error: event ")
    assert words in result.stderr


@pytest.mark.parametrize("model", ["register", "bank", "lock"])
def test_decreasing_timestamps_allow_no_verdict(tmp_path, model):
    """As in concatenated files of two processes."""
    file = tmp_path / "history.jsonl"
    event = '{"index":%d,"time_ns":%d,"process":%d,"type":"%s","f":"%s","key":"k"}\n'
    f = {"register": "delete", "bank": "read", "lock": "acquire"}[model]
    first = event % (0, 70, 0, "invoke", f) + event % (1, 80, 0, "ok", f)
    file.write_text(first + event % (2, 50, 1, "invoke", f) + event % (3, 60, 1, "ok", f))
    result = verify(file, "--model", model)

    assert result.exit_code == 3, result.output
    assert "event 2: its time is 30 ns earlier than the previous event's" in result.stderr


def test_a_negative_transfer_overdraws_no_account(written):
    stolen = did(0, "transfer", None, {"from": "ann", "to": "bob", "amount": -5}, None)

    assert verify(written(*OPEN, *stolen), "--model", "bank").exit_code == 1


def test_balances_are_counted_to_the_last_digit(written):
    much = {"balances": {"ann": 2**53 + 1}}
    right = did(0, "open", None, much, None) + did(0, "read", None, None, much)
    wrong = right[:2] + did(0, "read", None, None, {"balances": {"ann": 2**53}})

    assert verify(written(*right), "--model", "bank").exit_code == 0
    assert verify(written(*wrong), "--model", "bank").exit_code == 1


def test_an_expected_null_means_an_absent_key(written):
    """Null is what a get answers there."""
    asked = {"value": "ann", "expect": {"value": None}}
    first = did(0, "cas", "seat", asked, {"succeeded": True})

    assert verify(written(*first), "--model", "register").exit_code == 0
    second = did(1, "cas", "seat", asked, {"succeeded": True})
    assert verify(written(*first, *second), "--model", "register").exit_code == 1


GOOD = '{"index":0,"time_ns":1,"process":0,"type":"invoke","f":"get","key":"k"}\n'


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (GOOD[:-9], "history.jsonl:1: truncated: the last line is incomplete"),
        (GOOD.replace("invoke", "begin"), "history.jsonl:1: unknown event type 'begin'"),
        (GOOD.replace('"k"', "5"), "history.jsonl:1: key must be a string, not 5"),
        ("7\n", "history.jsonl:1: an event must be an object, not int"),
        ("[7]", "history.jsonl: entry 0 of the list: an event must be an object, not int"),
        ("[]\n", "the history is empty"),
        ("", "the history is empty"),
        (
            GOOD.replace("time_ns", "timeNs"),
            "unknown fields ['timeNs']: an event has index, time_ns",
        ),
        (
            GOOD.replace(':1,"', ':"12:30","'),
            "time_ns must be an integer, not '12:30' (nanoseconds ",
        ),
        (
            GOOD.replace('"index":0,', ""),
            "index must be an integer, but is missing (0, 1, 2... in r",
        ),
        (
            GOOD + GOOD,
            "history.jsonl:2: index is 0, expected 1: an event is missing, repeated or",
        ),
        (
            GOOD + GOOD.replace('x":0', 'x":1'),
            "two clients share this process number, or a completion is missing",
        ),
        (GOOD.replace("get", "pay"), "expected cas, delete, get, put; found pay"),
        (GOOD.replace("get", "put"), "the history does not fit the register model"),
        (
            GOOD.replace("invoke", "ok"),
            "event 0: process 0 completes 'get' of 'k', but its open call is: nothing",
        ),
        ("\udcff\n", "history.jsonl: the file is not UTF-8"),
        ("[" * 100_000 + "\n", "history.jsonl: not JSON"),
        (None, "No such file or directory"),
    ],
)
def test_a_file_that_is_no_history_is_one_line_of_error(tmp_path, text, words):
    file = tmp_path / "history.jsonl"
    if text is not None:
        file.write_text(text, encoding="utf-8", errors="surrogateescape")
    result = verify(file, "--model", "register")

    assert result.exit_code == 3
    assert result.stdout == ""
    assert result.stderr.startswith("kvraft: error: ")
    assert result.stderr.count("\n") == 1
    assert words in result.stderr


@pytest.mark.parametrize("value", ["7", '{"from":"a"}', '{"balances":{"a":"much"}}'])
@pytest.mark.parametrize("f", ["open", "transfer", "read"])
def test_malformed_bank_operations_are_one_line_of_error(tmp_path, f, value):
    file = tmp_path / "history.jsonl"
    event = '{"index":%d,"time_ns":1,"process":0,"type":"%s","f":"%s","value":%s}\n'
    file.write_text(event % (0, "invoke", f, value) + event % (1, "ok", f, value))
    result = verify(file, "--model", "bank")

    assert result.stderr.count("\n") == (result.exit_code == 3)
    assert result.exit_code in (0, 1, 3)


@pytest.mark.parametrize("arguments", [("x.jsonl",), ("x.jsonl", "--model", "queue"), ()])
def test_a_wrong_option_gives_no_verdict(arguments):
    result = verify(*arguments)

    assert result.exit_code == 3
    assert result.stderr.startswith("kvraft: error: ")


def test_a_closed_output_gives_no_verdict(written):
    """As `| head` does, or `| grep -q`: status 1 would say that the history is invalid."""
    command = [sys.executable, "-m", "kvraft", "verify", str(written(*FRESH)), "--model=register"]
    reads, writes = os.pipe()
    os.close(reads)
    with os.fdopen(writes, "wb") as closed:
        done = subprocess.run(command, check=False, stdout=closed)

    assert done.returncode == 3


def test_a_register_may_have_an_initial_value(written):
    file = written(
        *did(0, "get", "seat", None, {"value": "free", "mod_revision": 7}),
        *did(0, "put", "seat", {"value": "ann"}, {"mod_revision": 8}),
    )
    unstated = verify(file, "--model", "register")
    assert (unstated.exit_code, "--initial" in unstated.stdout) == (1, True)
    assert verify(file, "--model", "register", "--initial", "free").exit_code == 0
    assert verify(file, "--model", "register", "--initial", "bob").exit_code == 1


@pytest.mark.parametrize(
    ("model", "initial", "message"),
    [
        ("lock", "0", "only the model register takes an initial value"),
        ("register", "[1]", "--initial must be a number, a string or nil, got '[1]'"),
        ("register", "NaN", "--initial must be a number, a string or nil, got 'NaN'"),
    ],
)
def test_a_wrong_initial_value_gives_no_verdict(written, model, initial, message):
    result = verify(written(*FRESH), "--model", model, "--initial", initial)
    assert (result.exit_code, message in result.stderr) == (3, True)
