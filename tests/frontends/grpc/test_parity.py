"""Both gRPC servers give the same responses, statuses and metadata for the same calls.

Each test names the differences that it accepts.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, replace
from typing import Any

import grpc
import pytest
import pytest_asyncio
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from grpc import StatusCode
from grpc_health.v1.health_pb2 import HealthCheckRequest
from grpc_reflection.v1alpha.reflection import ReflectionServicer
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest, ServerReflectionResponse

from kvraft.api.common.errors import CallError
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.services import SERVICES, Services
from kvraft.core.checks.members import successor, with_addresses
from kvraft.core.format.commands import Outcome, Reason
from kvraft.frontends.grpc.grpcio_server import GrpcioServer
from kvraft.frontends.grpc.server import Nghttp2Server
from kvraft.frontends.grpc.status import too_large_unpacked
from kvraft.v1 import cluster_pb2, kv_pb2, lease_pb2, watch_pb2
from tests.harness.waiting import eventually
from tests.support.nodes.grpc_wire import Wire
from tests.support.nodes.pipeline_stream import REQUESTS, put
from tests.support.nodes.scripted_node import ScriptedNode

pytestmark = [pytest.mark.tier("release"), pytest.mark.asyncio]

HEALTH = "/grpc.health.v1.Health"
REFLECTION = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
PUT, PIPELINE = "/kvraft.v1.KVService/Put", "/kvraft.v1.KVService/Pipeline"
WATCH, KEEP_ALIVE = "/kvraft.v1.WatchService/Watch", "/kvraft.v1.LeaseService/KeepAlive"
STATUS = "/kvraft.v1.ClusterService/Status"
WATCH_MEMBERS = "/kvraft.v1.ClusterService/WatchMembers"
OWN = {
    f"/{name}/{method.name}": method
    for name, service in SERVICES.items()
    for method in service.methods
}
STANDARD = (f"{HEALTH}/Check", f"{HEALTH}/List", f"{HEALTH}/Watch", REFLECTION)
STREAMS_OF_REQUESTS = {PIPELINE, KEEP_ALIVE, REFLECTION}
KINDS = (PUT, STATUS, WATCH, PIPELINE)
"""A method for each way in which the servers execute calls."""
ENDLESS = {WATCH, WATCH_MEMBERS, f"{HEALTH}/Watch"}
VALID = {
    request.DESCRIPTOR.full_name: request.SerializeToString()
    for request in (
        *REQUESTS.values(),
        kv_pb2.PipelineRequest(calls=[put(1)]),
        watch_pb2.WatchRequest(key=b"a"),
        cluster_pb2.MembersRequest(linearizable=True),
    )
}
ADDRESSES = {"n1": "a:4380", "n2": "b:4380", "n3": "c:4380"}
UNDECODABLE = b"\x0a\xff"
PADDING = b"\xfa\x7f\x7f" + bytes(127)
"""An unknown field with the number 2047."""


def valid(path: str) -> bytes:
    """Return a typical request. For the rarer methods, the empty request is typical."""
    return VALID.get(OWN[path].input_type.full_name, b"") if path in OWN else b""


@dataclass
class Seen:
    """Everything that a client can observe of a call."""

    code: StatusCode
    details: str
    headers: list[Any]
    responses: list[bytes]
    trailers: list[Any]


async def seen_of(call: Any, responses: list[bytes] | None = None) -> Seen:
    responses = responses or []
    with suppress(grpc.RpcError):
        responses += [await call] if isinstance(call, Awaitable) else []
        while not isinstance(call, Awaitable) and (one := await call.read()) is not grpc.aio.EOF:
            responses.append(one)
    headers, trailers = await call.initial_metadata(), await call.trailing_metadata()
    return Seen(await call.code(), await call.details(), list(headers), responses, list(trailers))


def begin(wire: Wire, path: str, request: bytes, **options: Any) -> Any:
    """Send one request. On the wire, every kind of call can be made like a server stream."""
    return wire.channel.unary_stream(path)(request, **{"timeout": 20.0, **options})


async def called(wire: Wire, path: str, request: bytes, **options: Any) -> Seen:
    """Make a call. An endless stream is cancelled after its first response.

    The client is the blocking one, because grpc.aio can drop headers that arrive with the status.
    """

    def call_and_read() -> Seen:
        with grpc.insecure_channel(wire.server.address) as channel:
            call = channel.unary_stream(path)(request, **{"timeout": 20.0, **options})
            responses = []
            with suppress(grpc.RpcError):
                for response in call:
                    responses.append(response)
                    if path in ENDLESS:
                        return Seen(StatusCode.OK, "", list(call.initial_metadata()), responses, [])
            headers, trailers = list(call.initial_metadata()), list(call.trailing_metadata())
            return Seen(call.code(), call.details(), headers, responses, trailers)

    return await asyncio.to_thread(call_and_read)


class Pair:
    """One server of each kind, on nodes with the same state."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self._stack = stack
        self.wires: list[Wire] = []

    async def start(
        self, limits: ServiceLimits | None = None, error: Exception | None = None
    ) -> None:
        """Start both servers. With `error`, all of kvraft's methods raise it."""
        for frontend in (Nghttp2Server, GrpcioServer):
            node = ScriptedNode()
            node.clock, node.cluster_name = lambda: 1_000.0, "shop"
            formed = node.form().store.configuration
            # Without addresses, a membership change would wait until its deadline.
            node.apply(with_addresses(successor(formed, formed.peers), ADDRESSES))
            services = Services(node, limits=limits)
            if error is not None:
                make_failing(services, error)
            server = frontend(services, "127.0.0.1:0")
            await server.start()
            self._stack.push_async_callback(server.stop, 0)
            channel = grpc.aio.insecure_channel(server.address)
            wire = Wire(node, server, await self._stack.enter_async_context(channel))
            self.wires.append(wire)
            if error is None:
                await wire.kv.Put(kv_pb2.PutRequest(key=b"a", value=b"1"))
                await wire.lease.Grant(lease_pb2.GrantRequest(ttl_ms=9_000, lease_id=5))

    async def each(self, action: Callable[[Wire], Awaitable[Any]]) -> list[Any]:
        """Return the results of the default server and of grpcio's server."""
        if not self.wires:
            await self.start()
        return [await action(wire) for wire in self.wires]

    async def same(self, path: str, request: bytes, **options: Any) -> Seen:
        ours, reference = await self.each(lambda wire: called(wire, path, request, **options))
        assert ours == reference
        return ours


def make_failing(services: Services, error: Exception) -> None:
    def describe(_request: object) -> Any:
        raise error

    async def handler(*_arguments: object) -> None:
        raise error

    for path, method in services.methods.items():
        if method.data is None:
            services.methods[path] = replace(method, handler=handler)
        else:
            row = replace(method, function=describe)
            services.methods[path] = services.bind(row, services.gateway)


@pytest_asyncio.fixture
async def pair() -> AsyncIterator[Pair]:
    async with AsyncExitStack() as stack:
        yield Pair(stack)


def naming(*clusters: str) -> dict[str, Any]:
    return {"metadata": [("kvraft-cluster", name) for name in clusters]}


# -- Every method


@pytest.mark.parametrize("path", [*OWN, *STANDARD])
async def test_valid_empty_and_undecodable_requests(pair: Pair, path: str) -> None:
    for request in (valid(path), b""):
        assert (await pair.same(path, request)).code is not StatusCode.UNKNOWN
    assert (await pair.same(path, UNDECODABLE)).code is (
        StatusCode.OK if path == f"{HEALTH}/List" else StatusCode.INVALID_ARGUMENT
    )


@pytest.mark.parametrize("path", [*OWN, *STANDARD])
async def test_cluster_names(pair: Pair, path: str) -> None:
    for names in (("shop",), ("shop", "shop")):
        await pair.same(path, valid(path), **naming(*names))
    for names in (("bank",), ("shop", "bank"), ("bank", "shop"), ("100% a, b",)):
        seen = await pair.same(path, valid(path), **naming(*names))
        assert (seen.code is StatusCode.FAILED_PRECONDITION) is (path in OWN)
    await pair.same(path, valid(path), **naming(""))


@pytest.mark.parametrize("path", [*OWN, *STANDARD])
async def test_calls_after_the_services_have_stopped(pair: Pair, path: str) -> None:
    await pair.start()
    for wire in pair.wires:
        wire.server.services.stop()
    await pair.same(path, valid(path))


# -- Requests that reach no handler


@pytest.mark.parametrize(
    "path",
    ["/kvraft.v1.KVService/Missing", "/kvraft.v9.KVService/Put", PUT.lower(), f"{PUT}/", "/"],
)
async def test_an_unknown_method(pair: Pair, path: str) -> None:
    assert (await pair.same(path, b"")).code is StatusCode.UNIMPLEMENTED


@pytest.mark.parametrize("path", KINDS)
async def test_an_oversized_request(pair: Pair, path: str) -> None:
    await pair.start(ServiceLimits(message_bytes=100_000))
    assert (await pair.same(path, bytes(100_000))).code is StatusCode.INVALID_ARGUMENT
    assert (await pair.same(path, bytes(100_001))).code is StatusCode.RESOURCE_EXHAUSTED


async def test_an_oversized_response(pair: Pair) -> None:
    await pair.start(ServiceLimits(message_bytes=100_000))
    for key in (b"b", b"c"):
        await pair.same(PUT, kv_pb2.PutRequest(key=key, value=bytes(60_000)).SerializeToString())
    seen = await pair.same(
        "/kvraft.v1.KVService/List", kv_pb2.ListRequest(prefix=b"").SerializeToString()
    )
    assert seen.code is StatusCode.RESOURCE_EXHAUSTED


@pytest.mark.parametrize("path", KINDS)
@pytest.mark.parametrize("compression", grpc.Compression)
async def test_compression(pair: Pair, path: str, compression: grpc.Compression) -> None:
    """The client compresses only a message that becomes smaller, so the request is padded."""
    seen = await pair.same(path, valid(path) + PADDING, compression=compression)
    is_refused = compression is grpc.Compression.Deflate
    assert seen.code is (StatusCode.UNIMPLEMENTED if is_refused else StatusCode.OK)


@pytest.mark.parametrize("path", KINDS)
async def test_unpacking_stops_at_the_size_limit(pair: Pair, path: str) -> None:
    """The text is kvraft's own, which shows that grpcio has not unpacked the whole message."""
    await pair.start(ServiceLimits(message_bytes=100_000))
    seen = await pair.same(path, bytes(1_000_000), compression=grpc.Compression.Gzip)
    assert seen.code is StatusCode.RESOURCE_EXHAUSTED
    assert seen.details == too_large_unpacked(100_000).message


@pytest.mark.parametrize("path", KINDS)
async def test_a_call_without_a_message(pair: Pair, path: str) -> None:
    """If the method needs a request, grpcio's server never answers."""

    async def call(wire: Wire) -> Seen:
        hangs = isinstance(wire.server, GrpcioServer) and path != PIPELINE
        stream = wire.channel.stream_stream(path)(iter(()), timeout=0.2 if hangs else 20.0)
        return await seen_of(stream)

    ours, reference = await pair.each(call)
    if path == PIPELINE:
        assert ours == reference
    else:
        assert ours == Seen(StatusCode.INTERNAL, "the call has no request message", [], [], [])
        assert reference.code is not StatusCode.OK


@pytest.mark.parametrize("path", [PUT, "/kvraft.v1.ClusterService/Members", KEEP_ALIVE])
async def test_a_call_with_two_messages(pair: Pair, path: str) -> None:
    async def call(wire: Wire) -> tuple[Seen, int]:
        wire.node.hold = True
        stream = wire.channel.stream_stream(path)(timeout=20.0)
        await stream.write(valid(path))
        await stream.write(valid(path))
        await stream.done_writing()
        wire.node.hold = False
        wire.node.release()
        return await seen_of(stream), len(wire.node.submitted)

    ours, reference = await pair.each(call)
    assert ours == reference


# -- Errors of handlers


TEXTS = (
    "größer als 𝄞",
    "100% of %41 and %",
    "one\nline\r\nmore\tand\0\x7f",
    " spaces at both ends ",
    " ",
    "",
    "é" * 500,
)


@pytest.mark.parametrize("text", TEXTS)
async def test_the_text_of_an_error(pair: Pair, text: str) -> None:
    await pair.start(error=CallError(Reason.INVALID, Outcome.NOT_APPLIED, text))
    for path in KINDS:
        assert (await pair.same(path, valid(path))).details == text


@pytest.mark.parametrize("reason", Reason)
async def test_every_reason(pair: Pair, reason: Reason) -> None:
    await pair.start(error=CallError(reason, Outcome.UNKNOWN, "text", leader="n2"))
    for path in KINDS:
        ((key, _),) = (await pair.same(path, valid(path))).trailers
        assert key == "grpc-status-details-bin"


async def test_a_bug_in_a_handler(pair: Pair) -> None:
    await pair.start(error=KeyError("größe"))
    for path in KINDS:
        seen = await pair.same(path, valid(path))
        assert seen.code is StatusCode.UNKNOWN
        assert seen.details == "Unexpected <class 'KeyError'>: 'größe'"


# -- Deadlines, limits and stopping


@pytest.mark.parametrize("seconds", [-1.0, 0.2])
async def test_a_deadline_that_passes(pair: Pair, seconds: float) -> None:
    async def call(wire: Wire) -> Seen:
        wire.node.hold = True
        seen = await called(wire, PUT, valid(PUT), timeout=seconds)
        await eventually(lambda: not wire.server.services.unary_calls.count)
        return seen

    for seen in await pair.each(call):  # the details come from the client's own library
        assert (seen.code, seen.responses, seen.trailers) == (StatusCode.DEADLINE_EXCEEDED, [], [])


@pytest.mark.parametrize("path", KINDS)
@pytest.mark.parametrize("occupant", [PUT, WATCH])
async def test_the_limits_on_calls(pair: Pair, path: str, occupant: str) -> None:
    """The limit is not tiny, because grpcio's own count of all calls lags behind."""

    async def call(wire: Wire) -> Seen:
        wire.node.hold = occupant == PUT
        others = [begin(wire, occupant, valid(occupant)) for _ in range(8)]
        if occupant == PUT:
            await wire.node.until_held(len(others))
        else:
            await asyncio.gather(*(each.read() for each in others))
        wire.node.hold = False
        return await called(wire, path, valid(path))

    await pair.start(ServiceLimits(calls=8))
    ours, reference = await pair.each(call)
    assert ours == reference
    is_full = (PUT if path in (PUT, STATUS) else WATCH) == occupant
    assert ours.code is (StatusCode.RESOURCE_EXHAUSTED if is_full else StatusCode.OK)


@pytest.mark.parametrize("path", [PIPELINE, KEEP_ALIVE, *sorted(ENDLESS)])
async def test_a_stop_ends_an_open_stream(pair: Pair, path: str) -> None:
    async def call(wire: Wire) -> Seen:
        if path in STREAMS_OF_REQUESTS:
            stream = wire.channel.stream_stream(path)(timeout=20.0)
            await stream.write(valid(path))
        else:
            stream = begin(wire, path, valid(path))
        first = await stream.read()
        await wire.server.stop(10.0)
        return await seen_of(stream, [first])

    ours, reference = await pair.each(call)
    assert ours == reference


@pytest.mark.parametrize("finishes", [True, False])
async def test_a_stop_with_a_call_in_progress(pair: Pair, finishes: bool) -> None:
    async def call(wire: Wire) -> Seen:
        wire.node.hold = True
        putting = begin(wire, PUT, valid(PUT))
        await wire.node.until_held(1)
        stopping = asyncio.create_task(wire.server.stop(10.0 if finishes else 0.05))
        await asyncio.sleep(0)
        if finishes:
            wire.node.release()
        await stopping
        return await seen_of(putting)

    ours, reference = await pair.each(call)
    if not finishes:  # the client's library describes how the connection was closed
        ours.details = reference.details
    assert ours == reference
    assert ours.code is (StatusCode.OK if finishes else StatusCode.UNAVAILABLE)


# -- Health and reflection


@pytest.mark.parametrize(
    "service", ["", "liveness", "kvraft.v1.KVService", " größe 100%\n", "x" * 999]
)
@pytest.mark.parametrize("has_quorum", [True, False])
async def test_health(pair: Pair, service: str, has_quorum: bool) -> None:
    await pair.start()
    for wire in pair.wires:
        wire.node.reachable = has_quorum
    for method in ("Check", "Watch"):
        await pair.same(
            f"{HEALTH}/{method}", HealthCheckRequest(service=service).SerializeToString()
        )


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"list_services": "*"},
        {"file_by_filename": "kvraft/v1/lock.proto"},
        {"file_by_filename": "missing.proto"},
        {"file_containing_symbol": "kvraft.v1.ClusterService"},
        {"file_containing_symbol": "kvraft.v1.KVService.Put"},
        {"file_containing_symbol": "kvraft.v1.Entry"},
        {"file_containing_symbol": "grpc.health.v1.Health"},
        {"file_containing_symbol": "größe"},
        {
            "file_containing_extension": {
                "containing_type": "kvraft.v1.Entry",
                "extension_number": 9,
            }
        },
        {"all_extension_numbers_of_type": "kvraft.v1.Entry"},
        {"all_extension_numbers_of_type": "missing"},
    ],
    ids=str,
)
async def test_reflection_answers_like_the_servicer_of_grpcio(pair: Pair, fields: Any) -> None:
    """Only the order of the imported files may differ. Older servicers do not echo the request."""

    def content(response: Any) -> tuple[Any, ...]:
        encoded = response.file_descriptor_response.file_descriptor_proto
        files = [FileDescriptorProto.FromString(each) for each in encoded]
        response.ClearField("file_descriptor_response")
        response.ClearField("original_request")
        return response, files[:1], sorted(files, key=lambda file: file.name)

    request = ServerReflectionRequest(**fields)
    (answer,) = (await pair.same(REFLECTION, request.SerializeToString())).responses
    response = ServerReflectionResponse.FromString(answer)
    assert response.original_request == request
    servicer = ReflectionServicer([*SERVICES, HEALTH[1:], REFLECTION.split("/")[1]])
    (expected,) = servicer.ServerReflectionInfo([request], None)
    assert content(response) == content(expected)
