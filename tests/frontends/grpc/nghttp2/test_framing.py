"""gRPC messages in HTTP/2 frames, and the limits on a call's headers and messages."""

import asyncio
from struct import pack

import pytest

from kvraft.api.common.errors import StatusCode
from kvraft.api.common.limits import ServiceLimits
from kvraft.v1 import kv_pb2, lease_pb2
from tests.support.net import raw_http2 as h2
from tests.support.nodes.frontend_node import serving

pytestmark = pytest.mark.asyncio

PUT = h2.message(kv_pb2.PutRequest(key=b"k", value=b"value"))
GET = kv_pb2.GetRequest(key=b"k")
END = h2.data(1, b"", end=True)
TRAILERS = h2.frame(h2.HEADERS, h2.END_HEADERS | h2.END_STREAM, 1, h2.literal("a", "b"))


def values(served):
    return [command.value for command, _ in served.node.submitted]


async def test_a_message_may_be_split_anywhere():
    async with serving() as served:
        client, cuts = await served.connect(), range(len(PUT) + 1)
        for cut in cuts:
            stream = 2 * cut + 1
            client.send(h2.headers(stream, "KVService/Put"), h2.data(stream, PUT[:cut]))
            client.send(h2.data(stream, PUT[cut:], end=True))
            assert (await client.reply(stream)).status == 0
        assert values(served) == [b"value"] * len(cuts)


async def test_a_connection_may_arrive_byte_by_byte(tls):
    async with serving(tls) as served:
        client = await served.connect(start=b"")
        for byte in h2.opening() + h2.headers(1, "KVService/Put") + h2.data(1, PUT, end=True):
            client.send(bytes((byte,)))
            await asyncio.sleep(0)
        assert ((await client.reply(1)).status, values(served)) == (0, [b"value"])


@pytest.mark.parametrize(
    "frames",
    [
        h2.data(1, PUT) + END,
        h2.data(1, PUT) + TRAILERS,
        h2.data(1, PUT),
        h2.data(1, b"") + h2.data(1, PUT, end=True),
        h2.frame(h2.DATA, h2.PADDED | h2.END_STREAM, 1, b"\xff" + PUT + bytes(255)),
        h2.data(1, PUT + PUT, end=True),
    ],
    ids=["own end", "trailers", "no end", "empty frame", "padded", "second message"],
)
async def test_a_unary_call_is_applied_once_however_it_ends(frames):
    async with serving() as served:
        client = await served.connect()
        client.send(h2.headers(1, "KVService/Put"), frames)
        reply = await client.reply(1)
        assert (reply.status, len(reply.messages), values(served)) == (0, 1, [b"value"])


@pytest.mark.parametrize("size", [1, 7, 8, 1_000])
@pytest.mark.parametrize("end", [END, TRAILERS], ids=["own end", "trailers"])
async def test_the_messages_of_a_stream_need_not_match_its_frames(size, end):
    ids = range(1, 41)
    body = b"".join(h2.message(lease_pb2.KeepAliveRequest(lease_id=each)) for each in ids)
    async with serving() as served:
        client = await served.connect()
        client.send(h2.headers(1, "LeaseService/KeepAlive"))
        client.send(*(h2.data(1, body[at : at + size]) for at in range(0, len(body), size)), end)
        reply = await client.reply(1)
        answered = [lease_pb2.KeepAliveResponse.FromString(m).lease_id for m in reply.messages]
        assert (reply.status, answered) == (0, list(ids))


async def test_an_empty_message_is_a_request():
    async with serving() as served:
        client = await served.connect()
        client.send(h2.call(1, "ClusterService/Status", b""), h2.call(3, "KVService/List", b""))
        assert len((await client.reply(1)).messages) == 1
        assert (await client.reply(3)).status != StatusCode.INTERNAL


@pytest.mark.parametrize(
    ("frames", "status"),
    [
        (END, StatusCode.INTERNAL),
        (TRAILERS, StatusCode.INTERNAL),
        (h2.data(1, PUT[:3], end=True), StatusCode.INTERNAL),
        (h2.data(1, PUT[:-1], end=True), StatusCode.INTERNAL),
        (h2.data(1, b"\1" + PUT[1:]), StatusCode.INTERNAL),
        (h2.data(1, pack(">BI", 0, ServiceLimits().message_bytes + 1)), 8),
        (h2.data(1, pack(">BI", 0, (1 << 32) - 1)), StatusCode.RESOURCE_EXHAUSTED),
    ],
    ids=["none", "only trailers", "half a prefix", "cut off", "compressed", "large", "largest"],
)
async def test_a_malformed_request_fails_only_its_call(frames, status):
    async with serving() as served:
        client = await served.connect()
        client.send(h2.headers(1, "KVService/Put"), frames, h2.call(3, "KVService/Get", GET))
        assert ((await client.reply(1)).status, (await client.reply(3)).status) == (status, 0)
        assert (values(served), served.budget.used) == ([], 0)


TOO_LARGE = pack(">BI", 0, ServiceLimits().message_bytes + 1)


async def test_a_started_write_is_not_reported_as_too_large():
    async with serving() as served:
        client = await served.connect()
        served.node.hold = True
        client.send(h2.headers(1, "KVService/Put"), h2.data(1, PUT))
        await served.node.until_held(1)
        client.send(h2.data(1, TOO_LARGE))
        await client.round_trip()
        served.node.release()
        assert (await client.reply(1)).status == 0


@pytest.mark.parametrize("method", ["KVService/Pipeline", "LeaseService/KeepAlive"])
async def test_a_stream_of_requests_ends_at_an_oversized_message(method):
    async with serving() as served:
        client = await served.connect()
        client.send(h2.headers(1, method), h2.data(1, TOO_LARGE))
        assert (await client.reply(1)).status == StatusCode.RESOURCE_EXHAUSTED


@pytest.mark.parametrize("text", ["", "S", "5", "5x", "-5S", "1.5S", "9" * 5_000 + "S", "²S"])
async def test_an_invalid_timeout_is_ignored(text):
    async with serving() as served:
        client = await served.connect()
        client.send(h2.call(1, "KVService/Get", GET, grpc_timeout=text))
        assert (await client.reply(1)).status == 0


@pytest.mark.parametrize("method", ["KVService/Get", "ClusterService/Status"])
async def test_the_longest_timeout_is_accepted(method):
    async with serving() as served:
        client = await served.connect()
        client.send(h2.call(1, method, GET, grpc_timeout="9" * 18 + "H"))
        assert (await client.reply(1)).status == 0


async def test_a_write_whose_deadline_has_passed_is_not_applied():
    async with serving() as served:
        client = await served.connect()
        client.send(h2.headers(1, "KVService/Put", grpc_timeout="0n"), h2.data(1, PUT, end=True))
        assert ((await client.reply(1)).status, values(served)) == (
            StatusCode.DEADLINE_EXCEEDED,
            [],
        )
