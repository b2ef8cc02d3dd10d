"""WatchMembers over the wire."""

import asyncio

import grpc.aio
import pytest

from kvraft.api.common.errors import CallError
from kvraft.api.common.limits import ServiceLimits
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
