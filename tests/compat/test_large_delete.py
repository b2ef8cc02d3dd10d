"""`etcdctl del --prefix` of many keys on three nodes. `pytest -s` shows the times.

KVRAFT_TEST_KEYS sets the number of keys.
"""

import json
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from kvraft.etcd import kv_pb2, kv_pb2_grpc, maintenance_pb2, maintenance_pb2_grpc, watch_pb2_grpc
from kvraft.etcd.watch_pb2 import WatchRequest
from tests.compat.programs import LIMIT_S, environment, follower_of
from tests.harness.waiting import until
from tests.support.processes.command_line import kvraft

pytestmark = pytest.mark.long

KEYS = int(os.environ.get("KVRAFT_TEST_KEYS") or 500_000)
BATCH = 128
RANGE = {"key": b"/events/", "range_end": b"/events0"}


def channel_to(node):
    return grpc.insecure_channel(node.endpoint, [("grpc.max_receive_message_length", -1)])


def fill(cluster):
    def write(start):
        request = kv_pb2.TxnRequest()
        for number in range(start, min(start + BATCH, KEYS)):
            request.success.add(request_put={"key": b"/events/%07d" % number, "value": bytes(100)})
        kv.Txn(request, timeout=LIMIT_S)

    with channel_to(cluster.leader()) as channel, ThreadPoolExecutor(4) as pool:
        kv = kv_pb2_grpc.KVStub(channel)
        list(pool.map(write, range(0, KEYS, BATCH)))
    assert [count(node) for node in cluster] == [KEYS] * 3


def count(node):
    with channel_to(node) as channel:
        request = kv_pb2.RangeRequest(**RANGE, count_only=True)
        return kv_pb2_grpc.KVStub(channel).Range(request, timeout=LIMIT_S).count


def status(node):
    with channel_to(node) as channel:
        stub = maintenance_pb2_grpc.MaintenanceStub(channel)
        return stub.Status(maintenance_pb2.StatusRequest(), timeout=LIMIT_S)


def start(etcdctl, node, *words):
    command = [etcdctl, "--endpoints", node.endpoint, "--command-timeout=60s", *words]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment())


def check_all_gone(cluster, term):
    assert [count(node) for node in cluster] == [0] * 3
    hashed = json.loads(kvraft("--endpoints", cluster[0].endpoint, "hash", "-o", "json").stdout)
    assert (len(hashed["hashes"]), hashed["equal"]) == (3, True)
    assert [status(node).raftTerm for node in cluster] == [term] * 3


@pytest.mark.parametrize("kind", ["kvraft", "etcd"])
def test_a_large_delete_is_atomic_and_causes_no_election(start_cluster, etcdctl, kind):
    cluster = start_cluster(kind)
    fill(cluster)
    leader = cluster.leader()
    term, follower, seen = status(leader).raftTerm, follower_of(cluster), set()
    with channel_to(follower) as channel:
        kv = kv_pb2_grpc.KVStub(channel)
        counting = kv_pb2.RangeRequest(**RANGE, count_only=True, serializable=True)
        creation = WatchRequest(create_request=RANGE)
        watch = watch_pb2_grpc.WatchStub(channel).Watch(iter([creation]), timeout=LIMIT_S)
        assert next(watch).created
        begun = time.monotonic()
        deleting = start(etcdctl, leader, "del", "--prefix", "/events/")

        def is_done():
            if kind == "kvraft":  # etcd's count visits every key, which would distort its time
                seen.add(kv.Range(counting, timeout=LIMIT_S).count)
            return deleting.poll() is not None

        until(is_done, LIMIT_S)
        deleted_s = time.monotonic() - begun
        events = len(next(watch).events)
        watched_s = time.monotonic() - begun
        watch.cancel()
    answer = deleting.communicate()[0].strip() or "an error"
    print(f"\n{kind}: {answer} after {deleted_s:.2f} s, {events} events after {watched_s:.2f} s")

    assert events == KEYS
    if kind == "kvraft":  # etcd may report a timeout after 7 s, and still delete the keys
        assert (answer, seen - {0}) == (str(KEYS), {KEYS})
        check_all_gone(cluster, term)


def test_a_large_delete_outlives_its_leader(start_cluster, etcdctl):
    cluster = start_cluster("kvraft")
    fill(cluster)
    leader = cluster.leader()
    follower, before = follower_of(cluster), status(leader)
    deleting = start(etcdctl, follower, "del", "--prefix", "/events/")

    def is_applying():
        now = status(leader)
        assert now.header.revision == before.header.revision, "the delete was too fast"
        return now.raftIndex > now.raftAppliedIndex and status(leader) == now

    until(is_applying, LIMIT_S)
    leader.kill()
    assert int(deleting.communicate()[0]) == KEYS
    cluster.start()

    check_all_gone(cluster, before.raftTerm + 1)
