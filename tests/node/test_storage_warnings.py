"""Real nodes refuse a data directory in memory, and warn about a limit below the present use."""

import json
import tempfile
from pathlib import Path

import pytest

from kvraft.cli.admin import local_cluster
from kvraft.config.table import PORT_STEP
from kvraft.node.file_system import file_system
from kvraft_chaos.machine import free_base_port
from kvraft_client import Client
from tests.harness.cluster import Cluster
from tests.harness.waiting import until
from tests.support.processes import dev_clusters
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

SHARED_MEMORY = Path("/dev/shm")
PATIENT = ("--timeout", "60")
"""By default, `kvraft status` leaves out a node that does not respond within a second."""


@pytest.fixture
def memory():
    if file_system(SHARED_MEMORY) != "tmpfs":
        pytest.skip("there is no tmpfs")
    with tempfile.TemporaryDirectory(dir=SHARED_MEMORY) as folder:
        yield Path(folder)


def test_only_disposable_data_may_be_in_memory(memory):
    with Cluster(memory, 1) as cluster:
        node, backup = cluster["n1"], str(memory / "backup")
        node.environment = {"KVRAFT_REJOIN": "", "KVRAFT_DISPOSABLE_DATA": "false"}
        for count, options in enumerate(([], ["--restore", backup]), 1):
            node.start(*options)
            assert node.exit_status() == 1
            assert node.log.count("disposable_data = true") == count
            assert not node.data.exists()

        node.start("--disposable-data")
        node.logged("kvraft bootstrap")


def test_a_local_cluster_runs_in_memory(memory):
    cluster = local_cluster.describe(memory, 1, free_base_port(1, PORT_STEP))
    try:
        dev_clusters.start(cluster)
        with Client(cluster.endpoints) as kv:
            assert kv.put("k", "v").version == 1
    finally:
        local_cluster.stop(list(cluster.nodes))


def test_a_limit_below_the_present_use_is_reported_until_the_use_falls(cluster):
    def run(*words):
        result = kvraft(*words, "--endpoints", cluster.endpoints, *PATIENT)
        assert result.exit_code == 0, result.output
        return result

    warning = "the limit leases=2 is below the present use of 3"
    with Client(cluster.endpoints) as kv:
        until(lambda: not any(node.upgrade_waits_for for node in kv.status()))
        leases = [kv.leases.grant(600.0) for _ in range(3)]
        until(lambda: {node.leases for node in kv.status()} == {3})
        assert run("limits", "set", "leases=3").stderr == ""

        changed = run("limits", "set", "leases=2", "-o", "json")
        assert warning in changed.stderr
        assert json.loads(changed.stdout)["limits"][0]["used"] == 3
        until(lambda: warning in run("status").stderr)  # only a leader reports it

        kv.leases.revoke(leases[0].lease_id)
        until(lambda: "below the present use" not in run("status").stderr)
        kv.leases.revoke(leases[1].lease_id)  # the use was still at the limit
        until(lambda: " leader " in (told := run("status")).stdout and "leases" not in told.stderr)
