"""Runs with lasting slowness pass, and fail without each of the node's defenses."""

import pytest

from kvraft_chaos.simulation.runs import run_seed, run_seeds
from kvraft_chaos.simulation.scenarios.slowness import SLOW


def test_a_run_finds_no_violation():
    assert run_seed(23, workload=SLOW).violations == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("mutant", "kind"),
    [
        ("election_timer_ignores_the_disk", "no-service-while-slow"),
        ("stalling_leader_stays", "stalling-leader-stays"),
        ("leader_outruns_its_disk", "too-much-unsynced"),
    ],
)
def test_random_runs_detect_a_missing_defense(mutant, kind):
    runs = run_seeds(range(9, 41), mutant=mutant, workload=SLOW)
    assert any(each.kind == kind for run in runs for each in run.violations)
