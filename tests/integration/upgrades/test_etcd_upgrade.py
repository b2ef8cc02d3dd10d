"""The etcd API of an upgraded node, while its cluster still has nodes of release 0.3.0."""

import grpc
import pytest

from kvraft.etcd import cluster_pb2, cluster_pb2_grpc, kv_pb2, kv_pb2_grpc
from tests.harness.cluster import Cluster
from tests.harness.waiting import LIMIT_S, until
from tests.support.processes.upgrades import install


@pytest.fixture
def machines(tmp_path):
    with Cluster(tmp_path, release="0.3") as cluster:
        yield cluster.start()


def test_reads_work_at_once_and_writes_after_the_last_upgrade(machines):
    with machines["n1"].client() as kv:
        kv.put("k", "old")
    install(None, machines["n3"])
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

        install(None, machines["n1"])
        install(None, machines["n2"])
        until(lambda: not put())
        assert read() == (b"new", 2)
        until(lambda: names_with_urls() == {"n1", "n2", "n3"})
