"""Connections: framing, limits of size and time, clients that are slow, odd or gone."""

import asyncio
import json
import socket
import time
from dataclasses import replace

import h11
import pytest
import pytest_asyncio
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvraft.core.format.commands import Put
from kvraft.frontends.http.connection import HttpLimits
from kvraft.scheduling.scheduler import Priority
from tests.harness.waiting import eventually
from tests.support.nodes.http_node import answer, close, serving

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

QUICK = HttpLimits(body_s=0.3, idle_s=0.4, stall_s=0.3, gone_s=0.3, body_bytes=10_000)
GET = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"
CHUNKED = b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"


@pytest_asyncio.fixture
async def quick():
    async with serving(QUICK) as running:
        yield running


async def said(http, data, *, half_close=False):
    """All that a connection answers to these bytes until it is closed."""
    reader, writer = await http.open()
    writer.write(data)
    if half_close:
        writer.write_eof()
    try:
        return await reader.read()
    finally:
        await close(writer)


async def test_requests_on_one_connection_are_answered_in_order():
    async with serving() as http:
        reader, writer = await http.open()
        writer.write(GET + GET.replace(b"livez", b"readyz") + GET.replace(b"livez", b"none"))
        client, seen = h11.Connection(h11.CLIENT), []
        for _ in range(3):
            client.send(h11.Request(method="GET", target="/", headers=[("Host", "a")]))
            client.send(h11.EndOfMessage())
            seen.append((await answer(client, reader)).status)
            client.start_next_cycle()
        assert seen == [200, 200, 404]
        await close(writer)


async def test_empty_lines_before_a_request_are_skipped():
    async with serving(QUICK) as http:
        told = await said(http, b"\r\n" + GET + b"\n\r\n\n" + GET + b"\n", half_close=True)
        assert (told.count(b"200 OK"), told.count(b"HTTP/1.1")) == (2, 2)


async def test_http_1_0_and_close_end_the_connection():
    async with serving() as http:
        assert (await said(http, b"GET /livez HTTP/1.0\r\n\r\n")).endswith(b"\r\n\r\nalive\n")
        closing = GET.replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n")
        assert b"connection: close" in (await said(http, closing)).lower()


async def test_a_request_with_a_length_and_chunks_ends_the_connection():
    async with serving() as http:
        head = CHUNKED[:-2] + b"Content-Length: 3\r\n\r\n"
        told = await said(http, head + b"1\r\nv\r\n0\r\n\r\n" + GET, half_close=True)
        assert (told.count(b"HTTP/1.1"), told.count(b"Connection: close")) == (1, 1)
        assert http.node.store.keys.entry(b"a").value == b"v"


@pytest.mark.parametrize("length", [b"", b"Content-Length: 1000000\r\n"])
async def test_many_chunks_are_parsed_in_slices(monkeypatch, length):
    events, longest, next_event = [], [], h11.Connection.next_event
    monkeypatch.setattr(h11.Connection, "next_event", lambda it: events.append(1) or next_event(it))

    def end_slice():
        longest.append(len(events))
        events.clear()
        return True

    async with serving() as http:
        monkeypatch.setattr(http.node.scheduler, "should_yield", end_slice)
        request = CHUNKED[:-2] + length + b"\r\n" + b"1\r\n\n\r\n" * 5_000 + b"0\r\n\r\n"
        assert (await said(http, request, half_close=True)).startswith(b"HTTP/1.1 201 ")
        assert http.node.store.keys.entry(b"a").value == b"\n" * 5_000
        assert max(*longest, len(events)) < 500
        assert http.node.scheduler.usage()[Priority.HEAVY].waits >= 10


async def test_a_client_that_closes_its_side_first_is_answered():
    async with serving() as http:
        assert (await said(http, GET, half_close=True)).endswith(b"alive\n")


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"hello\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\n\r\n", 400),  # no Host
        (b"GET /v1/kv/\xc3\xa9 HTTP/1.1\r\nHost: a\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: a\r\nX: " + b"x" * 700_000 + b"\r\n\r\n", 431),
        (b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 10001\r\n\r\n", 413),
        (b"PUT /v1/kv/a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
          b"1000\r\n" + b"x" * 4096 + b"\r\n" + b"1800\r\n" + b"x" * 6144 + b"\r\n", 413),
        pytest.param(GET[:-2] + b"a:\r\n" * 1_000 + b"\r\n", 431, id="headers"),
        pytest.param(GET[:-2] + b"a:\r\n" * 2_000, 431, id="unfinished headers"),
        pytest.param(GET.replace(b"z", b"z?" + b"a&" * 1_000), 431, id="parameters"),
        pytest.param(CHUNKED + b"0\r\n" + b"a:\r\n" * 2_000 + b"\r\n", 431, id="trailers"),
        (b"PUT /a HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n", 400),
        (b"\x16\x03\x01\x02\x00\x01\x00", 400),  # TLS, where there is none
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 404),
    ],
)  # fmt: skip
async def test_a_malformed_request_is_refused(data, status):
    async with serving(QUICK) as http:
        head, _, body = (await said(http, data)).partition(b"\r\n\r\n")
        assert head.split(b" ")[1:2] == [str(status).encode()]
        assert b"application/problem+json" in head
        assert b"nosniff" in head
        problem, _ = json.JSONDecoder().raw_decode(body.decode())
        assert (problem["status"], problem["outcome"]) == (status, "NOT_APPLIED")
        assert ("percent-encoded" in problem["detail"]) == (data[:1] in b"h\x16" or b"\xc3" in data)
        assert (problem["reason"] == "TOO_LARGE") == (status == 413)
        assert http.node.store.revision == 1


async def test_slowly_sent_headers_end_the_connection():
    async with serving(replace(QUICK, head_s=0.2)) as http:
        begun = time.monotonic()
        silent, slow, idle = await asyncio.gather(
            said(http, b""), said(http, GET[:-2]), said(http, GET)
        )
        assert (silent, slow) == (b"", b"")
        assert idle.endswith(b"alive\n")
        slow_body = b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nabc"
        assert await said(http, slow_body) == b""
        assert time.monotonic() - begun > QUICK.idle_s + QUICK.body_s
        assert http.node.store.revision == 1


async def test_a_body_is_asked_for_at_once():
    """As curl does for large bodies: without an answer it waits for a second."""
    async with serving() as http:
        reader, writer = await http.open()
        head = (
            b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 3\r\nExpect: 100-continue"
        )
        writer.write(head + b"\r\n\r\n")
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 100 ")
        writer.write(b"abc")
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 201 ")
        await close(writer)
        too_large = head.replace(b": 3", b": 9999999") + b"\r\n\r\n"
        assert (await said(http, too_large)).startswith(b"HTTP/1.1 413 ")


async def test_connections_are_limited_and_the_log_says_so_once(caplog):
    async with serving(HttpLimits(connections=2)) as http:
        others = [await http.open() for _ in range(2)]
        await eventually(lambda: len(http.http._connections) >= 2)
        for _ in range(2):
            with pytest.raises((ConnectionError, h11.RemoteProtocolError)):
                await http.ask("GET", "/livez")
        assert caplog.text.count("for HTTP: the limit of 2 connections is reached") == 1
        reader, writer = others[0]
        writer.write(b"GET /metrics HTTP/1.0\r\n\r\n")
        assert b'kvraft_connections_refused_total{listener="http"} 2.0' in await reader.read()
        for _, writer in others:
            await close(writer)


async def test_some_file_descriptors_are_reserved_for_the_disk():
    """Connections are limited by what the process may open, as those of gRPC are."""
    async with serving() as http:
        assert http.http._limits.connections == http.grpc.services.limits.connections


async def test_a_client_that_does_not_read_is_dropped():
    async with serving(QUICK) as http:
        for number in range(20):
            http.node.apply(Put(b"big", bytes([number]) * 1_000_000))
        _, writer = await http.open()
        writer.write(b"GET /v1/watch?after=1 HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await eventually(lambda: http.node.watches)
        while http.node.watches:  # until it was dropped
            await asyncio.sleep(0.01)
        await close(writer)


async def test_answers_wait_for_a_client_that_reads_slowly():
    """Not in the node's memory: one packet holds requests for gigabytes."""
    async with serving(QUICK) as http:
        http.node.apply(Put(b"big", b"v" * 1_000_000))
        _, writer = await http.open()
        writer.write(GET.replace(b"/livez", b"/v1/kv/big") * 100)
        held = 0
        await eventually(lambda: http.http._connections)
        while http.http._connections:  # until it was dropped
            held = max(
                held, *(each._transport.get_write_buffer_size() for each in http.http._connections)
            )
            await asyncio.sleep(0)
        assert 0 < held < 2_000_000
        await close(writer)


@pytest.mark.parametrize("closes", ["first", "meanwhile", "later"])
async def test_a_slow_client_gets_all_that_it_reads(closes):
    async with serving(QUICK) as http:
        http.node.apply(Put(b"big", b"v" * 1_000_000))
        reader, writer = await http.open()
        await eventually(lambda: http.http._connections)
        (connection,) = http.http._connections
        for end in (writer, connection._transport):  # so that little waits in the system
            for size in (socket.SO_SNDBUF, socket.SO_RCVBUF):
                end.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, size, 50_000)
        begun, got = time.monotonic(), 0
        writer.write(GET.replace(b"/livez", b"/v1/kv/big"))
        if closes == "first":
            writer.write_eof()
        while got < 1_000_000:
            data = await reader.read(1 << 16)
            assert data
            if closes == "meanwhile" and not got:
                writer.write_eof()
            got += len(data)
            await asyncio.sleep(0.08)
        assert time.monotonic() - begun > 2 * QUICK.stall_s
        await close(writer)


async def test_further_requests_on_a_connection_wait_for_the_current_one():
    async with serving() as http:
        reader, writer = await http.open()
        writer.write(GET * 100_000)
        held = 0
        for _ in range(1_000):
            assert await reader.read(1_000)
            (connection,) = http.http._connections
            held = max(held, len(connection._unparsed))
        assert 0 < held < 1_000_000  # two packets of the loop
        writer.transport.abort()
        await close(writer)


async def test_a_stopping_node_finishes_what_is_under_way():
    async with serving() as http:
        idle, writer = await http.open()
        http.node.hold = True
        asking = asyncio.create_task(http.ask("PUT", "/v1/kv/a", "1"))
        await http.node.until_held(1)
        stopping = asyncio.create_task(http.http.stop(5.0))
        assert await idle.read() == b""
        http.node.release()
        told = await asking
        assert (told.status, told.headers["connection"]) == (201, "close")
        await stopping
        await close(writer)
        with pytest.raises(ConnectionError):
            await http.open()


PUT = b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\n"
REQUESTS = [
    GET,
    PUT + b"Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
    PUT + b"Content-Length: 3\r\nExpect: 100-continue\r\n\r\nabc",
    b'GET /v1/kv?prefix=%ff&limit=3 HTTP/1.0\r\nIf-None-Match: "1"\r\n\r\n',
]


@settings(max_examples=150, deadline=None, suppress_health_check=list(HealthCheck))
@given(data=st.data())
async def test_damaged_requests_affect_only_their_connection(quick, data):
    """Cut, repeated, and with other bytes in between: they are answered, or the connection ends."""
    sent = bytearray(data.draw(st.lists(st.sampled_from(REQUESTS), min_size=1).map(b"".join)))
    for _ in range(data.draw(st.integers(1, 4))):
        start = data.draw(st.integers(0, len(sent)))
        end = start + data.draw(st.integers(0, 20))
        sent[start:end] = data.draw(st.binary(max_size=10))
    told = await said(quick, bytes(sent), half_close=True)
    assert not told or told.startswith(b"HTTP/1.1 ")
    assert b"500 Internal" not in told
    assert (await quick.ask("GET", "/livez")).status == 200


async def test_a_whole_address_names_the_host_too():
    """As clients send it that take the node for a proxy."""
    async with serving() as http:
        for host, status in ((b"localhost", b"404"), (b"evil.example", b"421")):
            line = b"GET http://" + host + b"/v1/kv/a HTTP/1.0\r\nHost: localhost\r\n\r\n"
            assert (await said(http, line)).split(b" ")[1] == status


async def test_a_node_that_drains_is_alive_and_not_ready():
    async with serving() as http:
        await http.http.drain(0)
        assert (await http.ask("GET", "/readyz")).body == b"not ready: shutting down\n"
        assert (await http.ask("GET", "/livez")).status == 200


async def test_draining_serves_the_next_request_of_an_open_connection_and_closes_it():
    async with serving() as http:
        reader, writer = await http.open()
        writer.write(GET)
        assert b"Connection: close" not in await reader.readuntil(b"alive\n")
        draining = asyncio.create_task(http.http.drain(60))
        assert (await http.ask("GET", "/readyz")).status == 503
        assert not draining.done()

        writer.write(b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n")
        async with asyncio.timeout(30):
            response = await reader.read()
            await draining
        await close(writer)

    assert response.startswith(b"HTTP/1.1 201 ")
    assert b"Connection: close" in response


async def test_an_idle_connection_delays_draining_only_up_to_the_limit():
    async with serving() as http:
        reader, writer = await http.open()
        writer.write(GET)
        await reader.readuntil(b"alive\n")
        async with asyncio.timeout(30):
            await http.http.drain(0.05)
        assert not reader.at_eof()
        await close(writer)
