"""Three nodes with 2 GiB survive a leader kill, a backup, a restore and an empty follower.

The test needs about 10 GiB of memory and 20 GiB in the temporary directory. KVRAFT_TEST_MIB sets
another size, and `pytest -s` shows the time of each step.
"""

import json
import os
import shutil
import time
from contextlib import contextmanager
from tempfile import TemporaryDirectory

import pytest

from tests.harness.cluster import Cluster
from tests.harness.waiting import until
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

MIB = int(os.environ.get("KVRAFT_TEST_MIB") or 2048)
FILLER = os.urandom(512 << 10)
"""Large values keep the processor time low. tests/compat/test_large_store.py has small ones."""
KEYS = (MIB << 20) // len(FILLER)
LIMIT_S = 900
CALL_S = 120


def item(number):
    return b"key/%08d" % number, b"%08d" % number + FILLER[8:]


def command(cluster, *words):
    done = kvraft("--endpoints", cluster.endpoints, "--timeout", str(LIMIT_S), *words, "-o", "json")
    assert done.exit_code == 0, done.output
    return json.loads(done.stdout)


def require_equal_hashes(cluster):
    found = command(cluster, "hash")
    assert (len(found["hashes"]), found["equal"]) == (3, True), found


@contextmanager
def step(name):
    begun = time.monotonic()
    yield
    print(f"\n{name}: {time.monotonic() - begun:.1f} s", end="", flush=True)  # noqa: T201


@pytest.mark.long
@pytest.mark.timeout(1200 + MIB)
def test_a_full_store_survives_a_leader_kill_a_restore_and_an_empty_follower():
    with Cluster(limit_s=LIMIT_S) as cluster, TemporaryDirectory() as elsewhere:
        backup = f"{elsewhere}/backup.kvraft"
        command(cluster.start(), "limits", "set", f"state_bytes={(MIB + 16) << 20}")
        with cluster.client(CALL_S) as kv:
            with step(f"write {MIB} MiB"):
                for number in range(KEYS):
                    kv.put(*item(number))
            with step("kill the leader and write"):
                cluster.leader().kill()
                kv.put(*item(KEYS))
        with step("restart the killed node"):
            cluster.start()
        with step("compare the hashes"):
            require_equal_hashes(cluster)
        with step("back up"):
            assert command(cluster, "snapshot", "save", backup)["bytes"] > MIB << 20
        cluster.kill()
        *restored, empty = cluster.nodes
        with step("restore two nodes"):
            empty.wipe()
            empty.start()
            for node in restored:
                shutil.rmtree(node.data)
                node.start("--restore", backup)
            cluster.wait_ready(restored)
        with step("fill the empty follower"), cluster.client(CALL_S) as kv:
            kv.put(*item(KEYS + 1))
            cluster.wait_ready()
            until(lambda: empty.status().counters.get("snapshots_installed"))
        with step("compare the hashes"):
            require_equal_hashes(cluster)
        with step("read all keys"), cluster.client(CALL_S) as kv:
            entries = zip(kv.list("key/"), range(KEYS + 2), strict=True)
            assert [number for it, number in entries if (it.key, it.value) != item(number)] == []
