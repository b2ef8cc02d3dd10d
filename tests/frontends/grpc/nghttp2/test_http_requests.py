"""Requests that are not gRPC get the HTTP API, on the connections that also carry gRPC."""

import json

import pytest

from kvraft.core.format.commands import Outcome, Reason
from kvraft.frontends.grpc.server import Nghttp2Server
from kvraft.replica.outcomes import RequestFailure
from kvraft.v1 import kv_pb2
from tests.harness.waiting import eventually
from tests.support.net import raw_http2 as h2
from tests.support.nodes.closed_node import bearer, closed_node
from tests.support.nodes.frontend_node import MEGABYTE, serving

pytestmark = pytest.mark.asyncio
NO_QUORUM = RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "no majority")


def request(stream, method, target, body=None, host="localhost", **more):
    fields = {":method": method, ":scheme": "http", ":path": target, ":authority": host}
    fields |= {name.replace("_", "-").lower(): value for name, value in more.items()}
    block = b"".join(h2.literal(*each) for each in fields.items())
    head = h2.frame(h2.HEADERS, h2.END_HEADERS | (body is None), stream, block)
    return head if body is None else head + h2.data(stream, body, end=True)


async def response(client, stream):
    reply = client.replies[stream]
    await client.until(lambda: reply.has_ended)
    return int(reply.fields[":status"]), bytes(reply.body)


@pytest.mark.parametrize("has_length", [True, False])
async def test_one_connection_carries_http_and_grpc(tls, has_length):
    value = h2.message(bytes(300_000))  # it must not be taken for a gRPC message
    length = {"content_length": str(len(value))} if has_length else {}
    async with serving(tls) as served:
        client = await served.connect()
        client.send(request(1, "PUT", "/v1/kv/k", value, **length))
        assert (await response(client, 1))[0] == 201
        client.send(request(3, "GET", "/v1/kv/k"), request(5, "HEAD", "/v1/kv/k"))
        client.send(h2.call(7, "KVService/Get", kv_pb2.GetRequest(key=b"k")))
        client.send(request(9, "GET", "/"))

        assert [await response(client, each) for each in (3, 5)] == [(200, value), (200, b"")]
        assert client.replies[5].fields["content-length"] == str(len(value))
        assert (await client.reply(7)).status == 0
        assert (await response(client, 9))[0] == 200
        assert client.replies[9].fields["content-type"].startswith("text/html")
        await eventually(lambda: not served.http._connections)
        assert not client.goaways


@pytest.mark.parametrize(
    ("more", "status"),
    [
        ({"host": "other.example"}, 421),
        ({"host": "local/host"}, 421),
        ({"origin": "http://other.example"}, 403),
        ({"body": bytes(4 << 20), "content_length": str(4 << 20)}, 413),
        ({"body": None}, 411),
    ],
    ids=["host", "invalid host", "origin", "size", "no body"],
)
async def test_the_checks_of_the_http_port_apply(more, status):
    async with serving() as served:
        client = await served.connect()
        client.send(request(1, "PUT", "/v1/kv/k", **{"body": b"v", **more})[:100_000])
        code, body = await response(client, 1)
        assert (code, json.loads(body)["outcome"]) == (status, "NOT_APPLIED")
        assert not served.node.submitted


@pytest.mark.parametrize("length", [{}, {"content_length": "1"}])
async def test_a_client_that_expects_100_continue_gets_it_before_its_body(length):
    whole = request(1, "PUT", "/v1/kv/k", b"v", expect="100-continue", **length)
    body = h2.data(1, b"v", end=True)
    async with serving() as served:
        client = await served.connect()
        client.send(whole.removesuffix(body))
        await client.until(lambda: client.replies[1].fields == {":status": "100"})
        client.send(body)
        assert (await response(client, 1))[0] == 201


async def test_a_client_that_announces_too_large_a_body_need_not_send_it():
    whole = request(1, "PUT", "/v1/kv/k", b"", expect="100-continue", content_length=str(4 << 20))
    async with serving() as served:
        client = await served.connect()
        client.send(whole.removesuffix(h2.data(1, b"", end=True)))
        assert (await response(client, 1))[0] == 413


async def test_a_watch_waits_for_its_window_and_ends_with_its_stream():
    async with serving() as served:
        client = await served.connect(h2.opening(1_000))
        client.send(request(1, "GET", "/v1/watch?prefix=k"))
        await eventually(lambda: len(served.node.watches))
        for number in range(20):
            served.put(b"k%d" % number, b"v" * 100_000)
        await client.until(lambda: len(client.replies[1].body) == 1_000)
        await client.round_trip()
        assert 0 < next(iter(served.connections)).engine.unsent() < 1.5 * MEGABYTE

        client.send(h2.window(1, 1 << 30))
        await client.until(lambda: b"k19" in client.replies[1].body)
        client.send(h2.reset(1))
        await eventually(lambda: not len(served.node.watches) and not served.http._connections)


async def test_a_node_without_a_quorum_sends_its_client_elsewhere():
    async with serving() as served:
        served.node.read_barrier = lambda _deadline, done, _reads=1: done(NO_QUORUM)
        client = await served.connect()
        client.send(request(1, "GET", "/v1/kv/k"))
        assert (await response(client, 1))[0] == 503
        await client.until(lambda: client.goaways)


async def test_each_request_is_authorized_by_its_own_token():
    async with closed_node() as closed:
        client = await h2.RawClient.connect(await closed.address("nghttp2"))
        client.send(request(1, "PUT", "/v1/kv/k", b"v", **bearer("admin")))
        assert (await response(client, 1))[0] == 201
        client.send(request(3, "GET", "/v1/kv/k"))
        assert (await response(client, 3))[0] == 401
        assert closed.services.strangers.allowances["client_connections"].used == 0
        client.abort()


async def test_without_http_the_request_is_refused():
    async with serving() as served:
        server = Nghttp2Server(served.services, "127.0.0.1:0")
        await server.start()
        client = await h2.RawClient.connect(server.address)
        client.send(request(1, "GET", "/version"))
        assert (await response(client, 1))[0] == 415
        client.abort()
        await server.stop(0)
