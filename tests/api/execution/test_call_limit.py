"""Unary calls: the limit on calls in progress."""

import asyncio
import itertools
from collections import Counter

import grpc
import pytest

from kvraft.api.common.limits import ServiceLimits
from kvraft.v1 import kv_pb2
from tests.harness.waiting import eventually
from tests.support.nodes.grpc_wire import Wire

PUT = kv_pb2.PutRequest(key=b"k", value=b"v")
CALLERS = 64


@pytest.fixture
def limits() -> ServiceLimits:
    return ServiceLimits()  # those of a node


@pytest.mark.asyncio
async def test_a_call_cancelled_by_its_client_is_removed(wire: Wire) -> None:
    wire.node.hold = True
    calling = [asyncio.ensure_future(wire.kv.Put(PUT)) for _ in range(CALLERS)]
    await wire.node.until_held(CALLERS)
    in_progress = wire.server.services.unary_calls
    assert in_progress.count == CALLERS
    for call in calling:
        call.cancel()
    await eventually(lambda: not in_progress.count)


class TestWithRoomForFour:
    @pytest.fixture
    def limits(self) -> ServiceLimits:
        return ServiceLimits(calls=4)

    @pytest.mark.asyncio
    async def test_calls_above_the_limit_are_refused_until_there_is_room(self, wire: Wire) -> None:
        wire.node.hold = True
        calling = [asyncio.ensure_future(wire.kv.Put(PUT)) for _ in range(12)]
        refused: Counter[grpc.StatusCode] = Counter()
        for done in asyncio.as_completed(calling, timeout=10):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await done
            refused[caught.value.code()] += 1
            if refused.total() == 8:
                break
        assert refused == {grpc.StatusCode.RESOURCE_EXHAUSTED: 8}
        assert len(wire.node.submitted) == 4
        wire.node.release()
        answers = await asyncio.gather(*calling, return_exceptions=True)
        assert sum(isinstance(answer, kv_pb2.PutResponse) for answer in answers) == 4
        wire.node.hold = False
        await has_room(wire)

    @pytest.mark.asyncio
    async def test_calls_whose_request_never_comes_count_too(self, wire: Wire) -> None:
        """gRPC accepts a call at its headers, so idle calls must count too."""
        begin = wire.channel.stream_unary("/kvraft.v1.KVService/Put")
        idle = [begin() for _ in range(CALLERS)]
        ending = [asyncio.ensure_future(call.code()) for call in idle]
        # Twice the limit is accepted: four unary calls, and four streams.
        for refused in itertools.islice(asyncio.as_completed(ending, timeout=10), CALLERS - 8):
            assert await refused is grpc.StatusCode.RESOURCE_EXHAUSTED
        told = {await call.details() for call in idle if call.done()}
        assert told == {"Concurrent RPC limit exceeded!"}
        for call in idle:
            call.cancel()
        await asyncio.wait(ending)
        await has_room(wire)


async def has_room(wire: Wire) -> None:
    """Wait until four calls at once are answered."""
    async with asyncio.timeout(10):
        while True:
            puts = (wire.kv.Put(PUT) for _ in range(4))
            answers = await asyncio.gather(*puts, return_exceptions=True)
            if all(isinstance(answer, kv_pb2.PutResponse) for answer in answers):
                return
            await asyncio.sleep(0.01)
