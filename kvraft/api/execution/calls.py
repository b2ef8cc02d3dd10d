"""Code shared by all request handlers: running calls in a task, and closing streams."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import closing, suppress
from typing import Any, NamedTuple, Protocol

from kvraft.api.common.buffers import BufferBudget
from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError, failure_error, refused_error
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.common.requests import LINEARIZABLE, ReadOptions
from kvraft.api.execution.executor import Call, CommandCall, Execution, ReadCall
from kvraft.api.execution.gateway import Gateway, future_of
from kvraft.api.execution.long_responses import SliceQueue
from kvraft.api.execution.traffic import CURRENT
from kvraft.core.format.commands import Command
from kvraft.core.format.limits import RequestLimits
from kvraft.core.format.results import Refused, Replayed, Result
from kvraft.core.view import StoreView
from kvraft.replica.access.credentials import Requirement
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.v1 import kv_pb2

type Send[T] = Callable[[T], Awaitable[None]]
"""Sends one response on a stream; blocks while the client is not reading."""
Waits = Iterator[Callable[[], Awaitable[None]]]
"""Work that needs a task only to wait. It runs as it is iterated, and yields a coroutine function
wherever it must wait before it continues.
"""


class Responses(NamedTuple):
    """A sequence of small responses, each identified by a key. A repeated key stands for the same
    response.
    """

    keys: Sequence[int]
    message: Callable[[int], Any]
    """Returns the response for a key. The next call may reuse and modify the returned object."""


class Bursts(ABC):
    """A frontend's request iterator that can also receive and send many small messages in one
    batch.
    """

    __slots__ = ()

    @abstractmethod
    def listen(self, on_arrival: Callable[[], None] | None) -> None:
        """Call `on_arrival` whenever requests or their end arrive, instead of waking a task."""

    @abstractmethod
    def take_arrived(self, most: int) -> list[Any] | None:
        """Return up to `most` of the requests that have arrived; None after the last one."""

    @abstractmethod
    async def send_all(self, responses: Responses) -> None:
        """Send one or more responses, and encode each distinct one only once."""


class DirectStream(ABC):
    """A frontend's request iterator that lets a handler receive and send in callbacks, which cost
    less than waking its tasks.
    """

    __slots__ = ()

    @abstractmethod
    def may_run(self) -> bool:
        """Return whether the call is open, and the scheduler would resume its tasks at once."""

    @abstractmethod
    def intercept(self, handle: Callable[[Any], Waits] | None) -> None:
        """Allow the frontend to pass a request to `handle` while a task awaits the next request.

        That task does not get the request. It wakes only to wait for `handle` or to raise its
        exception, and no other request is delivered before `handle` has ended.
        """

    @abstractmethod
    def send_now(self, response: Any) -> bool:
        """Send a response. If this returns False, `drain` must precede the next response."""

    @abstractmethod
    async def drain(self) -> None:
        """Wait while the client is not reading."""


def arrived[T](requests: AsyncIterator[T], most: int) -> list[T]:
    """Return up to `most` requests that have already arrived, without waiting. The result is empty
    if the frontend does not support batches.
    """
    return (requests.take_arrived(most) or []) if isinstance(requests, Bursts) else []


def sending_all(requests: AsyncIterator[Any], send: Send[Any]) -> Send[Responses]:
    """Return a function that sends several small responses, at once if the frontend can."""

    async def send_each(responses: Responses) -> None:
        for key in responses.keys:
            await send(responses.message(key))

    return requests.send_all if isinstance(requests, Bursts) else send_each


async def granted[T](start: Callable[[Callable[[T | RequestFailure], None]], object]) -> T:
    """Call `start` with a callback and await the result; raise CallError if the request fails."""
    outcome = await future_of(start)
    if isinstance(outcome, RequestFailure):
        raise failure_error(outcome)
    return outcome


class Calls:
    """The dependencies that all request handlers share: access to the node, and its limits."""

    def __init__(
        self,
        gateway: Gateway,
        requests: RequestLimits,
        limits: ServiceLimits,
        buffers: BufferBudget,
        slices: SliceQueue,
    ) -> None:
        self.gateway = gateway
        self.buffers = buffers
        self.slices = slices
        self.requests = requests
        self.limits = limits

    def start(
        self, context: RequestContext, work: Call, *on_ready: Callable[[Any], None]
    ) -> Execution:
        """Start a call, which the caller must close. `Execution` explains `on_ready`."""
        execution = Execution(self.gateway, self.slices, context, *on_ready)
        execution.work = work
        execution.start()
        return execution

    async def run[T](
        self, context: RequestContext, work: Call, response_type: Callable[[], T]
    ) -> T:
        """Run a read or a write, and return its response. Cancelling stops only the retries."""
        with closing(self.start(context, work)) as execution:
            try:
                response: T = await execution.response(response_type)
                return response
            finally:
                if isinstance(work, CommandCall) and (request := CURRENT.get()) is not None:
                    request.log_index = execution.log_index()

    async def stream(
        self, context: RequestContext, work: Call, response_type: type, send: Send[Any]
    ) -> None:
        """Run a call that has several responses, and send each of them."""
        with closing(self.start(context, work)) as execution:
            while execution.end is None:
                await send(await execution.response(response_type))

    async def submit(self, context: RequestContext, command: Command) -> Answer | RequestFailure:
        """Run a command, and return its outcome."""
        outcomes: list[Answer | RequestFailure] = []
        await self.run(context, CommandCall(command, list.append), lambda: outcomes)
        return outcomes[0]

    async def view[T](
        self,
        context: RequestContext,
        view: Callable[[StoreView], T],
        options: ReadOptions = LINEARIZABLE,
        *,
        requirement: Requirement | None = None,
    ) -> T:
        """Run a read, and return `view(state)`. `requirement` defaults to that of the context."""
        found: list[T] = []

        def write(_response: object, state: StoreView) -> None:
            found.append(view(state))

        await self.run(
            context, ReadCall(write, options, requirement or context.requirement), object
        )
        return found[0]

    def spawn(self, function: Callable[[], Coroutine[Any, Any, None]]) -> asyncio.Task[None]:
        """Run a part of a handler in a separate task, which the scheduler throttles like the
        handler itself.
        """
        scheduler = self.gateway.scheduler
        origin = scheduler.origin

        async def paced() -> None:
            with suppress(asyncio.CancelledError):  # the traceback would form a reference cycle
                await scheduler.pace(function(), origin)

        return asyncio.create_task(paced())

    def step_of(self, call: RequestContext) -> RequestContext:
        """Return the context for one read or write of a long call, with a deadline of its own."""
        left = call.remaining(now := self.gateway.now())
        if left is not None and left > self.limits.deadline_ms / 1000:
            left = None
        return RequestContext(call.caller, call.cluster, now, left, *call[4:])

    def result_of[R: Result](
        self,
        header: kv_pb2.ResponseHeader,
        answer: Answer | RequestFailure,
        kind: type[R] | tuple[type[R], ...],
    ) -> R:
        """Return a command's result and fill the response header. Raise CallError on failure."""
        if isinstance(answer, RequestFailure):
            raise failure_error(answer)
        result, revision = answer.result, answer.revision
        if not isinstance(result, kind):
            stored = result if isinstance(result, Replayed) else None
            result = result if stored is None else stored.result
            if isinstance(result, Refused):
                raise refused_error(result, replayed=stored is not None)
            assert stored is not None, f"expected {kind}, got {result!r}"
            assert isinstance(result, kind), f"expected {kind}, got {result!r}"
            header.replayed, header.reply_omitted, revision = True, stored.omitted, stored.revision
        self.gateway.fill_header(header, revision)
        return result


class Stream(Protocol):
    """A stream of requests that the node can close."""

    async def run(self, requests: AsyncIterator[Any]) -> None: ...

    def stop(self, reason: CallError) -> None: ...


class OpenStreams:
    """The open streams of one method, which are closed when the node shuts down."""

    def __init__(self) -> None:
        self.open: dict[Stream, None] = {}
        self._stopping: CallError | None = None

    async def run(self, stream: Stream, requests: AsyncIterator[Any]) -> None:
        if self._stopping is not None:
            raise self._stopping
        self.open[stream] = None
        try:
            await stream.run(requests)
        finally:
            del self.open[stream]

    def stop(self, reason: CallError) -> None:
        """Close the open streams with an error, and reject new streams."""
        self._stopping = reason
        for stream in self.open:
            stream.stop(reason)
