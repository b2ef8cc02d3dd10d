"""Random runs are valid with all guards, invalid without some, and repeatable."""

import gc
from itertools import product

import pytest

from kvraft_sim.cluster.world import World
from kvraft_sim.mutants import MUTANTS, Mutant
from kvraft_sim.runs import (
    MutantResult,
    first_failing,
    run_seed,
    run_seeds,
    try_mutant,
)
from tests.harness.releases import LAST_RELEASE, SUPPORTED, folder_of
from tests.harness.tiers import long_cases, sampled

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]

UPGRADE_SEEDS = range(1, 6)
"""Seed 1 sends no command that needs the new version during the upgrade, so CI runs others."""
SEEDS_TO_DETECT = range(1, 13)
"""The goal is 500 seeds, but these are found far sooner."""


@pytest.mark.usefixtures("_whole_runs")
@pytest.mark.parametrize("seed", [*sampled([1, 2], 1), *long_cases([3, 4])])
def test_three_nodes_keep_every_promise(played, seed):
    run = played(seed)
    assert run.violations == []
    assert run.operations > 50


@pytest.mark.tier("release")
@pytest.mark.usefixtures("_whole_runs")
@pytest.mark.parametrize("seed", [1, *long_cases([2])])
def test_five_nodes_keep_every_promise(played, seed):
    run = played(seed, size=5)
    assert run.size == 5
    assert run.violations == []


@pytest.mark.usefixtures("_whole_runs")
@pytest.mark.parametrize("seed", sampled(UPGRADE_SEEDS, 2))
@pytest.mark.parametrize("release", sampled(SUPPORTED, "1.0"))
def test_replacing_the_nodes_of_a_release_keeps_every_promise(release, seed):
    """Its nodes run the core that it had."""
    assert run_seed(seed, released=folder_of(release)).violations == []


@pytest.mark.tier("release")
@pytest.mark.usefixtures("_whole_runs")
@pytest.mark.parametrize(("release", "seed"), [*product(["1.0", LAST_RELEASE], [1, 2])])
def test_a_hot_key_keeps_every_promise_during_an_upgrade(release, seed):
    assert run_seed(seed, workload="hot-key", released=folder_of(release)).violations == []


@pytest.mark.usefixtures("_whole_runs")
def test_the_seeds_of_an_upgrade_detect_a_missing_version_gate():
    mutant, released = "command_proposed_before_the_upgrade", folder_of("1.0")
    runs = (run_seed(seed, released=released, mutant=mutant) for seed in UPGRADE_SEEDS[1:])
    assert any(it.kind == "command-too-new" for run in runs for it in run.violations)


@pytest.mark.long
@pytest.mark.usefixtures("_whole_runs")
def test_random_seeds_detect_an_upgrade_that_leaves_a_node_behind():
    mutant = "upgrade_without_the_last_node"
    released = folder_of("1.0")
    early = (run_seed(seed, released=released, mutant=mutant) for seed in range(9, 19))
    assert any(run.violations for run in early)


@pytest.mark.long
@pytest.mark.parametrize(
    "mutant",
    ["normalise_appends", "hold_acks_for_disk", "leader_counts_own_disk"],
)
def test_random_seeds_detect_a_missing_safety_check(mutant):
    _, run = first_failing(SEEDS_TO_DETECT, mutant=mutant)
    assert run is not None


@pytest.mark.tier("release")
def test_the_plan_and_the_trace_differ_from_seed_to_seed(played):
    one, other = played(3), played(4)
    assert one.trace != other.trace
    assert one.plan != other.plan


@pytest.mark.usefixtures("_whole_runs")
@pytest.mark.tier("release")
def test_several_processes_give_the_same_runs_in_the_same_order(played, monkeypatch):
    monkeypatch.setattr("kvraft_sim.runs.CHUNK", 1)
    alone = [(run.seed, run.trace) for run in map(played, range(3, 5))]
    shared = [(run.seed, run.trace) for run in run_seeds(range(3, 5), jobs=2)]
    assert alone == shared


@pytest.mark.tier("release")
def test_an_exception_in_the_simulator_is_a_violation(monkeypatch):
    def broken(_self):
        raise KeyError("C")

    monkeypatch.setattr("kvraft_sim.clients.lifecycle.Clients.judge", broken)
    (violation,) = run_seed(3).violations
    assert violation.kind == "exception"
    assert "KeyError('C')" in violation.detail


def test_a_campaign_keeps_no_log_of_a_valid_run(played):
    run = played(3)
    small = run.without_details()
    assert (small.log, small.plan) == ([], [])
    assert (small.operations, small.trace) == (run.operations, run.trace)


def test_the_log_of_a_failed_run_ends_at_the_violation(played):
    run = played(1, mutant="hold_acks_for_disk")
    end = run.violations[0].time
    lines = run.last_log_lines(40)
    assert lines
    assert all(float(line.split()[0]) <= end for line in lines)
    assert float(run.log[-1].split()[0]) > end


def test_a_verdict_names_what_detected_the_mutant():
    verdict = try_mutant("hold_acks_for_disk", range(1, 3))
    assert verdict.caught
    assert verdict.seeds == 1
    assert verdict.by == (
        "schedule power_loss_keeps_acknowledged_entries: quorum-retention; seed 1: quorum-retention"
    )


def test_a_harmless_change_is_not_caught(monkeypatch):
    schedule = "power_loss_keeps_acknowledged_entries"
    harmless = Mutant("harmless", "Nothing.", schedule=schedule, finding="lost")
    monkeypatch.setitem(MUTANTS, "harmless", harmless)
    verdict = try_mutant("harmless", range(3, 4))
    assert verdict == MutantResult("harmless", "Nothing.", "", "", 0, None, "")
    assert not verdict.caught
    assert verdict.by == "nothing"


def test_a_run_of_the_python_client_frees_its_cluster():
    def worlds():
        return sum(type(each) is World for each in gc.get_objects())

    before = worlds()
    run_seed(1, workload="recipe")

    assert worlds() <= before
