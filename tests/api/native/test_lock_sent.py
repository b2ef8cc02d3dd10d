"""A grant that was sent may have arrived, even if the stream breaks."""

import asyncio

import pytest

from kvraft.api.services import Services
from kvraft.core.format.commands import Fence
from kvraft.core.format.results import AcquireResult, LockRequestState
from kvraft.replica.outcomes import Answer
from kvraft.v1 import lock_pb2
from tests.support.nodes.grpc_wire import Wire
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(60)]


async def test_a_grant_that_may_have_reached_the_client_is_kept(node: ScriptedNode) -> None:
    sent: list[lock_pb2.AcquireResponse] = []

    async def send(response: lock_pb2.AcquireResponse) -> None:
        """Cancel the call while the grant is on its way."""
        sent.append(response)
        if response.HasField("granted"):
            raise asyncio.CancelledError

    services = Services(node)
    acquire = services.methods["/kvraft.v1.LockService/Acquire"].handler
    request = lock_pb2.AcquireRequest(key=b"a", names=[b"l"], ttl_ms=60_000)
    with pytest.raises(asyncio.CancelledError):
        await acquire(request, services.gateway.context("test", None, None), send)
    assert [each.HasField("granted") for each in sent] == [True]
    assert not node.locks.is_busy  # with giving it back
    assert node.store.locks.holds(b"l", 1)


async def test_a_lagging_node_returns_the_revision_of_the_leader(wire: Wire) -> None:
    granted = AcquireResult(3, LockRequestState.GRANTED, 4, (Fence(b"l", 5),))
    wire.node.script = [Answer(granted, revision=50, index=1_000)]
    request = lock_pb2.AcquireRequest(key=b"a", names=[b"l"], ttl_ms=60_000, will_confirm=True)
    response = await wire.lock.Acquire(request).read()
    assert (response.header.revision, response.granted.fences[0].token) == (50, 5)
