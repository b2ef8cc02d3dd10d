"""Executes unary calls, and counts them. Reads and writes need no asyncio task."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.common.needs import PUBLIC
from kvraft.api.common.requests import Unreadable
from kvraft.api.execution.calls import CommandCall, UnaryCall
from kvraft.api.execution.gateway import Gateway, GetState
from kvraft.api.execution.long_responses import LARGE_BYTES, EncodedResponse, LongResponse, Turns
from kvraft.api.execution.strangers import Allowance
from kvraft.api.execution.traffic import OK, UNANSWERED, Traffic, end_of, log_index
from kvraft.core.commands import Outcome, Reason
from kvraft.core.layouts import value
from kvraft.replica.retries import Cancellable


class CallCounter:
    """Limits the number of calls of one kind that are in progress."""

    def __init__(self, kind: str, limits: ServiceLimits, strangers: Allowance) -> None:
        self.count = 0
        self._kind, self._limit, self._strangers = kind, limits.calls, strangers

    @property
    def of_users(self) -> int:
        """The number of calls that count towards the limit."""
        return max(self.count - self._strangers.used, 0)

    def admit(self, request: object) -> None:
        """Count a call. Raises CallError if the call must be rejected, but counts it even then."""
        self.count += 1
        if self.count > self._limit and self.of_users > self._limit:
            text = f"more than {self._limit} {self._kind} are in progress on this node"
            raise CallError(Reason.OVERLOAD, Outcome.NOT_APPLIED, text, limit=self._limit)
        if isinstance(request, Unreadable):
            raise request.error()


@value
class DataMethod:
    """A unary method that is one read or one write."""

    describe: Callable[[Any], UnaryCall[Any]]
    response_type: type
    gateway: Gateway
    traffic: Traffic
    counter: CallCounter
    turns: Turns

    async def handle(self, request: Any, context: RequestContext) -> Any:
        """Execute a call and return its response, for the frontends that run calls in tasks.

        The response may be an `EncodedResponse` instead of a message.
        """
        ready = asyncio.Event()
        call = DataCall(self, ready.set)
        try:
            call.prepare(request, context)
            call.submit()
            await ready.wait()
            ready.clear()
            while (response := call.respond()) is None:
                await ready.wait()
                ready.clear()
            return response
        finally:
            call.close()


class DataCall:
    """A `DataMethod` call. Its owner calls `prepare`, `submit`, `respond`, and always `close`.

    The response is built only on request, so that a frontend can delay it while the client is not
    reading. A delayed read is still linearizable, because the state only gets newer.
    """

    __slots__ = (
        "_began",
        "_context",
        "_end",
        "_get_state",
        "_long",
        "_method",
        "_on_ready",
        "_outcome",
        "_pending",
        "_response",
        "_statistics",
        "_work",
    )

    def __init__(self, method: DataMethod, on_ready: Callable[[], None]) -> None:
        """`on_ready` is called whenever `respond` can be called."""
        self._method, self._on_ready = method, on_ready
        self._end = UNANSWERED
        self._work: UnaryCall[Any] | None = None
        self._outcome: Any = None
        self._pending: Cancellable | None = None
        self._response: Any = None
        self._long: LongResponse | None = None
        self._get_state: Any = None

    def prepare(self, request: Any, context: RequestContext) -> None:
        """Count the call, and convert its request. `respond` raises any CallError."""
        method = self._method
        self._began, self._statistics = context.received_at, method.traffic.method_of(request)
        self._context = context
        try:
            method.counter.admit(request)
            self._work = method.describe(request)
        except CallError as error:
            self._finish(error.with_traceback(None))  # the traceback would keep the request alive

    def submit(self) -> None:
        """Submit the write or start the read, unless `prepare` has rejected the request."""
        gateway, work = self._method.gateway, self._work
        try:
            if isinstance(work, CommandCall):
                self._pending = gateway.submit(self._context, work.command, self._finish)
            elif work is not None:
                gateway.read(self._context, work.options, self._finish, 1, work.need)
        except CallError as error:
            self._finish(error.with_traceback(None))

    def _finish(self, outcome: object) -> None:
        self._outcome = outcome
        self._on_ready()

    def respond(self) -> Any:
        """Return the response, or raise CallError. Return None to wait for `on_ready` again."""
        if self._long is not None:
            return self._advance(self._long)
        work, outcome = self._work, self._outcome
        if (response := self._response) is None:
            response = self._method.response_type()
        try:
            if work is None or isinstance(outcome, CallError):
                raise outcome
            if isinstance(work, CommandCall):
                rest: LongResponse | bool | None = work.write(response, outcome)
            else:
                rest = work.write(response, outcome())
        except CallError as error:
            self._end = end_of(error)
            raise
        if rest is None or rest is True:
            self._end = OK
            return response
        if rest is False:
            self._response = response
            asyncio.get_running_loop().call_soon(self._on_ready)
            return None
        self._long = rest
        if isinstance(work, CommandCall):
            return self._read_after_write(rest)
        self._get_state = outcome
        return self._advance(rest)

    def _read_after_write(self, long: LongResponse) -> EncodedResponse | None:
        is_waiting = False

        def ready(get_state: GetState) -> None:
            self._get_state = get_state
            if is_waiting:
                self._on_ready()

        context = self._context._replace(metadata=())  # fences applied only to the write
        try:  # `apply` has authorized everything that the response contains
            self._method.gateway.read(context, long.options, ready, 1, PUBLIC)
        except CallError as error:
            raise self._failure(long, error) from None
        is_waiting = self._get_state is None
        return None if is_waiting else self._advance(long)

    def _advance(self, long: LongResponse) -> EncodedResponse | None:
        try:
            response = long.advance(self._get_state())
        except CallError as error:
            raise self._failure(long, error) from None
        if response is None:
            self._method.turns.wait(long, self._on_ready)
        else:
            self._end = OK
        return response

    def _failure(self, long: LongResponse, error: CallError) -> CallError:
        error = long.failure(error)
        self._end = end_of(error)
        return error

    def is_read(self) -> bool:
        """Return whether the call is a read that has not failed, so that `respond` may wait."""
        return callable(self._outcome)

    def wait_for_turn(self) -> None:
        """Have `on_ready` called again, because a long response could not use its last turn."""
        assert self._long is not None
        self._method.turns.wait(self._long, self._on_ready)

    def is_large(self) -> bool:
        """Return whether the incomplete response is expected to be large."""
        return self._long is not None and self._long.expected_bytes >= LARGE_BYTES

    def built_bytes(self) -> int:
        """Return the size of a long read's incomplete response."""
        if self._long is not None:
            return self._long.built_bytes
        return 0 if self._response is None else int(self._response.ByteSize())

    def close(self) -> None:
        """Record the end of the call. Closing the call does not stop a write in flight."""
        method = self._method
        if self._outcome is None and self._pending is not None:
            self._pending.cancel()
        method.counter.count -= 1
        index = log_index(self._outcome) if isinstance(self._work, CommandCall) else None
        method.traffic.finished(self._statistics, self._began, self._end, index)
        if self._long is not None:
            method.turns.leave(self._long)
        self._work = self._outcome = self._response = self._pending = self._long = None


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
