"""A Go program counts, locks and watches while leaders are killed.

Both stores must stay correct. Only kvraft must also answer every call to a surviving node.
"""

import time
from collections import Counter

import pytest

from kvraft.core.format.versions import NEWEST_VERSION
from tests.compat.leader_kills import Kill, leaders_killed
from tests.compat.programs import LIMIT_S, endpoints_of
from tests.compat.workloads import check_watches, check_writes, running
from tests.harness import tools
from tests.harness.cluster import Cluster
from tests.harness.releases import SUPPORTED
from tests.harness.waiting import until
from tests.support.processes.upgrades import VERSIONS, in_use

LOCKS = ("mutex", "election")
"""The calls that wait for other clients, so that their duration says nothing about the store."""


def observe(cluster: Cluster, disturb) -> tuple[dict, list[Kill]]:
    """Run the program during `disturb`, and return its report and the outages.

    `disturb` gets the function `Workload.burst`.
    """
    with running(tools.etcd_client("failover"), *endpoints_of(cluster)) as program:
        kills = disturb(program.burst)
        return program.finish(), kills


def survives(call: dict, kills: list[Kill]) -> bool:
    """Return whether the node of a call was up for the whole call."""
    outages = (kill for kill in kills if kill.node == call["node"])
    return not any(call["end"] >= it.killed_at and call["start"] <= it.ready_at for it in outages)


def check(cluster: Cluster, report: dict, kills: list[Kill]) -> None:
    calls = [call for call in report["calls"] if survives(call, kills)]
    failed = Counter(call["error"] for call in calls if call["error"])
    longest = max(call["end"] - call["start"] for call in calls if call["kind"] not in LOCKS)
    succeeded = Counter(call["kind"] for call in report["calls"] if not call["error"])
    increments = sum(call["kind"] == "txn" and call["revision"] > 0 for call in report["calls"])
    print(
        f"\n{len(kills)} leaders killed, {increments} increments, {len(calls)} calls to"
        f" surviving nodes, {failed.total()} failed {dict(failed)}, longest call {longest:.2f} s"
    )
    check_writes(report["calls"], check_watches(report))
    assert report["overlaps"] == []
    assert min(increments, *(succeeded[kind] for kind in LOCKS)) > len(cluster)
    if not cluster.is_etcd:
        assert not failed


@pytest.mark.parametrize(
    ("name", "duration_s"),
    [("kvraft", 40), *(pytest.param(it, 120, marks=pytest.mark.long) for it in ("kvraft", "etcd"))],
)
def test_clients_stay_correct_while_leaders_are_killed(name, duration_s, start_cluster):
    cluster = start_cluster(name)

    def disturb(burst):
        with leaders_killed(cluster, every_s=5, kill=lambda node: (burst(), node.kill())) as kills:
            time.sleep(duration_s)
            until(lambda: len(kills) >= 2, 3 * LIMIT_S)
        return kills

    check(cluster, *observe(cluster, disturb))


@pytest.mark.parametrize("old_release", SUPPORTED)
def test_no_call_fails_in_a_mixed_cluster_or_at_the_switch_of_its_version(tmp_path, old_release):
    """Leaders of both releases are killed while followers of the other release forward writes."""

    def disturb(burst):
        kills = []

        def restart(node, release):
            burst()
            killed_at = time.time()
            node.kill()
            node.release = release
            if release is not None:  # it must not win the next election
                cluster.leader()
            cluster.start()
            kills.append(Kill(cluster.nodes.index(node), killed_at, time.time()))

        old = cluster.leader()
        for node in (each for each in cluster if each is not old):
            restart(node, None)
        restart(old, old_release)
        restart(next(it for it in (cluster.leader(), *cluster) if it is not old), None)
        assert in_use(old) == VERSIONS[old_release]
        restart(old, None)
        until(lambda: burst() or in_use(old) == NEWEST_VERSION)
        restart(cluster.leader(), None)
        return kills

    with Cluster(tmp_path, release=old_release, metrics=True, limit_s=LIMIT_S) as cluster:
        check(cluster, *observe(cluster.start(), disturb))
