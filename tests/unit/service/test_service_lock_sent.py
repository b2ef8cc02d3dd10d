"""A grant that was sent may have arrived, even if the stream breaks."""

import asyncio

import pytest
from service_node import ScriptedNode
from service_wire import Wire

from kvraft.api.calls import Calls
from kvraft.api.limits import ServiceLimits
from kvraft.api.locks import LockService
from kvraft.core.commands import Fence
from kvraft.core.limits import RequestLimits
from kvraft.core.results import AcquireResult, Standing
from kvraft.replica.outcomes import Answer
from kvraft.v1 import lock_pb2

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(60)]


class LastContext:
    """A call that is cancelled while its last word is on the way, which arrives."""

    def __init__(self) -> None:
        self.written: list[lock_pb2.AcquireResponse] = []

    def time_remaining(self) -> float | None:
        return None

    async def write(self, response: lock_pb2.AcquireResponse) -> None:
        self.written.append(response)
        if response.HasField("granted"):
            raise asyncio.CancelledError


async def test_a_grant_that_may_have_reached_the_client_is_kept(node: ScriptedNode) -> None:
    service = LockService(Calls(node, RequestLimits(), ServiceLimits()))
    context = LastContext()
    request = lock_pb2.AcquireRequest(key=b"a", names=[b"l"], ttl_ms=60_000)
    with pytest.raises(asyncio.CancelledError):
        await service.Acquire(request, context)  # type: ignore[arg-type] - as much as it needs
    assert [each.HasField("granted") for each in context.written] == [True]
    assert not node.locks.is_busy  # with giving it back
    assert node.machine.holds(b"l", 1)


async def test_a_lagging_node_returns_the_revision_of_the_leader(wire: Wire) -> None:
    granted = AcquireResult(3, Standing.GRANTED, 4, (Fence(b"l", 5),))
    wire.node.script = [Answer(granted, revision=50, index=1_000)]
    request = lock_pb2.AcquireRequest(key=b"a", names=[b"l"], ttl_ms=60_000)
    response = await wire.lock.Acquire(request).read()
    assert (response.header.revision, response.granted.fences[0].token) == (50, 5)
