"""What docs/other-languages.md promises to programs that use only the generated code."""

import json
import time
from uuid import uuid4

import grpc
import pytest

from kvraft.v1 import (
    cluster_pb2,
    cluster_pb2_grpc,
    kv_pb2,
    kv_pb2_grpc,
    lease_pb2,
    lease_pb2_grpc,
    lock_pb2,
    lock_pb2_grpc,
    watch_pb2,
    watch_pb2_grpc,
)
from tests.harness.cluster import Cluster
from tests.harness.paths import ROOT
from tests.harness.relay import Cut, Relay
from tests.harness.waiting import own_time, until
from tests.support.manual.doc_examples import blocks

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

PAGE = (ROOT / "docs/other-languages.md").read_text()
AGAIN = grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED
LIMIT_S = 30.0


@pytest.fixture
def channel(cluster: Cluster):
    with open_channel(f"ipv4:{cluster.endpoints}") as made:
        yield made


def open_channel(target: str) -> grpc.Channel:
    """Open a channel with the page's service config and options."""
    config, options = blocks(PAGE, "json")
    return grpc.insecure_channel(
        target, [("grpc.service_config", config), *json.loads(options).items()]
    )


def identity() -> kv_pb2.Identity:
    return kv_pb2.Identity(idempotency_key=uuid4().bytes)


def answered(method, request):
    """Send the same message until it is answered."""
    deadline = time.monotonic() + LIMIT_S
    while True:
        try:
            return method(request, timeout=LIMIT_S)
        except grpc.RpcError as error:
            if error.code() not in AGAIN or time.monotonic() > deadline:
                raise


@pytest.mark.tier("release")
def test_a_count_is_exact_though_the_leader_is_killed(cluster: Cluster, channel) -> None:
    keys = kv_pb2_grpc.KVServiceStub(channel)
    status = cluster_pb2_grpc.ClusterServiceStub(channel).Status
    for number in range(1, 61):
        if number == 20:
            leader = answered(status, cluster_pb2.StatusRequest()).leader
            cluster.kill([node for node in cluster.nodes if node.name == leader])
        one_more = kv_pb2.UpdateRequest(
            key=b"count", actions=[kv_pb2.Action(add=1)], identity=identity()
        )
        assert answered(keys.Update, one_more).entry.value == b"%d" % number


@pytest.mark.tier("release")
def test_a_waiter_stays_queued_while_its_lease_is_renewed(channel) -> None:
    locks = lock_pb2_grpc.LockServiceStub(channel)
    leases = lease_pb2_grpc.LeaseServiceStub(channel)

    def ask(ttl_ms: int):
        request = lock_pb2.AcquireRequest(key=uuid4().bytes, names=[b"job"], ttl_ms=ttl_ms)
        return request.key, locks.Acquire(request, timeout=LIMIT_S)

    first, stream = ask(20_000)
    assert next(stream).HasField("granted")
    assert answered(locks.Confirm, lock_pb2.ConfirmRequest(key=first)).held
    _, left_alone = ask(5_000)
    kept, renewed = ask(5_000)
    assert next(left_alone).HasField("queued")
    lease_id = next(renewed).queued.lease_id

    def renew() -> int:
        keepalive = lease_pb2.KeepAliveRequest(lease_id=lease_id)
        return next(leases.KeepAlive(iter([keepalive]), timeout=LIMIT_S)).ttl_ms

    end = time.monotonic() + 6.0  # more than its TTL
    while time.monotonic() < end:
        assert renew() == 5_000
        time.sleep(0.5)
    *_, last = left_alone
    assert last.ended == lock_pb2.ACQUISITION_END_LEASE_EXPIRED
    release = lock_pb2.ReleaseRequest(key=first, end_lease=True, identity=identity())
    assert answered(locks.Release, release).released
    *_, last = renewed
    assert last.HasField("granted")
    assert answered(locks.Confirm, lock_pb2.ConfirmRequest(key=kept)).held


def test_a_repeated_grant_returns_the_same_lease_and_does_not_renew_it(channel) -> None:
    leases = lease_pb2_grpc.LeaseServiceStub(channel)
    grant = lease_pb2.GrantRequest(ttl_ms=60_000, identity=identity())
    first = answered(leases.Grant, grant)

    def remaining_ms() -> int:
        """Only a log entry advances cluster time, which also stands still without a leader."""
        answered(kv_pb2_grpc.KVServiceStub(channel).Put, kv_pb2.PutRequest(key=b"k", value=b"v"))
        describe = lease_pb2.DescribeRequest(lease_id=first.lease_id)
        return answered(leases.Describe, describe).remaining_ms

    until(lambda: remaining_ms() <= 58_500)
    again = answered(leases.Grant, grant)
    assert (again.lease_id, again.ttl_ms) == (first.lease_id, 60_000)
    assert remaining_ms() <= 58_600


def test_the_revision_of_a_delete_is_in_its_reply(channel) -> None:
    keys = kv_pb2_grpc.KVServiceStub(channel)
    written = answered(keys.Put, kv_pb2.PutRequest(key=b"k", value=b"v", identity=identity()))
    deleted = answered(keys.Delete, kv_pb2.DeleteRequest(key=b"k", identity=identity()))

    assert (deleted.deleted, deleted.header.revision) == (1, written.entry.mod_revision + 1)
    assert deleted.header.cluster_id == written.header.cluster_id != 0


def test_the_channel_does_not_repeat_a_write(cluster: Cluster) -> None:
    with (
        Relay(cluster[0].endpoint) as relay,
        open_channel(f"dns:///{relay.endpoint}") as channel,
        cluster.client() as kv,
    ):
        keys, seen = kv_pb2_grpc.KVServiceStub(channel), []

        def drop_the_response(data: bytes) -> bytes:
            seen.extend([data] * (b"counted once" in data))
            return data if len(seen) < 2 else b""

        relay.mangle = drop_the_response
        one_more = kv_pb2.UpdateRequest(key=b"counted once", actions=[kv_pb2.Action(add=1)])
        call = keys.Update.future(one_more, timeout=LIMIT_S)
        until(lambda: len(seen) == 2)
        relay.cut(Cut.RESET)
        relay.mangle = bytes
        relay.cut(None)

        assert call.code() is grpc.StatusCode.UNAVAILABLE
        assert kv.get("counted once").value == b"1"


@pytest.mark.tier("release")
def test_the_channel_skips_a_node_without_a_quorum(cluster: Cluster, tmp_path) -> None:
    with Cluster(tmp_path / "other") as other:
        other.start().kill(other.nodes[1:])
        with open_channel(f"ipv4:{other[0].endpoint},{cluster[0].endpoint}") as channel:
            status = cluster_pb2_grpc.ClusterServiceStub(channel).Status

            def has_quorum() -> bool:
                return answered(status, cluster_pb2.StatusRequest()).quorum_reachable

            until(lambda: not other[0].status().quorum_reachable)
            until(lambda: all(has_quorum() for _ in range(200)))


@pytest.mark.tier("release")
def test_the_channel_notices_a_frozen_node_and_its_return(cluster: Cluster) -> None:
    """With gRPC's defaults, the stream would never end, and the backoff would pass 10 s."""
    with Relay(cluster[0].endpoint) as relay, open_channel(f"ipv4:{relay.endpoint}") as channel:
        watch = watch_pb2_grpc.WatchServiceStub(channel).Watch(watch_pb2.WatchRequest(key=b"k"))
        next(watch)
        time.sleep(1)  # gRPC's ping for its bandwidth estimate must not be the one that fails
        relay.cut(Cut.DROP)
        began = own_time()
        until(watch.done)
        assert own_time() - began < 15

        relay.cut(Cut.RESET)
        get = kv_pb2_grpc.KVServiceStub(channel).Get.future(kv_pb2.GetRequest(key=b"k"))
        dialed = len(relay.dialed)
        until(lambda: len(relay.dialed) > dialed + 10)
        relay.cut(None)
        assert get.result(LIMIT_S).header.node == "n1"
