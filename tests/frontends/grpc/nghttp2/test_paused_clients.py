"""A client that pauses delays no other client, and is dropped quickly only if it may hold locks."""

import asyncio
import socket

import pytest

from kvraft.core.format.access_commands import Mode
from kvraft.core.format.commands import Put
from kvraft.etcd import kv_pb2, watch_pb2
from kvraft.frontends.grpc.server import Nghttp2Server
from kvraft.v1 import kv_pb2 as own_pb2
from tests.harness.waiting import eventually
from tests.support.net import raw_http2 as h2
from tests.support.nodes.closed_node import closed_node
from tests.support.nodes.frontend_node import MEGABYTE, serving

pytestmark = pytest.mark.asyncio

WATCH = watch_pb2.WatchRequest(create_request=watch_pb2.WatchCreateRequest(key=b"k"))


@pytest.mark.parametrize(("size", "count"), [(MEGABYTE, 3), (100_000, 1)], ids=["large", "small"])
async def test_a_paused_client_of_a_proxy_holds_up_no_other(size, count):
    read = kv_pb2.RangeRequest(key=b"k", range_end=b"l")
    paused, other = range(1, 31, 2) if count == 1 else (1, 3, 5), 31
    async with closed_node(Mode.OFF) as node:
        await node.apply(*(Put(b"k%d" % number, bytes(size)) for number in range(count)))
        proxy = await h2.RawClient.connect(await node.address("nghttp2"), start=h2.opening(100))
        proxy.send(*(h2.call(stream, "/etcdserverpb.KV/Range", read) for stream in paused))
        await eventually(lambda: node.services.buffers.used > MEGABYTE)

        proxy.send(h2.call(other, "/etcdserverpb.KV/Range", read), h2.window(other, 1 << 30))
        assert (await proxy.reply(other)).status == 0

        proxy.send(*(h2.window(stream, 1 << 30) for stream in paused))
        assert {(await proxy.reply(stream)).status for stream in paused} == {0}
        await eventually(lambda: not node.services.buffers.used)
        proxy.abort()


async def test_stalled_responses_are_evicted_when_memory_is_short(monkeypatch):
    monkeypatch.setattr("kvraft.frontends.grpc.nghttp2.lifetime.STALL_S", 0.01)
    read = own_pb2.GetRequest(key=b"k")
    async with serving(buffer_bytes=4 << 20) as served:
        served.put(b"k")
        proxy = await served.connect(h2.opening(100))
        proxy.send(*(h2.call(stream, "KVService/Get", read) for stream in range(1, 23, 2)))
        proxy.send(h2.window(21, 1 << 30))
        assert (await proxy.reply(21)).status == 0
        assert proxy.replies[1].reset == h2.CANCEL


@pytest.mark.parametrize(
    ("has_own_call", "silent_s", "stays"),
    [(False, 60, True), (False, 400, False), (True, 8, False)],
    ids=["a minute", "too long", "with a pipeline"],
)
async def test_a_silent_client_of_the_etcd_api(has_own_call, silent_s, stays):
    async with closed_node(Mode.OFF) as node:
        server = Nghttp2Server(node.services, "127.0.0.1:0")
        await server.start()
        client = await h2.RawClient.connect(server.address)
        client.send(h2.headers(1, "/etcdserverpb.Watch/Watch"), h2.data(1, h2.message(WATCH)))
        client.send(h2.call(3, "KVService/Get", own_pb2.GetRequest(key=b"k")))
        if has_own_call:
            client.send(h2.headers(5, "KVService/Pipeline"))
        await client.until(lambda: client.replies[1].messages and client.replies[3].has_ended)
        await client.round_trip()
        (connection,) = server._frontend._connections

        pinged_at = asyncio.get_running_loop().time() + 11
        connection.check(pinged_at)
        connection.check(pinged_at + silent_s)

        if stays:
            await node.apply(Put(b"k", b"v"))
            await client.until(lambda: len(client.replies[1].messages) == 2)
        else:
            await client.closed()
        client.abort()
        await server.stop(0)


async def test_a_socket_has_tcp_keepalives():
    async with serving() as served:
        await (await served.connect()).round_trip()
        (sock,) = served.server.listener._sockets
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL) == 30
