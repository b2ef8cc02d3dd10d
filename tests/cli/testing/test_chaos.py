"""chaos: what can be asked for, one clear line about what cannot, and a status for each verdict."""

import contextlib
import json
import os
import sys
import threading
from unittest.mock import patch

import pytest

from kvraft.installation import extra_advice
from kvraft_chaos.history.run_directory import Mark, RunDirectory
from kvraft_chaos.negatives.catalogue import NEGATIVES
from kvraft_chaos.nemesis.plan import FAULTS, Plan, write_plan
from kvraft_chaos.run import fault_proxy, session
from kvraft_chaos.run.progress import Scoreboard
from kvraft_chaos.workloads.catalogue import WORKLOADS
from tests.support.chaos.run_samples import write_run
from tests.support.processes.command_line import kvraft

pytestmark = pytest.mark.tier("slow")

NOBODY = "http://127.0.0.1:1"


def only_line(result):
    """Of what was told; the status says that nothing was judged."""
    assert result.exit_code == 3
    (line,) = result.stderr.splitlines()
    assert line.startswith("kvraft: error: ")
    return line.removeprefix("kvraft: error: ")


def test_commands_for_the_proxy_may_come_from_any_file():
    """One with a byte-order mark, Windows' line ends, or no end of the last line."""
    source, target = os.pipe()
    os.write(target, b"\xef\xbb\xbfhelp\r\nhelp")
    os.close(target)
    said = []
    fault_proxy.execute_lines(None, threading.Event(), said.append, source)
    os.close(source)

    assert [line[:13] for line in said] == ["FAULT [NODE] "] * 3


def test_the_list_describes_workloads_faults_and_controls():
    lines = kvraft("chaos", "run", "--list").stdout.splitlines()

    shown = {line.split()[0] for line in lines if line.startswith("  ")}
    assert shown == {*WORKLOADS, *FAULTS, "partition", *NEGATIVES}
    assert [line for line in lines if not line.startswith("  ")] == [
        "workloads:",
        "faults:",
        "negatives:",
    ]
    assert WORKLOADS["bank"].sentence in "\n".join(lines)


def test_list_for_programs():
    listed = json.loads(kvraft("chaos", "run", "--list", "--json").stdout)

    assert listed == json.loads(kvraft("-o", "json", "chaos", "run", "--list").stdout)
    assert [each["name"] for each in listed["workloads"]] == list(WORKLOADS)
    assert {"name", "sentence", "workload"} == set(listed["negatives"][0])


@pytest.mark.parametrize(
    ("arguments", "what"),
    [
        (("run", "--workload", "poker"), "unknown workload 'poker'"),
        (("run", "--workload", "bank", "--faults", "kill,flood"), 'unknown fault "flood"'),
        (
            ("run", "--workload", "bank", "--duration", "0"),
            "'--duration': expected a positive number",
        ),
        (("run", "--workload", "bank", "--duration", "long"), "Invalid value for '--duration'"),
        (("run", "--negative", "good-luck"), "unknown negative control 'good-luck'"),
        (("run", "--plan", "none.json"), "none.json: cannot be read"),
        (("run", "--nonsense"), "No such option"),
        (("nonsense",), "No such command"),
        (("--nonsense",), "No such option"),
        (("check",), "Missing argument 'DIR'"),
        (("check", "none"), "there is no directory none"),
    ],
)
def test_a_wrong_option_is_one_line_of_error_without_a_verdict(
    arguments, what, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)

    assert what in only_line(kvraft("chaos", *arguments))
    assert list(tmp_path.iterdir()) == []


def test_a_plan_for_five_nodes_is_not_played_on_three(tmp_path):
    path = tmp_path / "plan.json"
    write_plan(Plan("bank", 3, 9_000, ("n1", "n2", "n3", "n4", "n5"), ()), path)

    assert "the plan is for 5 nodes" in only_line(kvraft("chaos", "run", "--plan", path))


def test_an_unreachable_toxiproxy_is_reported_before_anything_is_created(tmp_path, monkeypatch):
    monkeypatch.setenv("TOXIPROXY_URL", NOBODY)
    out = tmp_path / "run"
    told = only_line(kvraft("chaos", "run", "--workload", "bank", "--out", out))

    assert told == f"Toxiproxy at {NOBODY}: GET /version: cannot connect to the server"
    assert not out.exists()


def test_a_directory_that_is_not_empty_is_left_alone(tmp_path, monkeypatch):
    monkeypatch.setenv("TOXIPROXY_URL", "embedded")
    (tmp_path / "mine").write_text("precious")
    told = only_line(kvraft("chaos", "run", "--workload", "bank", "--out", tmp_path))

    assert told == f"{tmp_path} already exists and is not empty: choose another --out"
    assert [each.name for each in tmp_path.iterdir()] == ["mine"]


def test_a_missing_extra_is_named(monkeypatch):
    for name in [each for each in sys.modules if each.startswith("kvraft_chaos")]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setitem(sys.modules, "toxiproxy", None)
    monkeypatch.setitem(sys.modules, "toxiproxy.api", None)

    told = only_line(kvraft("chaos", "run", "--list"))
    assert told == f"this command needs toxiproxy.api; {extra_advice('chaos')}"


def test_other_commands_keep_their_exit_statuses():
    assert kvraft("get", "--nonsense").exit_code == 1


@pytest.mark.parametrize(
    ("given", "verdict", "status"),
    [
        ({}, "valid", 0),
        ({"stale": True}, "invalid", 1),
        ({"phases": ("setup",)}, "unknown", 2),
    ],
)
def test_check_judges_a_directory(given, verdict, status, tmp_path):
    directory = write_run(tmp_path / "run", **given)
    result = kvraft("chaos", "check", directory.path)

    assert result.exit_code == status
    assert result.stdout.startswith(f"{verdict:<7}  register, seed 7, ")
    assert ": 5 operations, 0 unknown" in result.stdout
    assert json.loads(directory.verdict.read_text())["verdict"] == verdict
    assert directory.timeline.exists()


def test_check_for_programs(tmp_path):
    directory = write_run(tmp_path / "run")
    result = kvraft("chaos", "check", directory.path, "--json")

    told = json.loads(result.stdout)
    assert told == {"directory": str(directory.path), **json.loads(directory.verdict.read_text())}
    assert result.stderr.startswith("valid")


@pytest.mark.parametrize(
    ("name", "damage", "what"),
    [
        ("history.jsonl", lambda text: text[:-9], "history.jsonl:10: truncated"),
        ("history.jsonl", lambda text: text.replace('"ok"', '"oh"', 1), "unknown event type 'oh'"),
        ("faults.jsonl", lambda text: text.replace('"phase"', '"haze"', 1), "unknown record type"),
        ("plan.json", lambda _text: "{", "plan.json: not JSON"),
    ],
)
def test_a_damaged_run_is_one_line_of_error_without_a_verdict(name, damage, what, tmp_path):
    directory = write_run(tmp_path / "run")
    path = directory.path / name
    path.write_text(damage(path.read_text()))

    assert what in only_line(kvraft("chaos", "check", directory.path))


@pytest.fixture
def played(monkeypatch):
    """`chaos run` without a cluster: the sample is what it comes to."""
    asked = []

    def instead(plan, path, stop, view, **_given):
        del stop
        asked.append((plan, path))
        with contextlib.ExitStack() as stack:
            told = stack.enter_context(view(Scoreboard(session.Recorder())))
            told(Mark(0, "strike", "kill", 0, "n1", ("n1",)))
        path.parent.mkdir(exist_ok=True)
        return write_run(path)

    monkeypatch.setattr(session, "run", instead)
    return asked


def test_a_run_is_shown_checked_and_summarised(played, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    faults = ("--faults", "kill,delay", "--duration", 9, "--seed", 7)
    result = kvraft("chaos", "run", "--workload", "register", *faults)

    assert result.exit_code == 0, result.stderr
    ((plan, path),) = played
    assert (plan.workload, plan.seed, plan.duration_ms) == ("register", 7, 9_000)
    assert path.parent.name == "runs"
    assert path.name.endswith("-register-7")
    assert "inject kill: n1" in result.stdout
    assert f"repeat  kvraft chaos run --plan {path / 'plan.json'}" in result.stdout


def test_a_run_for_programs_is_one_line(played, tmp_path):
    out = tmp_path / "run"
    result = kvraft("chaos", "run", "--workload", "register", "--out", out, "--json")

    assert played
    told = json.loads(result.stdout)
    assert (told["verdict"], told["directory"]) == ("valid", str(out))
    assert "inject kill: n1" in result.stderr


def test_a_failed_run_has_no_verdict(played, tmp_path, monkeypatch):
    del played

    def breaks(*_given, **_named):
        raise RuntimeError("a mistake of ours")

    monkeypatch.setattr(session, "run", breaks)
    result = kvraft("chaos", "run", "--workload", "bank", "--out", tmp_path / "run")

    assert result.exit_code == 3  # an exception's own status would be that of an invalid run
    assert "RuntimeError: a mistake of ours" in result.stderr


def test_latest_points_at_the_last_run(tmp_path):
    for name in ("first", "second"):
        made = session.make_directory(tmp_path / name)
        assert made == RunDirectory(tmp_path / name)
        assert (tmp_path / "latest").resolve() == tmp_path / name


def test_a_run_directory_that_cannot_be_created_names_the_flag(tmp_path, monkeypatch):
    monkeypatch.setenv("TOXIPROXY_URL", "embedded")
    monkeypatch.chdir(tmp_path)
    (tmp_path / "runs").touch()  # unlike a read-only directory, this also stops root

    line = only_line(kvraft("chaos", "run"))

    assert str(tmp_path / "runs") in line
    assert "--out" in line


def test_a_run_needs_no_link_beside_its_directory(tmp_path):
    with patch("pathlib.Path.replace", side_effect=PermissionError):
        session.make_directory(tmp_path / "run")

    assert [each.name for each in tmp_path.iterdir()] == ["run"]
