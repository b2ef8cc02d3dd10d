"""The gRPC frontend: serves all services of a node on one grpc.aio server."""

import asyncio
import inspect
import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Never

import grpc
import grpc.aio
from grpc._cython import cygrpc  # type: ignore[attr-defined]

from kvraft.api.limits import ServiceLimits
from kvraft.api.services import SERVICES, Services
from kvraft.frontends.grpc.handlers import Handler, Rpc, abort, handler_of
from kvraft.frontends.grpc.standard import SERVICE_NAME as HEALTH_NAME
from kvraft.frontends.grpc.standard import HealthService, serve_reflection
from kvraft.net.listener import BindError
from kvraft.net.tls import Certificates, TlsPem

# -- Accepting unary calls concurrently
#
# gRPC's asyncio server accepts the calls of a method one at a time, and each takes several event
# loop iterations and two thread switches. A busy leader accepted one call per millisecond, which
# prevented batching: 64 callers got 660 puts per second, against 2,100 with concurrent accepts.
#
# gRPC's limit on concurrent calls does not cover the calls accepted here. They are counted from the
# moment they are accepted, because a call's request message may never arrive.
#
# gRPC 1.85 has no public API for concurrent accepts. This module uses gRPC's internal functions if
# their signatures match the tested ones, and otherwise leaves accepting to gRPC.


logger = logging.getLogger("kvraft")

_TESTED: Final[Mapping[str, tuple[str, ...]]] = {
    "AioServer._request_registered_call": ("self", "method"),
    "AioServer.is_running": ("self",),
    "_handle_stream_unary_rpc": ("method_handler", "rpc_state", "loop"),
    "_handle_unary_unary_rpc": ("method_handler", "rpc_state", "loop"),
    "_schedule_rpc_coro": ("rpc_coro", "rpc_state", "loop", "method_name"),
}
"""The internal gRPC functions that this module uses, with their expected parameters."""
_RAISED: Final = ("_RequestCallError", "InternalError")
"""The internal gRPC exceptions that this module catches."""


def is_possible() -> bool:
    """Return whether the installed gRPC version has the private functions that this module uses."""
    tested = all(_parameters(path) == expected for path, expected in _TESTED.items())
    return tested and all(hasattr(cygrpc, name) for name in _RAISED)


def _parameters(path: str) -> tuple[str, ...] | None:
    part: Any = cygrpc
    for name in path.split("."):
        part = getattr(part, name, None)
    try:
        return tuple(inspect.signature(part).parameters)
    except (TypeError, ValueError):  # the function is missing, or has no signature
        return None


class Acceptors:
    """Accepts several calls of each unary method concurrently, in addition to gRPC's own loop."""

    def __init__(
        self, server: grpc.aio.Server, methods: Mapping[str, Handler], services: Services
    ) -> None:
        self._core: Any = server._server  # type: ignore[attr-defined]  # noqa: SLF001 - see above
        self._methods = methods
        self._services, self._limits = services, services.limits
        # Use a streaming handler to reject a call at once, without waiting for its request message.
        self._refusing: Handler = grpc.stream_unary_rpc_method_handler(self._refuse)
        self._answering: set[asyncio.Task[None]] = set()
        self._others: set[asyncio.Task[None]] = set()
        """Tasks that are accepting or rejecting a call. They do not count toward the limit on
        concurrent calls, or a flood of rejected retries could lock out all other clients.
        """

    def start(self) -> None:
        """Start accepting calls, if this gRPC version allows it. The server must be running."""
        if not is_possible():
            return
        for name, handler in self._methods.items():
            if not handler.request_streaming and not handler.response_streaming:
                for _ in range(self._limits.accepts):
                    self._begin(self._accept(name, handler), self._others)

    async def _refuse(self, _request: object, rpc: Rpc) -> Never:
        error = self._services.too_many_calls()
        self._services.traffic.refused(error)
        await abort(self._services, rpc, error)

    def _begin(self, work: Any, tasks: set[asyncio.Task[None]]) -> None:
        task = asyncio.create_task(work)
        tasks.add(task)  # the event loop keeps only weak references to tasks
        task.add_done_callback(tasks.discard)

    async def _accept(self, name: str, handler: Handler) -> None:
        """Accept calls of one method until the server stops or gRPC reports an internal error."""
        core, method, loop = self._core, name.encode(), asyncio.get_running_loop()
        request: Callable[[bytes], Any] = core._request_registered_call  # noqa: SLF001
        while core.is_running():
            try:
                state = await request(method)
            except cygrpc._RequestCallError:  # noqa: SLF001 - this request; or the server stops
                continue
            except cygrpc.InternalError:
                logger.exception("%s: gRPC failed; accepting one call at a time from now on", name)
                return
            if len(self._answering) < self._limits.calls:
                tasks = self._answering
                work = cygrpc._handle_unary_unary_rpc(handler, state, loop)  # noqa: SLF001
            else:
                tasks = self._others
                work = cygrpc._handle_stream_unary_rpc(self._refusing, state, loop)  # noqa: SLF001
            scheduled = cygrpc._schedule_rpc_coro(work, state, loop, name)  # noqa: SLF001
            self._begin(scheduled, tasks)


# -- The server


def server_options(limits: ServiceLimits) -> Sequence[tuple[str, int]]:
    """Return the gRPC server options. `ServiceLimits` explains the values."""
    return (
        # With SO_REUSEPORT, a second server could silently share the port (grpc#10755).
        ("grpc.so_reuseport", 0),
        ("grpc.max_receive_message_length", limits.message_bytes),
        ("grpc.max_send_message_length", limits.message_bytes),
        # Disable compression: 4 MiB could expand to 4 GiB, and gRPC 1.71 decompresses a message
        # before it checks the size.
        ("grpc.compression_enabled_algorithms_bitset", 1),
        ("grpc.max_allowed_incoming_connections", limits.connections),
        ("grpc.max_concurrent_streams", limits.streams),
        ("grpc.keepalive_time_ms", limits.keepalive_ms),
        ("grpc.keepalive_timeout_ms", limits.keepalive_timeout_ms),
        # Only the ping timeout detects a client process that is frozen but still connected.
        ("grpc.http2.ping_timeout_ms", limits.keepalive_timeout_ms),
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.http2.min_ping_interval_without_data_ms", limits.client_ping_min_ms),
        ("grpc.server_handshake_timeout_ms", limits.handshake_ms),
    )


class GrpcServer:
    """The gRPC frontend of a node. `address` contains the port that was actually bound."""

    def __init__(self, services: Services, address: str, tls: Certificates | None = None) -> None:
        """Bind HOST:PORT (port 0 picks a free port) without serving yet, or raise BindError."""
        self.services, limits = services, services.limits
        self._server = server = grpc.aio.server(
            options=server_options(limits), maximum_concurrent_rpcs=limits.calls
        )
        handlers = {path: handler_of(services, each) for path, each in services.methods.items()}
        for name, service in SERVICES.items():
            own = {method.name: handlers[f"/{name}/{method.name}"] for method in service.methods}
            server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(name, own),))
            server.add_registered_method_handlers(name, own)
        HealthService(services).add_to(server)
        serve_reflection(server, (*SERVICES, HEALTH_NAME))
        self.address = _bind(server, address, tls)
        self._acceptors = Acceptors(server, handlers, services)

    async def start(self) -> None:
        await self._server.start()
        self._acceptors.start()

    async def stop(self, grace_s: float) -> None:
        """Close the streams, give open calls `grace_s` seconds to finish, and stop the server."""
        self.services.stop()
        await self._server.stop(grace_s)


def _credentials(tls: Certificates) -> grpc.ServerCredentials:
    """Return TLS credentials that require a certificate from every client.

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
        require_client_authentication=True,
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
        raise BindError(f"cannot listen on {address} for clients: {error}") from error
    if port == 0:
        raise BindError(f"cannot listen on {address} for clients")
    return f"{address.rpartition(':')[0]}:{port}"
