"""The client port: binding, reflection, TLS, sizes, options, stop."""

import asyncio
import itertools
import socket
import ssl
from dataclasses import replace
from pathlib import Path

import grpc
import pytest
import trustme
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

from kvraft.api.common.limits import ServiceLimits
from kvraft.api.services import Services
from kvraft.frontends.grpc.grpcio_server import server_options
from kvraft.net.listener import BindError
from kvraft.net.tls import Certificates, TlsError, TlsFiles
from kvraft.v1 import error_pb2, kv_pb2, kv_pb2_grpc
from kvraft_chaos.machine import free_ports
from kvraft_client import AsyncClient, Exhausted
from kvraft_client._config.connection import CHANNEL_OPTIONS
from kvraft_client._policy.failures import Effect
from kvraft_client._policy.retry import RetrySettings
from kvraft_client._wire.grpc_errors import failure_from
from kvraft_client._wire.pipeline import CallFailed
from tests.support.nodes.grpc_wire import Frontend, Wire, failing
from tests.support.nodes.pipeline_stream import Pipe, get
from tests.support.nodes.scripted_node import ScriptedNode

PUT = kv_pb2.PutRequest(key=b"k", value=b"v")


@pytest.fixture(scope="module")
def authority() -> trustme.CA:
    return trustme.CA()


@pytest.fixture
def files(authority: trustme.CA, tmp_path: Path) -> TlsFiles:
    issued = authority.issue_cert("localhost")
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    issued.private_key_pem.write_to_path(tmp_path / "key.pem")
    chain = b"".join(blob.bytes() for blob in issued.cert_chain_pems)
    (tmp_path / "cert.pem").write_bytes(chain)
    return TlsFiles(*(str(tmp_path / f"{part}.pem") for part in ("ca", "cert", "key")))


@pytest.mark.asyncio
async def test_a_port_in_use_is_one_clear_error(frontend: Frontend, node: ScriptedNode) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        with pytest.raises(BindError, match=f"cannot listen for clients on {address}"):
            await frontend(Services(node), address).start()


@pytest.mark.asyncio
async def test_connections_above_the_limit_are_closed_at_once(
    frontend: Frontend, node: ScriptedNode
) -> None:
    """Each takes a file descriptor, and a node without one for a snapshot stops."""
    server = frontend(Services(node, limits=ServiceLimits(connections=2)), "127.0.0.1:0")
    await server.start()
    host, port = server.address.split(":")
    clients = [await asyncio.open_connection(host, port) for _ in range(5)]
    ends = [asyncio.create_task(reader.read()) for reader, _ in clients]
    try:
        async with asyncio.timeout(5):  # the silent ones that are let in have ten seconds
            for end in itertools.islice(asyncio.as_completed(ends), 3):
                await end
    finally:
        for _, writer in clients:
            writer.close()
        await asyncio.wait(ends)
        await server.stop(0)


@pytest.mark.asyncio
async def test_a_client_that_has_gone_silent_is_let_go(
    frontend: Frontend, node: ScriptedNode
) -> None:
    """One that is stopped, or behind a proxy: its connection stands."""
    limits = ServiceLimits(keepalive_ms=100, keepalive_timeout_ms=100)
    server = frontend(Services(node, limits=limits), "127.0.0.1:0")
    await server.start()
    reader, writer = await asyncio.open_connection(*server.address.split(":"))
    settings, acknowledged = bytes([0, 0, 0, 4, 0, 0, 0, 0, 0]), bytes([0, 0, 0, 4, 1, 0, 0, 0, 0])
    writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + settings + acknowledged)
    try:
        async with asyncio.timeout(5):
            await reader.read()  # to its end
    finally:
        writer.close()
        await server.stop(0)


@pytest.mark.asyncio
async def test_two_servers_never_share_a_port(frontend: Frontend, wire: Wire) -> None:
    """Without so_reuseport=0 the second one would get every other connection."""
    with pytest.raises(BindError, match=wire.server.address):
        await frontend(Services(wire.node), wire.server.address).start()


@pytest.mark.asyncio
@pytest.mark.parametrize("address", ["no-such-host.invalid:1", "127.0.0.1:nonsense"])
async def test_an_invalid_address_is_refused(
    frontend: Frontend, node: ScriptedNode, address
) -> None:
    with pytest.raises(BindError, match=f"cannot listen for clients on {address}"):
        await frontend(Services(node), address).start()


def test_every_option_is_set_once() -> None:
    names = [name for name, _ in server_options(ServiceLimits())]
    assert len(names) == len(set(names))


@pytest.mark.asyncio
async def test_reflection_lists_the_services_and_describes_them(wire: Wire) -> None:
    stub = reflection_pb2_grpc.ServerReflectionStub(wire.channel)
    requests = [
        reflection_pb2.ServerReflectionRequest(list_services=""),
        reflection_pb2.ServerReflectionRequest(file_containing_symbol="kvraft.v1.LeaseService"),
    ]
    listed, described = [answer async for answer in stub.ServerReflectionInfo(iter(requests))]
    assert {service.name for service in listed.list_services_response.service} == {
        "kvraft.v1.AccessService",
        "kvraft.v1.BacklogService",
        "kvraft.v1.KVService",
        "kvraft.v1.LeaseService",
        "kvraft.v1.LockService",
        "kvraft.v1.ClusterService",
        "kvraft.v1.SessionService",
        "kvraft.v1.WatchService",
        "grpc.health.v1.Health",
        "grpc.reflection.v1alpha.ServerReflection",
    }
    assert any(
        b"LeaseService" in proto
        for proto in described.file_descriptor_response.file_descriptor_proto
    )


@pytest.mark.asyncio
async def test_reflection_knows_the_type_of_an_errors_details(wire: Wire) -> None:
    """Without it grpcurl prints them in base64."""
    stub = reflection_pb2_grpc.ServerReflectionStub(wire.channel)
    asked = reflection_pb2.ServerReflectionRequest(file_containing_symbol="google.rpc.ErrorInfo")
    (answer,) = [answer async for answer in stub.ServerReflectionInfo(iter([asked]))]
    pool = DescriptorPool()
    for file in answer.file_descriptor_response.file_descriptor_proto:
        pool.AddSerializedFile(file)
    info = GetMessageClass(pool.FindMessageTypeByName("google.rpc.ErrorInfo"))
    sent = error_pb2.ErrorInfo(reason="INVALID", domain="kvraft", metadata={"outcome": "UNKNOWN"})
    read = info.FromString(sent.SerializeToString())
    assert (read.reason, dict(read.metadata)) == ("INVALID", {"outcome": "UNKNOWN"})


@pytest.mark.asyncio
async def test_a_message_above_four_mebibytes_is_refused_by_grpc(wire: Wire) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await wire.kv.Put(kv_pb2.PutRequest(key=b"k", value=b"x" * (4 << 20)))
    assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    assert wire.node.submitted == []
    failed = await failing(wire.kv.Put(kv_pb2.PutRequest(key=b"k", value=b"x" * (3 << 20))))
    assert failed.info.reason == "TOO_LARGE"
    assert (await wire.kv.Put(PUT)).entry.value == b"v"


@pytest.mark.asyncio
async def test_a_deflated_message_is_refused_before_it_is_unpacked(wire: Wire) -> None:
    request = kv_pb2.PutRequest(key=b"k", value=bytes(1 << 20))
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await wire.kv.Put(request, compression=grpc.Compression.Deflate)
    assert caught.value.code() is grpc.StatusCode.UNIMPLEMENTED
    assert wire.node.submitted == []


@pytest.mark.asyncio
async def test_a_stop_lets_calls_in_flight_finish(wire: Wire) -> None:
    wire.node.hold = True
    putting = wire.kv.Put(PUT)
    await wire.node.until_held(1)
    stopping = asyncio.create_task(wire.server.stop(30.0))
    await asyncio.sleep(0)
    wire.node.release()
    assert (await putting).entry.value == b"v"
    await asyncio.wait_for(stopping, 5.0)


def client_credentials(
    authority: trustme.CA, identity: trustme.LeafCert | None
) -> grpc.ChannelCredentials:
    if identity is None:
        return grpc.ssl_channel_credentials(authority.cert_pem.bytes())
    chain = b"".join(blob.bytes() for blob in identity.cert_chain_pems)
    return grpc.ssl_channel_credentials(
        authority.cert_pem.bytes(), identity.private_key_pem.bytes(), chain
    )


def free_localhost() -> str:
    """Port 0 would do for only one of this name's addresses: at the other it may be in use."""
    return f"localhost:{free_ports(1)[0]}"


async def put_over_tls(
    frontend: Frontend,
    node: ScriptedNode,
    files: TlsFiles,
    credentials: grpc.ChannelCredentials | None,
) -> kv_pb2.PutResponse:
    server = frontend(Services(node), free_localhost(), tls=Certificates(files))
    await server.start()
    try:
        async with (
            grpc.aio.insecure_channel(server.address)
            if credentials is None
            else grpc.aio.secure_channel(server.address, credentials)
        ) as channel:
            return await kv_pb2_grpc.KVServiceStub(channel).Put(PUT, timeout=5.0)
    finally:
        await server.stop(0)


@pytest.mark.asyncio
async def test_tls_with_a_client_certificate(frontend, node, authority, files) -> None:
    credentials = client_credentials(authority, authority.issue_cert("client"))
    assert (await put_over_tls(frontend, node, files, credentials)).entry.value == b"v"


@pytest.mark.asyncio
async def test_a_renewed_certificate_is_served_to_the_next_client(
    frontend, node, authority, files
) -> None:
    used = Certificates(files)
    server = frontend(Services(node), free_localhost(), tls=used)
    await server.start()
    port = int(server.address.rpartition(":")[2])

    def served() -> str:
        return ssl.get_server_certificate(("localhost", port))

    try:
        first = await asyncio.to_thread(served)
        renewed = authority.issue_cert("localhost")
        renewed.private_key_pem.write_to_path(files.key)
        renewed.cert_chain_pems[0].write_to_path(files.cert)
        assert [used.refresh(), used.refresh()] == [False, True]
        assert first != await asyncio.to_thread(served) == used.pem.cert.decode()
        credentials = client_credentials(authority, authority.issue_cert("client"))
        async with grpc.aio.secure_channel(server.address, credentials) as channel:
            answer = await kv_pb2_grpc.KVServiceStub(channel).Put(PUT, timeout=5.0)
        assert answer.entry.value == b"v"
    finally:
        await server.stop(0)


@pytest.mark.asyncio
@pytest.mark.parametrize("who", ["plain", "no certificate", "another authority"])
async def test_a_client_without_a_valid_certificate_is_refused(
    frontend, node, authority, files, who
) -> None:
    stranger = trustme.CA().issue_cert("client")
    credentials = {
        "plain": None,
        "no certificate": client_credentials(authority, None),
        "another authority": client_credentials(authority, stranger),
    }[who]
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await put_over_tls(frontend, node, files, credentials)
    assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
    assert node.submitted == []


@pytest.fixture(params=["ca missing", "ca bad", "cert missing", "cert bad", "key bad"])
def harmed(files: TlsFiles, request) -> str:
    """Harm one file; returns its name."""
    part, harm = request.param.split()
    path = Path(getattr(files, part))
    path.unlink() if harm == "missing" else path.write_text("no pem")
    return path.name


@pytest.mark.asyncio
async def test_invalid_certificates_are_reported_before_the_port_opens(
    frontend, node, files, harmed
) -> None:
    with pytest.raises(TlsError, match=harmed):
        frontend(Services(node), free_localhost(), tls=Certificates(files))


@pytest.mark.asyncio
async def test_a_key_of_another_certificate_is_reported(frontend, node, authority, files) -> None:
    authority.issue_cert("localhost").private_key_pem.write_to_path(files.key)
    with pytest.raises(TlsError, match=r"cert.pem.*key.pem"):
        frontend(Services(node), free_localhost(), tls=Certificates(files))


def test_every_option_is_known_to_grpc() -> None:
    """gRPC silently ignores unknown names."""
    library = b"".join(each.read_bytes() for each in Path(grpc.__file__).parent.rglob("*.so"))
    names = [name for name, _ in (*server_options(ServiceLimits()), *CHANNEL_OPTIONS)]
    assert [name for name in names if name.encode() + b"\0" not in library] == []


def test_requests_refused_by_grpc_itself_were_not_applied() -> None:
    refused = CallFailed(grpc.StatusCode.RESOURCE_EXHAUSTED, "Concurrent RPC limit exceeded!")
    failure = failure_from(refused, "n1", sent=True)

    assert failure.outcome_of(Effect.MUTATION) == "NOT_APPLIED"


@pytest.mark.asyncio
async def test_a_call_above_the_limit_was_not_applied(
    frontend: Frontend, node: ScriptedNode
) -> None:
    server = frontend(Services(node, limits=ServiceLimits(calls=8)), "127.0.0.1:0")
    await server.start()
    late = AsyncClient(server.address, timeout=10.0)
    few_tries = RetrySettings(rounds_free=3, rounds_per_s=0.0)
    late._caller.config = replace(late._caller.config, retry=few_tries)
    async with grpc.aio.insecure_channel(server.address) as channel, late:
        for pipe in (others := [Pipe(Wire(node, server, channel)) for _ in range(8)]):
            await pipe.send(get(1))
            await pipe.receive(1)
        with pytest.raises(Exhausted, match=f"more than {len(others)} streams are in") as caught:
            await late.put("key", "value")
    assert caught.value.outcome == "NOT_APPLIED"
    await server.stop(0)
