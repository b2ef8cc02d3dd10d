"""The simulator's workload of back-to-back writes."""

import pytest

from kvraft_sim.cluster.node import POSTPONED
from kvraft_sim.runs import run_seed
from kvraft_sim.scenarios.bursts import BURSTS, WRITES

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]


def test_a_run_commits_back_to_back():
    run = run_seed(1, workload=BURSTS)

    assert run.violations == []
    assert run.counts[WRITES] > 50
    assert run.counts[POSTPONED] > run.counts[WRITES] / 2
