"""Counts, limits and times unary calls."""

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError
from kvraft.api.common.requests import Unreadable
from kvraft.api.execution.executor import Execution, UnaryCall
from kvraft.api.execution.gateway import Gateway
from kvraft.api.execution.long_responses import SliceQueue
from kvraft.api.execution.strangers import Allowance
from kvraft.api.execution.traffic import UNANSWERED, Traffic
from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.format.layouts import value


class CallCounter:
    """Limits the number of calls of one kind that are in progress."""

    def __init__(self, kind: str, limit: int, strangers: Allowance) -> None:
        self.count = 0
        self._kind, self._limit, self._strangers = kind, limit, strangers

    @property
    def of_users(self) -> int:
        """The number of calls that count towards the limit."""
        return max(self.count - self._strangers.used, 0)

    def admit(self, request: object, beyond: int = 0) -> None:
        """Count a call, which may exceed the limit by `beyond` calls.

        Raises CallError if the call must be rejected, but counts it even then.
        """
        self.count += 1
        if self.count > self._limit and self.of_users > self._limit + beyond:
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
    slices: SliceQueue

    async def handle(self, request: Any, context: RequestContext) -> Any:
        """Execute a call and return its response, for the frontends that run calls in tasks.

        The response may be an `EncodedResponse` instead of a message.
        """
        call = DataCall(self.gateway, self.slices, context)
        try:
            call.prepare(self, request)
            call.start()
            return await call.response(self.response_type)
        finally:
            call.close()


class DataCall(Execution):
    """One call of a `DataMethod`. Unlike with a plain `Execution`, the owner calls `prepare`
    instead of setting `work`.
    """

    __slots__ = ("_method", "_statistics")

    def prepare(self, method: DataMethod, request: Any) -> None:
        """Count the call, and convert its request. A CallError is not raised here, but later by
        `respond`.
        """
        self._method, self._statistics = method, method.traffic.method_of(request)
        try:
            method.counter.admit(request)
            self.work = method.describe(request)
        except CallError as error:
            self.fail(error)

    def close(self) -> None:
        method, began = self._method, self.context.received_at
        method.counter.count -= 1
        method.traffic.finished(self._statistics, began, self.end or UNANSWERED, self.log_index())
        Execution.close(self)


def counted(
    handler: Callable[[Any, RequestContext], Awaitable[Any]], traffic: Traffic, counter: CallCounter
) -> Callable[[Any, RequestContext], Coroutine[Any, Any, Any]]:
    """Wrap the handler of a unary method that is not a `DataMethod`, to count, limit and time its
    calls.
    """

    async def handle(request: Any, context: RequestContext) -> Any:
        try:
            with traffic.unary(request):
                counter.admit(request)
                return await handler(request, context)
        finally:
            counter.count -= 1

    return handle
