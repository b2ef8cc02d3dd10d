"""A cluster that is bootstrapped without one member has all features of its release."""

import grpc
import pytest

from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.etcd.kv_pb2 import PutRequest
from kvraft.etcd.kv_pb2_grpc import KVStub
from tests.harness.cluster import Cluster
from tests.harness.waiting import LIMIT_S, until
from tests.support.processes.closable import wait_until_closable
from tests.support.processes.command_line import kvraft
from tests.support.processes.upgrades import in_use

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def backup_of(release, path):
    with Cluster(size=1, release=release) as cluster, cluster.start().client() as kv:
        kv.put("saved", "v")
        kv.snapshot(path)
    return ["--restore", path]


@pytest.mark.parametrize(
    "origin", ["new", "backup", pytest.param("0.4", marks=pytest.mark.tier("release"))]
)
def test_the_cluster_is_complete_and_the_member_joins_later(machines, origin, tmp_path):
    *present, late = machines
    release = None if origin == "backup" else origin
    options = [] if origin == "new" else backup_of(release, str(tmp_path / "backup"))
    endpoints = ",".join(node.endpoint for node in present)
    for node in present:
        node.start(*options)
    until(lambda: not kvraft("--endpoints", endpoints, "bootstrap", "--without", "n3").exit_code)
    wait_until_closable(endpoints)

    with grpc.insecure_channel(present[0].endpoint) as channel:
        KVStub(channel).Put(PutRequest(key=b"etcd", value=b"v"), timeout=LIMIT_S)
    with present[0].client() as kv:
        kv.access.add_user("alice", roles=["admin"])
        token = kv.access.create_token("alice").secret
    with present[0].client(token=token) as kv:
        kv.access.set_mode("on")
    assert in_use(present[1], token=token) == NEWEST_VERSION

    late.release = "0.8"
    late.start()
    late.logged("n3 runs an older kvraft")
    late.stop()
    late.release = None
    late.start()
    with late.client(token=token) as kv:
        assert kv.get("etcd").value == b"v"
        assert origin == "new" or kv.get("saved").value == b"v"
        until(lambda: all(each.disk_id for each in kv.members()))
    hashed = kvraft("--endpoints", machines.endpoints, "hash", KVRAFT_TOKEN=token)
    assert hashed.exit_code == 0, hashed.output
