"""What a client's calls become by HTTP; `test_perform` has what they answer."""

import asyncio

import pytest
import pytest_asyncio

from kvraft_chaos.cluster import http_channel
from kvraft_chaos.cluster.access import Access
from kvraft_client import operations
from tests.support.nodes.http_node import serving

pytestmark = pytest.mark.asyncio


@pytest_asyncio.fixture
async def client(monkeypatch):
    """A client, and the requests that it has sent so far, but for those about the cluster."""
    sent = []
    ask = http_channel._Connection.ask

    async def noted(self, request, body):
        if b"ClusterService" not in request.target:
            headers = {name.decode(): value.decode() for name, value in request.headers}
            sent.append(
                (request.method.decode(), request.target.decode().split("timeout=")[0], headers)
            )
        return await ask(self, request, body)

    monkeypatch.setattr(http_channel._Connection, "ask", noted)
    async with serving() as served, Access(http=True).async_client(served.address) as kv:
        yield kv, sent


async def test_keys_have_their_own_addresses_and_headers(client):
    kv, sent = client
    entry = await kv.put("a b/1", "x")
    assert sent[-1][:2] == ("PUT", "/v1/kv/a%20b/1?")
    assert sent[-1][2]["idempotency-key"]
    await kv.cas("a b/1", "y", expect_revision=entry.mod_revision)
    assert sent[-1][2]["if-match"] == f'"{entry.mod_revision}"'
    await kv.cas("new", "y", expect_absent=True)
    assert sent[-1][2]["if-none-match"] == "*"
    async with kv.lock("l/1") as lock:
        await kv.put("k", "v", fence=lock)
        assert sent[-1][2]["kvraft-fence"] == f"l/1={lock.token}"
    assert (await kv.get("a b/1")).value == b"y"
    assert sent[-1][:2] == ("GET", "/v1/kv/a%20b/1?")
    async with kv.watch(prefix="a b/", start_revision=2) as watch:
        assert (await anext(watch)).entry.value == b"x"
    assert sent[-1][:2] == ("GET", "/v1/watch?prefix=a%20b%2F&after=1")


async def test_calls_without_a_rest_route_use_the_rpc_route(client):
    kv, sent = client
    await kv.put("k", "x")
    assert (await kv.get("k", revision=2)).value == b"x"
    assert sent[-1][:2] == ("POST", "/kvraft.v1.KVService/Get?")
    assert (await kv.cas("k", "y", expect_value="x")).value == b"y"
    assert sent[-1][:2] == ("POST", "/kvraft.v1.KVService/CompareAndSet?")
    await kv.txn(then=[operations.put("k", "z")])
    assert sent[-1][:2] == ("POST", "/kvraft.v1.KVService/Txn?")


async def test_an_answer_that_no_node_gives_is_an_error():
    async def answer(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 4\r\n\r\noops")
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        host, port = server.sockets[0].getsockname()
        async with asyncio.timeout(10), Access(http=True).async_client(f"{host}:{port}") as kv:
            with pytest.raises(ValueError, match="Expecting value"):
                await kv.get("k")
