"""A verdict from a run directory alone, and one line for an invalid directory."""

import json
import shutil
from dataclasses import replace

import pytest

from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.history.events import HistoryError
from kvraft_chaos.history.run_directory import RunDirectory, RunError
from kvraft_chaos.verdict.judge import concluded, judge, summary
from tests.support.chaos.run_samples import PLAN, write_run


@pytest.fixture
def directory(tmp_path):
    return write_run(tmp_path / "run")


def by_checker(judgement):
    return {each.checker: each.verdict for each in judgement.findings}


def test_a_valid_run_lists_all_its_findings(directory):
    judgement = judge(directory)

    assert set(by_checker(judgement).values()) == {Verdict.VALID}
    told = json.loads(directory.verdict.read_text())
    assert told == json.loads(json.dumps(judgement.as_json()))
    assert (told["verdict"], told["workload"], told["seed"]) == ("valid", "register", 7)
    assert (told["operations"], told["unknown"], told["unknown_share"]) == (2, 0, 0.0)
    assert told["faults"] == ["kill"]
    assert (told["recovery"], told["silent_ms"]) == ({"leader_ms": 10, "operations_ms": 20}, None)
    assert told["command"] == f"kvraft chaos run --plan {directory.plan}"
    assert told["negative"] is None


def test_a_stale_read_is_invalid(tmp_path):
    judgement = judge(write_run(tmp_path / "run", stale=True))

    assert judgement.verdict is Verdict.INVALID
    assert by_checker(judgement)["linearizability"] is Verdict.INVALID


def test_one_invalid_finding_of_the_run_is_enough(directory):
    log = directory.logs / "n3.log"
    log.write_text(log.read_text() + "x n3 CRITICAL stopping: it is wrong about itself\n")

    assert by_checker(judge(directory))["crashes"] is Verdict.INVALID


def test_an_incomplete_run_is_unknown(tmp_path):
    directory = write_run(tmp_path / "run", phases=("setup",))
    lines = directory.faults.read_text().splitlines(keepends=True)
    directory.faults.write_text("".join(lines[:-1]))

    assert judge(directory).verdict is Verdict.UNKNOWN


def test_a_negative_control_is_in_the_verdict(tmp_path):
    plan = replace(PLAN, negative="local-reads")

    assert judge(write_run(tmp_path / "run", plan)).as_json()["negative"] == "local-reads"


def test_a_run_of_five_nodes_is_repeated_on_five(tmp_path):
    plan = replace(PLAN, nodes=("n1", "n2", "n3", "n4", "n5"))
    directory = write_run(tmp_path / "run", plan)
    words = judge(directory).command.split()

    assert words[3:] == ["--plan", str(directory.plan), "--nodes", "5"]


def test_checking_a_run_writes_its_reports(directory):
    concluded(directory)

    assert directory.timeline.exists()
    assert directory.latency.exists()
    assert directory.rate.exists()


@pytest.mark.parametrize("name", ["plan.json", "history.jsonl", "faults.jsonl"])
def test_a_missing_file_is_named(directory, name):
    (directory.path / name).unlink()

    with pytest.raises(RunError, match=f"is not a run directory: {name} is missing"):
        judge(directory)


def test_a_killed_run_is_checked_from_the_files_it_left(tmp_path):
    directory = write_run(tmp_path / "run", stale=True)
    shutil.rmtree(directory.logs)
    judgement = judge(directory)

    assert by_checker(judgement)["linearizability"] is Verdict.INVALID
    crashes = next(each for each in judgement.findings if each.checker == "crashes")
    assert crashes.verdict is Verdict.UNKNOWN
    assert "no log of n1, n2, n3" in crashes.sentence


def test_a_missing_directory_is_named(tmp_path):
    with pytest.raises(RunError, match="there is no directory"):
        judge(RunDirectory(tmp_path / "none"))
    (tmp_path / "history.jsonl").touch()
    with pytest.raises(RunError, match="is a file: give the directory of the run"):
        judge(RunDirectory(tmp_path / "history.jsonl"))


def test_faults_of_another_plan_are_named(directory):
    plan = json.loads(directory.plan.read_text())
    directory.plan.write_text(json.dumps({**plan, "steps": []}))

    with pytest.raises(RunError, match="has faults that are not in plan"):
        judge(directory)


def test_the_logs_of_a_cluster_of_others_are_not_looked_at(directory):
    shutil.rmtree(directory.logs)
    text = directory.faults.read_text()
    setup = '"name":"setup","stroke":null,"detail":"","nodes":[],"value":'
    assert f"{setup}null" in text
    directory.faults.write_text(text.replace(f"{setup}null", f'{setup}"a:1,b:1,c:1"'))
    judgement = judge(directory)

    assert by_checker(judgement)["crashes"] is Verdict.NOT_LOOKED_AT
    assert judgement.command.endswith("--endpoints a:1,b:1,c:1")
    assert judgement.verdict is judge(directory).verdict


def test_a_truncated_history_is_named(directory):
    directory.history.write_text(directory.history.read_text()[:-20])

    with pytest.raises(HistoryError, match=r"history.jsonl:10: truncated"):
        judge(directory)


def test_an_unknown_event_type_is_named(directory):
    text = directory.history.read_text().replace('"invoke"', '"revoke"', 1)
    directory.history.write_text(text)

    with pytest.raises(HistoryError, match=r"history.jsonl:1: unknown event type 'revoke'"):
        judge(directory)


@pytest.mark.parametrize(
    ("field", "value", "what"),
    [
        ("workload", "poker", "unknown workload 'poker'"),
        ("negative", "good-luck", "unknown negative control 'good-luck'"),
        ("steps", [{"at_ms": 0, "for_ms": 1, "fault": "flood"}], 'unknown fault "flood"'),
        ("nodes", ["n1"], "3 or 5 names are needed"),
    ],
)
def test_a_plan_with_unknown_names_is_refused(directory, field, value, what):
    plan = json.loads(directory.plan.read_text())
    directory.plan.write_text(json.dumps({**plan, field: value}))

    with pytest.raises(RunError, match=what):
        judge(directory)


def test_impossible_answers_are_named(directory):
    text = directory.history.read_text().replace('{"value":"a","mod_revision":2}', "7")
    directory.history.write_text(text)

    with pytest.raises(HistoryError, match="register"):
        judge(directory)


def test_the_summary_names_findings_that_are_not_valid(tmp_path):
    directory = write_run(tmp_path / "run", stale=True)
    lines = [each.plain for each in summary(judge(directory), directory, verbose=False)]

    assert lines[0] == "invalid  register, seed 7, 20 s: 5 operations, 0 unknown, 0 leader changes"
    assert lines[2].startswith("  invalid  linearizability: k: ")
    assert "leaders, states, recovery, crashes, complete, unknown-share" in "\n".join(lines)
    assert lines[-1] == f"  repeat  kvraft chaos run --plan {directory.plan}"
    verbose = [each.plain for each in summary(judge(directory), directory, verbose=True)]
    assert any(line.startswith("  valid    states: 3 nodes have the same") for line in verbose)
