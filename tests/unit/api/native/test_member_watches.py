"""WatchMembers over the wire, and the time for which a removed node waits for polling clients."""

import asyncio

import grpc.aio
import pytest

from kvraft.api.common.errors import CallError
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.native.member_watches import LINGER_S
from kvraft.api.services import Services
from kvraft.v1 import cluster_pb2
from tests.support.nodes.grpc_wire import Wire
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = pytest.mark.asyncio

WATCH = cluster_pb2.WatchMembersRequest()
KNOWN = {"n1": "127.0.0.1:4379", "n2": "127.0.0.1:4389", "n3": ""}


async def test_each_change_is_sent_and_the_last_list_precedes_the_end(wire: Wire) -> None:
    wire.node.reachable = False
    stream = wire.cluster.WatchMembers(WATCH)
    first = await stream.read()
    assert (first.header.node, dict(first.endpoints)) == ("n1", KNOWN)

    wire.node.endpoints = lambda: KNOWN | {"n3": "first:4379"}
    assert (await stream.read()).endpoints["n3"] == "first:4379"

    wire.node.endpoints = lambda: KNOWN | {"n3": "last:4379"}
    wire.server.services.stop()
    assert (await stream.read()).endpoints["n3"] == "last:4379"
    assert await stream.read() is grpc.aio.EOF


async def test_the_number_of_watches_is_limited() -> None:
    services = Services(ScriptedNode(), limits=ServiceLimits(member_watches=1))
    watches, context = services.member_watches, services.gateway.context("client", None, None)
    sent = asyncio.Queue()
    first = asyncio.create_task(watches.serve(WATCH, context, sent.put))
    await sent.get()

    with pytest.raises(CallError, match="too many watches of the members"):
        await watches.serve(WATCH, context, sent.put)

    watches.stop()
    await first
    await watches.serve(WATCH, context, sent.put)


async def test_a_node_lingers_only_for_a_client_that_polled_recently(wire: Wire) -> None:
    watches = wire.server.services.member_watches
    await wire.cluster.Members(cluster_pb2.MembersRequest())
    await wire.cluster.Members(cluster_pb2.MembersRequest(linearizable=True, no_linger=True))
    assert watches.linger_s() == 0

    await wire.cluster.Members(cluster_pb2.MembersRequest(linearizable=True))
    assert watches.linger_s() == LINGER_S

    later = wire.node.now() + 2 * LINGER_S
    wire.node.now = lambda: later
    assert watches.linger_s() == 0
