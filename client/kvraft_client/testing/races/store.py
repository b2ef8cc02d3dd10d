"""The node of a MemoryStore on a simulated event loop, and the calls that it serves."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from contextvars import Context
from sys import maxsize
from typing import Any

import grpc

from kvraft.node.in_memory import MemoryNode, SimulatedEnvironment
from kvraft.v1 import watch_pb2
from kvraft_client._process.telemetry import is_background
from kvraft_client._wire.pipeline import CallFailed
from kvraft_client._wire.rpc import WATCH, Method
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
        self.sent_at = actor.scheduler.now
        self.inbox: deque[Any] = deque()
        """Responses, followed by a CallFailed, or by None at the regular end."""
        self.is_held = False
        """Whether the call waits for its turn. Until then, the client cannot read the inbox."""
        self.served: asyncio.Task[None] | None = None
        self.on_news: Callable[[], object] = lambda: None
        self.on_response: Callable[[Any], object] = lambda _: None

    def has_news(self) -> bool:
        """Return whether the client can read a response or an error."""
        return bool(self.inbox) and not self.is_held and not self.is_orphaned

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
        self.is_held = False
        self.on_news()

    def abort(self, error: CallFailed) -> None:
        """End the call with an error, and discard its unread responses."""
        if self.served is not None:
            self.served.cancel()
        self.on_response = lambda _: None
        self.inbox = deque([error])
        self.release()

    def cancel(self) -> None:
        """End the call from the client's side."""
        self.abort(CallFailed(grpc.StatusCode.CANCELLED, "the call was cancelled"))


class Store:
    """An empty store."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler, self._loop = scheduler, Loop(scheduler, "the store")
        self._expiries = range(0)
        """The revisions that `expire` has created."""
        self._loop.call_soon(self._start)

    def _start(self) -> None:
        self._node = MemoryNode(SimulatedEnvironment)

    def send(self, call: Call) -> None:
        """Serve a call as soon as the running fiber waits."""
        call.served = self._loop.create_task(self._serve(call), context=Context())

    async def _serve(self, call: Call) -> None:
        def answer(data: bytes) -> None:
            response = call.method.response.FromString(data)
            for event in response.events if call.method is WATCH else ():
                if event.entry.mod_revision in self._expiries:
                    event.cause = watch_pb2.CAUSE_EXPIRED
            call.receive(response)

        served = self._node.serve(call.method.path, answer, metadata=call.metadata)
        served.came(call.data)
        served.came(None)
        end = await served.run()
        call.receive(end and CallFailed(end.code, end.details, end.trailer))

    def leases(self) -> dict[int, float]:
        """Return the TTL in seconds of every lease, by ID."""
        found, _ = self._node.machine.list_leases(0, maxsize - 1)
        return {each.lease_id: each.ttl_ms / 1_000 for each in found}

    def expire(self, lease_ids: Iterable[int]) -> None:
        """End leases now, as if they had expired."""

        def end() -> None:
            first = self._node.machine.revision + 1
            for each in lease_ids:
                self._node.end_lease(each)
            self._expiries = range(first, self._node.machine.revision + 1)

        self._loop.call_soon(end)
        self._scheduler.settle()
