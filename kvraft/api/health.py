"""The standard services of a gRPC server: health, and reflection for tools such as grpcurl."""

import asyncio
from collections.abc import Iterable, Sequence
from typing import Any, Final

import grpc
import grpc.aio
from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import Default, DescriptorPool
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from kvraft.api.calls import Calls, Context
from kvraft.api.errors import CallError, abort
from kvraft.core.commands import Outcome, Reason
from kvraft.replica.outcomes import Denied
from kvraft.v1 import error_pb2

# -- The standard health service: SERVING while this voter can serve what needs a quorum
#
# The reference servicer (grpcio-health-checking 1.71 to 1.85, `_async.py`) forgets the other
# watchers of a service when one of them leaves, so this is our own.


SERVICE_NAME = health_pb2.DESCRIPTOR.services_by_name["Health"].full_name
OVERALL = ""
"""The name for the health of the whole server."""
LIVENESS = "liveness"
"""The name that Kubernetes suggests for "need not be restarted". A node that waits for its majority
is healthy in this sense: a restart would only set it back."""
SHOWN_CHARACTERS = 100
"""Characters of an unknown service's name in an error."""
READ_S = 1.0
"""Time for the read that tells whether a node has caught up, and pause between two for watches."""

_Response = health_pb2.HealthCheckResponse


class HealthService(health_pb2_grpc.HealthServicer):  # type: ignore[misc]  # untyped package
    """The servicer of `grpc.health.v1.Health`; all services of a node have the node's health."""

    def __init__(self, calls: Calls, services: Iterable[str]) -> None:
        self._calls = calls
        self._services = frozenset((OVERALL, LIVENESS, *services))
        self._watches = 0
        self._serving = False
        self._reading: asyncio.Future[None] | None = None
        self._read_at = 0.0
        self._is_behind = True
        """Whether the last read failed, or contact was lost since."""
        self._changed = asyncio.Event()
        self._closed = False
        self._timer: asyncio.TimerHandle | None = None

    def add_to(self, server: grpc.aio.Server) -> None:
        """Register the service, with `List` also where the installed package is older than it."""
        health_pb2_grpc.add_HealthServicer_to_server(self, server)
        if not hasattr(health_pb2, "HealthListResponse"):
            method: grpc.RpcMethodHandler[bytes, bytes] = grpc.unary_unary_rpc_method_handler(
                self._encoded_list
            )
            server.add_generic_rpc_handlers(
                (grpc.method_handlers_generic_handler(SERVICE_NAME, {"List": method}),)
            )

    async def Check(
        self, request: health_pb2.HealthCheckRequest, context: Context
    ) -> health_pb2.HealthCheckResponse:
        """Return whether a service can serve now; NOT_FOUND if it does not exist."""
        if request.service not in self._services:
            name = request.service[:SHOWN_CHARACTERS]
            await context.abort(grpc.StatusCode.NOT_FOUND, f"there is no service {name!r}")
        if request.service != LIVENESS:
            await self.hindrance()
        return self._response(request.service)

    async def List(
        self,
        # Only newer packages have this message and call this method.
        request: "health_pb2.HealthListRequest",
        context: Context,
    ) -> "health_pb2.HealthListResponse":
        """Return for every service whether it can serve now."""
        del request, context
        await self.hindrance()
        statuses = {service: self._response(service) for service in self._services}
        return health_pb2.HealthListResponse(statuses=statuses)

    async def _encoded_list(self, request: bytes, context: Context) -> bytes:
        """Return the encoding of what `List` returns: a map, whose entries have the fields 1, 2."""
        del request, context
        await self.hindrance()

        def field(number: int, content: bytes) -> bytes:
            return bytes((number << 3 | 2, len(content))) + content  # all are below 128 bytes

        return b"".join(
            field(1, field(1, name.encode()) + field(2, self._response(name).SerializeToString()))
            for name in self._services
        )

    async def Watch(self, request: health_pb2.HealthCheckRequest, context: Context) -> None:
        """Send the status of the named service now and whenever it changes."""
        limit = self._calls.limits.watches
        if self._watches >= limit:
            text = f"{limit} health watches are open"
            error = CallError(Reason.OVERLOAD, Outcome.NOT_APPLIED, text, limit=limit)
            await abort(context, error, {})
        self._watches += 1
        try:
            if request.service != LIVENESS:
                await self.hindrance()
            if self._timer is None:
                self._look()
            while True:
                # Read before the write, so that a change during the write is sent in the next
                # round.
                changed, is_last = self._changed, self._closed
                await context.write(self._response(request.service))
                if is_last:
                    return
                await changed.wait()
        finally:
            self._watches -= 1

    async def hindrance(self) -> str | None:
        """Return why requests that need a quorum cannot succeed now; None: they can.

        Only a read tells: while a node copies the others' state it hears its leader, but answers
        nothing, and whoever restarts one node after the other must wait for it.
        """
        if self._why_not() is None:
            await asyncio.wait((self._read(),))
        self.refresh()
        behind = "reads get no answer: it still copies the others' data, or is overloaded"
        return self._why_not() or (behind if self._is_behind else None)

    def _read(self) -> asyncio.Future[None]:
        """Begin a read, or return the one that is under way."""
        if self._reading is None or self._reading.done():
            node, reading = self._calls.node, asyncio.get_running_loop().create_future()
            self._reading, self._read_at = reading, node.now()

            def done(denied: Denied | None) -> None:
                self._is_behind = denied is not None and denied.reason is not Reason.OVERLOAD
                reading.set_result(None)

            node.read_barrier(self._read_at + READ_S, done)
        return self._reading

    def refresh(self) -> None:
        """Check the node now, not only periodically, and tell the watchers of a change."""
        if self._why_not() is not None:
            self._is_behind = True  # it may have to catch up again
        serving = not self._closed and not self._is_behind
        if serving != self._serving:
            self._serving = serving
            self._tell()

    def stop(self) -> None:
        """Report NOT_SERVING and end the watches, as the node is stopping."""
        self._closed, self._serving = True, False
        self._tell()

    def _why_not(self) -> str | None:
        """Return what keeps the node from serving, as far as is known without a read."""
        node = self._calls.node
        seen = node.status().consensus
        if node.name in seen.learners:
            return f"{node.name} is a learner, without a vote: `kvraft member list` says why"
        if seen.voters and node.name not in seen.voters:
            return f"{node.name} is not among the members ({', '.join(seen.voters)})"
        if not node.machine.cluster_id and not seen.voters:
            return f"{node.name} knows no members yet: it waits for `kvraft member add`"
        if not node.machine.cluster_id:
            return f"{node.name} belongs to no cluster yet: it waits for the other nodes"
        if not node.quorum_reachable():
            return "no majority of the nodes is in contact"
        return "no leader is known" if node.leader is None else None

    def _tell(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    def _look(self) -> None:
        """Check the node's health periodically: contact with a majority ends without an event."""
        is_due = self._is_behind or self._calls.node.now() >= self._read_at + READ_S
        if self._why_not() is None and is_due:
            self._read()
        self.refresh()
        self._timer = None
        if self._watches and not self._closed:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(self._calls.limits.health_ms / 1000, self._look)

    def _response(self, service: str) -> health_pb2.HealthCheckResponse:
        if service not in self._services:
            return _Response(status=_Response.SERVICE_UNKNOWN)
        serving = not self._closed if service == LIVENESS else self._serving
        return _Response(status=_Response.SERVING if serving else _Response.NOT_SERVING)


# -- Reflection, including the type of our errors


ERROR_INFO: Final = "google.rpc.ErrorInfo"


class _Pool:
    """The default descriptor pool plus ErrorInfo.

    ErrorInfo is kept apart from the default pool, where it would clash with the copy in
    googleapis-common-protos.
    """

    def __init__(self) -> None:
        self._all: Any = Default()
        file = FileDescriptorProto(name="google/rpc/error_details.proto", package="google.rpc")
        file.syntax = "proto3"
        info = file.message_type.add()
        error_pb2.ErrorInfo.DESCRIPTOR.CopyToProto(info)
        info.field[2].type_name = f".{ERROR_INFO}.MetadataEntry"
        pool = DescriptorPool()
        pool.AddSerializedFile(file.SerializeToString())
        self._error_info: FileDescriptor = pool.FindFileContainingSymbol(ERROR_INFO)

    def FindFileContainingSymbol(self, name: str) -> FileDescriptor:
        if name == ERROR_INFO:
            return self._error_info
        found: FileDescriptor = self._all.FindFileContainingSymbol(name)
        return found

    def __getattr__(self, name: str) -> Any:
        return getattr(self._all, name)


def serve_reflection(server: grpc.aio.Server, services: Sequence[str]) -> None:
    """Add the reflection service."""
    names = (*services, reflection.SERVICE_NAME)
    reflection.enable_server_reflection(names, server, pool=_Pool())
