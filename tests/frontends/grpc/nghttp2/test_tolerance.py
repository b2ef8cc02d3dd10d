"""The server serves the requests that grpc-go's server serves, and logs those that it resets."""

import gzip
import logging
from struct import pack

import grpc
import ngh2
import pytest

from kvraft.api.common.errors import StatusCode
from kvraft.frontends.grpc.nghttp2.header_repair import HeaderRepair
from kvraft.v1 import kv_pb2, kv_pb2_grpc, lease_pb2
from tests.support.net import raw_http2 as h2
from tests.support.nodes.frontend_node import serving

pytestmark = pytest.mark.asyncio

PUT = kv_pb2.PutRequest(key=b"k", value=b"value")
GO_3_5_0 = "#initially=[http://10.0.0.1:2379;http://10.0.0.2:2379]"
PROTOCOL_ERROR = 1
TOLERATED = [
    {":authority": GO_3_5_0},
    {":authority": "http://10.0.0.1:2379"},
    {":authority": "/run/etcd socket"},
    {":authority": "nœud"},
    {":authority": "#" * 20_000},
    {"host": "a/b"},
    {"user-agent": "program/1 "},
    {"note": " " + "long " * 100},
    {"authorization": " "},
    {"te": "gzip"},
    *({name: "1"} for name in ("keep-alive", "proxy-connection", "transfer-encoding", "upgrade")),
]


def compressing_client():
    """Return an HTTP/2 client that uses the dynamic table and the Huffman code."""
    client = ngh2.Connection(ngh2.Role.CLIENT)
    client.initiate_connection()
    return client


def put_from(client, fields):
    usual = {":method": "POST", ":scheme": "http", ":path": "/kvraft.v1.KVService/Put"}
    usual |= {":authority": "n1", "content-type": "application/grpc"}
    stream = client.send_request([(k.encode(), v.encode()) for k, v in (usual | fields).items()])
    client.send_data(stream, h2.message(PUT), end_stream=True)
    return stream


@pytest.mark.parametrize("fields", TOLERATED, ids=lambda fields: str(fields)[:40])
async def test_unusual_headers_are_served_between_usual_ones(fields):
    async with serving() as served:
        sender, client = compressing_client(), await served.connect(start=b"")
        streams = [put_from(sender, each) for each in ({}, fields, fields, {}, fields)]
        client.send(sender.data_to_send())
        assert [(await client.reply(each)).status for each in streams] == [0] * 5


@pytest.mark.parametrize(
    "block",
    [
        h2.block("KVService/Put", 0x40, **{":authority": GO_3_5_0, "te": " x", "note": "a "}),
        h2.block("KVService/Put", 0x10, **{":authority": ""}),
        h2.block("KVService/Put").replace(h2.literal(":authority", "n1"), b"\x81"),
    ],
    ids=["stored", "empty", "empty by index"],
)
async def test_a_repaired_block_may_be_padded_and_continued(block):
    first = b"\x03" + pack(">IB", 0, 15) + block[:40] + bytes(3)
    async with serving() as served:
        client = await served.connect()
        client.send(
            h2.frame(h2.HEADERS, h2.PADDED | 32, 1, first),
            h2.frame(h2.CONTINUATION, h2.END_HEADERS, 1, block[40:]),
            h2.data(1, h2.message(PUT), end=True),
        )
        assert (await client.reply(1)).status == 0


@pytest.mark.parametrize("step", [1, 7, 1 << 20])
async def test_the_other_fields_stay_intact_however_the_input_is_split(step):
    """The client's dynamic table overflows many times."""
    sender, printable = compressing_client(), "".join(map(chr, range(33, 127)))
    notes = [f"{'e' * 60}{printable[number:][:3]}" for number in range(94)]
    for number, note in enumerate(notes):
        put_from(sender, {":authority": f"#{number % 30}", "note": f"{note} ", "id": f"{number}"})
    sent, repair, server = (
        sender.data_to_send(),
        HeaderRepair(1 << 15),
        ngh2.Connection(ngh2.Role.SERVER),
    )
    server.initiate_connection()
    for at in range(0, len(sent), step):
        server.receive_data(repair.filter(memoryview(sent)[at : at + step]))

    seen = [dict(it.headers) for it in server.events() if isinstance(it, ngh2.RequestReceived)]
    assert [(it[b"note"].decode(), int(it[b"id"])) for it in seen] == [
        (note, number) for number, note in enumerate(notes)
    ]


async def test_a_repair_still_finds_its_field_after_requests_that_differ_in_their_timeout():
    """The second `te` field names its predecessor by an index, which each timeout has moved."""
    start = h2.block("KVService/Put")
    blocks = [
        start + h2.literal("te", "trailers", 0x40) + h2.literal("grpc-timeout", "100S", 0x40),
        b"\x83\x86\x7e\x0399S",
        b"\x83\x86\xff\x7e\x7e\x0398S\xff\x01",  # indexes of two bytes
        start + b"\x7f\x02\x04gzip",
    ]
    sent = [h2.frame(h2.HEADERS, h2.END_HEADERS, 2 * n + 1, it) for n, it in enumerate(blocks)]
    repair = HeaderRepair(1 << 15)
    repair.filter(h2.opening())

    *usual, last = map(repair.filter, sent)

    assert usual == sent[:-1]
    assert b"gzip" not in last


async def test_grpcio_may_compress_and_name_any_authority():
    options = [("grpc.default_authority", GO_3_5_0)]
    request = kv_pb2.PutRequest(key=b"k", value=bytes(500_000))
    async with (
        serving() as served,
        grpc.aio.insecure_channel(served.server.address, options, grpc.Compression.Gzip) as channel,
    ):
        await kv_pb2_grpc.KVServiceStub(channel).Put(request, metadata=[("note", " a ")])
        assert served.node.store.keys.entry(b"k").value == request.value


def packed(content):
    return pack(">BI", 1, len(content)) + content


async def test_a_stream_may_mix_compressed_and_plain_messages():
    first, second = (lease_pb2.KeepAliveRequest(lease_id=each) for each in (1, 2))
    body = packed(gzip.compress(first.SerializeToString())) + h2.message(second)
    async with serving() as served:
        client = await served.connect()
        client.send(h2.headers(1, "LeaseService/KeepAlive", grpc_encoding="gzip"))
        client.send(h2.data(1, body, end=True))
        answers = map(lease_pb2.KeepAliveResponse.FromString, (await client.reply(1)).messages)
        assert [each.lease_id for each in answers] == [1, 2]


VALID = gzip.compress(PUT.SerializeToString())


@pytest.mark.parametrize(
    ("content", "status"),
    [
        (VALID, 0),
        (VALID[:-1], StatusCode.INTERNAL),
        (VALID + b"x", StatusCode.INTERNAL),
        (b"not gzip", StatusCode.INTERNAL),
        (gzip.compress(bytes(100_001)), StatusCode.RESOURCE_EXHAUSTED),
    ],
    ids=["valid", "cut off", "trailing", "garbage", "too large"],
)
async def test_a_compressed_message_must_be_whole_and_within_the_limit(content, status):
    async with serving(message_bytes=100_000) as served:
        client = await served.connect()
        client.send(h2.headers(1, "KVService/Put", grpc_encoding="gzip"))
        client.send(h2.data(1, packed(content), end=True))
        assert (await client.reply(1)).status == status
        assert len(served.node.submitted) == (status == 0)


def warnings_in(caplog):
    return [each.getMessage() for each in caplog.records if each.levelno == logging.WARNING]


async def test_resets_are_logged_once_for_each_cause(caplog):
    async with serving() as served:
        client = await served.connect()
        client.send(h2.headers(1, "KVService/Put"), h2.frame(h2.RESET, 0, 1, pack(">I", 1)))
        await client.round_trip()
        assert warnings_in(caplog) == [], "the client's own reset"
        for stream in (3, 5, 7):
            client.send(h2.call(stream, "KVService/Put", PUT, connection="close"))
            assert (await client.reply(stream)).reset == PROTOCOL_ERROR

    (line,) = warnings_in(caplog)
    assert all(part in line for part in ("stream 3", "127.0.0.1", "PROTOCOL_ERROR"))


async def test_the_reset_of_an_unread_response_is_logged(caplog):
    async with serving(keepalive_ms=400) as served:
        served.put(b"k", b"v")
        client = await served.connect(h2.opening(0))
        client.send(h2.call(1, "KVService/Get", kv_pb2.GetRequest(key=b"k"), grpc_timeout="1S"))
        assert (await client.reply(1)).reset == h2.CANCEL

    (line,) = warnings_in(caplog)
    assert "DEADLINE_EXCEEDED" in line


async def test_the_goodbye_of_a_go_client_is_not_logged(caplog):
    """grpc-go names its own last stream, and Kubernetes closes such connections every minute."""
    async with serving() as served:
        client = await served.connect()
        client.send(h2.call(1, "KVService/Put", PUT))
        await client.reply(1)
        client.send(h2.frame(h2.GOAWAY, 0, 0, pack(">II", 1, 0)))
        await client.closed()

    assert warnings_in(caplog) == []


async def test_a_connection_that_is_closed_for_its_headers_is_logged(caplog):
    async with serving(header_bytes=1_000) as served:
        client = await served.connect()
        await client.round_trip()
        client.send(h2.headers(1, "KVService/Put", note="x" * 2_000))
        await client.closed()

    (line,) = warnings_in(caplog)
    assert "127.0.0.1" in line
