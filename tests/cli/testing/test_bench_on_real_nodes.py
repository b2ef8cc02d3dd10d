"""`kvraft bench` on a real cluster."""

import json
import os
import signal
import subprocess
import sys
import time

import pytest

from kvraft.cli.testing.bench import WARM_S
from kvraft_client import Client
from tests.harness.waiting import until
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

WORKLOADS = ["cas", "put", "read", "update", "lock"]


def bench(endpoints, *arguments):
    return kvraft("--endpoints", endpoints, "bench", *arguments)


def keys(cluster):
    with Client(cluster.endpoints) as client:
        return [entry.key for entry in client.list()]


def revision(cluster):
    with Client(cluster.endpoints) as client:
        return max(node.revision for node in client.status(timeout=30))


def has_overwritten(cluster, before):
    """Return whether a benchmark has finished its preparation, which writes each key once."""
    with Client(cluster.endpoints) as client:
        return any(entry.version > 1 for entry in client.list() if entry.key not in before)


def test_every_workload_is_measured_and_its_keys_are_deleted(module_cluster, tmp_path):
    file = tmp_path / "figures.json"
    given = ["--callers", "1,8", "--json", str(file)]
    with Client(module_cluster.endpoints) as client:
        client.put("kvraft-bench/mine", b"stays")

    for seconds in "0.1", "1", "3":  # where the machine halts, nothing is done in a short time
        done = bench(module_cluster.endpoints, "--seconds", seconds, *given)
        if done.exit_code == 0:
            break

    assert (done.exit_code, done.stderr) == (0, "")
    figures = json.loads(file.read_text())
    rows = figures["rows"]
    assert figures["value_bytes"] == 256
    assert [(row["workload"], row["callers"]) for row in rows] == [
        (name, number) for name in WORKLOADS for number in (1, 8)
    ]
    for row in rows:
        assert row["done"] > 0
        assert row["rate"] == pytest.approx(row["done"] / row["seconds"], rel=0.05)
        assert 0 < row["p50_ms"] <= row["p95_ms"] <= row["p99_ms"]
        assert (row["unknown"], row["failed"]) == (0, 0)
    shown = [line.split() for line in done.stdout.splitlines() if line.strip()]
    assert [tuple(line[:2]) for line in shown[2:]] == [
        (row["workload"], str(row["callers"])) for row in rows
    ]
    assert keys(module_cluster) == [b"kvraft-bench/mine"]


def test_an_update_adds_exactly_once_per_operation(module_cluster):
    given = ["--workload", "update", "--callers", "4", "--seconds", "4", "-o", "json"]
    before = revision(module_cluster)
    done = bench(module_cluster.endpoints, *given)
    added = revision(module_cluster) - before

    (row,) = json.loads(done.stdout)["rows"]
    assert 0 < row["done"] <= added  # those of the time before, and of the preparation, come on top


def test_ctrl_c_prints_the_figures_so_far_and_cleans_up(module_cluster):
    before = keys(module_cluster)
    with subprocess.Popen(
        [sys.executable, "-m", "kvraft", "--endpoints", module_cluster.endpoints, "bench",
         "--workload", "put", "--callers", "2,4", "--seconds", "60"],
        env={**os.environ, "NO_COLOR": "1"},
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
    ) as process:  # fmt: skip
        until(lambda: has_overwritten(module_cluster, before))  # the warm-up has begun
        time.sleep(WARM_S)
        for _ in range(3):  # it goes on, so there is something to show
            seen = revision(module_cluster)
            until(lambda seen=seen: revision(module_cluster) > seen + 10)
        process.send_signal(signal.SIGINT)
        out, error = process.communicate(timeout=60)

    assert (process.returncode, error) == (130, "")
    (row,) = [line.split() for line in out.splitlines() if line.startswith(" put")]
    assert row[:2] == ["put", "2"]
    assert int(row[-3]) > 0
    assert keys(module_cluster) == before
