"""The port for clients: all services of a node on one grpc.aio server."""

import asyncio
import inspect
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import grpc
import grpc.aio
from grpc._cython import cygrpc  # type: ignore[attr-defined]

from kvraft.api.calls import Calls, Handler
from kvraft.api.cluster import ClusterService, HostStatus
from kvraft.api.cluster_name import NameCheck
from kvraft.api.health import SERVICE_NAME as HEALTH_NAME
from kvraft.api.health import HealthService, serve_reflection
from kvraft.api.keys import KeyValueService
from kvraft.api.leases import LeaseService
from kvraft.api.limits import ServiceLimits
from kvraft.api.locks import LockService
from kvraft.api.pipeline import Pipelines
from kvraft.api.requests import reading
from kvraft.api.sessions import SessionService
from kvraft.api.watches import SERVICE_NAME as WATCH_NAME
from kvraft.api.watches import WatchService
from kvraft.core.limits import RequestLimits
from kvraft.net.tls import Certificates, TlsPem
from kvraft.replica.port import Node
from kvraft.v1 import (
    cluster_pb2,
    cluster_pb2_grpc,
    kv_pb2,
    kv_pb2_grpc,
    lease_pb2,
    lease_pb2_grpc,
    lock_pb2,
    lock_pb2_grpc,
    session_pb2,
    session_pb2_grpc,
)

# -- Accepting unary calls, many at a time
#
# gRPC's asyncio server asks for the next call of a method only once it has the last one, which
# takes several turns of the loop and two changes of thread. On a busy leader that was one call a
# millisecond, so that entries held two commands of 64 callers: 660 puts a second, and 2,100 with
# this (measured).
#
# The server's own limit does not count these calls, so they are limited here, from the moment they
# are accepted: a call's request may never arrive.
#
# gRPC has no public way to do this (1.85), so its internal functions are used, but only if they
# have the parameters that were tested. Otherwise the server accepts calls as it always did.


logger = logging.getLogger("kvraft")

_TESTED: Final[Mapping[str, tuple[str, ...]]] = {
    "AioServer._request_registered_call": ("self", "method"),
    "AioServer.is_running": ("self",),
    "_handle_stream_unary_rpc": ("method_handler", "rpc_state", "loop"),
    "_handle_unary_unary_rpc": ("method_handler", "rpc_state", "loop"),
    "_schedule_rpc_coro": ("rpc_coro", "rpc_state", "loop", "method_name"),
}
"""gRPC's internal functions that are used, with their parameters."""
_RAISED: Final = ("_RequestCallError", "InternalError")
"""The internal exceptions that they raise."""


def is_possible() -> bool:
    """Return whether the installed gRPC has the internal functions that were tested."""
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
    """Accepts many calls of each unary method at a time, beside gRPC's own single one."""

    def __init__(
        self, server: grpc.aio.Server, methods: Mapping[str, Handler], calls: Calls
    ) -> None:
        """`methods`: the registered handlers, by full name."""
        self._core: Any = server._server  # type: ignore[attr-defined]  # noqa: SLF001 - see above
        self._methods = methods
        self._limits = calls.limits
        # A handler for streams does not wait for the request.
        self._refusing: Handler = grpc.stream_unary_rpc_method_handler(calls.refuse)
        self._answering: set[asyncio.Task[None]] = set()
        self._others: set[asyncio.Task[None]] = set()
        """Tasks that accept or refuse calls. They do not count towards the limit, or clients that
        keep trying would leave no room for others."""

    def start(self) -> None:
        """Start to accept calls, if gRPC allows it; called once the server has started."""
        if not is_possible():
            return
        for name, handler in self._methods.items():
            if not handler.request_streaming and not handler.response_streaming:
                for _ in range(self._limits.accepts):
                    self._begin(self._accept(name, handler), self._others)

    def _begin(self, work: Any, tasks: set[asyncio.Task[None]]) -> None:
        task = asyncio.create_task(work)
        tasks.add(task)  # the loop keeps only weak references
        task.add_done_callback(tasks.discard)

    async def _accept(self, name: str, handler: Handler) -> None:
        """Accept calls of one method until the server stops; after an error, gRPC does it alone."""
        core, method, loop = self._core, name.encode(), asyncio.get_running_loop()
        request: Callable[[bytes], Any] = core._request_registered_call  # noqa: SLF001
        while core.is_running():
            try:
                state = await request(method)
            except cygrpc._RequestCallError:  # noqa: SLF001 - this request; or the server stops
                continue
            except cygrpc.InternalError:
                logger.exception("%s: calls are accepted one at a time from now on", name)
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


SERVICES: Final = (
    kv_pb2.DESCRIPTOR.services_by_name["KVService"].full_name,
    lease_pb2.DESCRIPTOR.services_by_name["LeaseService"].full_name,
    lock_pb2.DESCRIPTOR.services_by_name["LockService"].full_name,
    cluster_pb2.DESCRIPTOR.services_by_name["ClusterService"].full_name,
    session_pb2.DESCRIPTOR.services_by_name["SessionService"].full_name,
    WATCH_NAME,
)


class Registrar:
    """Takes the server's place where generated code registers a servicer."""

    def __init__(self, server: grpc.aio.Server, check: Callable[[Handler], Handler]) -> None:
        """`check` puts what every call must pass before a handler."""
        self._server = server
        self._check = check
        self.methods: dict[str, Handler] = {}
        """The handlers, by full method name."""
        self.checked: dict[str, Handler] = {}
        """The same as they are registered."""

    def add_generic_rpc_handlers(self, handlers: Iterable[grpc.GenericRpcHandler]) -> None:
        """Do nothing: the same handlers are given to the next method."""

    def add_registered_method_handlers(self, service: str, handlers: Mapping[str, Handler]) -> None:
        """Register the methods of one service."""
        tolerant: dict[str, Handler] = {
            name: handler._replace(  # type: ignore[attr-defined]  # a named tuple
                request_deserializer=reading(handler.request_deserializer)
            )
            for name, handler in handlers.items()
        }
        checked = {name: self._check(handler) for name, handler in tolerant.items()}
        generic = grpc.method_handlers_generic_handler(service, checked)
        self._server.add_generic_rpc_handlers((generic,))
        self._server.add_registered_method_handlers(service, checked)
        self.methods |= {f"/{service}/{name}": handler for name, handler in tolerant.items()}
        self.checked |= {f"/{service}/{name}": handler for name, handler in checked.items()}


class BindError(OSError):
    """The port for clients cannot be opened; the text names the address."""


def server_options(limits: ServiceLimits) -> Sequence[tuple[str, int]]:
    """Return gRPC's settings for the port; `ServiceLimits` has the reasons."""
    return (
        # Two servers on one port would share its connections silently (grpc#10755).
        ("grpc.so_reuseport", 0),
        ("grpc.max_receive_message_length", limits.message_bytes),
        ("grpc.max_send_message_length", limits.message_bytes),
        # No compression: 4 MiB could expand to 4 GiB, and older gRPC (1.71) unpacks before it
        # checks the size.
        ("grpc.compression_enabled_algorithms_bitset", 1),
        ("grpc.max_allowed_incoming_connections", limits.connections),
        ("grpc.max_concurrent_streams", limits.streams),
        ("grpc.keepalive_time_ms", limits.keepalive_ms),
        ("grpc.keepalive_timeout_ms", limits.keepalive_timeout_ms),
        # Only this one notices a client that is suspended, not gone (kvraft_client.config).
        ("grpc.http2.ping_timeout_ms", limits.keepalive_timeout_ms),
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.http2.min_ping_interval_without_data_ms", limits.client_ping_min_ms),
        ("grpc.server_handshake_timeout_ms", limits.handshake_ms),
    )


class Services:
    """The services of one node, on a gRPC server or on what a test uses in its place."""

    def __init__(self, server: grpc.aio.Server, calls: Calls, host_status: HostStatus) -> None:
        """Register them with a server that has not started yet."""
        check = NameCheck(calls.node, calls.traffic.refused).before
        ours = Registrar(server, check)
        self.methods, self.checked = ours.methods, ours.checked
        """The handlers, by full method name: by themselves, and as gRPC calls them."""
        self.calls, self.host_status = calls, host_status
        self.pipelines = Pipelines(calls)
        keys = KeyValueService(calls, self.pipelines.serve)
        self.leases, self.locks = LeaseService(calls), LockService(calls)
        self.watches = WatchService(calls)
        self.health = HealthService(calls, SERVICES)
        cluster, sessions = ClusterService(calls, host_status), SessionService(calls)
        self.pipelines.connect(keys, self.leases, self.locks, sessions)
        kv_pb2_grpc.add_KVServiceServicer_to_server(keys, ours)
        lease_pb2_grpc.add_LeaseServiceServicer_to_server(self.leases, ours)
        lock_pb2_grpc.add_LockServiceServicer_to_server(self.locks, ours)
        cluster_pb2_grpc.add_ClusterServiceServicer_to_server(cluster, ours)
        session_pb2_grpc.add_SessionServiceServicer_to_server(sessions, ours)
        self.watches.add_to(server, check)
        self.health.add_to(server)

    def stop(self) -> None:
        """Report NOT_SERVING, and end the streams, telling clients which node to use."""
        for each in (self.health, self.pipelines, self.leases, self.locks, self.watches):
            each.stop()


class ClientServer:
    """The running server; `address` has the port that was opened."""

    def __init__(
        self, server: grpc.aio.Server, address: str, services: Services, acceptors: Acceptors
    ) -> None:
        self._server = server
        self.services = services
        self._acceptors = acceptors
        self.address = address

    async def start(self) -> None:
        """Start to serve."""
        await self._server.start()
        self._acceptors.start()

    @property
    def pipelines(self) -> int:
        """Number of open pipelines."""
        return len(self.services.pipelines)

    def refresh_health(self) -> None:
        """Update health watches now, not only after `health_ms`."""
        self.services.health.refresh()

    async def stop(self, grace_s: float) -> None:
        """End the streams, finish calls for `grace_s`, then close."""
        self.services.stop()
        await self._server.stop(grace_s)


def build_server(
    node: Node,
    address: str,
    *,
    tls: Certificates | None = None,
    requests: RequestLimits | None = None,
    limits: ServiceLimits | None = None,
    host_status: HostStatus | None = None,
) -> ClientServer:
    """Open HOST:PORT (port 0: any free one) and return the server, not started yet.

    BindError if the port cannot be opened.
    """
    limits = limits or ServiceLimits()
    calls = Calls(node, requests or RequestLimits(), limits)
    server = grpc.aio.server(options=server_options(limits), maximum_concurrent_rpcs=limits.calls)
    services = Services(server, calls, host_status or HostStatus())
    serve_reflection(server, (*SERVICES, HEALTH_NAME))
    bound = _bind(server, address, tls)
    return ClientServer(server, bound, services, Acceptors(server, services.checked, calls))


def _credentials(tls: Certificates) -> grpc.ServerCredentials:
    """Return TLS credentials that demand a certificate from every client.

    gRPC asks before each handshake whether there is a newer one.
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
    """Return `address` with the port that was opened.

    If the port cannot be opened, gRPC raises or, before 1.60, returns 0.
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
