"""The node confirms a grant, unless its client has promised to do so."""

import grpc.aio
import pytest

from kvraft.core.format.commands import Acquire, Confirm, LeaseGrant, Outcome, Reason, Release
from kvraft.replica.outcomes import RequestFailure
from kvraft.v1 import lock_pb2
from tests.harness.waiting import eventually
from tests.support.nodes.grpc_wire import Wire, failure_of
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(60)]

TTL_MS = 60_000


def acquire(wire: Wire, **fields):
    return wire.lock.Acquire(lock_pb2.AcquireRequest(key=b"a", names=[b"l"], **fields))


def is_held_after(node: ScriptedNode, granted: lock_pb2.Granted, elapsed_ms: int) -> bool:
    node.time_ms += elapsed_ms
    node.apply(Confirm(b"another request"))
    return node.store.locks.holds(b"l", granted.fences[0].token)


async def queued_behind_a_holder(wire: Wire):
    wire.node.apply(Acquire(b"holder", (b"l",), ttl_ms=10 * TTL_MS))
    wire.node.apply(Confirm(b"holder"))
    call = acquire(wire, ttl_ms=TTL_MS)
    assert (await call.read()).HasField("queued")
    return call


@pytest.mark.parametrize("carrier", [{"ttl_ms": TTL_MS}, {"lease_id": 7}], ids=["own", "shared"])
async def test_a_lock_lasts_as_long_as_its_lease(wire: Wire, carrier) -> None:
    wire.node.apply(LeaseGrant(TTL_MS, 7))
    granted = (await acquire(wire, **carrier).read()).granted
    assert granted.confirmed
    assert is_held_after(wire.node, granted, TTL_MS - 1)
    assert not is_held_after(wire.node, granted, 1)


async def test_a_waiter_gets_its_whole_ttl(wire: Wire) -> None:
    call = await queued_behind_a_holder(wire)
    wire.node.time_ms += 5_000
    wire.node.apply(Release(b"holder"))
    granted = (await call.read()).granted
    assert is_held_after(wire.node, granted, TTL_MS - 1)
    assert not is_held_after(wire.node, granted, 1)


async def test_a_repeated_request_gets_its_whole_ttl_for_one_more_entry(wire: Wire) -> None:
    wire.node.apply(Acquire(b"a", (b"l",), ttl_ms=TTL_MS))
    wire.node.time_ms += 5_000
    granted = (await acquire(wire, ttl_ms=TTL_MS).read()).granted
    assert (granted.confirmed, len(wire.node.submitted)) == (True, 2)
    assert is_held_after(wire.node, granted, TTL_MS - 1)
    assert not is_held_after(wire.node, granted, 1)


async def test_a_lease_that_is_given_by_its_id_is_not_renewed(wire: Wire) -> None:
    wire.node.apply(LeaseGrant(TTL_MS, 7))
    wire.node.time_ms += 5_000
    granted = (await acquire(wire, lease_id=7).read()).granted
    assert not is_held_after(wire.node, granted, TTL_MS - 5_000)


async def test_a_client_that_will_confirm_costs_one_entry_and_can_lose_its_grant(wire: Wire):
    granted = (await acquire(wire, ttl_ms=TTL_MS, will_confirm=True).read()).granted
    assert (granted.confirmed, len(wire.node.submitted)) == (False, 1)
    assert not is_held_after(wire.node, granted, granted.attach_ms)


async def test_the_grant_of_a_waiter_that_has_gone_is_not_confirmed(wire: Wire) -> None:
    (await queued_behind_a_holder(wire)).cancel()
    await eventually(lambda: not len(wire.node.locks))
    wire.node.apply(Release(b"holder"))
    granted = lock_pb2.Granted(fences=[{"token": 2}])
    assert is_held_after(wire.node, granted, 0)
    assert not is_held_after(wire.node, granted, wire.node.store.limits.attach_ms)


@pytest.mark.parametrize("end_lease", [True, False])
async def test_a_grant_that_ends_before_its_confirmation_is_not_reported(wire: Wire, end_lease):
    call = await queued_behind_a_holder(wire)
    wire.node.apply(Release(b"holder"))
    wire.node.apply(Release(b"a", end_lease=end_lease))
    assert (await call.read()).ended == lock_pb2.ACQUISITION_END_RELEASED


async def test_a_failed_confirmation_has_an_unknown_outcome_and_can_be_repeated(wire: Wire):
    answer = wire.node.apply(Acquire(b"a", (b"l",), ttl_ms=TTL_MS))
    wire.node.script = [answer, RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "no leader")]
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await acquire(wire, ttl_ms=TTL_MS).read()
    assert failure_of(raised.value).metadata["outcome"] == "UNKNOWN"
    assert (await acquire(wire, ttl_ms=TTL_MS).read()).granted.confirmed
