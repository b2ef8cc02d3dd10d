"""An HTTP connection answers every request, once and in order, however its bytes are timed."""

import asyncio
import socket
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from random import Random

import h11
import pytest

from kvraft.api.services import Services
from kvraft.frontends.http.connection import Connection, HttpLimits, Response
from kvraft.net.client_listener import ClientListener
from kvraft.net.tls import Certificates, TlsFiles
from tests.harness.waiting import LIMIT_S, eventually, use_own_time
from tests.support.net.certificate_files import certificates
from tests.support.net.listeners import context_of
from tests.support.nodes.http_node import answer, close
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

GET = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
BLOCK_BYTES = 50_000


@asynccontextmanager
async def serving(handler, limits, files=None):
    """Yield the node's scheduler, its open connections, and a function that connects to it."""
    use_own_time()
    services, connections = Services(ScriptedNode().form()), set()
    scheduler = services.gateway.scheduler
    listener = ClientListener(
        "tests",
        lambda: Connection(handler, lambda it, *_: Response(it), connections, limits, services),
        scheduler,
        limit=10,
        handshake_s=LIMIT_S,
        tls=files and Certificates(TlsFiles(**files)),
    )
    host, _, port = (await listener.open("127.0.0.1", 0)).rpartition(":")

    async def connect():
        sock = socket.socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        sock.connect((host, int(port)))
        tls = {"ssl": context_of(files, "http/1.1"), "server_hostname": host} if files else {}
        return await asyncio.open_connection(sock=sock, **tls)

    try:
        async with asyncio.timeout(LIMIT_S):
            yield scheduler, connections, connect
    finally:
        await listener.close()
        for each in list(connections):
            each.abort()
        await eventually(lambda: not listener.connections)


async def iterations(count):
    for _ in range(count):
        await asyncio.sleep(0)


@dataclass
class Exchange:
    method: str
    body: bytes
    response: bytes
    is_streamed: bool
    is_pipelined: bool
    """Whether the client sends the request before it has read the earlier responses."""

    @classmethod
    def random(cls, random):
        method = random.choice(("GET", "HEAD", "PUT"))
        body, response = (random.randbytes(random.choice((0, 3, 9_000, 400_000))) for _ in "ab")
        is_streamed = method != "HEAD" and random.random() < 0.5
        return cls(method, body * (method == "PUT"), response, is_streamed, random.random() < 0.5)

    def request(self, number, random):
        head = f"{self.method} /{number} HTTP/1.1\r\nHost: a\r\n".encode()
        if random.random() < 0.2:
            head = b"\r\n" + head + b"Expect: 100-continue\r\n"
        if self.body and random.random() < 0.5:
            chunks = b"%x\r\n%b\r\n0\r\n\r\n" % (len(self.body), self.body)
            return head + b"Transfer-Encoding: chunked\r\n\r\n" + chunks
        return head + b"Content-Length: %d\r\n\r\n%b" % (len(self.body), self.body)


class Conversation:
    """A random client, and the handler of its requests."""

    def __init__(self, seed, *, can_half_close):
        random = Random(seed)
        self.exchanges = [Exchange.random(random) for _ in range(random.randint(1, 8))]
        endings = ["stays open", "node closes", "malformed", "half-closes"]
        self.ending = random.choice(endings if can_half_close else endings[:-1])
        self.sender, self.reader, self.node = (Random(random.random()) for _ in range(3))
        self.served, self._answered = [], [asyncio.Event() for _ in self.exchanges]

    async def handle(self, request):
        self.served.append((request.target, request.body))
        exchange = self.exchanges[int(request.target[1:])]
        if self.ending == "node closes" and exchange is self.exchanges[-1]:
            request.connection.close_after_response()
        await iterations(self.node.choice((0, 5)))
        if not exchange.is_streamed:
            return Response(200, body=exchange.response)
        length = [("Content-Length", str(len(exchange.response)))]
        request.begin(200, self.node.choice((length, [])))
        for start in range(0, len(exchange.response), BLOCK_BYTES):
            await request.write(exchange.response[start : start + BLOCK_BYTES])
        await iterations(self.node.choice((0, 30)))  # the next request may arrive meanwhile
        return None

    async def send(self, writer):
        random = self.sender
        for number, exchange in enumerate(self.exchanges):
            if number and not exchange.is_pipelined:
                await self._answered[number - 1].wait()
            rest = exchange.request(number, random)
            while rest:
                size = random.choice((1, 1, 20, 5_000, 500_000))
                writer.write(rest[:size])
                rest = rest[size:]
                await iterations(random.choice((0, 3)))
        if self.ending == "half-closes":
            writer.write_eof()
        elif self.ending != "stays open":
            writer.write(b"malformed\r\n\r\n" if self.ending == "malformed" else GET)
            while not self._answered[-1].is_set() and not writer.is_closing():
                writer.write(GET)
                await iterations(10)

    async def receive(self, reader):
        client, pause = h11.Connection(h11.CLIENT), self.reader.choice((0, 20))

        class Slowly:
            async def read(self, size):
                await iterations(pause)
                return await reader.read(size // 4)

        async def response(method):
            client.send(h11.Request(method=method, target="/", headers=[("Host", "a")]))
            client.send(h11.EndOfMessage())
            return await answer(client, Slowly())

        for exchange, answered in zip(self.exchanges, self._answered, strict=True):
            if client.our_state is h11.DONE:
                client.start_next_cycle()
            told = await response(exchange.method)
            assert told.status == 200
            assert told.body == exchange.response * (exchange.method != "HEAD")
            answered.set()
        if self.ending == "malformed":
            client.start_next_cycle()
            assert (await response("GET")).status == 400
        elif self.ending == "half-closes":
            assert client.trailing_data[0] + await reader.read() == b""


@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "tls"])
@pytest.mark.parametrize(
    "seeds", [range(40), pytest.param(range(40, 1_000), marks=pytest.mark.long)], ids=len
)
@pytest.mark.tier("release")
async def test_every_request_is_answered_once_and_in_order(seeds, has_tls, tmp_path, monkeypatch):
    files = certificates(tmp_path) if has_tls else None
    for seed in seeds:
        talk = Conversation(seed, can_half_close=not has_tls)
        async with serving(talk.handle, HttpLimits(), files) as (scheduler, connections, connect):
            if seed % 2:
                monkeypatch.setattr(scheduler, "has_time", lambda it=talk.node: it.random() < 0.3)
            reader, writer = await connect()
            try:
                await asyncio.gather(talk.send(writer), talk.receive(reader))
            except BaseException as error:
                error.add_note(f"seed {seed}")
                raise
            finally:
                writer.transport.abort()
                await close(writer)
            await eventually(lambda: not connections)
        assert talk.served == [(f"/{at}", it.body) for at, it in enumerate(talk.exchanges)], seed


async def echo(request):
    return Response(200, body=request.body + b".")


async def later_client_times_out(connect):
    reader, writer = await connect()
    with suppress(ConnectionError):
        assert await reader.read() == b""
    await close(writer)


@pytest.mark.parametrize("sent_early", [0, -1], ids=["head", "body"])
async def test_waiting_for_the_node_does_not_count_against_a_client(sent_early, monkeypatch):
    request = b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nab"
    async with serving(echo, HttpLimits(head_s=0.3, body_s=0.3)) as (scheduler, open_, connect):
        reader, writer = await connect()
        writer.write(request[:sent_early])
        await eventually(lambda: any(each._body or not sent_early for each in open_))
        turns = []
        with monkeypatch.context() as busy:
            busy.setattr(scheduler, "has_time", lambda: False)
            busy.setattr(scheduler, "soon", lambda _, step: turns.append(step))
            writer.write(request[sent_early:])
            await eventually(lambda: turns)
        await later_client_times_out(connect)
        for turn in turns:
            turn()
        await reader.readuntil(b"ab.")
        await close(writer)


async def test_an_empty_line_after_a_request_leaves_the_connection_idle():
    async with serving(echo, HttpLimits(head_s=0.2)) as (_, _, connect):
        reader, writer = await connect()
        for _ in range(2):
            writer.write(GET + b"\r\n")
            await reader.readuntil(b"\r\n\r\n.")
            await later_client_times_out(connect)
        await close(writer)


async def test_a_half_closed_client_may_read_a_streamed_response_slowly():
    async def stream(request):
        request.begin(200, [])
        for _ in range(40):
            await request.write(bytes(BLOCK_BYTES))

    async with serving(stream, HttpLimits(head_s=0.4, gone_s=0.2)) as (_, _, connect):
        reader, writer = await connect()
        writer.write(GET)
        writer.write_eof()
        await later_client_times_out(connect)
        assert (await reader.read()).endswith(b"\r\n0\r\n\r\n")
        await close(writer)


async def test_a_client_that_leaves_behind_a_pipelined_request_ends_its_handler():
    begun = asyncio.Event()

    async def wait(_request):
        begun.set()
        await asyncio.Event().wait()

    async with serving(wait, HttpLimits(gone_s=0.05)) as (_, connections, connect):
        _, writer = await connect()
        writer.write(GET)
        await begun.wait()
        writer.write(GET)
        await close(writer)
        await eventually(lambda: not connections)


async def test_a_retired_connection_ends_although_its_half_closed_client_keeps_reading():
    async def stream(request):
        request.begin(200, [])
        request.connection.retire()
        while True:
            await request.write(b"event")
            await asyncio.sleep(0.01)

    async with serving(stream, HttpLimits(stall_s=0.1)) as (_, _, connect):
        reader, writer = await connect()
        writer.write(GET)
        await reader.readuntil(b"event")
        writer.write_eof()
        await reader.read()
        await close(writer)
