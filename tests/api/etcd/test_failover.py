"""What etcd clients see while their node has no leader, or loses the answer to a write."""

import asyncio

import grpc
import pytest

from kvraft.api.access.controller import AccessController
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.common.requests import ReadOptions
from kvraft.api.etcd.gateway import EtcdGateway
from kvraft.core.format.commands import LeaseKeepAlive
from kvraft.core.format.results import LeaseResult
from kvraft.etcd import auth_pb2, auth_pb2_grpc, kv_pb2, kv_pb2_grpc, lease_pb2, lease_pb2_grpc
from kvraft.etcd.maintenance_pb2 import SnapshotRequest
from kvraft.etcd.maintenance_pb2_grpc import MaintenanceStub
from kvraft.replica.outcomes import Answer
from tests.harness.waiting import eventually
from tests.support.nodes.grpc_wire import FRONTENDS
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]
PUT, RANGE = kv_pb2.PutRequest(key=b"k", value=b"v"), kv_pb2.RangeRequest(key=b"k")
HAS_LEADER = [("hasleader", "true")]


def set_quorum(etcd, *, is_reachable: bool) -> None:
    etcd.node.consensus.quorum_reachable = lambda: is_reachable
    etcd.node.tick()


async def unavailable(pending) -> str:
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await pending
    assert raised.value.code() is grpc.StatusCode.UNAVAILABLE
    return raised.value.details()


def keep_alive(etcd, **options):
    stub = lease_pb2_grpc.LeaseStub(etcd.channel)
    return stub.LeaseKeepAlive(iter([lease_pb2.LeaseKeepAliveRequest(ID=1)]), **options).read()


async def test_a_write_whose_answer_was_lost_gets_its_whole_response(etcd):
    kv, old = kv_pb2_grpc.KVStub(etcd.channel), bytes(100_000)
    await kv.Put(kv_pb2.PutRequest(key=b"k", value=old))
    etcd.node.lose_answer()
    response = await kv.Put(kv_pb2.PutRequest(key=b"k", value=b"v", prev_kv=True))
    assert (response.header.revision, response.prev_kv.value) == (3, old)
    assert etcd.node.store.keys.entry(b"k").version == 2
    assert etcd.node.counters()["commands"] == 4  # a session, two puts and an outcome query


@pytest.mark.parametrize("metadata", [(), HAS_LEADER])
async def test_calls_wait_for_the_next_leader(etcd, metadata):
    kv, retries = kv_pb2_grpc.KVStub(etcd.channel), etcd.node.retries
    await etcd.channel.channel_ready()
    etcd.node.is_leaderless = lambda: False
    set_quorum(etcd, is_reachable=False)
    calls = asyncio.gather(
        kv.Put(PUT, metadata=metadata, timeout=30),
        kv.Range(RANGE, metadata=metadata, timeout=30),
        keep_alive(etcd, metadata=metadata),
    )
    await eventually(lambda: len(retries.writes.waiting) + len(retries.others.waiting) == 3)
    set_quorum(etcd, is_reachable=True)
    await calls
    assert etcd.node.store.keys.entry(b"k").version == 1


async def test_a_credential_that_the_node_cannot_check_waits_for_the_next_leader(etcd):
    etcd.node.serving.requires_access = True
    set_quorum(etcd, is_reachable=False)
    auth, token = auth_pb2_grpc.AuthStub(etcd.channel), [("token", "unknown")]
    call = auth.RoleList(auth_pb2.AuthRoleListRequest(), metadata=token, timeout=30)
    await eventually(lambda: etcd.node.retries.others.waiting or call.done())
    set_quorum(etcd, is_reachable=True)
    assert await call.code() is grpc.StatusCode.UNAUTHENTICATED


@pytest.mark.parametrize("limits", [ServiceLimits(deadline_ms=100)])
async def test_without_a_leader_each_kind_of_call_fails_in_its_own_words(etcd):
    kv = kv_pb2_grpc.KVStub(etcd.channel)
    etcd.node.is_leaderless = lambda: False
    set_quorum(etcd, is_reachable=False)
    assert await unavailable(kv.Put(PUT)) == "there is no connection available"
    add = auth_pb2_grpc.AuthStub(etcd.channel).RoleAdd(auth_pb2.AuthRoleAddRequest(name="shop"))
    assert await unavailable(add) == "there is no connection available"
    assert await unavailable(kv.Range(RANGE)) == "etcdserver: no leader"
    assert await unavailable(keep_alive(etcd)) == "etcdserver: server stopped"
    assert await unavailable(keep_alive(etcd, metadata=HAS_LEADER)) == "etcdserver: no leader"
    await kv.Range(kv_pb2.RangeRequest(key=b"k", serializable=True))


@pytest.mark.parametrize("limits", [ServiceLimits(deadline_ms=50)])
async def test_a_snapshot_needs_a_quorum(etcd):
    await kv_pb2_grpc.KVStub(etcd.channel).Put(PUT, timeout=30)
    set_quorum(etcd, is_reachable=False)

    call = MaintenanceStub(etcd.channel).Snapshot(SnapshotRequest())

    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await call.read()
    assert raised.value.code() is grpc.StatusCode.FAILED_PRECONDITION
    assert "`kvraft snapshot save --serializable`" in raised.value.details()


async def test_hasleader_fails_at_once_after_a_long_time_without_a_leader(etcd):
    set_quorum(etcd, is_reachable=False)
    etcd.node.environment.advance(3)
    put = kv_pb2_grpc.KVStub(etcd.channel).Put(PUT, metadata=HAS_LEADER)
    assert await unavailable(put) == "etcdserver: no leader"


@pytest.mark.parametrize("frontend", FRONTENDS)
async def test_a_write_that_its_client_has_cancelled_is_dropped(etcd):
    kv, writes = kv_pb2_grpc.KVStub(etcd.channel), etcd.node.retries.writes
    set_quorum(etcd, is_reachable=False)
    put = kv.Put(PUT, timeout=30)
    await eventually(lambda: writes.waiting)
    put.cancel()
    await eventually(lambda: not etcd.services.unary_calls.count)
    set_quorum(etcd, is_reachable=True)
    await kv.Put(PUT)
    assert etcd.node.store.keys.entry(b"k").version == 1


async def test_a_serializable_read_waits_for_the_writes_that_its_node_has_answered():
    node = ScriptedNode().form()
    gateway = EtcdGateway(AccessController(node), ServiceLimits(), node.requests)
    context, options = gateway.context("", None, None), ReadOptions(serializable=True)
    gateway.read(context, options, lambda _: None)
    node.script.append(Answer(LeaseResult(1, 1, 1), node.store.revision + 1, 9))
    gateway.submit(context, LeaseKeepAlive(1), lambda _: None)
    node.reachable = False
    gateway.read(context, options, lambda _: None)
    assert not node.barriers
    node.reachable = True
    gateway.read(context, options, lambda _: None)
    assert len(node.barriers) == 1
