"""The `coordination` scenario passes with the real client, and convicts faulty clients."""

import pytest

from kvraft_client import AsyncOnce
from kvraft_client._async.modifying import Modification
from kvraft_client._policy.locks import Acquisition
from kvraft_client._process.reentry import BlockGuard
from kvraft_sim.cluster.nemesis import PlannedFault
from kvraft_sim.runs import run_seed
from kvraft_sim.scenarios.coordination import balances, workload
from kvraft_sim.scenarios.coordination.workload import COORDINATION, COUNTED

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("short_runs")]

PLAN = [
    PlannedFault(1.0, "kill", ("A",), 0.6),
    PlannedFault(2.0, "client_crash", ("c1", "A"), 0.5),
    PlannedFault(4.0, "isolate", ("B",), 1.2),
]


async def unchecked(*_):
    return True


BUGS = {
    "modify-stale": (Modification, "_has_held", unchecked),
    "job-abandoned": (AsyncOnce, "_persist", lambda _, request: request()),
    "job-not-due": (BlockGuard, "enter", lambda guard, _: guard._in_use.acquire(blocking=False)),
    "lock-not-held": (Acquisition, "needs_confirm", False),
}
"""A bug of the client for each violation."""


@pytest.mark.tier("slow")
def test_a_run_is_valid_repeatable_and_makes_every_call():
    run, again = (run_seed(3, workload=COORDINATION, plan=PLAN) for _ in range(2))
    assert (run.violations, run.client_crashes) == ([], 1)
    assert {name for name in COUNTED if not run.counts.get(name)} <= {"turns_lapsed"}
    assert (again.trace, again.counts) == (run.trace, run.counts)


def test_some_runs_let_a_turn_lapse():
    """The event is too rare for every short run to have it."""
    runs = (run_seed(seed, workload=COORDINATION, plan=PLAN) for seed in range(4, 24))
    assert any(run.counts.get("turns_lapsed") for run in runs)


@pytest.mark.usefixtures("_whole_runs")
@pytest.mark.parametrize(
    "violations",
    [
        pytest.param(BUGS, id="all"),
        *(pytest.param([it], id=it, marks=pytest.mark.long) for it in BUGS),
    ],
)
def test_a_faulty_client_is_convicted_within_20_seeds(violations, monkeypatch):
    missing = set(violations)
    for violation in violations:
        monkeypatch.setattr(*BUGS[violation])
    for seed in range(1, 21):
        missing -= {each.kind for each in run_seed(seed, workload=COORDINATION).violations}
        if not missing:
            break
    assert missing == set()


@pytest.mark.parametrize(
    ("mutant", "violation"),
    [
        ("entries_from_before_the_grant", "locked-read-before-grant"),
        ("release_despite_a_refused_commit", "wrong-lock-changes"),
        ("commit_after_the_loss_of_its_lock", "locked-write-after-loss"),
    ],
)
def test_a_faulty_locked_change_is_convicted_within_20_seeds(mutant, violation, monkeypatch):
    monkeypatch.setattr(workload, "WEIGHTS", {"locked_changes": 50})
    monkeypatch.setattr(balances, "RUSH_CALLS", 0)
    runs = (run_seed(seed, workload=COORDINATION, plan=[], mutant=mutant) for seed in range(1, 21))
    assert any(violation in {each.kind for each in run.violations} for run in runs)


def test_a_client_that_stays_with_a_silent_node_is_convicted(monkeypatch):
    monkeypatch.setattr(balances, "RUSH_CALLS", 0)
    run = run_seed(1, workload=COORDINATION, plan=[], mutant="client_ignores_other_nodes_evidence")
    assert {"late-event", "late-grant"} <= {each.kind for each in run.violations}


def test_a_client_that_trusts_another_nodes_response_is_convicted_behind_a_proxy():
    mutant, seeds = "client_trusts_another_nodes_response", filter(workload.has_proxy, range(1, 41))
    runs = (run_seed(seed, workload=COORDINATION, plan=[], mutant=mutant) for seed in seeds)
    assert any(each.kind.startswith("late-") for run in runs for each in run.violations)
