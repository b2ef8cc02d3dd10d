"""The alternative gRPC frontend, based on grpcio's server. It is slower than the default frontend,
and tests use it as the reference implementation.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import grpc
import grpc.aio

from kvraft.api.common.context import ABSENT, Credential, RequestContext
from kvraft.api.common.errors import CallError, status_error
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.execution.long_responses import LARGE_BYTES, EncodedResponse
from kvraft.api.execution.methods import LARGEST_MESSAGE_BYTES, Method
from kvraft.api.execution.strangers import Reservation, Strangers
from kvraft.api.services import Services
from kvraft.core.format.commands import Outcome, Reason
from kvraft.frontends.grpc.compression import GZIP_MAGIC, unpacked
from kvraft.frontends.grpc.standard import all_methods
from kvraft.frontends.metadata import CLUSTER_KEY, context_of, status_for
from kvraft.net.listener import BindError
from kvraft.net.tls import Certificates, TlsPem
from kvraft.net.tls_settings import ClientAuth
from kvraft.scheduling.scheduler import Origin

_ACCEPTED_ENCODINGS = 1 << grpc.Compression.NoCompression | 1 << grpc.Compression.Gzip


def server_options(limits: ServiceLimits) -> Sequence[tuple[str, int]]:
    """Return the gRPC server options. `ServiceLimits` explains the values."""
    return (
        # With SO_REUSEPORT, a second server could silently share the port (grpc#10755).
        ("grpc.so_reuseport", 0),
        ("grpc.max_receive_message_length", limits.message_bytes),
        ("grpc.max_send_message_length", LARGEST_MESSAGE_BYTES),  # each method has its own limit
        ("grpc.compression_enabled_algorithms_bitset", _ACCEPTED_ENCODINGS),
        # `_Codec` unpacks requests: 4 MiB could expand to 4 GiB, and gRPC 1.71 decompresses a whole
        # message before it checks the size.
        ("grpc.per_message_decompression", 0),
        ("grpc.max_allowed_incoming_connections", limits.connections),
        ("grpc.max_concurrent_streams", limits.connection_calls()),
        ("grpc.keepalive_time_ms", limits.keepalive_ms),
        ("grpc.keepalive_timeout_ms", limits.keepalive_timeout_ms),
        # Only the ping timeout detects a client process that is frozen but still connected.
        ("grpc.http2.ping_timeout_ms", limits.keepalive_timeout_ms),
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.http2.min_ping_interval_without_data_ms", limits.client_ping_min_ms),
        ("grpc.server_handshake_timeout_ms", limits.handshake_ms),
    )


class GrpcioServer:
    """Serves gRPC on HOST:PORT. After `start`, `address` has the port that was actually bound."""

    def __init__(self, services: Services, address: str, tls: Certificates | None = None) -> None:
        self.services, self.address, self._tls = services, address, tls
        limits = services.limits
        self._server = server = grpc.aio.server(
            options=server_options(limits), maximum_concurrent_rpcs=limits.all_calls()
        )
        has_certificates = tls is not None and tls.client_auth is not ClientAuth.NONE
        handlers: dict[str, dict[str, Any]] = {}
        for path, method in all_methods(services).items():
            _, service, name = path.split("/")
            handler = _handler_of(services, method, has_certificates=has_certificates)
            handlers.setdefault(service, {})[name] = handler
        for service, own in handlers.items():
            server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service, own),))
            server.add_registered_method_handlers(service, own)

    async def start(self) -> None:
        """Start serving, or raise BindError. Port 0 picks a free port."""
        self.address = _bind(self._server, self.address, self._tls)
        await self._server.start()

    async def stop(self, grace_s: float) -> None:
        """Close the streams, give open calls `grace_s` seconds to finish, and stop the server."""
        self.services.stop()
        await self._server.stop(grace_s)


class _Codec:
    """Converts a method's messages, and checks their sizes: grpcio has no limits per method."""

    def __init__(self, method: Method) -> None:
        self._method, self._sizes = method, method.sizes

    def decode(self, data: bytes, reservation: Reservation | None = None) -> Any:
        """Decode a request, and count its size as memory that the call holds."""
        if reservation is not None:
            reservation.add(len(data))
        if len(data) > self._sizes.receive_bytes:
            raise status_error(self._sizes.request_status(len(data)), Reason.TOO_LARGE)
        if data.startswith(GZIP_MAGIC):  # grpcio does not pass on the message's compression flag
            message = unpacked(data, self._sizes.receive_bytes)
            if not isinstance(message, bytes):
                raise status_error(message)
            if reservation is not None:
                reservation.add(len(message))
            data = message
        return self._method.decode(data)

    async def decode_each(
        self, messages: AsyncIterator[bytes], reservation: Reservation | None = None
    ) -> AsyncIterator[Any]:
        async for data in messages:
            yield self.decode(data, reservation)

    def encode(self, response: Any) -> bytes:
        data = self._method.encode(response)
        if len(data) > self._sizes.send_bytes:
            raise status_error(self._sizes.response_status(len(data)), Reason.TOO_LARGE)
        return data


def _certificate_of(rpc: grpc.aio.ServicerContext[Any, Any]) -> Credential:
    """Return the credential in a call's client certificate, with the same names that
    `metadata.certificate_of` extracts.
    """
    known = rpc.auth_context()

    def names(*parts: str) -> list[str]:
        return [name.decode(errors="replace") for part in parts for name in known.get(part, ())]

    return Credential.of_certificate(names("peer_uri", "peer_dns"), names("x509_common_name"))


@asynccontextmanager
async def _reserved(strangers: Strangers, context: RequestContext) -> AsyncIterator[Reservation]:
    """Count a call against the limits for unauthenticated callers while the block runs. Raise
    CallError if the call is evicted to make room for others.
    """
    eviction = asyncio.timeout(None)
    reservation = strangers.call(
        context.caller, context.credential, partial(eviction.reschedule, 0)
    )
    try:
        async with eviction:
            yield reservation
    except TimeoutError:
        if not eviction.expired():
            raise
    finally:
        reservation.close()
    if eviction.expired():
        raise strangers.error(Outcome.UNKNOWN)


def _handler_of(services: Services, method: Method, *, has_certificates: bool) -> Any:
    """Adapt a method to grpcio: build the request context, and turn errors into a status."""
    codec = _Codec(method)
    decode = codec.decode_each if method.streams_requests else codec.decode
    encode, strangers, pace = codec.encode, services.strangers, services.gateway.scheduler.pace

    async def answer(
        request: Any, context: RequestContext, rpc: grpc.aio.ServicerContext[Any, Any]
    ) -> Any:
        origin = Origin(context.caller, is_urgent=method.renews)
        if not method.streams_responses:
            response = await pace(method.handler(request, context), origin)
            if isinstance(response, EncodedResponse) and response.size >= LARGE_BYTES:
                return await asyncio.to_thread(encode, response)  # joining releases the GIL
            return encode(response)
        if context.cluster is not None:
            await rpc.send_initial_metadata(((CLUSTER_KEY, context.cluster),))
        handling = method.handler(request, context, lambda each: rpc.write(encode(each)))
        return await pace(handling, origin)

    async def serve(request: Any, rpc: grpc.aio.ServicerContext[Any, Any]) -> Any:
        try:
            metadata, timeout = rpc.invocation_metadata() or (), rpc.time_remaining()
            certificate = _certificate_of(rpc) if has_certificates else ABSENT
            context = context_of(services, method, rpc.peer(), metadata, timeout, certificate)
            if not method.streams_responses and not strangers.includes(context.credential):
                request = decode(request)
                return await answer(request, context, rpc)
            async with _reserved(strangers, context) as reservation:
                request = decode(request, reservation)
                return await answer(request, context, rpc)
        except CallError as error:
            # grpcio keeps the exception that aborts a call. Drop its references to the request, or
            # hundreds of 4 MiB requests could stay in memory until the next garbage collection.
            del request
            status = status_for(services, method, error.with_traceback(None))
            trailer = tuple(status.trailer)
            await rpc.abort(grpc.StatusCode[status.code.name], status.message, trailer)

    if method.streams_requests:
        return grpc.stream_stream_rpc_method_handler(_as_generator(serve))
    if method.streams_responses:
        return grpc.unary_stream_rpc_method_handler(_as_generator(serve))
    return grpc.unary_unary_rpc_method_handler(serve)


def _as_generator(serve: Callable[[Any, Any], Awaitable[None]]) -> Any:
    """Wrap a handler that writes its own responses. Interceptors such as OpenTelemetry's expect
    every streaming handler to be a generator.
    """

    async def generate(request: Any, rpc: Any) -> AsyncIterator[bytes]:
        serving = serve(request, rpc)
        del request  # An aborted call must keep no reference to its request.
        await serving
        return
        yield

    return generate


def _credentials(tls: Certificates) -> grpc.ServerCredentials:
    """Return TLS credentials that require a client certificate, or do not ask for one.

    Before each handshake, gRPC checks whether the server's certificate has been reloaded.
    """
    given = tls.pem

    def renewed() -> grpc.ServerCertificateConfiguration | None:
        nonlocal given
        if tls.pem is given:
            return None
        given = tls.pem
        return _configuration(given)

    return grpc.dynamic_ssl_server_credentials(
        _configuration(given),
        renewed,  # type: ignore[arg-type]  # None is documented: no change
        require_client_authentication=tls.client_auth is not ClientAuth.NONE,
    )


def _configuration(pem: TlsPem) -> grpc.ServerCertificateConfiguration:
    return grpc.ssl_server_certificate_configuration(
        [(pem.key, pem.cert)], root_certificates=pem.ca
    )


def _bind(server: grpc.aio.Server, address: str, tls: Certificates | None) -> str:
    """Bind `address` and return it with the actual port, or raise BindError.

    On failure, gRPC raises an exception; versions before 1.60 return 0 instead.
    """
    try:
        if tls is None:
            port = server.add_insecure_port(address)
        else:
            port = server.add_secure_port(address, _credentials(tls))
    except RuntimeError as error:
        raise BindError(f"cannot listen for clients on {address}: {error}") from error
    if port == 0:
        raise BindError(f"cannot listen for clients on {address}")
    return f"{address.rpartition(':')[0]}:{port}"
