"""Campaigns of many runs: choice of settings, kept results, and the final table."""

import json
import sys
import threading
from dataclasses import asdict, replace
from io import StringIO
from pathlib import Path

import pytest
from rich.console import Console

from kvraft_chaos import campaign
from kvraft_chaos.campaign import (
    HistorySettings,
    NoVerdictError,
    Result,
    StoppedError,
    draw,
    markdown,
    rows,
    run_history,
)
from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.workloads.catalogue import WORKLOADS

pytestmark = pytest.mark.tier("slow")

ASKED = HistorySettings(5, "bank", ("kill",), 6.0)
FAULTS = ("kill", "pause", "delay", "halves", "resets", "one-way")


def result(seed, workload="bank", verdict="valid", **given):
    made = {"operations": 1_000, "unknown": 1, "leader_ms": 300, "operations_ms": 400, "why": ""}
    return Result(seed, workload, ("kill",), 6.0, verdict, **{**made, **given}, directory=None)


def report(verdict, sentence="x"):
    return {
        "verdict": verdict,
        "operations": 10,
        "unknown": 0,
        "recovery": {"leader_ms": 1, "operations_ms": 2},
        "silent_ms": 3,
        "findings": [
            {"checker": "fine", "verdict": "valid", "sentence": ""},
            {"checker": "checker", "verdict": verdict, "sentence": sentence},
        ],
    }


@pytest.fixture
def says(monkeypatch):
    """Let a history end by printing this, in the place of `kvraft chaos run`."""

    def instead(program):
        code = f"import os, sys, time; os.makedirs(sys.argv[1]); {program}"
        monkeypatch.setattr(
            campaign, "command", lambda _asked, directory: ["this", code, str(directory)]
        )
        real = campaign.subprocess.Popen
        monkeypatch.setattr(
            campaign.subprocess,
            "Popen",
            lambda words, **options: real([sys.executable, "-c", words[4], words[5]], **options),
        )

    return instead


def test_workloads_take_turns_with_other_faults_each_time():
    settings = draw(range(3, 23), list(WORKLOADS), FAULTS, 20.0)

    assert settings == draw(range(3, 23), list(WORKLOADS), FAULTS, 20.0)
    assert [each.seed for each in settings] == list(range(3, 23))
    assert {each.workload for each in settings[: len(WORKLOADS)]} == set(WORKLOADS)
    assert len({each.faults for each in settings}) > 10
    assert all(len(set(each.faults)) == 4 for each in settings)


def test_every_fourth_history_is_a_storm_and_every_workload_has_some():
    settings = draw(range(1, 4 * len(WORKLOADS) + 1), list(WORKLOADS), FAULTS, 20.0)
    storms = [each for each in settings if each.storm]

    assert len(storms) == len(WORKLOADS)
    assert {each.workload for each in storms} == set(WORKLOADS)
    assert [("--storm" in campaign.command(each, Path("x"))) for each in settings] == [
        each.storm for each in settings
    ]


def test_only_one_line_is_kept_of_a_valid_history(says, tmp_path):
    says(f"print({json.dumps(json.dumps(report('valid')))})")
    found = run_history(ASKED, tmp_path, threading.Event())

    assert (found.verdict, found.operations, found.why) == ("valid", 10, "")
    assert list(tmp_path.iterdir()) == []


def test_a_history_that_is_not_valid_is_kept(says, tmp_path):
    says(f"print({json.dumps(json.dumps(report('invalid', 'two holders')))}); sys.exit(1)")
    found = run_history(ASKED, tmp_path, threading.Event())

    assert (found.verdict, found.why) == ("invalid", "checker: two holders")
    assert [each.name for each in tmp_path.iterdir()] == [found.directory] == ["seed-5"]


def test_a_history_without_a_verdict_has_a_reason(says, tmp_path):
    says("sys.exit('kvraft: error: no cluster')")

    with pytest.raises(NoVerdictError, match="seed 5: kvraft: error: no cluster"):
        run_history(ASKED, tmp_path, threading.Event())


def test_stopping_the_campaign_ends_its_current_history(says, tmp_path):
    says("time.sleep(100)")
    stop = threading.Event()
    stop.set()

    with pytest.raises(StoppedError):
        run_history(ASKED, tmp_path, stop)


def test_the_table_has_a_row_for_each_workload_and_one_for_all():
    table = rows(
        [
            result(1, "bank", silent_ms=900),
            result(2, "lock", "unknown", operations=3_000, unknown=300, leader_ms=None),
            result(3, "bank", "invalid", operations_ms=4_900, silent_ms=1_200),
        ],
        ["lock", "bank", "watch"],
    )

    assert [each["workload"] for each in table] == ["lock", "bank", "all"]
    assert table[1] == {
        "workload": "bank",
        "histories": 2,
        "operations": 2_000,
        "unknown_share": 0.001,
        "valid": 1,
        "invalid": 1,
        "unknown": 0,
        "worst_silent_ms": 1_200,
        "worst_leader_ms": 300,
        "worst_operations_ms": 4_900,
    }
    lines = markdown(table).splitlines()
    assert lines[2] == "| lock | 1 | 3,000 | 10.00% | 0 | 0 | 1 | - | - | 0.40 s |"
    assert lines[4] == "| all | 3 | 5,000 | 6.04% | 1 | 1 | 1 | 1.20 s | 0.30 s | 4.90 s |"


@pytest.fixture
def played(monkeypatch):
    """Seeds that were played, each by the verdict of `verdicts`."""
    seeds, verdicts = [], {}

    def instead(settings, _folder, _stop):
        seeds.append(settings.seed)
        if verdicts.get(settings.seed) == "none":
            raise NoVerdictError(f"seed {settings.seed}: no cluster")
        verdict = verdicts.get(settings.seed, "valid")
        return replace(result(settings.seed, settings.workload, verdict), seconds=settings.seconds)

    monkeypatch.setattr(campaign, "run_history", instead)
    return seeds, verdicts


def run(out, histories_count, *more):
    return campaign.main(["--histories", str(histories_count), "--out", str(out), *more])


def test_a_campaign_continues_after_earlier_results(played, tmp_path, capsys):
    seeds, _ = played
    assert run(tmp_path, 3) == 0
    path = tmp_path / "results.jsonl"
    path.write_text(path.read_text() + '{"seed": 4, "wor')  # it was killed in the middle of a line
    assert run(tmp_path, 5, "--jobs", "2") == 0

    assert sorted(seeds) == [1, 2, 3, 4, 5]
    assert json.loads((tmp_path / "campaign.json").read_text())[-1]["histories"] == 5
    assert capsys.readouterr().out.endswith((tmp_path / "campaign.md").read_text())
    assert len(path.read_text().splitlines()) == 5


@pytest.mark.parametrize(
    ("verdict", "status"), [("valid", 0), ("invalid", 1), ("unknown", 2), ("none", 3)]
)
def test_the_exit_status_is_that_of_the_worst_history(played, tmp_path, verdict, status):
    _, verdicts = played
    verdicts[2] = verdict

    assert run(tmp_path, 3) == status


def test_a_terminal_has_a_bar_and_keeps_what_is_not_valid():
    out = StringIO()
    console = Console(file=out, force_terminal=True, width=100, color_system=None)
    with campaign._progress(console, 2) as report:
        report("seed 1 bank: valid", Verdict.VALID)
        report("seed 2 lock: invalid one holder: two at a time", Verdict.INVALID)

    assert "2/2" in out.getvalue()
    erased = "\x1b[2K"  # what stays begins where the bar was
    assert f"{erased}seed 2 lock: invalid one holder: two at a time\n" in out.getvalue()
    assert f"{erased}seed 1" not in out.getvalue()


def test_histories_of_another_duration_are_not_mixed(played, tmp_path, capsys):
    line = json.dumps(asdict(result(1)))
    (tmp_path / "results.jsonl").write_text(line + "\n")

    assert run(tmp_path, 2) == 3
    assert "has histories of 6 s: choose another --out" in capsys.readouterr().err
    assert played[0] == []


@pytest.mark.parametrize("wrong", [("--histories", "0"), ("--seconds", "1"), ("--jobs", "0")])
def test_an_impossible_campaign_is_refused(tmp_path, wrong):
    with pytest.raises(SystemExit) as caught:
        campaign.main(["--out", str(tmp_path), *wrong])
    assert caught.value.code == 3  # not the 2 of a verdict
