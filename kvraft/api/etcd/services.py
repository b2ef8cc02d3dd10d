"""The etcd v3 API as the frontends use it: its services, joined to its method table."""

from typing import Any

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError
from kvraft.api.etcd.auth import AuthService
from kvraft.api.etcd.cluster import ClusterService, MemberDirectory
from kvraft.api.etcd.elections import ElectionService
from kvraft.api.etcd.gateway import EtcdGateway
from kvraft.api.etcd.headers import Headers
from kvraft.api.etcd.keys import KeyValueService
from kvraft.api.etcd.leases import LeaseService
from kvraft.api.etcd.locks import LockService
from kvraft.api.etcd.maintenance import MaintenanceService
from kvraft.api.etcd.methods import etcd_methods
from kvraft.api.etcd.migration import MigrationService
from kvraft.api.etcd.queues import Queues
from kvraft.api.etcd.watches import WatchService
from kvraft.api.execution.calls import Calls
from kvraft.api.services import Services
from kvraft.replica.interface import Node


class EtcdServices:
    """The etcd services of one node. Pass this class to `Services` as its `etcd` argument."""

    def __init__(
        self, services: Services, node: Node, members: MemberDirectory | None = None
    ) -> None:
        limits, requests = services.limits, services.calls.requests
        self._gateway = EtcdGateway(services.access_controller, limits, requests)
        calls, headers = (
            Calls(self._gateway, requests, limits, services.buffers, services.calls.slices),
            Headers(node),
        )
        watches = WatchService(calls, headers, services.watch_gate)
        leases = LeaseService(calls, headers)
        self._streams = (watches.streams, leases.streams)
        queues = Queues(calls, self._call)
        members = members or MemberDirectory()
        rows = etcd_methods(
            limits,
            keys=KeyValueService(calls, headers),
            watches=watches,
            leases=leases,
            locks=LockService(queues),
            elections=ElectionService(queues, headers),
            cluster=ClusterService(calls, headers, node, members, services.calls),
            maintenance=MaintenanceService(calls, headers, node, services.backups),
            access=AuthService(calls, headers, services.logins),
            migration=MigrationService(headers),
        )
        fenced = [row.descriptor.name for row in rows if row.takes_fences]
        unfenced = EtcdGateway(services.access_controller, limits, requests, fenced)
        self.methods = {
            row.path: services.bind(row, self._gateway if row.takes_fences else unfenced)
            for row in rows
        }

    async def _call(self, name: str, request: Any, context: RequestContext) -> Any:
        """Call a unary method such as "KV/Txn", and return its response as a message."""
        method = self.methods[f"/etcdserverpb.{name}"]
        return method.response.FromString(method.encode(await method.handler(request, context)))

    def stop(self, reason: CallError) -> None:
        """End the streams and the waiting calls, because the node is shutting down."""
        self._gateway.stop(reason)
        for streams in self._streams:
            streams.stop(reason)
