"""Every frontend gives the gateway a request context, and maps the gateway's errors itself."""

import asyncio

import grpc
import pytest
import pytest_asyncio

from kvraft.api.common.context import RequestContext
from kvraft.api.services import Services
from kvraft.frontends.in_process import InProcessCall
from kvraft.replica.streams.topics import Kind, WatchSpec
from kvraft.v1 import kv_pb2, lock_pb2, watch_pb2
from tests.support.nodes.grpc_wire import Wire, failing
from tests.support.nodes.http_node import serving

pytestmark = pytest.mark.asyncio

SHOP, BANK = ((("kvraft-cluster", name),) for name in ("shop", "bank"))
PUT = kv_pb2.PutRequest(key=b"k", value=b"v")
GET = kv_pb2.GetRequest(key=b"k")
ACQUIRE = lock_pb2.AcquireRequest(key=b"a", names=[b"l"], ttl_ms=60_000, will_confirm=True)
OTHER = "n1 is a node of the cluster shop, but the call is meant for the cluster bank"


@pytest.fixture(autouse=True)
def _named(node) -> None:
    node.cluster_name = "shop"


@pytest_asyncio.fixture
async def http(node):
    async with serving(node=node) as running:
        yield running


def spy_on(services: Services) -> dict[str, RequestContext]:
    """Return the last context that each entry point of the gateway got."""
    seen = {}
    for name in ("submit", "read", "watch", "acquire"):

        def spy(context, *given, name=name, real=getattr(services.gateway, name), **more):  # noqa: B008
            seen[name] = context
            return real(context, *given, **more)

        setattr(services.gateway, name, spy)
    return seen


async def in_process(services: Services, metadata):
    path = "/kvraft.v1.KVService/Put"
    call = InProcessCall(services, path, lambda _: None, timeout_s=20, metadata=metadata)
    call.on_request(PUT.SerializeToString())
    call.on_request(None)
    return await call.run()


async def test_grpc_calls_have_a_caller_a_cluster_and_a_deadline(wire: Wire) -> None:
    seen, options = spy_on(wire.server.services), {"metadata": SHOP, "timeout": 20}
    await wire.kv.Put(PUT, **options)
    await wire.kv.Get(GET, **options)
    await wire.lock.Acquire(ACQUIRE, **options).read()
    watch = wire.channel.unary_stream("/kvraft.v1.WatchService/Watch")
    await watch(watch_pb2.WatchRequest(key=b"k").SerializeToString(), **options).read()

    assert seen.keys() == {"submit", "read", "watch", "acquire"}
    for context in seen.values():
        assert "127.0.0.1" in context.caller
        assert context.cluster == "shop"
        assert 0 < context.timeout < 21


async def test_pipelined_calls_have_the_caller_of_the_stream_and_their_own_deadline(wire) -> None:
    seen, stream = spy_on(wire.server.services), wire.kv.Pipeline(metadata=SHOP)
    calls = [
        kv_pb2.PipelineCall(id=1, put=PUT, timeout_ms=11_000),
        kv_pb2.PipelineCall(id=2, get=GET, timeout_ms=12_000),
        kv_pb2.PipelineCall(id=3, acquire=ACQUIRE),
    ]
    await stream.write(kv_pb2.PipelineRequest(calls=calls))
    await stream.read()

    timeouts = {name: context.timeout for name, context in seen.items()}
    assert timeouts == {"submit": 11, "read": 12, "acquire": None}
    assert all("127.0.0.1" in each.caller and each.cluster == "shop" for each in seen.values())


async def test_http_requests_have_a_caller_a_cluster_and_a_deadline(http) -> None:
    seen = spy_on(http.grpc.services)
    await http.ask("PUT", "/v1/kv/k?timeout=20s", "v", Kvraft_Cluster="shop")
    await http.json("KVService/Get", {"key": "aw=="})

    assert (seen["submit"].cluster, seen["submit"].timeout) == ("shop", 20)
    assert (seen["read"].cluster, seen["read"].timeout) == (None, None)
    assert all(context.caller.startswith("127.0.0.1:") for context in seen.values())


async def test_in_process_calls_have_a_cluster_and_a_deadline(node) -> None:
    services = Services(node)
    seen = spy_on(services)

    assert await in_process(services, SHOP) is None
    assert seen["submit"].cluster == "shop"
    assert 0 < seen["submit"].timeout <= 20


@pytest.mark.parametrize("target", ["/v1/kv/k", "/v1/watch", "/readyz"])
async def test_http_refuses_another_cluster(http, target: str) -> None:
    told = await http.ask("GET", target, Kvraft_Cluster="bank")

    assert (told.status, told.json["reason"], told.json["detail"]) == (421, "OTHER_CLUSTER", OTHER)
    assert http.node.barriers == []


async def test_the_in_process_frontend_fails_as_grpc_does(wire: Wire) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await wire.kv.Put(PUT, metadata=BANK)
    end, error = await in_process(wire.server.services, BANK), caught.value

    assert end == (error.code(), OTHER, tuple(error.trailing_metadata()))
    assert wire.node.submitted == []


@pytest.mark.parametrize("names", [SHOP + BANK, BANK + SHOP])
async def test_a_call_that_names_two_clusters_is_refused(wire: Wire, names) -> None:
    assert (await failing(wire.kv.Put(PUT, metadata=names))).info.reason == "OTHER_CLUSTER"


async def test_an_unreadable_request_for_a_backup_is_invalid(wire: Wire) -> None:
    call = wire.channel.unary_stream("/kvraft.v1.ClusterService/Snapshot")(b"\xff")

    assert (await failing(call.read())).info.reason == "INVALID"


async def test_a_watch_that_is_cancelled_after_its_barrier_is_not_left_open(node) -> None:
    gateway, spec = Services(node).gateway, WatchSpec(Kind.KEY, b"k", None, False, False, False)
    context, node.hold = gateway.context("test", None, None), True
    opening = asyncio.create_task(
        gateway.watch(context, spec, None, progress_ms=1_000, notify=lambda: None)
    )
    await node.until_held(1)
    node.release()
    opening.cancel()

    with pytest.raises(asyncio.CancelledError):
        await opening
    assert len(node.watches) == 0
