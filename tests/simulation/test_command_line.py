"""The command line: what it prints for people and for programs, and its exit status."""

import json

import pytest

from kvraft_sim import __main__ as command
from kvraft_sim.__main__ import main, seeds_of
from kvraft_sim.cluster.nemesis import PlannedFault
from kvraft_sim.mutants import MUTANTS, Mutant
from kvraft_sim.report import figures
from kvraft_sim.runs import run_seed

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("short_runs")]

FIGURES = (
    "seeds", "violations", "simulated_seconds", "wall_seconds", "client_operations", "elections",
    "crashes", "client_crashes", "snapshots", "wiped_disks", "bit_flips", "expired_leases",
    "compared_hashes", "undecided_keys", "messages", "simulated_seconds_per_wall_second",
    "client_operations_per_simulated_second", "client_operations_per_wall_second", "trace",
)  # fmt: skip


@pytest.fixture(autouse=True)
def _played_once(played, monkeypatch):
    """What is told of a run is tested here, not the run."""
    for module in "runs", "failure_file":
        monkeypatch.setattr(f"kvraft_sim.{module}.run_seed", played)


def test_json_output_has_all_figures(capsys):
    assert main(["--seeds", "3-4", "--json"]) == 0
    told = capsys.readouterr()
    report = json.loads(told.out)
    assert told.err == ""
    assert set(FIGURES) <= set(report)
    assert report["seeds"] == 2
    assert report["violations"] == 0
    assert report["simulated_seconds"] > 20
    assert report["client_operations"] > 100
    seconds = report["simulated_seconds"]
    rate = report["client_operations"] / seconds
    assert report["client_operations_per_simulated_second"] == pytest.approx(rate, abs=0.1)


def test_text_output_has_a_line_per_figure(capsys):
    assert main(["--seeds", "3"]) == 0
    told = capsys.readouterr()
    assert told.err == ""  # no bar where nobody looks
    for name in FIGURES:
        assert name.replace("_", " ") in told.out


def test_every_counter_counts():
    """One of each fault that is counted; only the checkers of workloads can be undecided."""
    plan = [
        PlannedFault(2.0, "bit_flip", ("A",), 1.0),
        PlannedFault(3.0, "client_crash", ("c1", "A"), 1.0),
        PlannedFault(10.0, "wipe_and_rejoin", ("B",), 1.0),
    ]
    run = run_seed(7, plan=plan)
    report = figures([run, run], wall_seconds=2.0)
    assert {name for name in FIGURES if not report[name]} == {"violations", "undecided_keys"}
    assert report["crashes"] == 2 * run.crashes == 4
    assert report["client_crashes"] == report["bit_flips"] == report["wiped_disks"] == 2


def test_several_processes_share_the_seeds(played, capsys, monkeypatch):
    asked = []

    def run_seeds(seeds, *, jobs, **_others):
        asked.append(jobs)
        yield from map(played, seeds)

    monkeypatch.setattr(command, "run_seeds", run_seeds)
    assert main(["--seeds", "3-4", "--jobs", "2", "--json"]) == 0
    report = json.loads(capsys.readouterr().out)
    assert (asked, report["jobs"], report["seeds"]) == ([2], 2, 2)


def test_five_nodes(capsys):
    assert main(["--seeds", "1", "--nodes", "5", "--trace"]) == 0
    assert "E follows" in capsys.readouterr().out


def test_a_failed_run_exits_with_1_and_shows_the_log(capsys):
    assert main(["--seeds", "1-3", "--mutant", "hold_acks_for_disk"]) == 1
    out = capsys.readouterr().out
    assert "first failing seed: 1" in out
    assert "quorum-retention" in out


def test_a_mutant_that_no_seed_detects_is_detected_by_its_schedule(capsys):
    assert main(["--seeds", "3", "--mutant", "rejoined_voter_not_announced"]) == 1
    assert "the_leader_changes_between_request_and_commit" in capsys.readouterr().out


def test_a_failure_is_kept_and_can_be_repeated(tmp_path, capsys):
    asked = ["--seeds", "1-3", "--mutant", "hold_acks_for_disk", "--json", "--keep", str(tmp_path)]
    assert main(asked) == 1
    report = json.loads(capsys.readouterr().out)
    assert (report["mutant"], report["first_seed"]) == ("hold_acks_for_disk", 1)
    assert (report["seeds"], report["violations"]) == (1, 1)  # it stops there
    assert main(["--replay", *report["files"]]) == 1
    out = capsys.readouterr().out
    assert "the same trace: yes" in out
    assert "quorum-retention" in out


def test_the_mutants_are_listed(capsys):
    assert main(["--list-mutants"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert [line.split()[0] for line in lines] == list(MUTANTS)
    assert main(["--list-mutants", "--json"]) == 0
    listed = json.loads(capsys.readouterr().out)["mutants"]
    assert [each["name"] for each in listed] == list(MUTANTS)


FEW = ("hold_acks_for_disk", "torn_record_accepted", "state_hash_blind_to_leases")


@pytest.fixture
def few_mutants():
    everyone = dict(MUTANTS)
    for name in everyone.keys() - set(FEW):
        del MUTANTS[name]
    yield
    MUTANTS.clear()
    MUTANTS.update(everyone)  # in the order that the docs have


@pytest.mark.usefixtures("few_mutants")
def test_all_mutants_are_tried(capsys):
    assert main(["--mutants", "--seeds", "1-2"]) == 0
    out = capsys.readouterr().out
    assert "3 of 3 caught" in out
    rows = [[cell.strip() for cell in line.split("│")[1:-1]] for line in out.splitlines()]
    caught = {row[0]: row[1:3] for row in rows if row and row[0] in FEW}
    assert caught["hold_acks_for_disk"] == ["yes", "1"]
    assert set(caught) == set(FEW)
    assert main(["--mutants", "--seeds", "1", "--json"]) == 0
    told = {each["name"]: each for each in json.loads(capsys.readouterr().out)["mutants"]}
    assert list(told) == [name for name in MUTANTS if name in FEW]
    assert all(each["caught"] is True for each in told.values())
    assert told["hold_acks_for_disk"]["seeds"] == 1


@pytest.mark.usefixtures("few_mutants")
def test_an_undetected_mutant_is_reported(capsys):
    for name in FEW[1:]:
        del MUTANTS[name]
    MUTANTS["harmless"] = Mutant("harmless", "Nothing.")
    assert main(["--mutants", "--seeds", "3"]) == 1
    assert "1 of 2 caught" in capsys.readouterr().out


@pytest.mark.parametrize("text", ["x", "5-1", "1-x", ""])
def test_bad_seeds_are_named(text, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["--seeds", text])
    assert "seeds" in capsys.readouterr().err


@pytest.mark.parametrize("text", ["0", "-1", "x"])
def test_bad_jobs_are_named(text, capsys):
    with pytest.raises(SystemExit, match="2"):
        main([f"--jobs={text}"])
    assert f"invalid number of jobs {text!r}: use 1 or more" in capsys.readouterr().err


def test_seeds_include_both_ends():
    assert list(seeds_of("3-5")) == [3, 4, 5]
    assert list(seeds_of("7")) == [7]
    assert len(command.SEEDS) == 20
