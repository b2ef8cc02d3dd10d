"""Heartbeats over the wire. tests/simulation/clients/test_heartbeats.py has their schedule."""

import grpc
import pytest

from kvraft.v1 import kv_pb2, watch_pb2

pytestmark = pytest.mark.asyncio
ASKING = (("kvraft-heartbeats", "a client"),)
PING = kv_pb2.PipelineRequest(ping=True)


async def test_a_pipeline_begins_with_a_heartbeat_and_answers_a_ping(wire):
    stream = wire.kv.Pipeline(metadata=ASKING)
    first = await stream.read()
    assert (first.heartbeat.node, first.heartbeat.interval_ms) == (wire.node.name, 900)
    await stream.write(PING)
    assert await stream.read() == first
    await stream.done_writing()
    assert await stream.code() is grpc.StatusCode.OK


async def test_a_pipeline_without_heartbeats_refuses_a_ping(wire):
    stream = wire.kv.Pipeline()
    await stream.write(PING)
    assert await stream.code() is grpc.StatusCode.INVALID_ARGUMENT


async def test_a_method_with_heartbeats_still_refuses_a_fence_in_its_metadata(wire):
    metadata = (*ASKING, ("kvraft-fence", "job:1"))
    stream = wire.watch.Watch(watch_pb2.WatchRequest(key=b"k"), metadata=metadata)
    assert await stream.code() is grpc.StatusCode.INVALID_ARGUMENT
