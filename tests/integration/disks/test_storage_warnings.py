"""Real nodes warn about a data directory in memory, and about a limit below the present use."""

import json
import tempfile
from pathlib import Path

import pytest

from kvraft.node.file_system import file_system
from kvraft_client import Client
from tests.harness.cluster import Cluster
from tests.harness.waiting import until
from tests.support.processes.command_line import kvraft

SHARED_MEMORY = Path("/dev/shm")
PATIENT = ("--timeout", "60")
"""By default, `kvraft status` leaves out a node that does not respond within a second."""


@pytest.mark.skipif(file_system(SHARED_MEMORY) != "tmpfs", reason="there is no tmpfs")
def test_a_data_directory_on_tmpfs_is_reported_in_the_status_and_the_log():
    with tempfile.TemporaryDirectory(dir=SHARED_MEMORY) as folder:
        with Cluster(Path(folder), 1) as cluster:
            status = kvraft("status", "--endpoints", cluster.start().endpoints, *PATIENT)
        log = cluster["n1"].log

    assert status.exit_code == 0
    assert "is in memory (tmpfs), so a reboot deletes it" in status.stderr
    assert f"WARNING the data directory {folder}" in log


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
