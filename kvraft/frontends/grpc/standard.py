"""The standard services of a gRPC server: health, and reflection for tools such as grpcurl."""

from collections.abc import Sequence
from typing import Any, Final

import grpc
import grpc.aio
from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import Default, DescriptorPool
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from kvraft.api.errors import CallError
from kvraft.api.services import SERVICES, Services
from kvraft.frontends.grpc.handlers import Rpc, abort
from kvraft.v1 import error_pb2

# -- Health
#
# kvraft implements the health service itself. The servicer in grpcio-health-checking (1.71 to 1.85,
# `_async.py`) drops all watchers of a service when one watcher disconnects.


SERVICE_NAME = health_pb2.DESCRIPTOR.services_by_name["Health"].full_name
LIVENESS = "liveness"
"""The service name that Kubernetes suggests for liveness probes. A node that waits for a quorum
counts as alive, because a restart would not help.
"""
NAMES = frozenset(("", LIVENESS, *SERVICES))
"""The service names that health checks accept. The empty name means the whole server."""
SHOWN_CHARACTERS = 100
"""Maximum length of an unknown service name in an error message."""

_Response = health_pb2.HealthCheckResponse


class HealthService(health_pb2_grpc.HealthServicer):  # type: ignore[misc]  # untyped package
    """Implements `grpc.health.v1.Health`. Every kvraft service reports the node's health."""

    def __init__(self, services: Services) -> None:
        self._services, self._health = services, services.health

    def add_to(self, server: grpc.aio.Server) -> None:
        """Register the health service. Add the `List` method if the gRPC package lacks it."""
        health_pb2_grpc.add_HealthServicer_to_server(self, server)
        if not hasattr(health_pb2, "HealthListResponse"):
            method: grpc.RpcMethodHandler[bytes, bytes] = grpc.unary_unary_rpc_method_handler(
                self._encoded_list
            )
            server.add_generic_rpc_handlers(
                (grpc.method_handlers_generic_handler(SERVICE_NAME, {"List": method}),)
            )

    async def Check(
        self, request: health_pb2.HealthCheckRequest, context: Rpc
    ) -> health_pb2.HealthCheckResponse:
        """Return a service's status; fail with NOT_FOUND if the service does not exist."""
        if request.service not in NAMES:
            name = request.service[:SHOWN_CHARACTERS]
            await context.abort(grpc.StatusCode.NOT_FOUND, f"there is no service {name!r}")
        if request.service != LIVENESS:
            await self._health.check()
        return self._response(request.service)

    async def List(
        self,
        # Only newer versions of grpcio-health-checking define this message.
        request: "health_pb2.HealthListRequest",
        context: Rpc,
    ) -> "health_pb2.HealthListResponse":
        del request, context
        await self._health.check()
        statuses = {service: self._response(service) for service in NAMES}
        return health_pb2.HealthListResponse(statuses=statuses)

    async def _encoded_list(self, request: bytes, context: Rpc) -> bytes:
        """Serve the health `List` method. Older gRPC packages lack its types, so encode by hand."""
        del request, context
        await self._health.check()

        def field(number: int, content: bytes) -> bytes:
            return bytes((number << 3 | 2, len(content))) + content  # one-byte length prefix

        return b"".join(
            field(1, field(1, name.encode()) + field(2, self._response(name).SerializeToString()))
            for name in NAMES
        )

    async def Watch(self, request: health_pb2.HealthCheckRequest, context: Rpc) -> None:
        """Send the status of the named service now and whenever it changes."""
        name = request.service
        try:
            await self._health.watch(
                lambda: context.write(self._response(name)), probe=name != LIVENESS
            )
        except CallError as error:
            await abort(self._services, context, error)

    def _response(self, service: str) -> health_pb2.HealthCheckResponse:
        if service not in NAMES:
            return _Response(status=_Response.SERVICE_UNKNOWN)
        serving = not self._health.is_stopped if service == LIVENESS else self._health.is_serving
        return _Response(status=_Response.SERVING if serving else _Response.NOT_SERVING)


# -- Reflection, including the ErrorInfo type


ERROR_INFO: Final = "google.rpc.ErrorInfo"


class _Pool:
    """The default descriptor pool, extended by ErrorInfo.

    ErrorInfo is not added to the default pool, because it would clash with the definition in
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
    names = (*services, reflection.SERVICE_NAME)
    reflection.enable_server_reflection(names, server, pool=_Pool())
