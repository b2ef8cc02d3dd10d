"""HTTP over TLS lets in whom gRPC lets in, and shows the newest certificate."""

import asyncio
import socket
import ssl
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

import pytest
import trustme

from kvraft.frontends.http.connection import HttpLimits
from kvraft.net import client_listener, tls
from kvraft.net.tls import Certificates, TlsFiles
from tests.harness.waiting import eventually
from tests.support.nodes.http_node import HttpNode, close, serving

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]


class Files:
    """A node's files, which are written again and again."""

    def __init__(self, folder):
        self.paths = TlsFiles(*(str(folder / f"{part}.pem") for part in ("ca", "cert", "key")))

    def write(self, authority):
        issued = authority.issue_cert("localhost")
        authority.cert_pem.write_to_path(self.paths.ca)
        issued.private_key_pem.write_to_path(self.paths.key)
        issued.cert_chain_pems[0].write_to_path(self.paths.cert)


def client_of(authority, *, own=True):
    context = ssl.create_default_context()
    authority.configure_trust(context)
    if own:
        authority.issue_cert("client").configure_cert(context)
    return context


async def alive(address, context):
    """What a client gets: the answer to a probe, and the certificate's number."""
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(
        host, int(port), ssl=context, server_hostname="localhost"
    )
    try:
        writer.write(b"GET /livez HTTP/1.0\r\nHost: localhost\r\n\r\n")
        told = await reader.read()
        return told.endswith(b"alive\n"), writer.get_extra_info("peercert")["serialNumber"]
    finally:
        await close(writer)


async def is_let_in(address, context):
    try:
        return (await alive(address, context))[0]
    except ssl.SSLError, ConnectionError:
        return False


async def test_a_client_that_leaves_is_no_warning(tmp_path, caplog):
    files, authority = Files(tmp_path), trustme.CA()
    files.write(authority)
    async with serving(tls=Certificates(files.paths)) as http:
        host, _, port = http.address.rpartition(":")
        _, writer = await asyncio.open_connection(
            host, int(port), ssl=client_of(authority), server_hostname="localhost"
        )
        await eventually(lambda: http.http._connections)
        await close(writer)
        await eventually(lambda: not http.http._connections)
    assert not caplog.records


async def test_a_certificate_of_the_authority_is_demanded_and_replaced(tmp_path):
    files, old, new = Files(tmp_path), trustme.CA(), trustme.CA()
    files.write(old)
    certificates = Certificates(files.paths)
    async with serving(tls=certificates) as http:
        is_alive, first = await alive(http.address, client_of(old))
        assert is_alive
        for stranger in (client_of(old, own=False), client_of(new)):
            assert not await is_let_in(http.address, stranger)
        files.write(new)
        certificates.refresh()
        assert certificates.refresh()
        is_alive, second = await alive(http.address, client_of(new))
        assert (is_alive, second != first) == (True, True)
        assert not await is_let_in(http.address, client_of(old))


# -- clients that have lost the right to get in


def session_of(address, context, session=None):
    """Connect with TLS 1.2, which resumes sessions; return the new session and whether it did."""
    host, _, port = address.rpartition(":")
    with (
        socket.create_connection((host, int(port))) as plain,
        context.wrap_socket(plain, server_hostname="localhost", session=session) as secure,
    ):
        secure.sendall(b"GET /livez HTTP/1.0\r\n\r\n")
        assert secure.recv(9) == b"HTTP/1.1 "
        return secure.session, secure.session_reused


async def test_a_session_does_not_outlive_the_authority(tmp_path):
    """Whoever resumes a session shows no certificate."""
    files, old = Files(tmp_path), trustme.CA()
    files.write(old)
    certificates = Certificates(files.paths)
    context = client_of(old)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    async with serving(tls=certificates) as http:
        session, _ = await asyncio.to_thread(session_of, http.address, context)
        assert (await asyncio.to_thread(session_of, http.address, context, session))[1]
        files.write(trustme.CA())
        certificates.refresh()
        assert certificates.refresh()
        with pytest.raises((ssl.SSLError, ConnectionError)):
            await asyncio.to_thread(session_of, http.address, context, session)


async def test_a_session_does_not_outlive_the_certificate(tmp_path, monkeypatch):
    files, authority = Files(tmp_path), trustme.CA()
    files.write(authority)
    context = client_of(authority)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    monkeypatch.setattr(tls, "SESSIONS_S", 0.0)
    async with serving(tls=Certificates(files.paths)) as http:
        session, _ = await asyncio.to_thread(session_of, http.address, context)
        assert not (await asyncio.to_thread(session_of, http.address, context, session))[1]


@pytest.mark.parametrize("loss", ["authority", "certificate"])
async def test_an_open_connection_does_not_outlive_the_right_to_it(tmp_path, monkeypatch, loss):
    monkeypatch.setattr(client_listener, "REVIEW_S", 0.01)
    files, old, new = Files(tmp_path), trustme.CA(), trustme.CA()
    files.write(old)
    certificates = Certificates(files.paths)
    context = client_of(old, own=False)
    quick = HttpLimits(stall_s=0.1)
    async with serving(quick, tls=certificates) as http:
        end = datetime.now(UTC) + timedelta(seconds=600)
        old.issue_cert("client", not_after=end).configure_cert(context)
        host, _, number = http.address.rpartition(":")
        streams = [
            await asyncio.open_connection(
                host, int(number), ssl=context, server_hostname="localhost"
            )
            for _ in range(2)
        ]
        (idle, _), (watch, writer) = streams
        writer.write(b"GET /v1/watch HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await watch.readuntil(b"id: 1\n\n")
        if loss == "authority":
            for authorities in ((old, new), (new,)):  # the first one changes nothing for clients
                assert len(http.http._connections) == 2
                files.write(new)
                for number, each in enumerate(authorities):
                    each.cert_pem.write_to_path(files.paths.ca, append=number > 0)
                certificates.refresh()
                assert certificates.refresh()
                await asyncio.sleep(0.05)
        else:
            later = Mock(wraps=client_listener.time, time=lambda: end.timestamp() + 1)
            monkeypatch.setattr(client_listener, "time", later)
        assert await idle.read() == b""
        await watch.read()
        for _, writer in streams:
            await close(writer)


async def test_monitoring_needs_no_certificate_and_gets_nothing_else(tmp_path):
    files = Files(tmp_path)
    files.write(trustme.CA())
    async with serving(tls=Certificates(files.paths)) as http:
        at = await http.http.start_monitoring("127.0.0.1", 0)
        probe = HttpNode(http.node, http.grpc, http.http, at)
        for path in ("/livez", "/readyz", "/metrics"):
            assert (await probe.ask("GET", path, Host="any.name")).status == 200
            assert (await probe.ask("PUT", path, "1")).status == 405
        for path in ("/v1/kv", "/v1/kv/a", "/v1/watch", "/v1/slow", "/", "/console/main.js"):
            told = await probe.ask("GET", path)
            assert (told.status, "/metrics" in told.json["detail"]) == (404, True)
        assert (await probe.json("KVService/Put", {"key": "YQ=="})).status == 404
        http.node.reachable = False
        assert (await probe.ask("GET", "/readyz")).status == 503
    with pytest.raises(ConnectionError):
        await probe.open()


async def test_connections_before_their_handshake_count_too(tmp_path):
    """Each takes a file: without a limit, silent ones would end the node."""
    files, authority = Files(tmp_path), trustme.CA()
    files.write(authority)
    limits = HttpLimits(connections=2, handshake_s=0.5)
    async with serving(limits, tls=Certificates(files.paths)) as http:
        *silent, (late, _) = streams = [await http.open() for _ in range(3)]
        assert await late.read() == b""
        assert not any(reader.at_eof() for reader, _ in silent)
        for reader, writer in streams:
            assert await reader.read() == b""  # after the time for a handshake
            await close(writer)
        assert await is_let_in(http.address, client_of(authority))


async def test_a_connection_that_closes_is_no_error(tmp_path, caplog):
    """With HTTP/1.0 and with `Connection: close` both sides close at once."""
    files, authority = Files(tmp_path), trustme.CA()
    files.write(authority)
    async with serving(tls=Certificates(files.paths)) as http:
        for _ in range(5):
            assert await is_let_in(http.address, client_of(authority))
        await eventually(lambda: not http.http._connections)
    assert not caplog.records
