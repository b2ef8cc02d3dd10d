"""Large messages of a pipeline do not block the event loop, and no call is starved."""

import asyncio
import itertools
from collections import Counter
from typing import Any

import grpc.aio
import pytest

from kvraft.api.common.limits import ServiceLimits
from kvraft.api.services import Services
from kvraft.v1 import kv_pb2
from tests.support.nodes import pipeline_stream
from tests.support.nodes.grpc_wire import Wire
from tests.support.nodes.scripted_node import ScriptedNode
from tests.support.steady_calls import most_overtaken

pytestmark = pytest.mark.asyncio


async def test_costly_calls_of_one_message_start_over_several_loop_iterations(
    node: ScriptedNode, wire: Wire, monkeypatch
) -> None:
    """1,024 transactions in one turn take 2.4 s, in which a leader is deposed."""
    answers = itertools.cycle([False, False, False, True])
    monkeypatch.setattr(node.scheduler, "should_yield", lambda: next(answers))
    turn, turns = 0, Counter[int]()
    submit = node.submit

    def counted(*given: Any) -> None:
        turns[turn] += 1
        submit(*given)

    node.submit = counted  # type: ignore[method-assign]
    call = wire.kv.Pipeline()
    put = kv_pb2.PutRequest(key=b"k", value=b"v")
    calls = [kv_pb2.PipelineCall(id=each, timeout_ms=9_000, put=put) for each in range(64)]
    # Turns count from the first: the node may begin before the write has been told to be done.
    writing = asyncio.create_task(call.write(kv_pb2.PipelineRequest(calls=calls)))
    answered: list[int] = []
    reading = asyncio.create_task(call.read())
    while len(answered) < 64:
        turn += 1
        await asyncio.sleep(0)
        if reading.done():
            answered += [reply.id for reply in reading.result().replies]
            reading = asyncio.create_task(call.read())
    await writing
    reading.cancel()
    assert max(turns.values()) <= 4
    assert answered == list(range(64))
    assert [command.key for command, _ in node.submitted] == [b"k"] * 64


@pytest.mark.parametrize("make_call", [pipeline_stream.get, pipeline_stream.put])
async def test_steady_calls_overtake_no_call_that_waits_for_the_window_or_for_its_reply(
    node: ScriptedNode, make_call
) -> None:
    """Half of the callers fit into the window, and a message has room for one reply."""
    callers, ids, answered = 8, itertools.count(1), {}
    limits = ServiceLimits(pipeline_calls=callers // 2, pipeline_reply_bytes=1)
    services, messages = Services(node, limits=limits), asyncio.Queue[Any]()

    async def requests():
        while (message := await messages.get()) is not None:
            yield message

    async def send(response: kv_pb2.PipelineResponse) -> None:
        (reply,) = response.replies
        assert not reply.HasField("error")
        answered[reply.id].set()
        await asyncio.sleep(0)  # the stream reads a new call before it sends the next reply

    async def call() -> None:
        answered[call_id := next(ids)] = asyncio.Event()
        messages.put_nowait(kv_pb2.PipelineRequest(calls=[make_call(call_id)]))
        await answered[call_id].wait()

    context = services.gateway.context("test", None, None)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(services.pipelines.serve(requests(), context, send))
        overtaken = await most_overtaken([call] * callers, 60)
        messages.put_nowait(None)

    assert overtaken == callers - 1


async def test_a_bug_in_one_call_ends_its_stream_at_once(node: ScriptedNode, wire: Wire) -> None:
    """Otherwise the stream would silently stop reading."""

    def broken(*_: Any) -> None:
        raise RuntimeError("a bug")

    node.submit = broken  # type: ignore[method-assign]
    call = wire.kv.Pipeline()
    put = kv_pb2.PutRequest(key=b"k", value=b"v")
    await call.write(kv_pb2.PipelineRequest(calls=[kv_pb2.PipelineCall(id=1, put=put)]))
    with pytest.raises(grpc.aio.AioRpcError) as failed:
        await asyncio.wait_for(call.read(), 5)
    assert failed.value.code() is grpc.StatusCode.UNKNOWN
