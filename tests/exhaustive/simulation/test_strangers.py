"""A closed cluster gives strangers nothing, whatever happens to its nodes."""

from collections import Counter

import pytest

from kvraft_chaos.simulation.runs import run_seed
from kvraft_chaos.simulation.strangers import COUNTED, ORIGINS, STRANGERS, Origin


def test_runs_have_every_event_and_no_violation():
    runs = [run_seed(seed, workload=STRANGERS) for seed in (1, ORIGINS.index(Origin.OPEN_BACKUP))]
    assert [run.violations for run in runs] == [[], []]
    assert sum((Counter(run.counts) for run in runs), Counter()).keys() >= set(COUNTED)


@pytest.mark.long
def test_random_seeds_detect_a_node_that_serves_before_it_has_caught_up():
    mutant = "node_serves_before_its_first_catch_up"
    runs = (run_seed(seed, workload=STRANGERS, mutant=mutant) for seed in range(1, 41))
    assert any(each.kind == "stranger-served" for run in runs for each in run.violations)
