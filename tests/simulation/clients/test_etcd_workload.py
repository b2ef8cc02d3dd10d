"""What clients get from the real handlers of etcd's API agrees with the model, under faults."""

import json
import os
import subprocess
import sys

import pytest

from kvraft_sim.clients.etcd.workload import ETCD, NATIVE_EVERY
from kvraft_sim.cluster.rolling_upgrade import OLD_VERSIONS
from kvraft_sim.runs import UPGRADE_EVERY, run_seed

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("short_runs")]


@pytest.mark.usefixtures("_whole_runs")
def test_every_service_is_used_under_faults(played):
    run = played(NATIVE_EVERY, workload=ETCD)
    assert run.violations == []
    assert run.crashes > 0
    for name in ("results", "reads", "watch_events", "watch_progress", "keepalives"):
        assert run.counts[f"etcd_{name}"] > 10, name
    assert run.counts["etcd_locks_granted"] > 2


@pytest.mark.usefixtures("_whole_runs")
def test_a_seed_repeats_exactly_in_another_process(played):
    program = (
        "import json; from kvraft_sim import runs;"
        f"run = runs.run_seed({NATIVE_EVERY}, workload={ETCD!r});"
        "print(json.dumps([run.trace, run.counts]))"
    )
    other = "4242" if os.environ.get("PYTHONHASHSEED") == "0" else "0"
    environment = {**os.environ, "PYTHONHASHSEED": other}
    printed = subprocess.check_output([sys.executable, "-c", program], env=environment)
    run = played(NATIVE_EVERY, workload=ETCD)
    assert json.loads(printed) == [run.trace, run.counts]


@pytest.mark.usefixtures("_whole_runs")
def test_a_session_that_a_node_opens_during_the_final_checks_is_no_duplicate():
    assert run_seed(991, workload=ETCD).violations == []


@pytest.mark.usefixtures("_whole_runs")
def test_writes_continue_during_an_upgrade_from_the_previous_version():
    seed = UPGRADE_EVERY * len(OLD_VERSIONS)
    run = run_seed(seed, workload=ETCD)
    assert run.violations == []
    assert "etcd_refused_before_upgrade" not in run.counts
    assert run.counts["etcd_results"] > 0


@pytest.mark.long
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
