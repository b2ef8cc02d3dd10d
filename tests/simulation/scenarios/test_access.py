"""Nodes allow and refuse what the rights say, while the rights change and faults strike."""

from collections import Counter

import pytest

from kvraft_sim.clients.access_frontend import COUNTED
from kvraft_sim.runs import run_seed
from kvraft_sim.scenarios.access import ACCESS

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]


@pytest.mark.tier("release")
def test_short_runs_have_faults_and_every_outcome():
    runs = [run_seed(seed, workload=ACCESS) for seed in (1, 2)]
    assert [run.violations for run in runs] == [[], []]
    assert all(run.plan and run.compared_hashes for run in runs)
    assert sum((Counter(run.counts) for run in runs), Counter()).keys() >= set(COUNTED)


def test_a_seed_repeats_its_run():
    assert run_seed(3, workload=ACCESS).trace == run_seed(3, workload=ACCESS).trace


@pytest.mark.long
@pytest.mark.parametrize(
    ("mutant", "kind"),
    [
        ("nested_transaction_is_not_authorized", "wrong-result"),
        ("write_checked_against_older_rights", "wrong-result"),
        ("read_checked_against_older_rights", "forbidden-read"),
        ("revoked_watch_stays_open", "revoked-watch-open"),
        ("new_token_refused_by_a_lagging_node", "wrongly-refused"),
    ],
)
def test_random_seeds_detect_a_wrong_check(mutant, kind):
    runs = (run_seed(seed, workload=ACCESS, mutant=mutant) for seed in range(1, 101))
    assert any(each.kind == kind for run in runs for each in run.violations)
