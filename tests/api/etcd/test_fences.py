"""Fences, guards and invariants apply to etcd clients, and a fence is never ignored."""

import base64
import json

import grpc
import pytest

from kvraft.api.etcd.services import EtcdServices
from kvraft.api.execution.gateway import future_of
from kvraft.core.format.commands import Acquire, GuardPrefix, SetInvariant
from kvraft.core.format.results import Refused
from kvraft.etcd import kv_pb2, kv_pb2_grpc, lease_pb2, lease_pb2_grpc
from kvraft.node.in_memory import MemoryNode
from kvraft.v1 import error_pb2
from kvraft.v1 import kv_pb2 as own_pb2
from kvraft.v1 import kv_pb2_grpc as own_pb2_grpc
from tests.support.nodes.grpc_wire import FRONTENDS
from tests.support.nodes.http_node import serving

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]
both_frontends = pytest.mark.parametrize("frontend", FRONTENDS)

KEY = b"jobs/1"
PUT = kv_pb2.PutRequest(key=KEY, value=b"new")
DELETE = kv_pb2.DeleteRangeRequest(key=b"jobs/", range_end=b"jobs0")
RANGE = kv_pb2.RangeRequest(key=KEY, serializable=True)
WRITES = [
    ("Put", PUT),
    ("DeleteRange", DELETE),
    ("Txn", kv_pb2.TxnRequest(success=[{"request_txn": {"success": [{"request_put": PUT}]}}])),
    ("Txn", kv_pb2.TxnRequest(success=[{"request_delete_range": DELETE}])),
]
OTHERS = [
    ("Range", RANGE),
    ("Range", kv_pb2.RangeRequest(key=KEY, revision=1)),
    ("DeleteRange", kv_pb2.DeleteRangeRequest(key=b"z", range_end=b"a")),
    ("Txn", kv_pb2.TxnRequest(success=[{"request_range": RANGE}])),
    ("Txn", kv_pb2.TxnRequest()),
]
DENIED = (grpc.StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")


async def do(node, command):
    answer = await future_of(lambda done: node.submit(command, float("inf"), done))
    assert not isinstance(answer.result, Refused)
    return answer.result


async def lock(node, name: bytes) -> int:
    """Take a lock through kvraft's own API, and return its fencing token."""
    key = str(node.store.index).encode()
    return (await do(node, Acquire(key, (name,), ttl_ms=600_000))).fences[0].token


def call(etcd, method: str, request, *fences: str):
    stub = kv_pb2_grpc.KVStub(etcd.channel)
    return getattr(stub, method)(request, metadata=[("kvraft-fence", each) for each in fences])


async def failure(pending) -> tuple[grpc.StatusCode, str, error_pb2.ErrorInfo]:
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await pending
    error = raised.value
    status = error_pb2.ErrorStatus.FromString(error.trailing_metadata()["grpc-status-details-bin"])
    return error.code(), error.details(), error_pb2.ErrorInfo.FromString(status.details[0].value)


@both_frontends
async def test_a_call_succeeds_only_while_all_its_fences_are_valid(etcd):
    node = etcd.node
    first, second = f"a=b={await lock(node, b'a=b')}", f"c%2Cd={await lock(node, b'c,d')}"
    for method, request in WRITES + OTHERS:
        await call(etcd, method, request, first, second)
    await call(etcd, "Put", PUT, f"{first}, {second}")
    node.take_lock(b"c,d")
    await lock(node, b"c,d")
    revision = node.store.revision
    for method, request in WRITES + OTHERS:
        for fences in ((first, second), (second, first)):
            code, text, info = await failure(call(etcd, method, request, *fences))
            assert (code, info.reason) == (grpc.StatusCode.FAILED_PRECONDITION, "STALE_FENCE")
            assert "of lock 'c,d' is not valid" in text
    assert node.store.revision == revision


@both_frontends
async def test_a_malformed_fence_is_refused(etcd):
    valid = f"a={await lock(etcd.node, b'a')}"
    for fence in ("", "a", "b=", "=1", "b=x", "b=-1", "b=0", "b=1,", "b=" + "9" * 19, valid):
        for method, request in (WRITES[0], OTHERS[0]):
            code, _, _ = await failure(call(etcd, method, request, valid, fence))
            assert code is grpc.StatusCode.INVALID_ARGUMENT, fence
    assert etcd.node.store.keys.entry(KEY) is None


@both_frontends
async def test_every_other_method_refuses_a_fence(etcd):
    metadata = [("kvraft-fence", f"a={await lock(etcd.node, b'a')}")]
    fenced = {f"/etcdserverpb.KV/{name}" for name in ("Range", "Put", "DeleteRange", "Txn")}
    fenced.add("/kvraft.etcd.Migration/ImportKeys")
    given = {"/etcdserverpb.Lease/LeaseRevoke": lease_pb2.LeaseRevokeRequest(ID=1)}
    for path in etcd.services.etcd.methods.keys() - fenced:
        request = given[path].SerializeToString() if path in given else b""
        code, text, _ = await failure(etcd.channel.unary_unary(path)(request, metadata=metadata))
        assert code is grpc.StatusCode.INVALID_ARGUMENT, path
        assert text.startswith("kvraft: kvraft-fence: this method cannot check fences"), path

    own = own_pb2_grpc.KVServiceStub(etcd.channel)
    _, text, _ = await failure(own.Put(own_pb2.PutRequest(key=KEY), metadata=metadata))
    assert "set `fences` in the request" in text


@pytest.mark.parametrize("header", ["Kvraft_Fence", "Grpc_Metadata_Kvraft_Fence"])
async def test_the_json_gateway_checks_fences(header):
    node = MemoryNode()
    token, body = await lock(node, b"a"), json.dumps({"key": base64.b64encode(KEY).decode()})
    async with serving(node=node, etcd=EtcdServices) as served:
        for path, fence, code in [
            ("kv/put", f"a={token}", None),
            ("kv/put", f"a={token + 1}", 9),
            ("kv/deleterange", f"a={token + 1}", 9),
            ("kv/txn", f"a={token + 1}", 9),
            ("kv/put", "a", 3),
            ("lease/grant", f"a={token}", 3),
        ]:
            answer = await served.ask("POST", f"/v3/{path}", body, **{header: fence})
            assert json.loads(answer.body).get("code") == code, (path, answer.body)
    node.environment.stop()
    assert node.store.keys.entry(KEY).version == 1


async def test_a_guarded_prefix_is_open_only_to_the_holder_of_its_lock(etcd):
    await do(etcd.node, GuardPrefix(b"jobs/", b"a"))
    holder, other = f"a={await lock(etcd.node, b'a')}", f"b={await lock(etcd.node, b'b')}"
    for method, request in WRITES:
        for fences in ((), (other,)):
            code, text, info = await failure(call(etcd, method, request, *fences))
            assert (code, text, info.reason) == (*DENIED, "FENCE_REQUIRED")
            assert "'jobs/'" in info.metadata["message"]
        await call(etcd, method, request, holder)


async def test_invariants_reject_writes(etcd):
    await call(etcd, "Put", PUT)
    await do(etcd.node, SetInvariant(b"jobs/", True, immutable=True))
    await do(etcd.node, SetInvariant(b"stock", False, minimum=0))
    await call(etcd, "Put", kv_pb2.PutRequest(key=b"stock", value=b"0"))
    for method, request in [*WRITES, ("Put", kv_pb2.PutRequest(key=b"stock", value=b"-1"))]:
        code, text, info = await failure(call(etcd, method, request))
        assert (code, text, info.reason) == (*DENIED, "INVARIANT")
        assert "invariant of" in info.metadata["message"]
    assert (
        etcd.node.store.keys.entry(KEY).version == etcd.node.store.keys.entry(b"stock").version == 1
    )


async def test_a_revoked_lease_deletes_protected_keys_as_in_the_own_api(etcd):
    node, leases = etcd.node, lease_pb2_grpc.LeaseStub(etcd.channel)
    await do(node, GuardPrefix(b"jobs/", b"a"))
    await do(node, SetInvariant(b"jobs/", True, immutable=True))
    lease = (await leases.LeaseGrant(lease_pb2.LeaseGrantRequest(TTL=600))).ID
    await call(etcd, "Put", kv_pb2.PutRequest(key=KEY, lease=lease), f"a={await lock(node, b'a')}")
    await leases.LeaseRevoke(lease_pb2.LeaseRevokeRequest(ID=lease))
    assert node.store.keys.entry(KEY) is None


async def test_a_lease_is_no_way_to_delete_a_protected_key(etcd):
    leases = lease_pb2_grpc.LeaseStub(etcd.channel)
    await call(etcd, "Put", PUT)
    lease = (await leases.LeaseGrant(lease_pb2.LeaseGrantRequest(TTL=600))).ID
    attach = kv_pb2.PutRequest(key=KEY, lease=lease, ignore_value=True)
    for protection in (SetInvariant(KEY, False, immutable=True), GuardPrefix(KEY, b"a")):
        await do(etcd.node, protection)
        assert (await failure(call(etcd, "Put", attach)))[:2] == DENIED
    await leases.LeaseRevoke(lease_pb2.LeaseRevokeRequest(ID=lease))
    assert etcd.node.store.keys.entry(KEY).value == b"new"
