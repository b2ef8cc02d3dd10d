"""Text of users stays text in what every command prints: no markup, no line ends, no control
characters.
"""

import json
from base64 import b64encode

import pytest
import trustme
from click.testing import CliRunner

from kvraft.cli.app import app
from kvraft_chaos.history.events import HistoryError, Recorder, load

pytestmark = pytest.mark.tier("slow")

BAD = "a\x1b[31m\r\nvalid [/x] :key: \u202eb"


def is_text(printed):
    """Whether each line is one of the command's, without anything that controls a terminal."""
    lines = printed.split("\n")
    return all(line.isprintable() and not line.startswith("valid [/x]") for line in lines)


COMMANDS = [
    ("put", BAD, BAD),
    ("put", BAD, BAD, "--if", "value = 'x'"),
    ("cas", BAD, "v", "--expect-absent"),
    ("get", BAD),
    ("get", f"{BAD}2"),
    ("list",),
    ("list", "--keys-only"),
    ("update", BAD, "value = 'x'", "--if", f"value = '{BAD}'"),
    ("update", BAD, f"{BAD}"),
    ("txn", "--then", f"put k '{BAD}'"),
    ("txn", "--then", f"put k {BAD}"),
    ("txn", "--if", f"value('{BAD}') = 'x'", "--then", "get k"),
    ("delete", f"{BAD}/"),
    ("invariant", "set", BAD, "--min", "1"),
    ("invariant", "list"),
    ("invariant", "remove", f"{BAD}3"),
    ("guard", "set", BAD, "--lock", BAD),
    ("guard", "list"),
    ("lock", BAD, "--wait", "0", "--", BAD),
    ("locks", BAD),
    ("outcome", "--idempotency-key", BAD),
    ("transfer", BAD),
    ("snapshot", "check", f"/nowhere/{BAD}"),
    ("snapshot", "save", f"/nowhere/{BAD}"),
    ("import", f"/nowhere/{BAD}"),
    ("resume", "--data-dir", f"/nowhere/{BAD}"),
    ("cluster", "status", "--dir", f"app {BAD}"),
    ("cluster", "stop", "--dir", f"app {BAD}"),
    ("cluster", "start", "--dir", f"app {BAD}", "--nodes", "4"),
    ("chaos", "check", f"runs/{BAD}"),
    ("chaos", "run", "--plan", f"runs/{BAD}"),
    ("chaos", "run", "--workload", BAD),
    ("verify", f"runs/{BAD}", "--model", "register"),
    ("status", BAD),
    ("get", "k", "--endpoints", BAD),
    ("get", "k", "--ca", BAD),
    (BAD,),
]


@pytest.mark.parametrize("words", COMMANDS, ids=lambda words: " ".join(words[:2])[:20])
def test_no_command_prints_more_than_text(kvraft, node, words, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    node.store.put(BAD.encode(), BAD.encode())
    done = kvraft(*words)
    assert done.exception is None or isinstance(done.exception, SystemExit)
    assert is_text(done.stdout)
    assert is_text(done.stderr)
    assert done.stdout or done.stderr


def test_no_error_repeats_a_private_key(kvraft, tmp_path, monkeypatch):
    """A user can pass a key to the wrong option, or name its file instead of another file."""
    pem = trustme.CA().issue_cert("n1").private_key_pem.bytes().decode()
    line = pem.splitlines()[1]
    (tmp_path / "f").write_text(pem)
    for text in (pem, line, b64encode(pem.encode()).decode()):
        for option in ("--endpoints", "--ca", "--cert", "--key", "--timeout", "-o", "--revision"):
            told = kvraft("get", "k", option, text).stderr
            assert told
            assert not [piece for piece in (line[:24], text[70:94]) if piece and piece in told]
    assert line[:24] not in kvraft("import", str(tmp_path / "f")).stderr


def test_an_import_names_keys_as_text(kvraft, node, tmp_path):
    node.store.put(BAD.encode(), b"mine")
    for entries in ([{"key": BAD, "flags": 0}], [{"key": BAD, "flags": 0, "value": BAD}], [BAD]):
        (tmp_path / "f").write_text(json.dumps(entries))
        done = kvraft("import", str(tmp_path / "f"))
        assert (done.exit_code in (1, 2), is_text(done.stdout), is_text(done.stderr)) == (True,) * 3


@pytest.mark.parametrize("answer", [{"value": BAD}, {"value": "free"}, {BAD: 1}, BAD])
def test_a_verdict_names_keys_as_text(answer, tmp_path):
    """Otherwise a key could make a line that says `valid`."""
    file = tmp_path / "history.jsonl"
    with Recorder(file) as recorder:
        for kind, f, value in (
            ("invoke", "put", {"value": BAD}), ("ok", "put", {}),
            ("invoke", "put", {"value": "x"}), ("ok", "put", {}),
            ("invoke", "get", None), ("ok", "get", answer), ("invoke", BAD, None),
        ):  # fmt: skip
            recorder.record(0, kind, f, key=BAD, value=value)
    done = CliRunner().invoke(app, ["verify", str(file), "--model", "register"])
    assert done.exit_code in (1, 2, 3)
    assert is_text(done.stdout)
    assert is_text(done.stderr)


def test_an_error_of_a_history_is_one_line(tmp_path):
    file = tmp_path / "history.jsonl"
    with Recorder(file) as recorder:
        recorder.record(0, "ok", "get", key=BAD)
    with pytest.raises(HistoryError) as refused:
        load(file)
    assert str(refused.value).isprintable()
