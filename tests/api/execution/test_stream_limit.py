"""A node's memory limits its streams, and they never block a connection's other calls."""

import asyncio
from dataclasses import replace

import grpc
import pytest

from kvraft.api.common.limits import service_limits
from kvraft.v1 import kv_messages_pb2, watch_pb2, watch_pb2_grpc
from tests.support.nodes.grpc_wire import Wire


@pytest.fixture
def limits():
    return replace(service_limits(0, 100), streams=3, calls=4, reserved_calls=1, node_streams=12)


@pytest.mark.parametrize(("gibibytes", "streams"), [(0, 20_000), (1, 20_000), (8, 104_857)])
def test_the_limit_on_streams_follows_the_memory(gibibytes, streams):
    limits = service_limits(gibibytes << 30, 100)
    assert limits.all_streams() == streams
    assert streams + 4_096 == limits.connection_calls() < limits.unreserved(limits.all_calls())


@pytest.mark.asyncio
async def test_a_connection_with_all_streams_of_the_node_can_still_make_calls(wire: Wire):
    stub, request = watch_pb2_grpc.WatchServiceStub(wire.channel), watch_pb2.WatchRequest(key=b"k")
    watches = []
    async with asyncio.timeout(30):
        for _ in range(12):
            watches.append(stub.Watch(request))
            await watches[-1].read()
        assert await stub.Watch(request).code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        await wire.kv.Put(kv_messages_pb2.PutRequest(key=b"k"))
        assert [len((await each.read()).events) for each in watches] == [1] * 12
