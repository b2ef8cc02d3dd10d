"""Real nodes whose disks stop responding to every call."""

import signal
import sys
from contextlib import closing
from http.client import HTTPConnection

import pytest

from kvraft_client import KvraftError
from tests.harness.cluster import Cluster, Node
from tests.harness.waiting import LIMIT_S, until
from tests.support.processes.hanging_disk import COMMAND, FLAG

pytestmark = [
    pytest.mark.tier("release"),
    pytest.mark.skipif(sys.platform != "linux", reason="needs the paths of descriptors"),
    pytest.mark.usefixtures("forked_nodes"),
]


def probe(node: Node, path: str) -> tuple[int, str]:
    with closing(HTTPConnection(node.metrics, timeout=LIMIT_S)) as connection:
        connection.request("GET", path)
        with connection.getresponse() as response:
            return response.status, response.read().decode()


def check_report(node: Node) -> None:
    until(lambda: "DISK_HUNG" in [each.code for each in node.status().warnings])
    until(lambda: node.metric("kvraft_disk_hung_seconds"))
    assert probe(node, "/livez")[0] == 200
    status, text = probe(node, "/readyz")
    assert status == 503
    assert "disk" in text


def test_a_hung_leader_becomes_a_follower_and_a_hung_majority_acknowledges_nothing(tmp_path):
    with Cluster(tmp_path, command=COMMAND, metrics=True) as cluster:
        first = cluster.start().leader()
        others = [node for node in cluster if node is not first]
        with first.client() as kv:
            lease = kv.leases.grant(600.0).lease_id
            for _ in range(40):  # the node learns that its disk is fast
                kv.put("k", "v")

            (first.folder / FLAG).touch()
            kv.put("k", "stored by the followers")
            check_report(first)
            second = cluster.leader(others)
            kv.leases.keep_alive(lease)

            (second.folder / FLAG).touch()
            with pytest.raises(KvraftError):
                kv.leases.keep_alive(lease, timeout=1.0)
            with pytest.raises(KvraftError):
                kv.put("other", "v", timeout=1.0)
            check_report(second)

            second.send_signal(signal.SIGTERM)
            (first.folder / FLAG).unlink()
            cluster.wait_ready([first])
            kv.leases.keep_alive(lease)
            assert kv.get("k").value == b"stored by the followers"
        first.logged("WARNING", "disk", "hangs")
        assert second.exit_status() == 1
