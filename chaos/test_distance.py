"""A cluster whose nodes are a round trip of 100 ms apart keeps its leader, and survives faults."""

import contextlib
import threading

import pytest

from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.cluster.topology import NODES
from kvraft_chaos.nemesis.plan import Plan, Step
from kvraft_chaos.report import evidence
from kvraft_chaos.run.session import run
from kvraft_chaos.verdict.judge import concluded

pytestmark = [pytest.mark.long, pytest.mark.timeout(1_200)]

DELAY = {"node": "all", "where": "peers", "latency_ms": 50, "jitter_ms": 2}
"""The delay applies in each direction."""
FAULTS = (
    ("isolate-leader", {}),
    ("kill", {"node": "leader"}),
    ("halves", {"side": ["n1"]}),
    ("one-way", {"node": "leader", "direction": "in"}),
)


@pytest.fixture
def terms_of_valid_run(proxies, progress, tmp_path):
    def count_terms(workload, duration_ms, faults=()):
        steps = (Step(0, duration_ms, "delay", DELAY), *faults)
        directory = run(
            Plan(workload, seed=1, duration_ms=duration_ms, nodes=NODES, steps=steps),
            tmp_path / "run",
            threading.Event(),
            lambda _board: contextlib.nullcontext(lambda _mark: None),
            proxies=lambda: contextlib.nullcontext(proxies),
        )
        judgement, found = concluded(directory), evidence.read(directory).leaderships()
        terms = len({each.term for each in found})
        progress(f"{judgement.operations} operations, {judgement.unknown} unknown, {terms} terms")
        assert judgement.verdict is Verdict.VALID, judgement.findings
        assert judgement.operations >= duration_ms / 100
        return terms

    return count_terms


def test_a_run_with_partitions_and_killed_leaders_is_valid(terms_of_valid_run):
    faults = [Step(5_000 + 7_000 * n, 3_000, *fault) for n, fault in enumerate(FAULTS * 2)]
    assert terms_of_valid_run("mix", 60_000, faults) > 4


def test_ten_minutes_of_load_cause_no_election(terms_of_valid_run):
    assert terms_of_valid_run("register", 600_000) == 1
