"""Callbacks start and answer a pipeline's calls, and leave every wait to the stream's tasks."""

import asyncio
import gzip
from contextlib import asynccontextmanager
from unittest.mock import DEFAULT, Mock

import pytest

from kvraft.api.common.errors import StatusCode
from kvraft.frontends.grpc.nghttp2.stream import Stream
from kvraft.v1 import kv_pb2
from tests.harness.waiting import eventually
from tests.support.net import raw_http2 as h2
from tests.support.nodes.frontend_node import serving
from tests.support.nodes.pipeline_stream import get, put

pytestmark = pytest.mark.asyncio


def batch(*calls):
    return h2.data(1, h2.message(kv_pb2.PipelineRequest(calls=calls)))


def answered(client):
    messages = map(kv_pb2.PipelineResponse.FromString, client.replies[1].messages)
    return [reply.id for each in messages for reply in each.replies]


async def finish(client):
    """End the requests, and return the stream's status."""
    client.send(h2.data(1, b"", end=True))
    return (await client.reply(1)).status


@asynccontextmanager
async def idle_pipeline(window=h2.HUGE, **limits):
    """Yield a node and a client, once both tasks of the client's pipeline are waiting."""
    async with serving(budget_s=60, **limits) as served:
        client = await served.connect(h2.opening(window))
        client.send(h2.headers(1, "KVService/Pipeline"))
        await client.round_trip()
        yield served, client


def record_tasks(monkeypatch, owner, name, log):
    """Log for each call of a method whether it runs in a task."""
    method = getattr(owner, name)

    def recording(*arguments):
        log.append(asyncio.current_task() is not None)
        return method(*arguments)

    monkeypatch.setattr(owner, name, recording)


@pytest.mark.parametrize("obstacle", [None, "no time", "over its share"])
async def test_a_call_needs_tasks_only_if_it_must_wait_for_the_scheduler(monkeypatch, obstacle):
    async with idle_pipeline() as (served, client):
        in_task = []
        record_tasks(monkeypatch, served.node, "submit", in_task)
        record_tasks(monkeypatch, Stream, "write", in_task)
        monkeypatch.setattr(served.node.scheduler, "has_time", lambda: obstacle != "no time")
        monkeypatch.setattr(Stream, "is_over_share", lambda _: obstacle == "over its share")
        client.send(batch(put(1), put(2)))
        await client.until(lambda: answered(client) == [1, 2])
        assert in_task == [obstacle is not None] * 3


async def test_no_message_overtakes_one_whose_slice_has_ended(monkeypatch):
    async with idle_pipeline() as (served, client):
        ends = iter([False, True, False, True])
        monkeypatch.setattr(served.node.scheduler, "should_yield", lambda: next(ends, False))
        client.send(batch(*map(put, range(5))), batch(put(5)), batch(put(6)))
        assert await finish(client) == 0
        assert answered(client) == list(range(7))


async def test_a_full_stream_starts_no_call_until_it_has_room():
    async with idle_pipeline(pipeline_calls=2) as (served, client):
        served.node.hold = True
        client.send(*(batch(put(number)) for number in range(5)))
        await client.round_trip()
        assert len(served.node.held) == 2
        served.node.hold = False
        served.node.release()
        assert await finish(client) == 0
        assert answered(client) == list(range(5))


async def test_replies_beyond_one_message_follow():
    async with idle_pipeline(pipeline_reply_bytes=1) as (_, client):
        client.send(batch(put(1), put(2), put(3)))
        await client.until(lambda: len(client.replies[1].messages) == 3)
        assert answered(client) == [1, 2, 3]


async def test_one_unread_reply_ends_the_stream():
    async with idle_pipeline(window=0, pipeline_stall_ms=10) as (served, client):
        served.put(b"k", bytes(20_000))
        client.send(batch(get(1)))
        await eventually(lambda: not served.services.pipelines.open)
        client.send(h2.window(1, 1 << 20))
        assert await finish(client) == StatusCode.RESOURCE_EXHAUSTED


async def test_no_reply_is_built_until_the_client_reads():
    async with idle_pipeline(window=0) as (served, client):
        served.put(b"k", bytes(20_000))
        for number in range(3):
            client.send(batch(get(number)))
            await client.round_trip()
        assert served.services.pipelines.unanswered == 2
        client.send(h2.window(1, 1 << 20))
        assert await finish(client) == 0
        assert answered(client) == [0, 1, 2]


@pytest.mark.parametrize("is_queued", [False, True])
@pytest.mark.parametrize(
    ("unreadable", "status"),
    [
        (h2.message(bytes(10_001))[:99], StatusCode.RESOURCE_EXHAUSTED),
        (b"\1" + h2.message(gzip.compress(bytes(10_001)))[1:], StatusCode.RESOURCE_EXHAUSTED),
        (b"\1" + h2.message(b"not gzip")[1:], StatusCode.INTERNAL),
        (b"\2" + h2.message(b"")[1:], StatusCode.INTERNAL),
        (h2.message(bytes(1_000))[:9], StatusCode.INTERNAL),
    ],
    ids=["large", "large when unpacked", "invalid gzip", "invalid flag", "cut off"],
)
async def test_an_unreadable_message_ends_the_stream_after_the_earlier_calls(
    unreadable, status, is_queued
):
    async with serving(message_bytes=10_000, pipeline_calls=1 if is_queued else 9) as served:
        client = await served.connect()
        served.node.hold = True
        client.send(h2.headers(1, "KVService/Pipeline", grpc_encoding="gzip"))
        client.send(batch(put(1)), batch(put(2)), h2.data(1, unreadable))
        await served.node.until_held(1)
        client.send(batch(put(3)), h2.data(1, b"", end=True))
        await client.round_trip()
        served.node.hold = False
        served.node.release()
        assert (await client.reply(1)).status == status
        assert answered(client) == [1, 2]
        assert (len(served.node.submitted), served.budget.used) == (2, 0)


async def test_a_stopped_stream_answers_its_started_calls_and_starts_no_other():
    async with idle_pipeline() as (served, client):
        served.node.hold = True
        client.send(batch(put(1)))
        await served.node.until_held(1)
        served.services.stop()
        client.send(batch(put(2)))
        await client.round_trip()
        served.node.release()
        assert await finish(client) == StatusCode.UNAVAILABLE
        assert (answered(client), len(served.node.submitted)) == ([1], 1)


async def test_an_invalid_message_ends_the_stream_after_the_started_calls():
    async with idle_pipeline() as (served, client):
        client.send(batch(put(1), put(1)), batch(put(2)))
        assert await finish(client) == StatusCode.INVALID_ARGUMENT
        assert (answered(client), len(served.node.submitted)) == ([1], 1)


@pytest.mark.parametrize("method", ["submit", "fill_header"])
async def test_a_bug_in_a_callback_ends_only_its_stream(monkeypatch, method):
    async with idle_pipeline() as (served, client):
        monkeypatch.setattr(served.services.gateway, method, Mock(side_effect=KeyError("a bug")))
        client.send(batch(put(1)))
        assert (await client.reply(1)).status == StatusCode.UNKNOWN
        assert "a bug" in served.errors.pop()
        await client.round_trip()


@pytest.mark.parametrize("method", ["submit", "fill_header"])
async def test_a_callback_runs_for_the_connection_of_its_stream(monkeypatch, method):
    """The reserves for lock requests and large responses are divided by connection."""
    async with idle_pipeline() as (served, client):
        gateway, seen = served.services.gateway, []

        def record(*_arguments, **_options):
            seen.append(gateway.scheduler.origin.connection)
            return DEFAULT

        monkeypatch.setattr(
            gateway, method, Mock(wraps=getattr(gateway, method), side_effect=record)
        )
        client.send(batch(put(1)))
        await client.until(lambda: answered(client) == [1])
        assert ["127.0.0.1" in each for each in seen] == [True]
