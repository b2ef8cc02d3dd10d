"""A call can say which cluster it is meant for, and no node of another one does it."""

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from kvraft.api.services import SERVICES
from kvraft.v1 import (
    access_pb2,
    backlog_pb2,
    cluster_pb2,
    kv_pb2,
    lease_pb2,
    lock_pb2,
    session_pb2,
    watch_pb2,
)
from tests.support.nodes.grpc_wire import Wire, failing
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

SHOP, BANK = ((("kvraft-cluster", name),) for name in ("shop", "bank"))
FILES = (kv_pb2, lease_pb2, lock_pb2, cluster_pb2, session_pb2, watch_pb2, access_pb2, backlog_pb2)
METHODS = [
    (f"/{service.full_name}/{method.name}", method)
    for file in FILES
    for service in file.DESCRIPTOR.services_by_name.values()
    for method in service.methods
]


def begin(wire: Wire, path: str, method, metadata):
    """Begin a call with an empty request; a stream gets none, as its refusal may come first."""
    kind = "_".join(
        "stream" if streams else "unary"
        for streams in (method.client_streaming, method.server_streaming)
    )
    call = getattr(wire.channel, kind)(path, lambda _: b"", bytes)
    given = () if method.client_streaming else (b"",)
    return call(*given, metadata=metadata, timeout=10)


async def answer(call) -> None:
    if isinstance(call, grpc.aio.UnaryUnaryCall):
        await call
    else:
        async for _ in call:
            pass


async def test_all_services_are_looked_at() -> None:
    assert {path.split("/")[1] for path, _ in METHODS} == set(SERVICES)


@pytest.mark.parametrize(("path", "method"), METHODS, ids=[path for path, _ in METHODS])
async def test_no_method_serves_a_call_for_another_cluster(
    path: str, method, wire: Wire, node: ScriptedNode
) -> None:
    node.cluster_name = "shop"
    failed = await failing(answer(begin(wire, path, method, BANK)))

    assert failed.code is grpc.StatusCode.FAILED_PRECONDITION
    assert (failed.info.reason, failed.metadata["outcome"]) == ("OTHER_CLUSTER", "NOT_APPLIED")
    assert failed.message == (
        "n1 is a node of the cluster shop, but the call is meant for the cluster bank"
    )
    assert (node.submitted, node.barriers) == ([], [])


async def test_a_node_without_a_name_refuses_it_too(wire: Wire) -> None:
    """It may be of another cluster."""
    failed = await failing(wire.kv.Get(kv_pb2.GetRequest(key=b"k"), metadata=SHOP))

    assert failed.info.reason == "OTHER_CLUSTER"
    assert "n1 is a node of a cluster without a name (see --cluster)" in failed.message


async def test_the_right_name_is_served_and_confirmed(wire: Wire, node: ScriptedNode) -> None:
    node.cluster_name = "shop"
    await wire.kv.Get(kv_pb2.GetRequest(key=b"k"), metadata=SHOP)
    stream = wire.kv.Pipeline(metadata=SHOP)

    confirmed = [*await stream.initial_metadata()]
    assert confirmed == [("kvraft-cluster", "shop")], "before any request"
    assert (await wire.cluster.Status(cluster_pb2.StatusRequest())).cluster_name == "shop"


async def test_a_call_without_a_name_is_served(wire: Wire, node: ScriptedNode) -> None:
    node.cluster_name = "shop"
    await wire.kv.Get(kv_pb2.GetRequest(key=b"k"))
    health = health_pb2_grpc.HealthStub(wire.channel)
    await health.Check(health_pb2.HealthCheckRequest(), metadata=BANK)  # load balancers ask it
