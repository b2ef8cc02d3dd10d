"""A Go program counts, locks and watches while the leader is killed every 5 seconds.

Both stores must stay correct. Only kvraft must also answer every call to a surviving node.
"""

import json
import subprocess
import time
from collections import Counter

import pytest

from tests.compat.leader_kills import Kill, leaders_killed
from tests.compat.programs import LIMIT_S, endpoints_of, environment
from tests.harness import tools
from tests.harness.cluster import Cluster
from tests.harness.waiting import until

COUNTER = "watched/counter"
LOCKS = ("mutex", "election")
"""The calls that wait for other clients, so that their duration says nothing about the store."""


def observe(command: list, cluster: Cluster, duration_s: float) -> tuple[dict, list[Kill]]:
    """Run the program while leaders are killed, and return its report."""

    def kill_during_a_burst_of_writes(node):
        print(file=program.stdin, flush=True)
        assert program.stdout.readline() == "bursting\n"
        node.kill()

    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, env=environment(), **pipes) as program:
        try:
            assert program.stdout.readline() == "started\n"
            with leaders_killed(cluster, every_s=5, kill=kill_during_a_burst_of_writes) as kills:
                time.sleep(duration_s)
                until(lambda: len(kills) >= 2, 3 * LIMIT_S)
            output, _ = program.communicate(timeout=LIMIT_S)
        finally:
            program.kill()
    assert program.returncode == 0
    return json.loads(output), kills


def check_watches(report: dict) -> list[dict]:
    """Check that every watch got every event once and in order, and return the events."""
    history, *others = report["watches"]
    assert all(events == history for events in others)
    revisions = [event["revision"] for event in history]
    assert revisions == sorted(set(revisions))
    assert len(report["stored"]) == 2
    for stored in report["stored"]:
        events = [event for event in history if event["key"] == stored["key"]]
        assert [event["version"] for event in events] == list(range(1, stored["version"] + 1))
        assert events[-1] == stored
    return history


def check_writes(calls: list[dict], history: list[dict]) -> None:
    """Check that no write was lost or doubled. A call that failed may have been applied once."""
    applied = Counter(event["value"] for event in history)
    assert [value for value, times in applied.items() if times > 1] == []
    revisions = {event["value"]: event["revision"] for event in history}
    answered = [call for call in calls if call["value"] and not call["error"]]
    assert [call for call in answered if revisions.get(call["value"], 0) != call["revision"]] == []
    counts = [int(event["value"].split()[0]) for event in history if event["key"] == COUNTER]
    assert counts == list(range(1, len(counts) + 1))


def survives(call: dict, kills: list[Kill]) -> bool:
    """Return whether the node of a call was up for the whole call."""
    outages = (kill for kill in kills if kill.node == call["node"])
    return not any(call["end"] >= it.killed_at and call["start"] <= it.ready_at for it in outages)


@pytest.mark.parametrize(
    ("name", "duration_s"),
    [("kvraft", 40), *(pytest.param(it, 120, marks=pytest.mark.long) for it in ("kvraft", "etcd"))],
)
def test_clients_stay_correct_while_leaders_are_killed(name, duration_s, start_cluster):
    program, cluster = tools.etcd_client("failover"), start_cluster(name)
    report, kills = observe([program, *endpoints_of(cluster)], cluster, duration_s)

    calls = [call for call in report["calls"] if survives(call, kills)]
    failed = Counter(call["error"] for call in calls if call["error"])
    longest = max(call["end"] - call["start"] for call in calls if call["kind"] not in LOCKS)
    succeeded = Counter(call["kind"] for call in report["calls"] if not call["error"])
    increments = sum(call["kind"] == "txn" and call["revision"] > 0 for call in report["calls"])
    print(
        f"\n{name}: {len(kills)} leaders killed, {increments} increments, {len(calls)} calls to"
        f" surviving nodes, {failed.total()} failed {dict(failed)}, longest call {longest:.2f} s"
    )
    check_writes(report["calls"], check_watches(report))
    assert report["overlaps"] == []
    assert min(increments, *(succeeded[kind] for kind in LOCKS)) > len(cluster)
    if not cluster.is_etcd:
        assert not failed
