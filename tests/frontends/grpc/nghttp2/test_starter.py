"""Unary calls that arrive together start in batches, but succeed and fail independently."""

import asyncio

import pytest

from kvraft.api.common.errors import StatusCode
from kvraft.frontends.grpc.nghttp2.starter import BATCH_BYTES, BATCH_CALLS, Starter
from kvraft.v1 import cluster_pb2, kv_pb2
from tests.support.frameworks.scheduling import ManualLoop, loop_scheduler
from tests.support.net import raw_http2 as h2
from tests.support.nodes.frontend_node import serving

pytestmark = pytest.mark.asyncio

STAGES = ("decode", "prepare", "submit")


class Recorded:
    def __init__(self, number, log):
        for stage in STAGES:
            setattr(self, stage, lambda stage=stage: log.append((stage, number)))


def staged(numbers):
    return [(stage, number) for stage in STAGES for number in numbers]


def put(stream, **metadata):
    request = kv_pb2.PutRequest(key=b"%d" % stream, value=b"v")
    return h2.call(stream, "KVService/Put", request, **metadata)


def submitted(served):
    return [int(command.key) for command, _ in served.node.submitted]


@pytest.mark.parametrize(("size", "count"), [(0, BATCH_CALLS), (BATCH_BYTES // 2, 2)])
async def test_a_full_batch_starts_at_once_and_the_rest_in_the_next_iteration(size, count):
    starter, log = Starter(loop_scheduler()), []
    for number in range(count + 1):
        starter.add(Recorded(number, log), size)
    assert log == staged(range(count))
    await asyncio.sleep(0)
    assert log == staged(range(count)) + staged([count])


@pytest.mark.parametrize("arrivals", [2, BATCH_CALLS + 2])
async def test_steady_calls_delay_no_call_beyond_the_next_iteration(arrivals):
    loop, log = ManualLoop(), []
    starter = Starter(loop.scheduler)
    for first in range(0, 20 * arrivals, arrivals):
        numbers = list(range(first, first + arrivals))
        for number in numbers:
            starter.add(Recorded(number, log), 0)
        loop.iterate()
        assert [number for stage, number in log if stage == "submit"] == numbers
        log.clear()


async def test_writes_are_submitted_in_their_order_of_arrival():
    async with serving() as served:
        client, streams = await served.connect(), range(1, 5 * BATCH_CALLS, 2)
        client.send(*map(put, streams))
        assert {(await client.reply(stream)).status for stream in streams} == {0}
        assert submitted(served) == list(streams)


async def test_a_call_that_is_cancelled_before_its_start_is_not_submitted():
    async with serving() as served:
        client = await served.connect()
        client.send(put(1) + put(3) + h2.reset(3) + put(5))
        assert (await client.reply(5)).status == 0
        assert submitted(served) == [1, 5]


@pytest.mark.parametrize(
    ("frames", "status"),
    [
        (put(3, kvraft_fence="lock:1"), StatusCode.INVALID_ARGUMENT),
        (h2.call(3, "KVService/Get", kv_pb2.GetRequest()), StatusCode.INVALID_ARGUMENT),
        (put(3, grpc_timeout="1n"), StatusCode.DEADLINE_EXCEEDED),
    ],
    ids=STAGES,
)
async def test_a_failure_in_any_stage_ends_only_its_own_call(frames, status):
    async with serving() as served:
        client = await served.connect()
        client.send(put(1) + frames + put(5))
        assert [(await client.reply(stream)).status for stream in (1, 3, 5)] == [0, status, 0]
        assert submitted(served) == [1, 5]


async def test_a_call_that_needs_a_task_does_not_overtake_a_write_on_a_busy_node():
    """etcd's Unlock is such a call, and must follow the writes of the lock's holder."""
    async with serving() as served:
        client = await served.connect()
        guard = cluster_pb2.GuardPrefixRequest(guard={"prefix": b"p/", "lock": b"lock"})
        client.send(put(1))
        await client.reply(1)
        served.node.scheduler.reserve(1.0)

        client.send(put(3) + h2.call(5, "ClusterService/GuardPrefix", guard))
        for stream in 3, 5:
            await client.reply(stream)

        kinds = [type(command).__name__ for command, _ in served.node.submitted]
        assert kinds == ["Put", "Put", "GuardPrefix"]


async def test_a_message_of_an_open_stream_does_not_overtake_a_write_on_a_busy_node():
    async with serving() as served:
        client = await served.connect()
        release = kv_pb2.PipelineCall(id=1, release={"fence": {"lock": b"lock", "token": 1}})
        message = h2.message(kv_pb2.PipelineRequest(calls=[release]))
        client.send(h2.headers(1, "KVService/Pipeline"), put(3))
        await client.reply(3)
        served.node.scheduler.reserve(1.0)

        client.send(put(5) + h2.data(1, message) + put(7))
        await client.reply(7)

        kinds = [type(command).__name__ for command, _ in served.node.submitted]
        assert kinds[:2] == ["Put", "Put"]
