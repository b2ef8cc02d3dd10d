"""The manual's nginx before a node: what it repeats, changes and holds back."""

import asyncio
from contextlib import asynccontextmanager

import pytest
import pytest_asyncio

from kvraft.core.format.commands import Put
from tests.support.console import browser
from tests.support.net import nginx
from tests.support.nodes.http_node import HttpNode, close, serving

pytestmark = pytest.mark.asyncio


class Losing:
    """A proxy before a node that dies before it answers, once."""

    def __init__(self, node: str) -> None:
        self.node, self.lost = node, []

    @asynccontextmanager
    async def listening(self):
        server = await asyncio.start_server(self.pass_on, "127.0.0.1", 0)
        async with server:
            yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"

    async def pass_on(self, reader, writer):
        head = await reader.readuntil(b"\r\n\r\n")
        size = next(
            (
                int(line[15:])
                for line in head.lower().split(b"\r\n")
                if line[:15] == b"content-length:"
            ),
            0,
        )
        host, port = self.node.split(":")
        answer, node = await asyncio.open_connection(host, int(port))
        node.write(head + await reader.readexactly(size))
        self.lost.append((await answer.readuntil(b"\r\n")).decode())
        await close(node)
        await close(writer)


@pytest_asyncio.fixture
async def http():
    async with serving(names=("kv.example.com",)) as running:
        yield running


@pytest.fixture(params=nginx.VERSIONS)
def behind(request, http, tmp_path):
    """The node as clients of nginx reach it: as the manual shows, and below a path."""

    @asynccontextmanager
    async def start(*others):
        addresses = [*others, *([http.address] * 3)][:3]
        with nginx.in_front_of(addresses, tmp_path, request.param) as fronts:
            yield [HttpNode(http.node, http.grpc, http.http, each) for each in fronts]

    return start


async def test_a_write_that_nginx_repeats_is_applied_once(http, behind):
    losing = Losing(http.address)
    async with losing.listening() as first, behind(first) as (front, _):
        told = await front.ask("PUT", "/v1/kv/a", "1", If_None_Match="*")
        assert losing.lost == ["HTTP/1.1 201 Created\r\n"]
    assert (told.status, told.headers["kvraft-replayed"]) == (201, "true")
    assert http.node.store.keys.entry(b"a").version == 1


async def test_keys_arrive_as_they_were_sent(http, behind):
    async with behind() as (front, below):
        assert (await front.ask("PUT", "/v1/kv/a%2F%2Fb/../%C3%BC", "1")).status == 201
        assert (await below.ask("PUT", "/kvraft/v1/kv?key=c%2F%2Fd", "1")).status == 201
        host = {"Host": "kv.example.com"}
        assert (await front.ask("GET", "/v1/kv?key=c//d", **host)).body == b"1"
        page = (await below.ask("GET", "/kvraft/v1/kv?limit=1")).json
        rest = (await below.ask("GET", page["next"])).json
        assert [each["key"] for each in (*page["keys"], *rest["keys"])] == ["a//b/../ü", "c//d"]
        asked = await front.json("KVService/Get", {"key": "Yy8vZA=="})  # with a key for each
        assert asked.json["entry"]["value"] == "MQ=="
    assert {key for key in (b"a//b/../\xc3\xbc", b"c//d") if http.node.store.keys.entry(key)} == {
        b"a//b/../\xc3\xbc",
        b"c//d",
    }


async def test_tags_of_packed_answers_mean_the_same(http, behind):
    http.node.apply(Put(b"a", b"1" * 100))
    async with behind() as (_, below):
        seen = await below.ask("GET", "/kvraft/v1/kv/a", Accept_Encoding="gzip")
        assert (seen.headers["content-encoding"], seen.tag) == ("gzip", 'W/"2"')
        assert (await below.ask("GET", "/kvraft/v1/kv/a", If_None_Match=seen.tag)).status == 304
        assert (await below.ask("PUT", "/kvraft/v1/kv/a", "2", If_Match=seen.tag)).status == 200
        assert (await below.ask("PUT", "/kvraft/v1/kv/a", "3", If_Match=seen.tag)).status == 412
        none = await below.ask("GET", "/kvraft/v1/kv/b", Accept_Encoding="gzip")
        assert (none.status, none.tag) == (404, 'W/"0"')
        assert (await below.ask("PUT", "/kvraft/v1/kv/b", "1", If_Match=none.tag)).status == 201


async def test_changes_come_at_once(http, behind):
    async with behind() as fronts:
        for front, path in zip(fronts, ("", "/kvraft"), strict=True):
            reader, writer = await front.open()
            writer.write(b"GET %b/v1/watch HTTP/1.1\r\nHost: localhost\r\n\r\n" % path.encode())
            await reader.readuntil(b"id: ")
            http.node.apply(Put(b"a", b"new"))
            await asyncio.wait_for(reader.readuntil(b'"new"'), 5)
            await close(writer)


@pytest.mark.skipif(browser.find() is None, reason="no browser found")
async def test_the_console_works_below_a_path(http, behind, tmp_path):
    """Under a Host without its port, too, which is what most settings pass on."""
    http.node.apply(Put(b"config/a", b"old"))

    def use(address):
        with browser.page(browser.find(), tmp_path / "profile") as page:
            page.visit(f"http://{address}/kvraft/#keys?prefix=config/&key=config/a")
            page.until("document.querySelector('.value')?.innerText === 'old'")
            page.tell("document.querySelector('.entry .primary').click()")
            page.until("document.activeElement.tagName === 'TEXTAREA'")
            page.write("new ")
            page.tell("document.querySelector('.editor .primary').click()")
            page.until("document.querySelector('.value')?.innerText === 'new old'")
            assert page.complaints == []

    async with behind() as (_, below):
        await asyncio.to_thread(use, below.address)
    assert http.node.store.keys.entry(b"config/a").value == b"new old"
