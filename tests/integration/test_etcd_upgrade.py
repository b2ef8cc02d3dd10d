"""The etcd API of an upgraded node, while its cluster still has nodes of release 0.3.0."""

import grpc
import pytest
from machines import LIMIT_S, Machines
from released import environment_of
from waiting import until

from kvraft.etcd import cluster_pb2, cluster_pb2_grpc, kv_pb2, kv_pb2_grpc

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.fixture
def machines(tmp_path):
    found, old = Machines(tmp_path, "n1 n2 n3"), environment_of(tmp_path, "0.3")
    try:
        for machine in found.values():
            machine.environment = old
        found.begin()
        yield found
    finally:
        found.end()


def upgrade(machines, name):
    machines[name].stop()
    machines[name].environment = None
    machines[name].start([*machines.values()])
    machines.serve()


def test_reads_work_at_once_and_writes_after_the_last_upgrade(machines):
    with machines["n1"].client() as kv:
        kv.put("k", "old")
    upgrade(machines, "n3")
    with grpc.insecure_channel(machines["n3"].endpoint) as channel:
        keys, cluster = kv_pb2_grpc.KVStub(channel), cluster_pb2_grpc.ClusterStub(channel)

        def put():
            """Return the error's text while the cluster version is too low."""
            try:
                keys.Put(kv_pb2.PutRequest(key=b"k", value=b"new"), LIMIT_S)
            except grpc.RpcError as error:
                if error.code() is not grpc.StatusCode.FAILED_PRECONDITION:
                    raise
                return error.details()
            return ""

        def read():
            (entry,) = keys.Range(kv_pb2.RangeRequest(key=b"k"), LIMIT_S).kvs
            return entry.value, entry.version

        def names_with_urls():
            members = cluster.MemberList(cluster_pb2.MemberListRequest(), LIMIT_S).members
            assert len(members) == 3
            return {each.name for each in members if each.clientURLs}

        refusal = put()
        assert refusal.startswith("kvraft: the request needs a cluster upgrade"), refusal
        assert (read(), names_with_urls()) == ((b"old", 1), {"n3"})

        upgrade(machines, "n1")
        upgrade(machines, "n2")
        until(lambda: not put(), LIMIT_S)
        assert read() == (b"new", 2)
        until(lambda: names_with_urls() == set(machines), LIMIT_S)
