"""Runs with lasting slowness pass, and fail without each of the node's defenses."""

import pytest

from kvraft_sim.runs import run_seed, run_seeds
from kvraft_sim.scenarios.slowness import SLOW, SlowCampaign

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("short_runs")]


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


@pytest.mark.long
@pytest.mark.parametrize(("circles", "kinds"), [(False, []), (True, ["leadership-circles"])])
def test_a_slow_leader_may_hand_over_late_but_its_successor_must_stay(monkeypatch, circles, kinds):
    count, counts = SlowCampaign._count_elections, []

    def observed(campaign):
        world = campaign._world
        if counts and circles:
            world.transfer(world.leader(), "B")
        counts.append(count(campaign))
        return counts[-1]

    monkeypatch.setattr(SlowCampaign, "_count_elections", observed)
    assert [each.kind for each in run_seed(151043987, workload=SLOW).violations] == kinds
    assert counts == [1, circles]
