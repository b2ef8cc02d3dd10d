"""The test cluster replaces a disk, keeps the logs of a failure, and leaves no process."""

import os
import signal
import subprocess
import sys
import tempfile

import pytest

from kvraft_chaos.machine import start_time
from tests.harness.cluster import Cluster
from tests.harness.commands import captured
from tests.harness.waiting import LIMIT_S, until

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

OWNER = """
import select, sys
from kvraft_chaos.machine import start_time
from tests.harness.cluster import Cluster

with Cluster(size=1, fork=False) as executed, Cluster(size=1) as forked:
    executed.start()
    forked.start()[0].pause()
    print(executed[0].pid, forked[0].pid, flush=True)
    # Python misses a signal that arrives just before a blocking call, until that call returns.
    while not select.select([sys.stdin], [], [], 0.1)[0]:
        pass
"""
FAILING_TEST = """
import pytest
from kvraft_chaos.machine import start_time
from tests.harness.cluster import Cluster

@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, 1, command=["echo", "output of the node"]) as cluster:
        yield cluster

def test_fails(cluster):
    cluster.start()
"""


@pytest.mark.parametrize("metrics", [False, True])
@pytest.mark.tier("release")
def test_a_wiped_leader_rejoins(tmp_path, metrics):
    with Cluster(tmp_path, metrics=metrics) as cluster, cluster.start().client() as kv:
        kv.put("key", "value")
        old = cluster.leader()
        old.kill()
        old.wipe()
        assert cluster.leader() is not old
        cluster.start()
        with old.client() as own:
            assert own.get("key").value == b"value"
    assert not cluster.running


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL], ids=lambda it: it.name)
@pytest.mark.tier("release")
def test_an_interrupted_owner_leaves_no_process_or_data(tmp_path, number):
    command, pipe = [sys.executable, "-c", OWNER], subprocess.PIPE
    env = os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, env=env, process_group=0) as owner:
        nodes = [int(pid) for pid in owner.stdout.readline().split()]
        assert len(nodes) == len(list(tmp_path.iterdir())) == 2
        os.killpg(owner.pid, number)
        assert owner.wait(LIMIT_S) == -number
    until(lambda: not any(map(start_time, nodes)))
    until(lambda: not any(tmp_path.iterdir()))


def test_a_failure_keeps_the_logs_of_a_temporary_cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with pytest.raises(KeyError) as failure, Cluster(size=1) as cluster:
        cluster.start()["n2"]
    (node,), (note,) = cluster, failure.value.__notes__
    assert list(node.folder.iterdir()) == [node.log_file]
    assert str(node.log_file) in note
    assert node.log.splitlines()[-1] in note


def test_a_logged_exception_fails_the_block(tmp_path):
    with pytest.raises(AssertionError, match="Traceback"), Cluster(tmp_path, 1) as cluster:
        cluster[0].log_file.write_text("Traceback (most recent call last):\n")


def test_the_report_of_a_failed_test_shows_the_logs(tmp_path):
    (tmp_path / "test_failing.py").write_text(FAILING_TEST)
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "--basetemp=nodes"]
    command += ["-p", "tests.harness.node_logs"]
    done = captured(command, cwd=tmp_path)
    assert done.returncode == 1
    assert "output of the node --name n1" in done.stdout.partition("Node logs")[2]
