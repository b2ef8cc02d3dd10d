"""The node's API as the frontends use it: the methods, the gateway, and monitoring."""

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, Protocol

from kvraft.api.access.controller import AccessController
from kvraft.api.common.buffers import BufferBudget
from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.common.requirements import Unchecked
from kvraft.api.common.response_gate import ResponseGate
from kvraft.api.execution.calls import Calls
from kvraft.api.execution.gateway import Gateway, Handler
from kvraft.api.execution.long_responses import SliceQueue
from kvraft.api.execution.methods import STREAM, TASK, MessageLimits, Method, MethodSpec
from kvraft.api.execution.strangers import Strangers
from kvraft.api.execution.traffic import MethodStatistics, Traffic
from kvraft.api.execution.unary import CallCounter, DataMethod, counted
from kvraft.api.monitoring.capacity import Capacity, Usage
from kvraft.api.monitoring.health import Health
from kvraft.api.native.access import AccessService
from kvraft.api.native.archiving import Archiving
from kvraft.api.native.backlog import BacklogService
from kvraft.api.native.backlog_index import BacklogIndex
from kvraft.api.native.backups import Backups
from kvraft.api.native.cluster import ClusterService, HostStatus
from kvraft.api.native.heartbeats import Heartbeats
from kvraft.api.native.keys import KeyValueService
from kvraft.api.native.leases import LeaseService
from kvraft.api.native.locks import LockService
from kvraft.api.native.logins import Logins
from kvraft.api.native.methods import native_methods
from kvraft.api.native.pipeline import Pipelines
from kvraft.api.native.sessions import SessionService
from kvraft.api.native.watches import WatchService
from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.format.limits import Amounts, ApplyLimits, RequestLimits
from kvraft.replica.access.credentials import Credential, Requirement
from kvraft.replica.interface import Node, NodeStatus
from kvraft.replica.stats.contention import Contention
from kvraft.replica.stats.timings import Timings
from kvraft.scheduling.reserve import Reserve
from kvraft.v1 import (
    access_pb2,
    backlog_pb2,
    cluster_pb2,
    kv_pb2,
    lease_pb2,
    lock_pb2,
    session_pb2,
    watch_pb2,
)

SERVICES: Final = {
    service.full_name: service
    for file in (
        kv_pb2,
        lease_pb2,
        lock_pb2,
        cluster_pb2,
        session_pb2,
        watch_pb2,
        access_pb2,
        backlog_pb2,
    )
    for service in file.DESCRIPTOR.services_by_name.values()
}


class Figures(NamedTuple):
    """The node's data for metrics and probes. It contains no stored keys or values."""

    status: NodeStatus
    leader: str | None
    quorum_reachable: bool
    amounts: Amounts
    limits: ApplyLimits
    sessions: int
    lock_requests: int
    contention: Contention
    timings: Timings
    watches: int
    watch_lag: int
    watch_ends: Mapping[str, int]
    history_age_s: float
    last_backup_s: float
    last_archive_s: float
    last_archive_gap_s: float


class Extension(Protocol):
    """A further API that a node serves on the same ports."""

    @property
    def methods(self) -> Mapping[str, Method]:
        """The methods of that API, by their gRPC path."""

    def stop(self, reason: CallError) -> None:
        """End the streams of that API, because the node is shutting down."""


class Services:
    """The services of one node, shared by all of its frontends."""

    def __init__(
        self,
        node: Node,
        *,
        requests: RequestLimits | None = None,
        limits: ServiceLimits | None = None,
        host_status: HostStatus | None = None,
        etcd: Callable[[Services, Node], Extension] | None = None,
        recovery: Credential | None = None,
    ) -> None:
        """`etcd` is a factory for the etcd API. It is a parameter because an in-memory store must
        not load that API. `recovery` is the token that makes its bearer an administrator at this
        node.
        """
        self._node = node
        self.limits = limits = limits or ServiceLimits()
        self.host_status = host_status or HostStatus()
        self.access_controller = AccessController(node, recovery, self.host_status.audit)
        self.logins = Logins(limits)
        self.gateway, self.traffic = Gateway(node, limits, self.access_controller), Traffic(node)
        self.health = Health(node, limits)
        self.strangers = strangers = Strangers(self.gateway, limits)
        self.buffers = BufferBudget(limits.buffer_bytes, node.now, lambda: strangers.buffers.used)
        self.watch_gate = ResponseGate(self.buffers, node.scheduler)
        self._stream_reserve = Reserve()
        self.unary_calls = CallCounter("calls", limits.calls, strangers.calls)
        self._streams = CallCounter("streams", limits.all_streams(), strangers.calls)
        self.capacity = Capacity(node, strangers)
        self.capacity.add(self._usage)
        requests, slices = requests or RequestLimits(), SliceQueue(node.scheduler)
        self.calls = calls = Calls(self.gateway, requests, limits, self.buffers, slices)
        heartbeats = Heartbeats(node, limits, self.gateway)
        self._leases = LeaseService(calls)
        self.pipelines = Pipelines(calls, self.traffic, heartbeats)
        self.backups, self._archiving = Backups(calls, node), Archiving(calls, node)
        cluster = ClusterService(calls, node, self.host_status)
        self.member_watches = cluster.member_watches
        self.backlog = BacklogIndex(node.store, node.scheduler)
        self.sizes = MessageLimits(limits.message_bytes, limits.message_bytes)
        rows = native_methods(
            self.sizes,
            keys=KeyValueService(calls),
            pipelines=self.pipelines,
            leases=self._leases,
            locks=LockService(calls, heartbeats),
            sessions=SessionService(calls),
            cluster=cluster,
            backups=self.backups,
            archiving=self._archiving,
            watches=WatchService(calls, self.watch_gate, heartbeats),
            access=AccessService(calls, node, self.logins),
            backlog=BacklogService(calls, self.backlog),
        )
        self.pipelines.offer(rows)
        self.methods = {row.path: self.bind(row, self.gateway) for row in rows}
        """The methods of kvraft's own API, by their gRPC path."""
        self.etcd = None if etcd is None else etcd(self, node)

    def bind(self, row: MethodSpec, gateway: Gateway) -> Method:
        """Return a row's method, which authorizes, limits and counts the calls of its function."""
        traffic, counter = self.traffic, self.unary_calls
        if row.kind is not STREAM or row.pipelined is not None:
            name, waits = f"etcd.{row.name}" if row.is_etcd else row.name, row.waits or row.is_rare
            statistics = MethodStatistics(name, waits=waits, is_polled=row.is_polled)
            traffic.add(row.request, statistics, is_rare=row.is_rare)
        if row.kind not in (TASK, STREAM):
            data = DataMethod(
                row.function, row.response, gateway, traffic, counter, self.calls.slices
            )
            return Method.of(row, data.handle, data)
        checked = self.authorizing(row.right, gateway.admitting(row.function), gateway)
        if row.kind is TASK:
            return Method.of(row, counted(checked, traffic, counter))

        async def stream(request: Any, context: RequestContext, send: Handler) -> None:
            reserve = self._stream_reserve
            beyond = reserve.beyond(self.limits.all_streams(), context.caller)
            reserve.add(context.caller, 1)
            try:
                self._streams.admit(request, beyond)
                await checked(request, context, send)
            finally:
                self._streams.count -= 1
                reserve.add(context.caller, -1)

        return Method.of(row, stream)

    def authorizing(
        self, right: Requirement | Unchecked, handler: Handler, gateway: Gateway
    ) -> Handler:
        """Wrap a handler so that it runs only if the caller has the permission `right`. That
        permission also becomes the default requirement of the reads that the handler makes.
        """
        if isinstance(right, Unchecked):
            return handler

        async def handle(request: Any, context: RequestContext, *send: Any) -> Any:
            await gateway.require(context, right)
            return await handler(request, context._replace(requirement=right), *send)

        return handle

    def figures(self) -> Figures:
        """Return the node's statistics for metrics. The cost does not grow with the store."""
        node, store = self._node, self._node.store
        return Figures(
            status=node.status(),
            leader=node.leader,
            quorum_reachable=node.quorum_reachable(),
            amounts=store.amounts(),
            limits=store.limits,
            sessions=len(store.sessions),
            lock_requests=len(store.locks) - store.locks.turn_count,
            contention=node.contention,
            timings=node.timings,
            watches=len(node.watches),
            watch_lag=node.watches.lag(),
            watch_ends=node.watches.ends,
            history_age_s=self._history_age_s(),
            last_backup_s=self.backups.last_sent_s,
            last_archive_s=self._archiving.archived_s,
            last_archive_gap_s=self._archiving.gap_s,
        )

    def _usage(self) -> Usage:
        limits, buffered = self.limits, max(self.buffers.used - self.strangers.buffers.used, 0)
        return {
            "calls": (
                self.unary_calls.of_users,
                min(limits.unreserved(limits.calls), limits.calls),
            ),
            "streams": (self._streams.of_users, limits.all_streams()),
            "health_watches": (self.health.limited_watches, limits.watches),
            "member_watches": (self.member_watches.count, limits.member_watches),
            "backups": (self.backups.open, limits.backups),
            "buffer_bytes": (buffered, self.buffers.limit),
        }

    def _history_age_s(self) -> float:
        store = self._node.store
        if (oldest_ms := store.history.oldest_ms()) is None:
            return 0.0
        return (store.cluster_time_ms - oldest_ms + self.gateway.since_applied_ms()) / 1000

    def stop(self) -> None:
        """Report NOT_SERVING, and close all streams with an error that names the leader."""
        node = self._node
        text = f"{node.name} is shutting down"
        error = CallError(Reason.SHUTTING_DOWN, Outcome.NOT_APPLIED, text, leader=node.leader)
        self.health.stop()
        self.backlog.stop()
        self.member_watches.stop()
        self.pipelines.stop(error)
        self._leases.streams.stop(error)
        if self.etcd is not None:
            self.etcd.stop(error)
        node.locks.stop(text, node.leader)
        node.watches.stop(text)
