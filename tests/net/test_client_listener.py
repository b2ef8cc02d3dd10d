"""The listener for clients: limits, TLS, paced handshakes, and two protocols on one port."""

import asyncio
import socket
import ssl
import sys
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime, timedelta
from random import Random
from select import select
from unittest.mock import Mock

import pytest
import trustme

from kvraft.net import client_listener
from kvraft.net.client_listener import FEW, ClientListener, ConnectionLimit
from kvraft.net.protocol_switch import ALPN, ProtocolSwitch
from kvraft.net.tls import Certificates, ClientAuth, TlsFiles
from kvraft.net.tls_transport import RECEIVE_BYTES, RECORD_BYTES
from tests.harness.waiting import eventually, use_own_time
from tests.support.frameworks.scheduling import ManualLoop, loop_scheduler

pytestmark = pytest.mark.asyncio
AUTHORITY = trustme.CA()
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"


class Recorder(asyncio.Protocol):
    def __init__(self):
        self.received = bytearray()
        self.events = []

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.received += data

    def eof_received(self):
        self.events.append("eof")

    def connection_lost(self, _error):
        self.events.append("lost")

    def pause_writing(self):
        self.events.append("pause")

    def resume_writing(self):
        self.events.append("resume")

    def retire(self):
        self.transport.close()


class Buffered(Recorder, asyncio.BufferedProtocol):
    """Takes less than a TLS record at a time, and pauses after each piece."""

    def get_buffer(self, _hint):
        assert self.transport.is_reading()
        self.buffer = bytearray(5_000)
        return self.buffer

    def buffer_updated(self, count):
        self.received += self.buffer[:count]
        self.transport.pause_reading()
        asyncio.get_running_loop().call_soon(self.transport.resume_reading)


class Port:
    """An open listener, and the protocols that it has created."""

    def __init__(self, kind):
        self.kind, self.protocols, self.sockets = kind, [], []

    def connect(self):
        self.protocols.append(self.kind())
        return self.protocols[-1]

    def dial(self):
        self.sockets.append(sock := socket.create_connection(("127.0.0.1", self.number)))
        sock.setblocking(False)
        return sock

    async def accepted(self):
        await eventually(lambda: self.protocols and hasattr(self.protocols[-1], "transport"))
        return self.protocols[-1]


@asynccontextmanager
async def listening(tls=None, kind=Recorder, connect=None, scheduler=None, **options):
    use_own_time()
    port = Port(kind)
    options = {"limit": 1_000, "handshake_s": 30.0} | options
    scheduler = scheduler or loop_scheduler()
    port.listener = ClientListener("tests", connect or port.connect, scheduler, tls=tls, **options)
    port.number = int((await port.listener.open("127.0.0.1", 0)).rpartition(":")[2])
    try:
        yield port
    finally:
        await port.listener.close()
        for sock in port.sockets:
            sock.close()
        await eventually(lambda: not port.listener.connections)


async def send(sock, data):
    await asyncio.get_running_loop().sock_sendall(sock, data)


async def receive(sock):
    async with asyncio.timeout(20):
        with suppress(ConnectionResetError):
            return await asyncio.get_running_loop().sock_recv(sock, 1 << 16)
    return b""


class TlsClient:
    """A client whose every step is under the test's control."""

    def __init__(self, port, certificate=None, alpn=(), version=ssl.TLSVersion.TLSv1_3):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.maximum_version = version
        context.options &= ~getattr(ssl, "OP_IGNORE_UNEXPECTED_EOF", 0)  # require close_notify
        AUTHORITY.configure_trust(context)
        if certificate is not None:
            certificate.configure_cert(context)
        if alpn:
            context.set_alpn_protocols(alpn)
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.session = context.wrap_bio(self.incoming, self.outgoing, server_hostname="localhost")
        self.sock = port.dial()

    async def flush(self):
        await send(self.sock, self.outgoing.read())

    async def complete(self, operation):
        """Repeat an operation until its input has arrived. Its last output stays unsent."""
        while True:
            with suppress(ssl.SSLWantReadError):
                return operation()
            await self.flush()
            if data := await receive(self.sock):
                self.incoming.write(data)
            else:
                self.incoming.write_eof()

    async def hello(self):
        with suppress(ssl.SSLWantReadError):
            self.session.do_handshake()
        await self.flush()

    async def shake(self):
        await self.complete(self.session.do_handshake)
        await self.flush()
        return self

    def encrypt(self, data):
        rest = memoryview(data)
        while rest:
            rest = rest[self.session.write(rest) :]

    async def read(self):
        """Return data, or nothing after close_notify. An end without close_notify is an error."""
        return await self.complete(lambda: self.session.read(1 << 16))


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    folder, issued = tmp_path_factory.mktemp("tls"), AUTHORITY.issue_cert("localhost")
    paths = TlsFiles(*(str(folder / part) for part in ("ca", "cert", "key")))
    AUTHORITY.cert_pem.write_to_path(paths.ca)
    issued.cert_chain_pems[0].write_to_path(paths.cert)
    issued.private_key_pem.write_to_path(paths.key)
    return paths


@pytest.fixture
def tls(files):
    return Certificates(files, client_auth=ClientAuth.OPTIONAL)


# -- Accepting


async def test_a_connection_counts_until_it_is_closed_whatever_its_protocol(caplog):
    async with listening(limit=2) as port:
        first, _, *refused = (port.dial() for _ in range(4))
        assert [await receive(each) for each in refused] == [b"", b""]
        assert (port.listener.connections, port.listener.refusals) == (2, 2)
        assert caplog.text.count("the limit of 2 connections is reached") == 1

        transport = (await port.accepted()).transport
        assert transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        port.protocols[0].transport.set_protocol(Recorder())
        first.close()
        await eventually(lambda: port.listener.connections == 1)
        port.dial()
        await eventually(lambda: len(port.protocols) == 3)


async def test_a_burst_is_accepted_in_batches():
    async with listening() as port:
        for _ in range(200):  # more than the usual backlog of 128
            port.dial()
        counts = []
        for _ in range(10):
            await asyncio.sleep(0)
            counts.append(port.listener.connections)
        assert (min(filter(None, counts)), counts[-1]) == (client_listener.BATCH, 200)


async def test_closing_ends_handshakes_but_not_established_connections(tls):
    async with listening(tls) as port:
        established, silent = await TlsClient(port).shake(), port.dial()
        protocol = await port.accepted()
        await eventually(lambda: port.listener.connections == 2)
        await port.listener.close()
        assert await receive(silent) == b""
        protocol.transport.write(b"open")
        assert await established.read() == b"open"


# -- TLS


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("kind", [Recorder, Buffered])
async def test_data_and_close_notify_directly_behind_the_handshake_arrive(tls, kind, version):
    data = Random(1).randbytes(700_000)
    async with listening(tls, kind) as port:
        client = TlsClient(port, version=version)
        await client.complete(client.session.do_handshake)
        client.encrypt(data)
        with suppress(ssl.SSLWantReadError):
            client.session.unwrap()
        await client.flush()
        protocol = await port.accepted()
        await eventually(lambda: "lost" in protocol.events)
        assert (protocol.received == data, protocol.events) == (True, ["eof", "lost"])


async def test_a_request_arrives_although_its_client_left_before_the_last_step(tls):
    loop = ManualLoop()
    async with listening(tls, scheduler=loop.scheduler) as port:
        client = TlsClient(port)
        await client.hello()
        await eventually(lambda: loop.ready)
        loop.iterate()
        await client.complete(client.session.do_handshake)
        client.encrypt(b"request")
        await client.flush()
        client.sock.shutdown(socket.SHUT_WR)
        (handshake,) = port.listener._acceptor.handshakes
        await eventually(lambda: handshake._is_at_eof)
        loop.iterate()
        protocol = await port.accepted()
        await eventually(lambda: "lost" in protocol.events)
        assert (protocol.received, protocol.events) == (b"request", ["eof", "lost"])


async def test_a_protocol_that_pauses_stops_the_client(tls):
    async with listening(tls) as port:
        client = await TlsClient(port).shake()
        protocol = await port.accepted()
        protocol.transport.pause_reading()
        client.encrypt(bytes(16 << 20))
        sending = asyncio.create_task(client.flush())
        await asyncio.wait([sending], timeout=0.2)
        assert (sending.done(), protocol.received) == (False, b"")
        protocol.transport.resume_reading()
        await sending
        await eventually(lambda: len(protocol.received) == 16 << 20)


async def test_a_slow_reader_pauses_the_protocol_and_gets_everything_before_close_notify(tls):
    async with listening(tls) as port:
        client = await TlsClient(port).shake()
        protocol, written = await port.accepted(), 0
        while not protocol.events:
            protocol.transport.write(bytes(RECEIVE_BYTES))
            written += RECEIVE_BYTES
        assert protocol.transport.get_write_buffer_size() > 0
        protocol.transport.close()
        while data := await client.read():
            written -= len(data)
        await eventually(lambda: "lost" in protocol.events)
        assert (written, protocol.events) == (0, ["pause", "resume", "lost"])


async def test_a_corrupt_record_ends_the_connection_with_an_alert(tls):
    async with listening(tls) as port:
        client = await TlsClient(port).shake()
        protocol = await port.accepted()
        client.encrypt(b"data")
        record = client.outgoing.read()
        await send(client.sock, record[:-1] + bytes([record[-1] ^ 1]))
        with pytest.raises(ssl.SSLError, match="BAD_RECORD_MAC"):
            await client.read()
        assert (protocol.received, protocol.events) == (b"", ["lost"])


@pytest.mark.parametrize(
    ("auth", "issuer", "alert", "logged"),
    [
        ("required", AUTHORITY, None, ""),
        ("required", None, "CERTIFICATE_REQUIRED", "PEER_DID_NOT_RETURN_A_CERTIFICATE"),
        ("required", trustme.CA(), "UNKNOWN_CA", "unable to get local issuer certificate"),
        ("optional", AUTHORITY, None, ""),
        ("optional", None, None, ""),
        ("optional", trustme.CA(), "UNKNOWN_CA", "unable to get local issuer certificate"),
        ("none", None, None, ""),
        ("none", trustme.CA(), None, ""),
    ],
)
async def test_both_sides_learn_why_a_certificate_is_rejected(
    files, caplog, auth, issuer, alert, logged
):
    async with listening(Certificates(files, client_auth=ClientAuth(auth))) as port:
        for _ in range(2):
            client = TlsClient(port, issuer and issuer.issue_cert("client"))
            await client.complete(client.session.do_handshake)
            client.encrypt(bytes(100_000))  # unread input must not make the client lose the alert
            await client.flush()
            if alert is not None:
                with pytest.raises(ssl.SSLError, match=alert):
                    await client.read()
        await eventually(lambda: len(port.protocols) == (0 if alert else 2))
    assert [logged in line for line in caplog.messages] == ([True] if alert else [])


async def test_only_reviewed_protocols_are_retired_when_a_certificate_expires(tls, monkeypatch):
    monkeypatch.setattr(client_listener, "REVIEW_S", 0.01)
    end = datetime.now(UTC) + timedelta(hours=1)
    certificate = AUTHORITY.issue_cert("client", not_after=end)
    async with listening(tls, is_reviewed=lambda each: isinstance(each, Buffered)) as port:
        clients = [await TlsClient(port, each).shake() for each in (certificate, None, certificate)]
        await eventually(lambda: len(port.protocols) == 3)
        for protocol in port.protocols[1:]:
            protocol.transport.set_protocol(current := Buffered())
            current.connection_made(protocol.transport)
        monkeypatch.setattr(client_listener.time, "time", lambda: end.timestamp() + 1)
        assert await clients[2].read() == b""
        assert [each.transport.is_closing() for each in port.protocols] == [False, False, True]


async def test_many_connections_are_retired_over_several_iterations(tls, monkeypatch):
    monkeypatch.setattr(client_listener, "REVIEW_S", 0.01)
    protocols = []

    def clock():
        return 0.0005 * sum(each.transport.is_closing() for each in protocols)

    async with listening(tls, scheduler=loop_scheduler(clock)) as port:
        protocols = port.protocols
        for _ in range(5):
            await TlsClient(port, AUTHORITY.issue_cert("client")).shake()
        await eventually(lambda: len(port.protocols) == 5)
        monkeypatch.setattr(client_listener.time, "time", lambda: 1e12)
        counts = {0}
        async with asyncio.timeout(20):
            while 5 not in counts:
                await asyncio.sleep(0)
                counts.add(sum(each.transport.is_closing() for each in port.protocols))
        assert counts == {0, 2, 4, 5}


# -- Pacing


async def test_waiting_for_the_node_does_not_count_against_a_client(tls):
    loop = ManualLoop()
    async with listening(tls, scheduler=loop.scheduler, handshake_s=0.3) as port:
        client = TlsClient(port)
        await client.hello()
        assert await receive(port.dial()) == b""  # a later, silent client has timed out
        loop.iterate()
        await client.shake()
        await eventually(lambda: loop.ready)
        loop.iterate()
        await port.accepted()


async def test_a_client_that_sends_byte_by_byte_times_out(tls):
    async with listening(tls, handshake_s=0.1) as port:
        sock = port.dial()
        await send(sock, b"\x16\x03\x01\x10\x00")  # the header of a long record
        with pytest.raises(ConnectionError):  # noqa: PT012
            for _ in range(1_000):
                await send(sock, b"\x00")
                await asyncio.sleep(0.005)


async def test_a_queued_client_holds_little_memory_and_none_after_it_left(tls):
    async with listening(tls, scheduler=ManualLoop().scheduler) as port:
        queued = port.listener._ordinary_queue._new
        flooding, leaving = port.dial(), TlsClient(port)
        flooding.send(bytes(100_000))
        await leaving.hello()
        await eventually(lambda: len(queued) == 2)
        leaving.sock.close()
        await eventually(lambda: port.listener.connections == 1)
        (handshake,) = queued
        assert handshake._incoming.pending == RECORD_BYTES


async def test_a_new_client_does_not_wait_for_the_handshakes_of_evicted_clients(tls, monkeypatch):
    loop, connection_limit = ManualLoop(), Mock(ConnectionLimit)
    monkeypatch.setattr(loop.scheduler, "should_yield", lambda: True)
    connection_limit.is_over_share.return_value = False
    async with listening(tls, scheduler=loop.scheduler, connection_limit=connection_limit) as port:
        sockets = []
        for is_returning in True, True, True, False:
            connection_limit.is_returning.return_value = is_returning
            await (client := TlsClient(port)).hello()
            sockets.append(client.sock)
            await eventually(lambda: connection_limit.is_over_share.call_count == len(sockets))
        loop.iterate()
        await eventually(lambda: select(sockets, (), (), 0)[0] == [sockets[0], sockets[-1]])


async def test_a_busy_listener_starts_a_few_connections_in_each_iteration(monkeypatch):
    loop = ManualLoop()
    monkeypatch.setattr(loop.scheduler, "has_time", lambda: False)
    async with listening(scheduler=loop.scheduler) as port:
        for _ in range(3 * FEW):
            port.dial()
        await eventually(lambda: port.listener.connections == 3 * FEW)
        loop.iterate()
        await port.accepted()
        assert len(port.protocols) == FEW
        monkeypatch.setattr(loop.scheduler, "has_time", lambda: True)
        loop.iterate()
        await eventually(lambda: len(port.protocols) == 3 * FEW)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports a hangup behind data")
@pytest.mark.parametrize(
    ("sent", "has_closed", "limit_s", "is_served"),
    [
        (PREFACE, False, 0, True),
        (b"GET / HTTP/1.1", False, 0, True),
        (b"GET / HTTP/1.1", True, 60, True),
        (b"GET / HTTP/1.1", True, 0, False),
        (PREFACE, True, 60, False),
        (b"", True, 60, False),
    ],
)
async def test_a_queued_connection_is_dropped_only_if_its_client_has_closed_it(
    monkeypatch, sent, has_closed, limit_s, is_served
):
    loop = ManualLoop()
    monkeypatch.setattr(loop.scheduler, "has_time", lambda: False)
    async with listening(scheduler=loop.scheduler, handshake_s=limit_s) as port:
        await send(sock := port.dial(), sent)
        if has_closed:
            sock.shutdown(socket.SHUT_WR)
        await send(port.dial(), b"next")
        await eventually(lambda: port.listener.connections == 2)
        loop.iterate()
        expected = [sent, b"next"] if is_served else [b"next"]
        await eventually(lambda: [each.received for each in port.protocols] == expected)


async def test_a_busy_listener_delays_connections_and_closes_them_if_evicted_or_closed(monkeypatch):
    scheduler, connection_limit = ManualLoop().scheduler, Mock(ConnectionLimit)
    monkeypatch.setattr(scheduler, "has_time", lambda: False)
    connection_limit.is_over_share.return_value = False
    async with listening(scheduler=scheduler, connection_limit=connection_limit) as port:
        evicted, waiting = port.dial(), port.dial()
        await eventually(lambda: port.listener.connections == 2)
        _, _, evict = connection_limit.admit.call_args_list[0].args
        evict()
        assert await receive(evicted) == b""
        await port.listener.close()
        assert await receive(waiting) == b""
        assert (port.protocols, connection_limit.forget.call_count) == ([], 2)


async def test_a_new_client_does_not_wait_behind_an_address_over_its_share(monkeypatch):
    loop, connection_limit = ManualLoop(), Mock(ConnectionLimit)
    monkeypatch.setattr(loop.scheduler, "has_time", lambda: False)
    connection_limit.is_over_share.side_effect = [*[True] * 2 * FEW, False]
    async with listening(scheduler=loop.scheduler, connection_limit=connection_limit) as port:
        for _ in range(2 * FEW):
            port.dial()
        port.dial().send(b"user")
        await eventually(lambda: port.listener.connections == 2 * FEW + 1)
        loop.iterate()
        await eventually(lambda: b"user" in [each.received for each in port.protocols])


async def test_a_protocol_that_fails_ends_only_its_own_connection(tls, caplog):
    async with listening(tls, kind=lambda: 1 / 0) as port:
        failing = await TlsClient(port).shake()
        assert await receive(failing.sock) == b""
        port.kind = Recorder
        await TlsClient(port).shake()
        await port.accepted()
    assert "ZeroDivisionError" in caplog.text


# -- Two protocols on one port


@pytest.mark.parametrize(
    ("start", "is_http"),
    [
        (PREFACE, False),
        (b"\x16\x03\x01\x02\x00", False),
        (b"PUT /v1/kv/a HTTP/1.1\r\n", True),
        (b"PROPFIND / HTTP/1.1\r\n", True),
        (b"\r\nGET / HTTP/1.1\r\n", True),
    ],
)
async def test_the_first_bytes_select_the_protocol_even_one_at_a_time(start, is_http):
    grpc, http = Port(Buffered), Port(Recorder)
    switch = ProtocolSwitch(grpc.connect, http.connect, 30.0)
    async with listening(connect=switch.connection) as port:
        sock = port.dial()
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for byte in start:
            await send(sock, bytes([byte]))
            await asyncio.sleep(0.001)
        protocol = await (http if is_http else grpc).accepted()
        await eventually(lambda: protocol.received == start)


@pytest.mark.parametrize(
    ("offered", "with_http", "selected"),
    [
        (["grpc-exp", "h2"], True, "h2"),
        (["http/1.1", "h2"], True, "h2"),
        (["http/1.1"], True, "http/1.1"),
        (["h2", "http/1.1"], False, "h2"),
        ([], True, None),
    ],
)
async def test_the_preface_means_grpc_whatever_alpn_selected(tls, offered, with_http, selected):
    grpc = Port(Buffered)
    switch = ProtocolSwitch(grpc.connect, Recorder if with_http else None, 30.0)
    async with listening(tls, connect=switch.connection, alpn=ALPN) as port:
        client = TlsClient(port, alpn=offered)
        await client.complete(client.session.do_handshake)
        assert client.session.selected_alpn_protocol() == selected
        client.encrypt(PREFACE)
        await client.flush()
        protocol = await grpc.accepted()
        await eventually(lambda: protocol.received == PREFACE)


async def test_without_http_a_request_is_answered_with_the_setting():
    async with listening(connect=ProtocolSwitch(Recorder, None, 30.0).connection) as port:
        await send(sock := port.dial(), b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        head, body = (await receive(sock)).split(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 400 ")
        assert b"Content-Length: %d\r\n" % len(body) in head
        assert b"--http-listen" in body


@pytest.mark.parametrize("limit_s", [0.05, 60.0])
async def test_an_undecided_connection_ends_at_its_deadline_or_with_the_switch(limit_s):
    switch = ProtocolSwitch(Recorder, Recorder, limit_s)
    async with listening(connect=switch.connection) as port:
        await send(sock := port.dial(), b"PR")
        if limit_s > 1:
            await eventually(lambda: switch._undecided)
            switch.close()
        assert await receive(sock) == b""
