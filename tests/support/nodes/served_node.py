"""A real gRPC server on loopback before a scripted node. Tests run against both servers."""

from collections.abc import AsyncIterator

import grpc.aio
import pytest
import pytest_asyncio

from kvraft.api.common.limits import ServiceLimits
from kvraft.api.services import Services
from tests.harness.waiting import use_own_time
from tests.support.nodes.grpc_wire import FRONTENDS, Frontend, Wire
from tests.support.nodes.scripted_node import ScriptedNode


@pytest.fixture
def node() -> ScriptedNode:
    return ScriptedNode().form()


@pytest.fixture
def limits() -> ServiceLimits:
    return ServiceLimits()


@pytest.fixture(params=FRONTENDS)
def frontend(request: pytest.FixtureRequest) -> Frontend:
    return request.param


@pytest_asyncio.fixture
async def wire(
    frontend: Frontend, node: ScriptedNode, limits: ServiceLimits
) -> AsyncIterator[Wire]:
    use_own_time()
    server = frontend(Services(node, limits=limits), "127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(server.address) as channel:
        yield Wire(node, server, channel)
    await server.stop(0)
