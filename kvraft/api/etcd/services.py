"""The etcd v3 API as the frontends use it: the table of its methods."""

from typing import Any

from google.protobuf.descriptor import MethodDescriptor

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError
from kvraft.api.etcd.auth import AuthService
from kvraft.api.etcd.cluster import ClusterService, MemberDirectory
from kvraft.api.etcd.elections import ElectionService
from kvraft.api.etcd.errors import unimplemented, wording_for
from kvraft.api.etcd.gateway import FENCED_METHODS, METADATA_KEYS, EtcdGateway
from kvraft.api.etcd.headers import Headers
from kvraft.api.etcd.keys import KeyValueService
from kvraft.api.etcd.leases import LeaseService
from kvraft.api.etcd.locks import LockService
from kvraft.api.etcd.maintenance import MaintenanceService
from kvraft.api.etcd.queues import Queues
from kvraft.api.etcd.watches import WatchService
from kvraft.api.execution.calls import Answering, Calls
from kvraft.api.services import Handler, Method, Services
from kvraft.etcd import (
    auth_pb2,
    cluster_pb2,
    election_pb2,
    kv_pb2,
    lease_pb2,
    lock_pb2,
    maintenance_pb2,
    watch_pb2,
)
from kvraft.replica.interface import Node


class EtcdServices:
    """The etcd services of one node. Pass this class to `Services` as its `etcd` argument."""

    def __init__(
        self, services: Services, node: Node, members: MemberDirectory | None = None
    ) -> None:
        self._services = services
        limits, requests = services.limits, services.calls.requests
        keeper = services.access_controller
        self._gateway = EtcdGateway(keeper, limits, requests, takes_fences=True)
        self._unfenced = EtcdGateway(keeper, limits, requests, takes_fences=False)
        calls = Calls(self._gateway, requests, limits, services.buffers)
        headers = Headers(node)

        keys = KeyValueService(calls, headers)

        watches = WatchService(calls, headers)
        leases = LeaseService(calls, headers)
        self._streams = (watches.streams, leases.streams)
        queues = Queues(calls, self._call, watches.turns)
        locks, elections = LockService(queues), ElectionService(queues, headers)

        cluster = ClusterService(calls, headers, node, members or MemberDirectory(), services.calls)
        maintenance = MaintenanceService(calls, headers, node, services.backups)
        auth = AuthService(calls, headers, services.logins)

        self.methods = {
            f"/{descriptor.full_name}/{method.name}": self._method(method, service)
            for file, service in (
                (kv_pb2, keys),
                (watch_pb2, watches),
                (lease_pb2, leases),
                (lock_pb2, locks),
                (election_pb2, elections),
                (cluster_pb2, cluster),
                (maintenance_pb2, maintenance),
                (auth_pb2, auth),
            )
            for descriptor in file.DESCRIPTOR.services_by_name.values()
            for method in descriptor.methods
        }

    def _method(self, descriptor: MethodDescriptor, service: object) -> Method:
        name = f"{descriptor.containing_service.name}/{descriptor.name}"
        handler = getattr(service, descriptor.name, None) or _missing(name)
        gateway = self._gateway if name in FENCED_METHODS else self._unfenced
        if not isinstance(handler, Answering):
            handler = gateway.admitting(handler)
        method = self._services.method(descriptor, service, handler, gateway)
        method.wording = wording_for(name, is_stream=method.streams_responses)
        method.metadata_keys = METADATA_KEYS
        method.is_etcd = True
        if isinstance(service, WatchService):
            method.encode = bytes
        if not method.streams_responses:
            waits = name in ("Lock/Lock", "Election/Campaign")
            self._services.traffic.add(method.request, f"etcd.{name}", waits=waits)
        return method

    async def _call(self, name: str, request: Any, context: RequestContext) -> Any:
        """Call a unary method such as "KV/Txn", and return its response as a message."""
        method = self.methods[f"/etcdserverpb.{name}"]
        return method.response.FromString(method.encode(await method.handler(request, context)))

    def stop(self, reason: CallError) -> None:
        """End the streams and the waiting calls, because the node is shutting down."""
        self._gateway.stop(reason)
        for streams in self._streams:
            streams.stop(reason)


def _missing(name: str) -> Handler:
    async def refuse(*_call: Any) -> None:
        raise unimplemented(f"{name} is not offered")

    return refuse
