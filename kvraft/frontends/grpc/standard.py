"""The standard services of a gRPC server: health, and reflection for tools such as grpcurl."""

from collections.abc import Mapping
from functools import partial
from typing import Any

from grpc_health.v1 import health_pb2

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import Status, StatusCode, status_error
from kvraft.api.common.requests import decoded
from kvraft.api.common.requirements import ANY_USER, PROBE
from kvraft.api.execution.calls import Send
from kvraft.api.execution.methods import STREAM, TASK, Method, MethodSpec, path_of
from kvraft.api.services import SERVICES, Services
from kvraft.frontends.grpc.reflection import REFLECTION, ReflectionService
from kvraft.frontends.grpc.status import SHOWN_CHARACTERS


def all_methods(services: Services) -> Mapping[str, Method]:
    """Return kvraft's methods, etcd's methods and the standard ones, by their gRPC path."""
    etcd = {} if services.etcd is None else services.etcd.methods
    health, describe = HealthService(services), REFLECTION.methods[0]
    reflection = ReflectionService(
        {*SERVICES, _HEALTH.full_name, *(path.split("/")[1] for path in etcd)}
    )
    check, watch, listing = (_HEALTH.methods_by_name[name] for name in ("Check", "Watch", "List"))
    row = partial(MethodSpec, sizes=services.sizes, checks_cluster=False)
    rows = {
        path_of(check): row(check, health.check, TASK, PROBE),
        path_of(watch): row(watch, health.watch, STREAM, PROBE),
        path_of(listing): row(listing, health.list, TASK, PROBE),
        path_of(describe): row(describe, reflection.serve, STREAM, ANY_USER),
    }
    # These methods do not count towards the limits, so that an overloaded node answers its probes.
    standard = {
        path: Method.of(each, services.authorizing(each.right, each.function, services.gateway))
        for path, each in rows.items()
    }
    return {**services.methods, **etcd, **standard}


# -- Health
#
# kvraft implements the health service itself. The servicer in grpcio-health-checking (1.71 to 1.85,
# `_async.py`) drops all watchers of a service when one watcher disconnects.


_HEALTH = health_pb2.DESCRIPTOR.services_by_name["Health"]
LIVENESS = "liveness"
"""The service name that Kubernetes suggests for liveness probes. A node that waits for a quorum
counts as alive, because a restart would not help.
"""
NAMES = frozenset(("", LIVENESS, *SERVICES))
"""The service names that health checks accept. The empty name means the whole server."""

_Response = health_pb2.HealthCheckResponse


class HealthService:
    """Implements `grpc.health.v1.Health`. Every kvraft service reports the node's health."""

    def __init__(self, services: Services) -> None:
        self._health, self._strangers = services.health, services.strangers

    async def check(self, request: Any, _context: RequestContext) -> Any:
        """Return a service's status; fail with NOT_FOUND if the service does not exist."""
        name = decoded(request).service
        if name not in NAMES:
            text = f"there is no service {name[:SHOWN_CHARACTERS]!r}"
            raise status_error(Status(StatusCode.NOT_FOUND, text))
        if name != LIVENESS:
            await self._health.check()
        return self._response(name)

    async def list(self, _request: object, _context: RequestContext) -> Any:
        """Return the status of all services."""
        await self._health.check()
        return health_pb2.HealthListResponse(statuses={it: self._response(it) for it in NAMES})

    async def watch(self, request: Any, context: RequestContext, send: Send[Any]) -> None:
        """Send the status of the named service now and whenever it changes."""
        name = decoded(request).service
        await self._health.watch(
            lambda: send(self._response(name)),
            context.caller,
            probe=name != LIVENESS,
            is_stranger=self._strangers.includes(context.credential),
        )

    def _response(self, service: str) -> health_pb2.HealthCheckResponse:
        if service not in NAMES:
            return _Response(status=_Response.SERVICE_UNKNOWN)
        serving = not self._health.is_stopped if service == LIVENESS else self._health.is_serving
        return _Response(status=_Response.SERVING if serving else _Response.NOT_SERVING)
