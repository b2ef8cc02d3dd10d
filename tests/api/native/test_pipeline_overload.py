"""A pipeline on an overloaded node: which calls are refused, and at what cost."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from kvraft.api.common.errors import CallError
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.execution.executor import AcquireCall, CommandCall
from kvraft.api.native.pipeline import NEW_WORK
from kvraft.api.services import Services
from kvraft.core.format.commands import Command, Outcome, Reason
from kvraft.replica.outcomes import Done, RequestFailure
from kvraft.replica.writes.traits import may_pass
from kvraft.v1 import error_pb2, kv_pb2, lock_pb2
from tests.support.nodes.pipeline_stream import REQUESTS, Call, Pipe, get, put
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = pytest.mark.asyncio

CROWDED = RequestFailure(Reason.OVERLOAD, Outcome.NOT_APPLIED, "1500 wait", retry_after_ms=310)


def reason_of(reply: kv_pb2.PipelineReply) -> str:
    if not reply.HasField("error"):
        return ""
    (packed,) = reply.error.details
    info = error_pb2.ErrorInfo.FromString(packed.value)
    if info.reason == "OVERLOAD":
        assert info.metadata == {"outcome": "NOT_APPLIED", "retry_after_ms": "310"}
    return info.reason


async def test_the_leader_refuses_exactly_the_calls_called_new_work(node: ScriptedNode) -> None:
    kinds = Services(node).pipelines.begin
    assert kinds.keys() == REQUESTS.keys()
    for kind, begin in kinds.items():
        work = begin(REQUESTS[kind])
        is_new = isinstance(work, CommandCall | AcquireCall) and not may_pass(work.command)
        assert (kind in NEW_WORK) is is_new, kind


async def test_only_new_work_is_refused(node: ScriptedNode, pipe: Pipe) -> None:
    node.overloaded = CROWDED
    kinds = list(REQUESTS)
    calls = [Call(id=number, **{kind: REQUESTS[kind]}) for number, kind in enumerate(kinds)]
    await pipe.send(*calls)
    replies = await pipe.receive(len(kinds))
    refused = {kinds[each] for each in replies if reason_of(replies[each]) == "OVERLOAD"}
    assert refused == NEW_WORK
    assert len(node.submitted) == 5, "revoke, keep_alive, close, confirm, release"

    node.overloaded = None
    await pipe.send(put(1))
    assert (await pipe.receive(1))[1].HasField("put")


async def test_the_rest_of_a_message_gets_the_first_refusal(node: ScriptedNode, pipe: Pipe) -> None:
    submit, full_at = node.submit, 3

    def filling(command: Command, deadline: float, done: Done, *_: str) -> None:
        if len(node.submitted) < full_at:
            submit(command, deadline, done)
        else:
            node.submitted.append((command, deadline))
            node.overloaded = CROWDED
            done(CROWDED)

    node.submit = filling  # type: ignore[method-assign]
    await pipe.send(*(put(number) for number in range(10)), get(10))
    replies = await pipe.receive(11)
    assert [number for number in replies if reason_of(replies[number])] == list(range(3, 10))
    assert len(node.submitted) == full_at + 1


async def test_each_refused_call_has_its_reason(node: ScriptedNode, pipe: Pipe) -> None:
    node.overloaded = CROWDED
    await pipe.send(put(1))
    assert (await pipe.receive(1))[1].error.message == "1500 wait"
    node.overloaded = RequestFailure(
        Reason.OVERLOAD, Outcome.NOT_APPLIED, "now 9", retry_after_ms=310
    )
    await pipe.send(put(2))
    assert (await pipe.receive(1))[2].error.message == "now 9"


class TestBounds:
    @pytest.fixture
    def limits(self) -> ServiceLimits:
        return ServiceLimits(pipeline_calls=64, pipeline_stall_ms=300, pipeline_reply_bytes=2_000)

    async def test_a_message_of_refusals_is_bounded_too(
        self, node: ScriptedNode, pipe: Pipe
    ) -> None:
        node.overloaded = CROWDED
        await pipe.send(*(put(number) for number in range(64)))
        replies = await pipe.receive(64)
        assert {reason_of(reply) for reply in replies.values()} == {"OVERLOAD"}
        assert len(pipe.batches) > 2
        assert max(pipe.batches) < 2_000 / 100

    async def test_a_client_that_does_not_read_refusals_is_not_read_either(
        self, node: ScriptedNode, limits: ServiceLimits
    ) -> None:
        node.overloaded = CROWDED
        taken = 0

        async def flood() -> AsyncIterator[kv_pb2.PipelineRequest]:
            nonlocal taken
            while True:
                taken += 16
                yield kv_pb2.PipelineRequest(calls=[put(number) for number in range(16)])

        services = Services(node, limits=limits)
        context = services.gateway.context("test", None, None)
        with pytest.raises(CallError, match="the client has not read any reply for 300 ms"):
            await services.pipelines.serve(flood(), context, lambda _: asyncio.sleep(60))
        written = 2_000 / 100
        assert 64 <= taken <= 64 + written + 16


async def test_the_rest_of_a_message_of_lock_requests_is_refused_unread(
    node: ScriptedNode, pipe: Pipe
) -> None:
    def full(command: Command, deadline: float, done: Done, *_: str) -> None:
        node.submitted.append((command, deadline))
        node.overloaded = CROWDED
        done(CROWDED)

    node.submit = full  # type: ignore[method-assign]
    node.locks._submit = full
    asked = [
        lock_pb2.AcquireRequest(key=b"%d" % number, names=[b"l"], ttl_ms=5_000)
        for number in range(8)
    ]
    await pipe.send(*(Call(id=number, acquire=each) for number, each in enumerate(asked)))
    replies = await pipe.receive(8)
    assert all(reply.HasField("error") and not reply.more for reply in replies.values())
    assert len(node.submitted) == 1
    assert len(node.locks) == 0
