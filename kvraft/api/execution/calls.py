"""Code shared by all request handlers: the kinds of calls, and waiting for the node's result."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any, Generic, Protocol, TypeVar

from kvraft.api.common.buffers import BufferBudget
from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError, failure_error, refused_error
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.common.needs import ADMIN
from kvraft.api.common.requests import LINEARIZABLE, ReadOptions
from kvraft.api.execution.gateway import Gateway
from kvraft.api.execution.long_responses import LongResponse
from kvraft.api.execution.traffic import CURRENT
from kvraft.core.commands import Acquire, Command
from kvraft.core.layouts import value
from kvraft.core.limits import RequestLimits
from kvraft.core.machine import StateMachine
from kvraft.core.results import Refused, Replayed, Result
from kvraft.replica.credentials import Requirement
from kvraft.replica.locks import Waiter
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.v1 import kv_pb2

R = TypeVar("R", bound=Result)

# -- Calls: the work for the node, and the function that writes the response
# A call object describes the read or write that one request asks for. Unary calls and pipeline
# streams execute the same call objects.


Into = TypeVar("Into")


@value
class CommandCall(Generic[Into]):
    """An API call that submits a command to the Raft log. `write` builds the response."""

    command: Command
    write: Callable[[Into, Answer | RequestFailure], LongResponse | None]


@value
class AcquireCall(Generic[Into]):
    """A call that acquires locks. It gets a response whenever its lock request changes state.

    The `write` function puts the request's state into a response, and returns whether that state is
    final. It raises CallError if the lock request has failed.
    """

    command: Acquire
    write: Callable[[Into, Waiter], bool]


@value
class ReadCall(Generic[Into]):
    """A call that reads the state machine, with the consistency given by `options`."""

    write: Callable[[Into, StateMachine], LongResponse | None]
    options: ReadOptions = LINEARIZABLE
    need: Requirement = ADMIN
    """What the caller needs in the state that `write` gets."""


@value
class SlicedRead(Generic[Into]):
    """A call that reads at a past revision, spread over several event loop iterations.

    The `write` function adds the next part to the response, and returns whether the response is
    complete.
    """

    write: Callable[[Into, StateMachine], bool]
    options: ReadOptions
    need: Requirement = ADMIN


UnaryCall = CommandCall[Into] | ReadCall[Into] | SlicedRead[Into]


# -- Waiting for the node


T = TypeVar("T")
Send = Callable[[T], Awaitable[None]]
"""Sends one response on a stream; blocks while the client is not reading."""


def future_of(start: Callable[[Callable[[T], None]], object]) -> "asyncio.Future[T]":
    """Call `start` with a callback, and return a future for the value passed to the callback."""
    future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
    start(partial(_settle, future))
    return future


def _settle(future: "asyncio.Future[T]", outcome: T) -> None:
    if not future.done():  # the client may have cancelled the call
        future.set_result(outcome)


async def granted(start: Callable[[Callable[[T | RequestFailure], None]], object]) -> T:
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
    ) -> None:
        self.gateway = gateway
        self.buffers = buffers
        self.requests = requests
        self.limits = limits

    def submit(
        self, context: RequestContext, command: Command
    ) -> "asyncio.Future[Answer | RequestFailure]":
        """Submit a command; cancelling the future stops only its retries."""
        future: asyncio.Future[Answer | RequestFailure] = asyncio.get_running_loop().create_future()
        pending = self.gateway.submit(context, command, partial(_settle, future))
        if pending is not None:
            future.add_done_callback(lambda _: pending.cancel())
        request = CURRENT.get()
        if request is not None:
            request.answer = future
        return future

    def step_of(self, call: RequestContext) -> RequestContext:
        """Return the context for one read or write of a long call, with a deadline of its own."""
        left = call.remaining(now := self.gateway.now())
        if left is not None and left > self.limits.deadline_ms / 1000:
            left = None
        return RequestContext(call.caller, call.cluster, now, left, *call[4:])

    def result_of(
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
        self.open: set[Stream] = set()
        self._stopping: CallError | None = None

    async def run(self, stream: Stream, requests: AsyncIterator[Any]) -> None:
        if self._stopping is not None:
            raise self._stopping
        self.open.add(stream)
        try:
            await stream.run(requests)
        finally:
            self.open.discard(stream)

    def stop(self, reason: CallError) -> None:
        """Close the open streams with an error, and reject new streams."""
        self._stopping = reason
        for stream in self.open:
            stream.stop(reason)
