"""Histories as Jepsen writes them."""

import json
import re

import pytest
from click.testing import CliRunner

from kvraft.cli.app import app
from kvraft_chaos.history import jepsen
from kvraft_chaos.history.events import load

STEPS = [  # process, type, f, value; the nemesis has a name for a number
    ("0", "invoke", "write", "3"),
    (":nemesis", "info", "start", "nil"),
    ("0", "ok", "write", "3"),
    ("1", "invoke", "cas", "[3 4]"),
    ("1", "ok", "cas", "[3 4]"),
    ("2", "invoke", "cas", "[9 9]"),
    ("2", "fail", "cas", "[9 9]"),
    ("3", "invoke", "write", "5"),
    ("3", "info", "write", ":timed-out"),
    ("0", "invoke", "read", "nil"),
    ("0", "ok", "read", "4"),
]


def maps(steps, mark=""):
    return [
        f"{mark}{{:type :{kind}, :f :{f}, :value {value}, :process {process}, :time 7, :index 0}}"
        for process, kind, f, value in steps
    ]


def lines(steps, mark=""):
    return [f"{mark}{process}\t:{kind}\t:{f}\t{value}" for process, kind, f, value in steps]


FORMS = {
    "history.edn": lambda steps: "\n".join(maps(steps)),
    "one vector": lambda steps: f"[{' '.join(maps(steps))}]",
    "with records": lambda steps: "\n".join(maps(steps, "#jepsen.history.Op")),
    "without commas": lambda steps: "\n".join(maps(steps)).replace(",", ""),
    "a field per line": lambda steps: "\n".join(maps(steps)).replace(", ", "\n ; field\n "),
    "with comments": lambda steps: "; 0 :invoke :read nil\n( ; (\n" + "\n".join(maps(steps)) + ")",
    "after a long comment": lambda steps: "; text\n" * 20_000 + "\n".join(maps(steps)),
    "with discarded events": lambda steps: "\n".join(f"#_{each} {each}" for each in maps(steps)),
    "history.txt with a comment": lambda steps: "\n".join([";9 :ok :read 1", *lines(steps)]),
    "history.txt, continued by a log": lambda steps: "\n".join(
        [*lines(steps[:3]), *lines(steps[3:], "INFO jepsen.util - ")]
    ),
    "history.txt in columns": lambda steps: "\n".join(lines(steps)).expandtabs(12),
    "history.txt": lambda steps: "\n".join(lines(steps)),
    "log": lambda steps: "\n".join(
        ["INFO jepsen.core - Go!", *lines(steps, "INFO jepsen.util - ")]
    ),
}


def verify(file, model="register", *options):
    return CliRunner().invoke(app, ["verify", str(file), "--model", model, *options])


def calls(*texts):
    """Return the steps of consecutive calls such as `0 write 3` or `0 write 3 -> fail`."""
    steps = []
    for text in texts:
        call, _, outcome = text.partition(" -> ")
        process, f, value = [*call.split(maxsplit=2), "nil"][:3]
        argument = re.sub(r"\w+(?=]?$)", "nil", value) if f == "read" else value
        steps += [(process, "invoke", f, argument), (process, outcome or "ok", f, value)]
    return steps


@pytest.fixture(params=["history.edn", "history.txt"])
def judged(request, tmp_path):
    """Verify steps in each of the two file formats."""

    def run(steps, *arguments):
        (tmp_path / "history").write_text(FORMS[request.param](steps))
        return verify(tmp_path / "history", *arguments)

    return run


@pytest.mark.parametrize("form", FORMS)
def test_each_of_its_files_is_judged(tmp_path, form):
    file = tmp_path / "history"
    for encoding in ("utf-8", "utf-16"):
        file.write_text(FORMS[form](STEPS), encoding=encoding)
        assert (verify(file).exit_code, len(load(file))) == (0, 10)
    file.write_text(FORMS[form]([*STEPS[:-1], ("0", "ok", "read", "3")]))
    lines = verify(file).stdout.splitlines()
    assert lines[0] == "invalid"
    assert any(line.startswith("    process 0  get ") for line in lines)  # without times


def test_keys_and_values_are_those_of_the_checkers(tmp_path):
    """With independent keys, each value is a pair."""
    steps = [
        ("0", "invoke", "write", '["a\\n" "x y"]'), ("0", "ok", "write", '["a\\n" "x y"]'),
        ("0", "invoke", "read", "[7 nil]"), ("0", "ok", "read", "[7 nil]"),
        ("0", "invoke", "cas", "[7 [nil 1.5]]"), ("0", "info", "cas", "[7 [nil 1.5]]"),
    ]  # fmt: skip
    file = tmp_path / "history.edn"
    file.write_text("\n".join(maps(steps)))
    assert [(each.f, each.key, each.value) for each in load(file)] == [
        ("put", "a\n", {"value": "x y"}), ("put", "a\n", None),
        ("get", "7", None), ("get", "7", {"value": None}),
        ("cas", "7", {"value": 1.5, "expect": {"value": None}}), ("cas", "7", None),
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("texts", "verdict"),
    [
        (["0 acquire", "0 release", "1 acquire"], "valid"),
        (["0 acquire", "1 acquire -> fail", "1 release -> fail", "0 release"], "valid"),
        (["0 acquire", "0 release -> info", "1 acquire"], "valid"),
        (["0 acquire -> info", "5 release", "1 acquire"], "valid"),
        (["0 acquire", "1 release", "2 acquire", "0 release"], "valid"),
        (["0 acquire", "1 acquire", "0 release", "1 release"], "invalid"),
        (["0 acquire", "1 acquire", "0 release -> fail", "1 release"], "invalid"),
        (["0 acquire", "1 acquire"], "invalid"),
        (["0 acquire", "0 release -> info", "1 acquire", "2 acquire"], "invalid"),
        (["0 acquire", "0 release", "0 release"], "invalid"),
        (["0 acquire -> info", "1 acquire -> fail"], "unknown"),
        (["0 acquire", "0 unlock", "1 acquire"], "unknown"),
        (["0 acquire [1 nil]", "1 acquire [2 nil]", "0 release [1 nil]"], "valid"),
        (["0 acquire [1 nil]", "1 acquire [1 nil] -> fail", "1 acquire [2 nil] -> info"], "valid"),
        (["0 acquire [1 nil]", "1 acquire [2 nil]", "2 acquire [1 nil]"], "invalid"),
    ],
    ids=str,
)
def test_a_lock_is_held_until_a_release_succeeds(judged, texts, verdict):
    assert judged(calls(*texts), "lock").stdout.startswith(f"{verdict}\n")


@pytest.mark.parametrize(
    ("texts", "status"),
    [
        (["0 write [1 3]", "0 write [2 4]", "0 cas [1 [3 5]]"], 0),
        (["0 write [1 3]", "0 write [2 4]", "0 cas [1 [4 5]]"], 1),
        (["0 write [1 3] -> info", "1 cas [1 [9 9]] -> fail", "1 read [1 3]"], 0),
        (["0 write [1 3] -> fail", "1 read [1 3]"], 1),
    ],
    ids=str,
)
def test_independent_registers_need_no_read_and_may_fail(judged, texts, status):
    assert judged(calls(*texts)).exit_code == status


@pytest.mark.parametrize(("last_key", "status"), [(1, 0), (2, 1)])
def test_a_key_field_names_the_register(tmp_path, last_key, status):
    events = maps(calls("0 write 3", "0 write 4", "0 read 3"))
    for number, key in ((0, 1), (1, 1), (2, 2), (4, last_key)):  # a completion may omit it
        events[number] = events[number].replace("{", f"{{:key {key}, ")
    (tmp_path / "history.edn").write_text("\n".join(events))
    assert verify(tmp_path / "history.edn").exit_code == status


def test_the_value_of_a_write_may_be_in_its_completion(judged):
    write = [("0", "invoke", "write", "nil"), ("0", "ok", "write", "3")]
    assert judged([*write, *calls("0 read 3")]).exit_code == 0


@pytest.mark.parametrize("prefix", ["", "INFO [jepsen worker 0] jepsen.util: "])
@pytest.mark.parametrize(
    "error", ["[:timeout (retry", 'unexpected "', "}", "first line\n\tat Client.call(Client.java"]
)
def test_an_error_on_a_line_is_free_text(tmp_path, prefix, error):
    steps = [
        (":nemesis", "info", "start", "#object[{"),
        ("1", "invoke", "write", "3"), ("1", "info", "write", f"3\t{error}"),
        ("2", "invoke", "read", "nil"), ("2", "ok", "read", f"3\t{error}"),
    ]  # fmt: skip
    file = tmp_path / "history.txt"
    file.write_text("\n".join(lines(steps, prefix)))
    assert verify(file).exit_code == 0
    assert load(file)[1].error == error.splitlines()[0]


def test_an_event_quoted_in_an_error_is_not_read(tmp_path):
    failure = ("1", "fail", "write", "4\trefused\nwhile serving 2 :ok :read 9")
    steps = [("1", "invoke", "write", "4"), failure, *calls("0 write 3")]
    (tmp_path / "history.txt").write_text("\n".join(lines(steps)))
    assert verify(tmp_path / "history.txt").exit_code == 0


@pytest.mark.parametrize(
    ("texts", "initial", "verdict"),
    [
        (["0 read 0", "0 cas [0 1]", "0 read 1"], "0", "valid"),
        (["0 read 0", "0 cas [0 1]", "0 read 1"], None, "unknown"),
        (["0 read 0", "0 cas [0 1]", "0 read 1"], "nil", "invalid"),
        (["0 read 0", "0 cas [0 1]", "0 read 1"], "7", "invalid"),
        (["0 read 0", "0 cas [0 1]", "0 read 1"], '"0"', "unknown"),
        (["0 read 0", "0 cas [0 1]", "0 read 0"], "0", "invalid"),
        (["0 read 0", "0 cas [0 1]", "0 read 0"], None, "invalid"),
        (["0 write 0 -> fail", "0 read 0"], None, "unknown"),
        (["0 write 3 -> fail", "0 read 3"], None, "invalid"),
        (["0 write 1", "0 read 2"], None, "invalid"),
        (["0 write 1", "0 read nil"], None, "invalid"),
        (["0 read 7", "0 write 7"], None, "unknown"),
        (["0 cas [7 1]"], None, "unknown"),
        (["0 read nil", "0 write 1"], "0", "unknown"),
        (["0 read [1 0]", "0 read [2 0]"], "0", "valid"),
        (["0 read :free"], ":free", "valid"),
        (['0 read "free"'], "free", "valid"),
    ],
    ids=str,
)
def test_the_initial_value_is_stated_or_in_doubt(judged, texts, initial, verdict):
    options = [] if initial is None else ["--initial", initial]
    result = judged(calls(*texts), "register", *options)
    assert result.stdout.startswith(f"{verdict}\n")
    if (initial, verdict) == (None, "unknown"):
        assert "--initial" in result.stdout


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (maps(STEPS)[0][:-9], "line 1: truncated: { is never closed"),
        ("{:a 1}", "an event needs :process, :type and :f, not \"{'a': 1}\""),
        (maps([("0", "invoke", "cas", "3")])[0], "the value of cas must be a pair, not '3'"),
        (maps([("0", "invoke", "transfer", "{:from 1}")])[0], "Jepsen records no opening balances"),
        (
            maps([("0", "invoke", "txn", "[[:append 1 2]]")])[0],
            "expected cas, delete, get, put; found txn",
        ),
        ('{:type "', "not EDN: '\"'"),
        ("{:type\n]}", "line 2: ] has no matching opening bracket"),
        ("{:process 0 :type :ok :f :read :value}", "a map has a key without a value"),
        (maps([("0", "okay", "read", "3")])[0], "unknown event type 'okay'"),
        (maps([('"c1"', "invoke", "read", "nil")])[0], "the process of a read must be a number"),
        (maps(STEPS)[1], "the history has no client operation"),
        ("0\t:invoke\t:read\tnil\n0\t:ok\t:read", "line 2: truncated: a read has no value"),
        ("0\t:invoke\t:cas\t[1", "line 1: truncated: [ is never closed"),
        ("\n".join(maps(calls("0 acquire [1 nil]", "1 acquire"))), "acquire must be a pair, not"),
    ],
)
def test_an_unusable_history_gives_a_one_line_error(tmp_path, text, words):
    file = tmp_path / "history.edn"
    file.write_text(text)
    told = verify(file)
    assert (told.exit_code, told.stderr.count("\n")) == (3, 1)
    assert words in told.stderr


def test_a_history_in_json_may_name_it():
    assert not jepsen.wrote(json.dumps({"index": 0, "key": "jepsen.core :invoke :read"}))
