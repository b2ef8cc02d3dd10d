"""The process of an etcd client, and its gRPC calls to the nodes."""

import asyncio
from collections.abc import Coroutine
from operator import methodcaller
from typing import Any, Final, NamedTuple

import grpc
from google.protobuf.message_factory import GetMessageClass

from kvraft.core.format.commands import Reason
from kvraft.etcd import election_pb2, kv_pb2, lease_pb2, lock_pb2, watch_pb2
from kvraft_client._wire.pipeline import CallFailed
from kvraft_sim.cluster.rpc import CONNECTION_RESET, Grpc, SimulatedCall
from kvraft_sim.runtime.event_loop import SimulatedLoop
from kvraft_sim.runtime.randomness import RandomStream

PING_S: Final = 2.0
"""Interval, in seconds, at which a client pings its connections, to detect nodes that have died
without sending a TCP reset.
"""
_METHODS: Final = {
    f"{service.name}/{method.name}": (
        f"/{service.full_name}/{method.name}",
        GetMessageClass(method.output_type).FromString,
    )
    for file in (kv_pb2, watch_pb2, lease_pb2, lock_pb2, election_pb2)
    for service in file.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
_SERIALIZE: Final = methodcaller("SerializeToString")

_Code = grpc.StatusCode


class Failed(NamedTuple):
    """The status of a failed call. etcd's clients tell errors apart by their code and text."""

    code: grpc.StatusCode
    text: str

    @property
    def is_unknown(self) -> bool:
        """Whether the outcome is unknown: the failed write may have been applied, or may be applied
        later.
        """
        return self.code in (_Code.DEADLINE_EXCEEDED, _Code.CANCELLED) or self in _UNKNOWN

    @property
    def is_temporary(self) -> bool:
        """Whether the cause is a fault or the state of the cluster, and not the request."""
        return self.is_unknown or (self.code in _TEMPORARY and self not in REFUSALS.values())


def _etcd(code: grpc.StatusCode, text: str) -> Failed:
    return Failed(code, f"etcdserver: {text}")


MAYBE_APPLIED: Final = _etcd(
    _Code.UNAVAILABLE, "request timed out, possibly due to previous leader failure"
)
_UNKNOWN: Final = (MAYBE_APPLIED, Failed(_Code.UNAVAILABLE, CONNECTION_RESET))
_TEMPORARY: Final = (_Code.UNAVAILABLE, _Code.RESOURCE_EXHAUSTED, _Code.FAILED_PRECONDITION)
REFUSALS: Final = {
    Reason.KEY_NOT_FOUND: _etcd(_Code.INVALID_ARGUMENT, "key not found"),
    Reason.COMPACTED: _etcd(_Code.OUT_OF_RANGE, "mvcc: required revision has been compacted"),
    Reason.FUTURE: _etcd(_Code.OUT_OF_RANGE, "mvcc: required revision is a future revision"),
    Reason.TTL_OUT_OF_RANGE: _etcd(_Code.OUT_OF_RANGE, "too large lease TTL"),
    Reason.LEASE_NOT_FOUND: _etcd(_Code.NOT_FOUND, "requested lease not found"),
    Reason.LEASE_EXISTS: _etcd(_Code.FAILED_PRECONDITION, "lease already exists"),
    Reason.FENCE_REQUIRED: _etcd(_Code.PERMISSION_DENIED, "permission denied"),
    Reason.INVARIANT: _etcd(_Code.PERMISSION_DENIED, "permission denied"),
}
"""The errors that depend only on the request and the store, so that the model can confirm them."""


class Route(NamedTuple):
    """Where a call goes, and for how long the client waits."""

    node: str
    timeout: float | None = None
    needs_leader: bool = False
    cancel_after: float | None = None
    """Seconds after which the client cancels the call, which the node cannot foresee."""


class EtcdClient:
    """One process. Like most of etcd's clients, it does not repeat a write."""

    def __init__(self, name: str, network: Grpc, rng: RandomStream) -> None:
        self.name, self.rng, self._network = name, rng, network
        scheduler = network.scheduler
        self.loop = SimulatedLoop(lambda: scheduler.now, scheduler.after, self._report)
        self._channels = {node: network.dial(name, node, self.loop) for node in network.nodes}
        self.open_calls = 0
        """The number of unary calls that have no outcome yet."""
        self._ping()

    def begin[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Start a task. An exception in it is a violation."""
        task = self.loop.run(lambda: self.loop.create_task(work))
        task.add_done_callback(asyncio.Task.result)
        return task

    def kill(self) -> None:
        """End the process. Its machine resets the connections."""
        self.loop.end()
        for node in self._channels:
            self._network.network.reset(self.name, node)

    def route(self, timeout: float | None = None) -> Route:
        nodes = list(self._network.nodes)
        return Route(self.rng.pick(nodes), timeout, self.rng.happens(0.2))

    def open(self, method: str, route: Route, request: Any = None) -> SimulatedCall:
        """Start a call of a method such as "KV/Put". Without a request, the caller streams them."""
        path, decode = _METHODS[method]
        begin = self._channels[route.node].unary_unary(path, _SERIALIZE, decode)
        call = begin(request, route.timeout, (("hasleader", "true"),) * route.needs_leader)
        if route.cancel_after is not None:
            self.loop.call_later(route.cancel_after, call.cancel)
        return call

    async def call(self, method: str, route: Route, request: Any) -> Any:
        """Return the response to a unary call, or `Failed`."""
        self.open_calls += 1
        response = await received(self.open(method, route, request))
        self.open_calls -= 1
        return response

    def _ping(self) -> None:
        for channel in self._channels.values():
            channel.ping()
        self.loop.call_later(PING_S, self._ping)

    def _report(self, text: str) -> None:
        self._network.report("exception", f"{self.name}: {text}")


async def received(call: SimulatedCall) -> Any:
    """Return the next response of a call, `Failed`, or None if the call has ended without error."""
    try:
        response = await call.read()
    except CallFailed as error:
        return Failed(error.code(), error.details())
    except asyncio.CancelledError:  # the call was cancelled; nothing cancels a client's tasks
        return Failed(_Code.CANCELLED, "context canceled")
    return None if response is grpc.aio.EOF else response
