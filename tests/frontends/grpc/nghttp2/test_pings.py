"""A node acknowledges a quiet connection's ping late, so that the client sends fewer pings."""

import pytest

from kvraft.frontends.grpc.nghttp2 import flushing
from kvraft.frontends.grpc.nghttp2.output import QUIET_BYTES
from kvraft.v1 import kv_pb2
from tests.support.net import raw_http2 as h2
from tests.support.nodes.frontend_node import serving

pytestmark = pytest.mark.asyncio

PING = h2.frame(h2.PING, 0, 0, b"any data")


async def get(client, stream):
    client.send(h2.call(stream, "KVService/Get", kv_pb2.GetRequest(key=b"k")))
    return kv_pb2.GetResponse.FromString(*(await client.reply(stream)).messages)


async def pinged(served):
    """Return a client that has sent a ping, and has completed a small call since."""
    client = await served.connect()
    await get(client, 1)
    client.send(PING)
    await get(client, 3)
    return client


@pytest.fixture
def endless_delay(monkeypatch):
    monkeypatch.setattr(flushing, "LINGER_S", 600.0)


async def test_the_acknowledgement_comes_without_further_traffic():
    async with serving() as served:
        client = await pinged(served)
        await client.until(lambda: client.pongs == 1)


@pytest.mark.usefixtures("endless_delay")
async def test_small_responses_overtake_the_acknowledgement_until_a_second_ping():
    async with serving() as served:
        client = await pinged(served)
        await get(client, 5)
        assert client.pongs == 0
        client.send(PING)
        await client.until(lambda: client.pongs == 2)


@pytest.mark.usefixtures("endless_delay")
@pytest.mark.parametrize("size", [QUIET_BYTES, 1_000_000])
async def test_a_large_response_releases_the_acknowledgement_and_stays_intact(size):
    """The client enlarges its flow-control window only after an acknowledgement."""
    async with serving() as served:
        client = await pinged(served)
        served.put(b"k", value := (bytes(range(256)) * 4_000)[:size])
        assert (await get(client, 5)).entry.value == value
        await client.until(lambda: client.pongs == 1)
