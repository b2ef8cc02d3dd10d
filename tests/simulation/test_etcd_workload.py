"""Random requests of etcd's API agree with the model and run at most once, under random faults."""

import pytest
from released import environment_of

from kvraft_chaos.simulation.etcd_clients import ETCD
from kvraft_chaos.simulation.rolling_upgrade import OLD_VERSIONS
from kvraft_chaos.simulation.runs import UPGRADE_EVERY, run_seed


def test_writes_outlast_faults():
    run = run_seed(1, workload=ETCD)
    assert run.violations == []
    assert run.counts["etcd_results"] > 50
    assert run.counts["etcd_range_reads"] > 20


@pytest.mark.usefixtures("_whole_runs")
@pytest.mark.parametrize("release", [None, pytest.param("0.3", marks=pytest.mark.slow)])
@pytest.mark.slow
def test_writes_are_refused_until_a_rolling_upgrade_ends(tmp_path, release):
    if release:
        environment_of(tmp_path, release)
    run = run_seed(UPGRADE_EVERY, workload=ETCD, released=release and tmp_path)
    assert run.violations == []
    assert run.counts["etcd_refused_before_upgrade"] > 0
    assert run.counts["etcd_results"] > 0


@pytest.mark.slow
@pytest.mark.usefixtures("_whole_runs")
def test_writes_continue_during_an_upgrade_from_the_previous_version():
    seed = UPGRADE_EVERY * len(OLD_VERSIONS)
    run = run_seed(seed, workload=ETCD)
    assert run.violations == []
    assert "etcd_refused_before_upgrade" not in run.counts
    assert run.counts["etcd_results"] > 0


@pytest.mark.slow
@pytest.mark.usefixtures("_whole_runs")
@pytest.mark.parametrize(
    ("mutant", "kind"),
    [
        ("write_repeated_with_a_new_request_id", "applied-twice"),
        ("unknown_attempt_reported_as_not_applied", "refused-but-applied"),
    ],
)
def test_random_seeds_detect_a_wrong_retry(mutant, kind):
    runs = (run_seed(seed, workload=ETCD, mutant=mutant) for seed in range(1, 41))
    assert any(each.kind == kind for run in runs for each in run.violations)
