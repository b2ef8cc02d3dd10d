"""Executes unary calls, and counts them. Reads and writes need no asyncio task."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, NamedTuple

from kvraft.api.calls import CommandCall, UnaryCall
from kvraft.api.context import RequestContext
from kvraft.api.errors import CallError
from kvraft.api.gateway import Gateway
from kvraft.api.limits import ServiceLimits
from kvraft.api.requests import Unreadable
from kvraft.api.traffic import OK, UNANSWERED, Traffic, end_of, log_index
from kvraft.core.commands import Outcome, Reason
from kvraft.replica.retries import Cancellable


class CallCounter:
    """Limits the number of calls of one kind that are in progress."""

    def __init__(self, kind: str, limits: ServiceLimits) -> None:
        self.count = 0
        self._kind, self._limit = kind, limits.calls

    def admit(self, request: object) -> None:
        """Count a call. Raises CallError if the call must be rejected, but counts it even then."""
        self.count += 1
        if self.count > self._limit:
            text = f"more than {self._limit} {self._kind} are in progress on this node"
            raise CallError(Reason.OVERLOAD, Outcome.NOT_APPLIED, text, limit=self._limit)
        if isinstance(request, Unreadable):
            raise request.error()


class DataMethod(NamedTuple):
    """A unary method that is one read or one write."""

    describe: Callable[[Any], UnaryCall[Any]]
    response_type: type
    gateway: Gateway
    traffic: Traffic
    counter: CallCounter

    async def handle(self, request: Any, context: RequestContext) -> Any:
        """Execute a call and return its response, for the frontends that run calls in tasks."""
        ready = asyncio.Event()
        call = DataCall(self, ready.set)
        try:
            call.start(request, context)
            await ready.wait()
            while (response := call.respond()) is None:  # noqa: ASYNC110
                await asyncio.sleep(0)  # let other tasks run between the parts of a long read
            return response
        finally:
            call.close()


class DataCall:
    """One call of a `DataMethod`. Its owner calls `start`, then `respond`, and always `close`.

    The response is built only on request, so that a frontend can delay it while the client is not
    reading. A delayed read is still linearizable, because the state only gets newer.
    """

    __slots__ = (
        "_began",
        "_end",
        "_method",
        "_on_ready",
        "_outcome",
        "_pending",
        "_response",
        "_statistics",
        "_work",
    )

    def __init__(self, method: DataMethod, on_ready: Callable[[], None]) -> None:
        """`on_ready` is called once, as soon as `respond` can be called."""
        self._method, self._on_ready = method, on_ready
        self._end = UNANSWERED
        self._work: UnaryCall[Any] | None = None
        self._outcome: Any = None
        self._pending: Cancellable | None = None
        self._response: Any = None

    def start(self, request: Any, context: RequestContext) -> None:
        """Submit the write or start the read. `respond` raises any CallError."""
        method = self._method
        self._began, self._statistics = context.received_at, method.traffic.method_of(request)
        try:
            method.counter.admit(request)
            self._work = work = method.describe(request)
            if isinstance(work, CommandCall):
                self._pending = method.gateway.submit(context, work.command, self._finish)
            else:
                method.gateway.read(context, work.options, self._finish)
        except CallError as error:
            self._finish(error.with_traceback(None))  # the traceback would keep the request alive

    def _finish(self, outcome: object) -> None:
        self._outcome = outcome
        self._on_ready()

    def respond(self) -> Any:
        """Return the response, or raise CallError. Return None if a long read needs more calls."""
        work, outcome = self._work, self._outcome
        if (response := self._response) is None:
            response = self._method.response_type()
        try:
            if work is None or isinstance(outcome, CallError):
                raise outcome
            if isinstance(work, CommandCall):
                work.write(response, outcome)
            elif work.write(response, outcome()) is False:
                self._response = response
                return None
        except CallError as error:
            self._end = end_of(error)
            raise
        self._end = OK
        return response

    def is_read(self) -> bool:
        """Return whether the call is a read that has not failed, so that `respond` may wait."""
        return callable(self._outcome)

    def built_bytes(self) -> int:
        """Return the size of a long read's incomplete response."""
        return 0 if self._response is None else int(self._response.ByteSize())

    def close(self) -> None:
        """Record the end of the call. Closing the call does not stop a write in flight."""
        method = self._method
        if self._outcome is None and self._pending is not None:
            self._pending.cancel()
        method.counter.count -= 1
        index = log_index(self._outcome) if isinstance(self._work, CommandCall) else None
        method.traffic.finished(self._statistics, self._began, self._end, index)
        self._work = self._outcome = self._response = self._pending = None


def counted(
    handler: Callable[[Any, RequestContext], Awaitable[Any]], traffic: Traffic, counter: CallCounter
) -> Callable[[Any, RequestContext], Coroutine[Any, Any, Any]]:
    """Wrap the handler of any other unary method, to count, limit and time its calls."""

    async def handle(request: Any, context: RequestContext) -> Any:
        try:
            with traffic.unary(request):
                counter.admit(request)
                return await handler(request, context)
        finally:
            counter.count -= 1

    return handle
