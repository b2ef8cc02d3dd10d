"""Acquisitions on a pipeline behave like those on their own stream."""

import asyncio

import pytest

from kvraft.api.common.limits import ServiceLimits
from kvraft.core.format.commands import Outcome, Reason, Release
from kvraft.replica.outcomes import RequestFailure
from kvraft.v1 import error_pb2, kv_pb2, lock_pb2
from tests.harness.waiting import eventually
from tests.support.nodes.grpc_wire import Wire
from tests.support.nodes.pipeline_stream import Call, Pipe, put
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = pytest.mark.asyncio


def acquire(call_id: int, **fields: object) -> Call:
    """Ask for the lock `l`, by a key that is the id."""
    key = b"%d" % call_id
    request = lock_pb2.AcquireRequest(key=key, names=[b"l"], ttl_ms=60_000, **fields)  # type: ignore[arg-type]
    return Call(id=call_id, timeout_ms=5_000, acquire=request)


def release(call_id: int, key: bytes) -> Call:
    return Call(id=call_id, timeout_ms=5_000, release=lock_pb2.ReleaseRequest(key=key))


def standing(reply: kv_pb2.PipelineReply) -> tuple[str | None, bool]:
    return reply.acquire.WhichOneof("standing"), reply.more


def reason(reply: kv_pb2.PipelineReply) -> str:
    (packed,) = reply.error.details
    return error_pb2.ErrorInfo.FromString(packed.value).reason


async def test_a_lock_request_is_followed_until_it_is_granted(
    pipe: Pipe, node: ScriptedNode
) -> None:
    await pipe.send(acquire(1), acquire(2))
    replies = await pipe.receive(2)
    assert [standing(replies[each]) for each in (1, 2)] == [("granted", False), ("queued", True)]
    assert len(node.locks) == 1
    await pipe.send(release(3, b"1"))
    replies = await pipe.receive(2)
    assert pipe.batches[-1] == 2, "the grant left with the answer to the release"
    assert replies[3].release.released
    assert standing(replies[2]) == ("granted", False)
    assert replies[2].acquire.granted.fences[0].token == 2
    assert len(node.locks) == 0
    await pipe.send(put(2))  # the id is free again
    assert (await pipe.receive(1))[2].HasField("put")


async def test_the_end_of_a_lock_request_is_reported(pipe: Pipe, node: ScriptedNode) -> None:
    await pipe.send(acquire(1), acquire(2), acquire(3, wait_ms=0))
    replies = await pipe.receive(3)
    assert standing(replies[3]) == ("ended", False)
    await pipe.send(release(4, b"2"))
    assert standing((await pipe.receive(2))[2]) == ("ended", False)
    assert len(node.locks) == 0


@pytest.mark.parametrize("limits", [ServiceLimits(pipeline_calls=4)])
async def test_a_waiting_acquire_does_not_use_the_window(pipe: Pipe) -> None:
    for number in range(9):
        await pipe.send(acquire(number + 1))
        await pipe.receive(1)
    await pipe.send(put(9_999))
    assert (await pipe.receive(1))[9_999].HasField("put")


async def test_the_id_of_a_waiting_acquire_is_in_use(pipe: Pipe) -> None:
    await pipe.send(acquire(1), acquire(2))
    await pipe.receive(2)
    await pipe.send(put(2))
    assert (await pipe.end()).info.reason == "INVALID"


async def test_a_broken_stream_removes_its_waiters(wire: Wire, node: ScriptedNode) -> None:
    pipe, other = Pipe(wire), Pipe(wire)
    await other.send(acquire(1))
    await other.receive(1)
    await pipe.send(acquire(2))
    await pipe.receive(1)
    now = node.now()
    node.clock = lambda: now
    pipe.call.cancel()
    await eventually(lambda: len(node.locks) == 0)
    for _ in range(50):  # until the grace period for a reconnection is over
        now += 0.1
        node.tick()
        await asyncio.sleep(0)
    released = [command for command, _ in node.submitted if isinstance(command, Release)]
    assert released == [Release(key=b"2", end_lease=True, unless_confirmed=True)]


async def test_a_client_that_has_closed_its_side_still_gets_answers(pipe: Pipe, wire: Wire) -> None:
    other = Pipe(wire)
    await other.send(acquire(1))
    await other.receive(1)
    await pipe.send(acquire(2))
    await pipe.receive(1)
    await pipe.call.done_writing()
    await other.send(release(3, b"1"))
    assert standing((await pipe.receive(1))[2]) == ("granted", False)


async def test_a_node_that_stops_ends_each_waiting_acquire(pipe: Pipe, node: ScriptedNode) -> None:
    await pipe.send(acquire(1), acquire(2))
    await pipe.receive(2)
    node.locks.replaced()
    reply = (await pipe.receive(1))[2]
    assert (reason(reply), reply.more) == ("UNKNOWN_RESULT", False)
    await pipe.send(put(2))
    assert (await pipe.receive(1))[2].HasField("put")


@pytest.mark.tier("slow")
async def test_a_lock_request_that_is_refused(pipe: Pipe, node: ScriptedNode) -> None:
    node.script = [RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "nobody")]
    await pipe.send(acquire(1))
    assert reason((await pipe.receive(1))[1]) == "NO_QUORUM"
    node.locks.stop("going", "n2")
    await pipe.send(acquire(2))
    assert reason((await pipe.receive(1))[2]) == "SHUTTING_DOWN"
    assert len(node.locks) == 0
