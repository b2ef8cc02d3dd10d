"""A majority serves although the faults outside it never heal."""

import pytest

from kvraft_sim.runs import run_seed

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("short_runs")]


def test_a_majority_serves_whatever_the_others_do():
    lasting = set()
    for seed in (1, 2):
        run = run_seed(seed, liveness=True)
        assert run.violations == []
        (told,) = [line.split("from now on ")[1] for line in run.log if "from now on " in line]
        lasting.add(told[2:])
    assert len(lasting) >= 2, "always the same fault"


def test_a_store_that_needs_every_node_is_found():
    run = run_seed(2, plan=[], liveness=True, mutant="every_node_needed")

    assert [violation.kind for violation in run.violations] == ["no-service"]
