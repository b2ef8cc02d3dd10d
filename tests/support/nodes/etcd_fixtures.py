"""The etcd API of a node in memory, with the real replica, behind a real gRPC server."""

from collections.abc import AsyncIterator
from typing import NamedTuple

import grpc.aio
import pytest
import pytest_asyncio

from kvraft.api.common.limits import ServiceLimits
from kvraft.api.etcd.services import EtcdServices
from kvraft.api.services import Services
from kvraft.frontends.grpc.server import Nghttp2Server
from kvraft.node.in_memory import MemoryNode
from tests.harness.waiting import use_own_time


class Served(NamedTuple):
    node: MemoryNode
    services: Services
    address: str
    channel: grpc.aio.Channel


@pytest.fixture
def frontend():
    """Parametrize this fixture with `grpc_wire.FRONTENDS` to test both gRPC servers."""
    return Nghttp2Server


@pytest.fixture
def limits():
    return ServiceLimits()


@pytest_asyncio.fixture
async def etcd(frontend, limits) -> AsyncIterator[Served]:
    use_own_time()
    node = MemoryNode()
    services = Services(node, limits=limits, etcd=EtcdServices)
    server = frontend(services, "127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(server.address) as channel:
        yield Served(node, services, server.address, channel)
    await server.stop(0)
    node.environment.stop()
