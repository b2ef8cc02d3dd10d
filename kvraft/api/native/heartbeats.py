"""Heartbeats, which tell a waiting client that this node still serves its streams.

The streams that carry the same value in the metadata `kvraft-heartbeats` form a group. Each stream
begins with a heartbeat, which names its node. While any stream of a group waits for a lock or for
events, the group's pipeline gets further heartbeats. Without a pipeline, each stream gets its own,
because a program may leave any of its watches unread. A node without a leader pauses them.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import count
from math import ceil, inf
from typing import Final

from kvraft.api.common.context import RequestContext
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.common.requirements import ANY_USER
from kvraft.api.execution.gateway import Gateway
from kvraft.replica.interface import Node
from kvraft.scheduling.scheduler import Job, Priority
from kvraft.v1 import kv_pb2

HEARTBEATS_KEY: Final = "kvraft-heartbeats"
TICK_S: Final = 0.05
"""A heartbeat is sent up to this much early, so that one loop iteration serves many clients."""
SHORTEST_S: Final = 0.25
"""The interval is never shorter, however short the cluster's `attach_ms` is."""
ATTACH_SHARE: Final = 0.25
"""A waiter's interval is at most this part of `attach_ms`. A third may have passed since the last
keepalive of its lock request, and the client needs the rest to reach another node.
"""
WATCH_SHARE: Final = 0.1
"""The part of the heartbeat rate that remains for watches, however many waiters there are."""
SEND_S: Final = 1e-4
"""Estimate of the time that a woken handler needs to send a heartbeat."""


@dataclass(slots=True, eq=False)
class _Group:
    """The streams of one client on this node."""

    key: str
    interval_s: float
    """The interval that the client was last told."""
    pipelines: dict[Subscription, Callable[[], bool]] = field(default_factory=dict)
    """Each pipeline has a function that returns whether it carries a queued lock request."""
    streams: dict[Subscription, None] = field(default_factory=dict)
    lock_streams: int = 0
    due_at: float = inf
    weight: int = 0
    """The number of heartbeats in each interval."""
    awaits_lock: bool = False


@dataclass(slots=True, eq=False)
class Subscription:
    """One stream of a group."""

    group: _Group
    wake: Callable[[], None]
    is_due: bool = True
    """Whether the stream's handler must send `Heartbeats.take`."""


class Heartbeats:
    """Schedules the heartbeats of all clients of one node."""

    def __init__(self, node: Node, limits: ServiceLimits, gateway: Gateway) -> None:
        self._node, self._limits, self._gateway = node, limits, gateway
        self._groups: dict[str, _Group] = {}
        self._due: list[tuple[float, int, _Group]] = []
        self._order = count()
        self._weights = {False: 0, True: 0}
        """The total weight of the groups, by whether they await a lock."""
        self._job = Job(node.scheduler, Priority.LIGHT, self._send_due)

    @contextmanager
    def of_stream(
        self, context: RequestContext, wake: Callable[[], None], *, awaits_lock: bool = False
    ) -> Iterator[Subscription | None]:
        """Subscribe a watch or a lock request, if its client has asked for heartbeats."""
        if (subscription := self._subscribe(context, wake)) is None:
            yield None
            return
        group = subscription.group
        group.streams[subscription] = None
        group.lock_streams += awaits_lock
        try:
            self.update(subscription)
            yield subscription
        finally:
            group.lock_streams -= awaits_lock
            self.unsubscribe(subscription)

    def of_pipeline(
        self, context: RequestContext, wake: Callable[[], None], awaits_lock: Callable[[], bool]
    ) -> Subscription | None:
        """Subscribe a pipeline, if its client has asked for heartbeats. Call `update` whenever one
        of its lock requests is queued, and `unsubscribe` at its end.
        """
        if (subscription := self._subscribe(context, wake)) is not None:
            subscription.group.pipelines[subscription] = awaits_lock
        return subscription

    def _subscribe(self, context: RequestContext, wake: Callable[[], None]) -> Subscription | None:
        key = dict(context.metadata).get(HEARTBEATS_KEY)
        if not key or self._gateway.access_controller.would_refuse(context, ANY_USER):
            return None
        if key not in self._groups:
            self._groups[key] = _Group(key, self._interval_s(awaits_lock=False))
        return Subscription(self._groups[key], wake)

    def unsubscribe(self, subscription: Subscription) -> None:
        group = subscription.group
        group.pipelines.pop(subscription, None)
        group.streams.pop(subscription, None)
        self._weigh(group)
        if not (group.pipelines or group.streams):
            del self._groups[group.key]

    def update(self, subscription: Subscription) -> None:
        """Start the heartbeats of a stream that has begun to wait."""
        group = subscription.group
        self._weigh(group)
        if group.awaits_lock and group.interval_s > self._longest_for_locks_s():
            self._beat(group)  # The client must learn of the shorter interval.
        elif group.due_at == inf:
            self._plan(group)

    def ping(self, subscription: Subscription) -> None:
        """Send a heartbeat now, unless this node has no leader."""
        if self._node.leader is not None:
            subscription.is_due = True
            subscription.wake()

    def take(self, subscription: Subscription) -> kv_pb2.Heartbeat:
        """Return the heartbeat that is due on a stream."""
        subscription.is_due = False
        node, interval_ms = self._node, ceil(subscription.group.interval_s * 1000)
        return kv_pb2.Heartbeat(node=node.name, raft_term=node.term, interval_ms=interval_ms)

    def _longest_for_locks_s(self) -> float:
        return max(SHORTEST_S, self._gateway.apply_limits.attach_ms / 1000 * ATTACH_SHARE)

    def _interval_s(self, *, awaits_lock: bool) -> float:
        """Return the interval. Each heartbeat lengthens it, so the rate only nears its limit."""
        rate, watchers, waiters = (self._limits.heartbeats_per_s, *self._weights.values())
        even_s = self._limits.heartbeat_ms / 1000 + (watchers + waiters) / rate
        for_locks_s = min(even_s, self._longest_for_locks_s())
        if awaits_lock:
            return for_locks_s
        return max(even_s, watchers / max(rate - waiters / for_locks_s, rate * WATCH_SHARE))

    def _weigh(self, group: _Group) -> None:
        self._weights[group.awaits_lock] -= group.weight
        group.awaits_lock = group.lock_streams > 0 or any(it() for it in group.pipelines.values())
        is_waiting = group.awaits_lock or bool(group.streams)
        group.weight = int(is_waiting) if group.pipelines else len(group.streams)
        self._weights[group.awaits_lock] += group.weight

    def _plan(self, group: _Group) -> None:
        group.due_at = self._node.now() + group.interval_s - TICK_S
        heappush(self._due, (group.due_at, next(self._order), group))
        self._job.wake_in(TICK_S)

    def _beat(self, group: _Group) -> None:
        group.interval_s = self._interval_s(awaits_lock=group.awaits_lock)
        for each in [next(reversed(group.pipelines))] if group.pipelines else group.streams:
            self.ping(each)
        self._node.scheduler.reserve(SEND_S * group.weight)
        self._plan(group)

    def _send_due(self) -> bool:
        now, due = self._node.now(), self._due
        while due and due[0][0] <= now and self._node.leader is not None:
            due_at, _, group = heappop(due)
            if due_at == group.due_at:
                group.due_at = inf
                self._weigh(group)
                if group.weight:
                    self._beat(group)
            if self._node.scheduler.should_yield():
                return True
        if due:
            self._job.wake_in(min(max(due[0][0] - now, TICK_S), SHORTEST_S))
        return False
