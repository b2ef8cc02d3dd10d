"""The JSON gateway: routes, errors, streams, browser checks and large messages."""

import asyncio
import json
from base64 import b64decode, b64encode
from contextlib import asynccontextmanager

import pytest
import pytest_asyncio

from kvraft.api.etcd.services import EtcdServices
from kvraft.node.in_memory import MemoryNode
from kvraft.scheduling.scheduler import Priority
from tests.harness.waiting import eventually
from tests.support.nodes.http_node import close, serving

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

KEY = {"key": "YQ=="}
EVERYTHING = {"key": "AA==", "range_end": "AA=="}


@pytest_asyncio.fixture
async def http():
    node = MemoryNode()
    async with serving(node=node, names=("n1", "proxy"), etcd=EtcdServices) as running:
        yield running
    node.environment.stop()


async def post(http, path, content="", **headers):
    body = content if isinstance(content, str) else json.dumps(content)
    return await http.ask("POST", f"/v3/{path}", body, **headers)


async def put(http, key, value):
    encoded = {"key": b64encode(key).decode(), "value": b64encode(value).decode()}
    return await post(http, "kv/put", encoded)


@asynccontextmanager
async def unread(http, path, body):
    """Send a request, and yield the reader of its response."""
    reader, writer = await http.open()
    head = f"POST /v3/{path} HTTP/1.1\r\nHost: n1\r\nContent-Length: {len(body)}\r\n\r\n"
    writer.write((head + body).encode())
    try:
        yield reader
    finally:
        writer.transport.abort()
        await close(writer)


async def chunk(reader):
    size = int(await reader.readline(), 16)
    return (await reader.readexactly(size + 2))[:-2]


async def test_every_method_of_etcd_but_the_range_stream_has_a_path(http):
    without = {
        path for path, each in http.grpc.services.etcd.methods.items() if not each.http_paths
    }
    own = {f"/kvraft.etcd.Migration/{name}" for name in ("ImportKeys", "RenewLeases")}
    assert without == {"/etcdserverpb.KV/RangeStream", *own}


async def test_a_put_and_a_range_with_any_content_type(http):
    await post(http, "kv/put", {**KEY, "value": "MQ"}, Content_Type="text/plain")
    found = await http.ask("POST", "/v3beta/kv/range?a=1&a=2", json.dumps(KEY))

    assert found.headers["content-type"] == "application/json"
    assert found.json["kvs"] == [
        {**KEY, "create_revision": "2", "mod_revision": "2", "version": "1", "value": "MQ=="}
    ]


@pytest.mark.parametrize(
    ("method", "path", "body", "status", "code", "message"),
    [
        ("POST", "nothing", "", 404, 5, "Not Found"),
        ("GET", "kv/range", "", 501, 12, "Method Not Allowed"),
        ("POST", "kv/put", "", 400, 3, "etcdserver: key is not provided"),
        ("POST", "kv/put", '{"key": "!"}', 400, 3, "the field key of PutRequest must be a string"),
        ("POST", "kv/range", '{"key": "YQ", "revision": 9}', 400, 11, "etcdserver: mvcc: required"),
        ("POST", "kv/put", '{"key": "YQ", "lease": 9}', 404, 5, "etcdserver: requested lease not"),
    ],
)
async def test_errors_have_etcds_format(http, method, path, body, status, code, message):
    answer = await http.ask(method, f"/v3/{path}", body)
    assert (answer.status, list(answer.json)) == (status, ["code", "message", "error"])
    assert (answer.json["code"], answer.json["error"]) == (code, answer.json["message"])
    assert answer.json["message"].startswith(message)


async def test_the_largest_value_fits_and_a_larger_request_gets_etcds_error(http):
    value = bytes(range(256)) * 6_100
    assert (await put(http, b"a", value)).status == 200
    assert b64decode((await post(http, "kv/range", KEY)).json["kvs"][0]["value"]) == value
    for size in (1_700_000, 2_400_000):  # the second exceeds the limit on bodies
        refused = await put(http, b"a", bytes(size))
        assert (refused.status, refused.json["message"]) == (
            400,
            "etcdserver: request is too large",
        )


@pytest.mark.parametrize("header", ["Kvraft_Fence", "Grpc_Metadata_Kvraft_Fence"])
async def test_a_fence_is_checked_under_both_header_names(http, header):
    refused = await post(http, "kv/put", KEY, **{header: "lock=7"})

    assert refused.json["details"][0]["reason"] == "STALE_FENCE"
    assert "kvs" not in (await post(http, "kv/range", KEY)).json


async def test_the_timeout_header_sets_the_deadline(http, monkeypatch):
    seen, method = [], http.grpc.services.etcd.methods["/etcdserverpb.Auth/AuthStatus"]

    async def handler(_request, context):
        seen.append(context.timeout)
        return method.response()

    monkeypatch.setitem(vars(method), "handler", handler)
    assert (await post(http, "auth/status", Grpc_Timeout="1500m")).json == {}
    assert (await post(http, "auth/status", Grpc_Timeout="soon")).status == 400
    assert seen == [1.5]


# -- Streams


async def test_a_watch_sends_each_message_as_one_line_in_its_own_chunk(http):
    async with unread(http, "watch", json.dumps({"create_request": KEY})) as reader:
        assert b"transfer-encoding: chunked" in (await reader.readuntil(b"\r\n\r\n")).lower()
        assert json.loads(await chunk(reader))["result"]["created"]
        await put(http, b"a", value := b"x" * 600_000)
        line = await chunk(reader)
        (event,) = json.loads(line)["result"]["events"]
        assert (b64decode(event["kv"]["value"]), line.index(b"\n")) == (value, len(line) - 1)

        http.grpc.services.stop()
        error = {"code": 14, "message": "etcdserver: server stopped"}
        error |= {"grpc_code": 14, "http_code": 503, "http_status": "Service Unavailable"}
        assert (json.loads(await chunk(reader)), await chunk(reader)) == ({"error": error}, b"")


async def test_a_stream_that_ends_before_its_first_message_is_chunked_too(http):
    """Patroni reads only chunks from a watch, whatever the status is."""
    empty = await post(http, "lease/keepalive")
    http.grpc.services.stop()
    failed = await post(http, "watch", {"create_request": KEY})

    assert (failed.status, failed.json["error"]["code"]) == (503, 14)
    assert [it.headers.get("transfer-encoding") for it in (failed, empty)] == ["chunked"] * 2


async def test_a_watch_ends_when_its_client_leaves(http):
    async with unread(http, "watch", json.dumps({"create_request": KEY})):
        await eventually(lambda: len(http.node.watches) == 1)
    await eventually(lambda: not http.node.watches)


async def test_a_stream_answers_every_request_in_its_body(http):
    await post(http, "lease/grant", {"ID": 7, "TTL": 60})
    lines = (await post(http, "lease/keepalive", '{"ID": 7}{"ID": "8"}\n{"ID": 7} !')).body
    results = [json.loads(line)["result"] for line in lines.splitlines()]

    assert [(it["ID"], it.get("TTL")) for it in results] == [("7", "60"), ("8", None), ("7", "60")]
    assert (await post(http, "lease/keepalive")).body == b""
    malformed = await post(http, "lease/keepalive", "!")
    assert (malformed.status, malformed.json["error"]["code"]) == (400, 3)


# -- Browsers


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Host": "n1:4379"}, 200),
        ({"Host": "n1:4379", "Origin": "http://n1:4379"}, 200),
        ({"Host": "n1:4379", "Origin": "https://proxy", "Content_Type": "application/json"}, 200),
        ({"Host": "other.example"}, 421),
        ({"Host": "n1:4379", "Origin": "http://other.example"}, 403),
        ({"Host": "n1:4379", "Origin": "null"}, 403),
        ({"Host": "n1:4379", "Origin": "http://n1:8080"}, 403),
        ({"Host": "n1:4379", "Origin": "https://proxy", "Content_Type": "text/plain"}, 403),
        ({"Host": "n1", "Origin": "http://n1:8080"}, 403),
        ({"Host": "n1", "Origin": "http://n1", "Sec_Fetch_Site": "cross-site"}, 403),
    ],
)
async def test_a_page_on_another_origin_cannot_write(http, headers, status):
    answer = await post(http, "kv/put", KEY, **headers)

    assert (answer.status, answer.json.get("code")) == (status, None if status == 200 else 7)
    assert len(http.node.store.keys) == (status == 200)


# -- Large responses


async def test_large_responses_are_converted_as_bulk_work(http):
    for number in range(4):
        await put(http, b"%d" % number, bytes(300_000))

    answers = await asyncio.gather(*(post(http, "kv/range", EVERYTHING) for _ in range(3)))

    assert [len(each.json["kvs"]) for each in answers] == [4, 4, 4]
    assert http.node.scheduler.usage()[Priority.BULK].waits >= 3
    assert http.grpc.services.buffers.used == 0


async def test_an_unread_response_counts_against_the_budget(http):
    budget = http.grpc.services.buffers
    for number in range(16):
        await put(http, b"%d" % number, bytes(1 << 20))
    async with unread(http, "kv/range", json.dumps(EVERYTHING)) as reader:
        await reader.readuntil(b"\r\n\r\n")
        assert budget.used > 8 << 20
        budget.limit = 1 << 20
        budget.enforce()
        await eventually(lambda: not budget.used)
    assert budget.evictions >= 1


@pytest.mark.parametrize("text", ["+/+/+/8=", "+/+/+/8", "-_-_-_8=", "-_-_-_8"])
async def test_both_alphabets_of_base64_store_the_same_bytes(http, text):
    await post(http, "kv/put", KEY | {"value": text})
    assert (await http.ask("GET", "/v1/kv/a")).body == b"\xfb\xff\xbf\xfb\xff"
