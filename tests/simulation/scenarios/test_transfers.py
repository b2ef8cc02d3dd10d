"""The `transfers` scenario passes with the real client, and convicts faulty clients and nodes."""

import pytest

from kvraft.api.native import keys
from kvraft_client._records.read_set import ReadSet
from kvraft_client.conditions import exists
from kvraft_sim.cluster.nemesis import PlannedFault
from kvraft_sim.runs import run_seed
from kvraft_sim.scenarios.coordination import transfers
from kvraft_sim.scenarios.coordination.transfers import TRANSFERS

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]

PLAN = [
    PlannedFault(0.5, "kill", ("A",), 0.6),
    PlannedFault(1.0, "client_crash", ("c1", "A"), 0.5),
    PlannedFault(1.8, "isolate", ("B",), 0.6),
]
UNCHANGED = ReadSet._unchanged_key


def trusts_its_turn(self, key):
    return exists(key) | ~exists(key) if self.turn else UNCHANGED(self, key)


@pytest.fixture(autouse=True)
def _short(monkeypatch):
    monkeypatch.setattr(transfers, "HORIZON_S", 3.0)


def test_a_run_is_valid_and_takes_turns():
    run = run_seed(1, workload=TRANSFERS, plan=PLAN)
    assert (run.violations, run.client_crashes) == ([], 1)
    assert min(run.counts["transfers"], run.counts["turns"]) > 10


@pytest.mark.tier("release")
@pytest.mark.parametrize(
    ("bug", "violation"),
    [
        ((ReadSet, "_unchanged_key", trusts_its_turn), "transaction-lost-update"),
        ((keys, "has_succeeded", lambda _: False), "transaction-revision"),
    ],
)
def test_a_bug_is_convicted(bug, violation, monkeypatch):
    monkeypatch.setattr(*bug)
    assert violation in {each.kind for each in run_seed(1, workload=TRANSFERS, plan=[]).violations}
