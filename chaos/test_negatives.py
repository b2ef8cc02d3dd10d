"""Negative controls: each run with a deliberate bug must be found invalid."""

import asyncio
from contextlib import contextmanager, nullcontext
from threading import Event

import grpc
import pytest

from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.history.events import load
from kvraft_chaos.negatives.catalogue import NEGATIVES
from kvraft_chaos.run.session import run
from kvraft_chaos.run.sweeps import Sweep
from kvraft_chaos.run_options import Request
from kvraft_chaos.verdict.judge import judge
from kvraft_chaos.workloads.keys import APPENDS
from tests.harness.cluster import Cluster

CHECKERS = {
    "local-reads": "linearizability",
    "minority-writes": "split-brain",
    "minority-leases": "split-brain",
    "no-fence": "fences",
    "no-identity": "effects",
    "check-then-set": "linearizability",
    "all-nodes": "served",
    "plain-pysyncobj": "linearizability",
}
"""The checker that is there for this mistake; others may find it too."""
IN_RELEASE = pytest.mark.tier("release")
OVER_HTTP = [pytest.param(name, True, marks=IN_RELEASE) for name in ("no-identity", "local-reads")]


@contextmanager
def unseen(_scoreboard):
    """No live view."""
    yield lambda _mark: None


def case(name):
    """A missed time limit is invalid only on a machine that is not starved."""
    return pytest.param(name, False, marks=[pytest.mark.exclusive] * (CHECKERS[name] == "served"))


def test_every_control_is_listed_with_its_checker():
    assert CHECKERS.keys() == NEGATIVES.keys()


@pytest.mark.parametrize(
    ("name", "http"),
    [*(case(name) for name in sorted(NEGATIVES)), *OVER_HTTP],
)
def test_each_negative_control_is_found_invalid(name, http, tmp_path, proxies, progress):
    progress(f"{name}: {NEGATIVES[name].sentence}")
    plan = Request(negative=name, seed=1, http=http).build_plan()
    directory = run(plan, tmp_path / "run", Event(), unseen, proxies=lambda: nullcontext(proxies))
    judgement = judge(directory)
    judged = [each for each in judgement.findings if each.checker == CHECKERS[name]]

    assert judgement.verdict is Verdict.INVALID, judgement.findings
    invalid = [each for each in judged if each.verdict is Verdict.INVALID]
    assert invalid, [f"{each.checker}: {each.sentence}" for each in judgement.findings]
    progress(invalid[0].sentence)
    events = load(directory.history)
    assert invalid[0].contradiction, "nothing to look at"
    assert all(events[index].type != "fail" for index in invalid[0].contradiction)
    if name == "no-identity":  # a client whose lost reply is that of another call shows nothing
        calls = [it for it in events if it.type == "invoke" and it.key not in (None, APPENDS)]
        assert all("append" in (it.value or {}) for it in calls if it.key.startswith(APPENDS))


def test_stale_reads_do_not_prevent_the_setup_of_the_probes(tmp_path):
    async def prepare(node):
        async with grpc.aio.insecure_channel(node.endpoint) as channel:
            sweep = Sweep(node.name, channel)
            for _ in range(20):
                await sweep.prepare()

    with Cluster(tmp_path, command=NEGATIVES["local-reads"].command) as cluster:
        for node in cluster.start():
            asyncio.run(prepare(node))
