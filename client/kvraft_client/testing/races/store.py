"""The node of a MemoryStore on a simulated event loop, and the calls that it serves."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from contextvars import Context
from math import inf
from sys import maxsize
from typing import Any, NamedTuple

import grpc

from kvraft.node.in_memory import MemoryNode, SimulatedEnvironment
from kvraft.v1 import lock_pb2, watch_pb2
from kvraft_client._backends import runtime
from kvraft_client._process.telemetry import is_background
from kvraft_client._records.run_records import MARKER_PREFIX
from kvraft_client._wire.pipeline import CallFailed
from kvraft_client._wire.quoting import shown
from kvraft_client._wire.rpc import ACQUIRE, GRANT, KEEP_ALIVE, WATCH, Method
from kvraft_client.testing.races.loop import Loop
from kvraft_client.testing.races.scheduler import Actor, Scheduler
from kvraft_client.testing.races.source import current_line


class Call:
    """One request, with the responses that its client has not read yet."""

    def __init__(self, actor: Actor, method: Method[Any, Any], request: Any, metadata: Any) -> None:
        self.actor, self.method, self.metadata = actor, method, metadata or ()
        self.data: bytes = request.SerializeToString()
        self.request = method.request.FromString(self.data)  # The client reuses its message.
        self.line, self.is_background = current_line(), is_background()
        self.lease_is_abandoned = runtime.lease_is_abandoned.get()
        self.ready_at = actor.scheduler.now
        self.inbox: deque[Any] = deque()
        """Responses, followed by a CallFailed, or by None at the regular end."""
        self.is_held = False
        """Whether the call waits for its turn. Until then, the client cannot read the inbox."""
        self.is_gated = False
        """Whether the client must not read the inbox before its code has had its turn."""
        self.reader: Actor | None = None
        """The function that is waiting for a response."""
        self.served: asyncio.Task[None] | None = None
        self.on_news: Callable[[], object] = lambda: None
        self.on_response: Callable[[Any], object] = lambda _: None

    def has_news(self) -> bool:
        """Return whether the client can read a response or an error."""
        return bool(self.inbox) and not (self.is_held or self.is_gated or self.is_orphaned)

    def copy(self) -> Call:
        """Return the same request as a call whose responses nobody reads."""
        copy = Call(self.actor, self.method, self.request, self.metadata)
        copy.line = self.line
        return copy

    @property
    def is_open(self) -> bool:
        """Whether the store is still serving the call."""
        return self.served is not None and not self.served.done()

    @property
    def is_orphaned(self) -> bool:
        """Whether the caller has crashed. Background calls go on, for a shared client's sake."""
        return self.actor.has_crashed and not self.is_background

    def receive(self, response: Any) -> None:
        """Add a response or the call's end to the inbox."""
        self.inbox.append(response)
        self.on_response(response)
        self.on_news()

    def release(self) -> None:
        """Let the client read the inbox."""
        self.is_held = self.is_gated = False
        self.on_news()

    def fail(self, error: CallFailed) -> None:
        """Replace the unread responses by an error, which the client reads after `release`."""
        if self.served is not None:
            self.served.cancel()
        self.on_response = lambda _: None
        self.inbox = deque([error])

    def cancel(self) -> None:
        """End the call from the client's side."""
        self.fail(CallFailed(grpc.StatusCode.CANCELLED, "the call was cancelled"))
        self.release()


class Lease(NamedTuple):
    """A lease of the store, with its times in seconds."""

    ttl_s: float
    deadline: float
    is_of_key: bool
    """Whether a write with a TTL has created the lease."""
    is_of_lock: bool
    start: int
    """The index of the log at the lease's creation or last renewal."""


class Store:
    """An empty store."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler, self._loop = scheduler, Loop(scheduler, "the store")
        self._expiries = set[int]()
        """The revisions that `expire` has created."""
        self._expired = set[int]()
        """The leases that `expire` has ended, which the node takes for revoked."""
        self._leases: tuple[int, dict[int, Lease]] = 0, {}
        """The result of `leases`, with the index of the log at which it was current."""
        self.streams: list[Call] = []
        """All watches and lock requests so far."""
        self._starts: dict[int, int] = {}
        self._groups: dict[int, frozenset[int]] = {}
        """The results of `expiry_group`, which are current as long as `_leases` is."""
        self._managed: dict[int, Callable[[], bool]] = {}
        """For each lease that the client manages, a test of whether it has abandoned the lease."""
        self.used_ttls, self.expired_ttls = set[float](), set[float]()
        """The TTLs of all unmanaged leases so far, and of all leases that have expired."""
        self._loop.call_soon(self._start)

    def _start(self) -> None:
        self._node = MemoryNode(SimulatedEnvironment)

    def send(self, call: Call) -> None:
        """Serve a call as soon as the running fiber waits."""
        call.served = self._loop.create_task(self._serve(call), context=Context())
        if call.method in (WATCH, ACQUIRE):
            self.streams.append(call)

    async def _serve(self, call: Call) -> None:
        lease_id = 0

        def answer(data: bytes) -> None:
            nonlocal lease_id
            response = call.method.response.FromString(data)
            if call.method is ACQUIRE:
                lease_id = lease_id or response.queued.lease_id
                if response.ended and lease_id in self._expired:
                    response.ended = lock_pb2.ACQUISITION_END_LEASE_EXPIRED
            for event in response.events if call.method is WATCH else ():
                if event.entry.mod_revision in self._expiries:
                    event.cause = watch_pb2.CAUSE_EXPIRED
            self._note_leases(call, response)
            call.receive(response)

        served = self._node.serve(call.method.path, answer, metadata=call.metadata)
        served.on_request(call.data)
        served.on_request(None)
        end = await served.run()
        call.receive(end and CallFailed(end.code, end.details, end.trailer))

    def _note_leases(self, call: Call, response: Any) -> None:
        if call.method is GRANT and call.lease_is_abandoned:
            self._managed[response.lease_id] = call.lease_is_abandoned
        elif call.method is KEEP_ALIVE and call.request.lease_id in self.leases():
            self._starts[call.request.lease_id] = self._node.log.index
            self._refresh_leases()
        self.used_ttls.update(each.ttl_s for each in self.unmanaged_leases().values())

    def expect_revocation(self, lease_id: int) -> None:
        """Note that a client has stopped renewing a lease only in order to revoke it."""
        if lease_id in self._managed:
            self._managed[lease_id] = lambda: False

    def unmanaged_leases(self) -> dict[int, Lease]:
        """Return the leases that no client renews, except for those of the records of jobs."""
        return {
            key: each
            for key, each in self.leases().items()
            if not each.is_of_lock and (key not in self._managed or self._managed[key]())
        }

    def expiry_group(self, lease_id: int) -> frozenset[int]:
        """Return the leases that the store ends in the same log entry as a lease."""
        leases = self.leases()
        if lease_id not in self._groups:
            # A renewal keeps the deadline if no simulated time has passed, but it changes `start`.
            members, start = self._node.store.expiry_group(lease_id), leases[lease_id].start
            group = frozenset(each for each in members if leases[each].start == start)
            self._groups |= dict.fromkeys(group, group)
        return self._groups[lease_id]

    def leases(self) -> dict[int, Lease]:
        """Return every lease, by ID."""
        if self._leases[0] != self._node.log.index:
            self._refresh_leases()
        return self._leases[1]

    def _refresh_leases(self) -> None:
        before, leases = self._leases[1], self._list_leases()
        self._leases, self._groups = (self._node.log.index, leases), {}
        self._starts = {key: each.start for key, each in leases.items()}
        for new in leases.keys() - before.keys():
            if any(key.startswith(MARKER_PREFIX) for key in self.keys(new)):
                self._managed[new] = lambda: False
        for gone in before.keys() - leases.keys():
            has_expired = gone in self._expired or before[gone].deadline <= self._scheduler.now
            if has_expired and not before[gone].is_of_lock:
                self.expired_ttls.add(before[gone].ttl_s)

    def _list_leases(self) -> dict[int, Lease]:
        store = self._node.store
        found, _ = store.list_leases(0, maxsize - 1)
        of_locks = {each.lease_id for _, each in store.locks.items() if each.own_lease}
        return {
            each.lease_id: Lease(
                each.ttl_ms / 1_000,
                store.leases.first_expiry_ms([each.lease_id]) / 1_000,
                store.leases.is_implicit(each.lease_id) and each.lease_id not in of_locks,
                each.lease_id in of_locks,
                self._starts.get(each.lease_id, self._node.log.index),
            )
            for each in found
        }

    def keys(self, lease_id: int) -> tuple[bytes, ...]:
        """Return the keys of a lease."""
        found = self._node.store.describe_lease(lease_id)
        return () if found is None else found.keys

    @property
    def revision(self) -> int:
        """The store's current revision."""
        return self._node.store.revision

    def keys_changed(self, after: int) -> set[bytes]:
        """Return the keys that were written or deleted after a revision."""
        return self._node.keys_changed(after)

    def keys_text(self, lease_id: int) -> str:
        """Name a lease by its keys."""
        return ", ".join(map(shown, self.keys(lease_id))) or "a lease"

    def next_deadline(self) -> float:
        """Return the time at which a lease or a wait for a lock ends next."""
        due_ms = self._node.store.next_deadline_ms()
        return inf if due_ms is None else due_ms / 1_000

    def expire(self, lease_ids: Iterable[int]) -> None:
        """End leases now, as if they had expired."""

        def end() -> None:
            first = self._node.store.revision + 1
            for each in lease_ids:
                self._expired.add(each)
                self._node.end_lease(each)
            self._expiries.update(range(first, self._node.store.revision + 1))

        self._loop.call_soon(end)
        self._scheduler.settle()
