"""`chaos check` and `verify` print the text of edited files as text, and recognize Jepsen's."""

import json
from dataclasses import replace

import pytest
from click.testing import CliRunner

from kvraft.cli.app import app
from kvraft_chaos.checkers.verdict import Finding, Verdict
from kvraft_chaos.history.events import HistoryError, decode_events
from kvraft_chaos.verdict.judge import judge, summary
from tests.support.chaos.run_samples import write_run

CONTROLS = "x\x1b[2J\x9b\u202e\nforged"


@pytest.mark.parametrize("text", ["k", "a", "d", "n1", "get", "value", "end", "register", "ok"])
def test_control_characters_are_escaped(tmp_path, text):
    directory = write_run(tmp_path / CONTROLS, stale=True)
    for path in (directory.history, directory.faults, directory.plan):
        path.write_text(path.read_text().replace(json.dumps(text), json.dumps(CONTROLS)))

    commands = (
        ["chaos", "check", str(directory.path), "--verbose"],
        ["verify", str(directory.history), "--model=register"],
    )

    output = "".join(CliRunner().invoke(app, each, color=True).output for each in commands)

    assert "\\nforged" in output
    assert "\nforged" not in output
    assert "Traceback" not in output
    assert output.replace("\n", "").isprintable()


def test_a_key_outside_the_sentence_is_escaped(tmp_path):
    directory = write_run(tmp_path / "run")
    finding = Finding("fences", Verdict.INVALID, "wrong", key=CONTROLS)

    lines = summary(replace(judge(directory), findings=[finding]), directory, verbose=False)

    assert all(line.plain.isprintable() for line in lines)


@pytest.mark.parametrize(
    ("fields", "has_hint"),
    [
        ({"f": "cas", "value": [1, 2], "index": 0, "time": 5}, True),
        ({"f": "start", "process": "nemesis", "time": 5}, True),
        ({"f": "read", "value": None}, True),
        ({"f": "get", "index": 0}, False),
    ],
)
def test_jepsen_events_as_json_get_a_hint(fields, has_hint):
    with pytest.raises(HistoryError) as caught:
        list(decode_events([json.dumps({"process": 0, "type": "invoke", **fields})]))

    assert ("history.edn" in str(caught.value)) is has_hint
