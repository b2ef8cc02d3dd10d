"""KVService.Pipeline: multiplexes many calls on one gRPC stream, to save per-call overhead.

Calls start in the order of arrival, except that the reads in one message start together, after the
message's other calls. Replies that are ready at the same time are sent in one message.

The number of unanswered calls per stream is limited, and a client that stops reading replies is
disconnected. A lock request gets a reply at each state change, and is answered by the first.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any

from kvraft.api.common.buffers import CALL_BYTES, Unanswered
from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import (
    CallError,
    failure_error,
    invalid,
    require,
    status_of,
)
from kvraft.api.common.needs import ANY_USER
from kvraft.api.common.requests import LINEARIZABLE, ReadOptions, Unreadable
from kvraft.api.execution.calls import (
    AcquireCall,
    Calls,
    CommandCall,
    OpenStreams,
    ReadCall,
    Send,
    SlicedRead,
    UnaryCall,
)
from kvraft.api.execution.gateway import GetState
from kvraft.api.execution.methods import MethodSpec
from kvraft.api.execution.traffic import (
    OK,
    PIPELINE_KINDS,
    PIPELINE_SAMPLE,
    SLOW_S,
    Traffic,
    end_of,
    log_index,
)
from kvraft.core.access_commands import Mode
from kvraft.core.commands import Outcome, Reason
from kvraft.core.results import encode_result
from kvraft.core.validation import not_within
from kvraft.replica.credentials import Requirement
from kvraft.replica.locks import Waiter
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.replica.traits import TRAITS
from kvraft.v1 import kv_pb2

Begin = Callable[[Any], UnaryCall[Any] | AcquireCall[Any]]
NEW_WORK = frozenset(each.call for each in TRAITS.values() if not each.passes) - {""}
"""The types of calls that an overloaded node rejects without parsing them. Rejecting a call must be
very cheap, or the node would have no time left for the writes that it has accepted.
"""
MODEST_CALLS = 32
"""A stream may have this many unanswered calls even if all streams together have too many."""
LARGE_REPLY_BYTES = 4 << 10
"""The time spent on a message of replies is checked after each reply of this size."""
_Reads = dict[tuple[ReadOptions, RequestContext, Requirement | None], "list[_Call]"]
"""Reads grouped by options and deadline. Each group shares one read barrier. While access control
is on, reads that could do without a barrier are also grouped by need, because a refusal takes one.
"""


class Pipelines(OpenStreams):
    def __init__(self, calls: Calls, traffic: Traffic) -> None:
        super().__init__()
        self.calls, self.traffic = calls, traffic
        self.begin: dict[str, Begin] = {}
        """The handler for each type of pipelined call, keyed by the type's protobuf field name."""
        self.slicing = asyncio.Lock()
        """Makes streams with large messages take turns, one stream per event loop iteration."""
        self.unanswered = 0
        """Number of unanswered calls on all streams."""
        self.unanswered_limit = calls.limits.all_calls()

    def offer(self, methods: Sequence[MethodSpec]) -> None:
        """Accept calls of the methods for which `PipelineCall` has a field."""
        functions = {each.request: each.pipelined or each.function for each in methods}
        self.begin.update((kind, functions[request]) for kind, request in PIPELINE_KINDS.items())

    async def serve(
        self,
        requests: AsyncIterator[kv_pb2.PipelineRequest],
        context: RequestContext,
        send: Send[Any],
    ) -> None:
        await self.run(PipelineStream(self, context, send), requests)


@dataclass(slots=True, eq=False)
class _Call:
    """A pipelined call whose final reply has not been sent yet."""

    call_id: int
    size: int
    _stream: "PipelineStream"
    began: float
    kind: str = ""
    work: UnaryCall[Any] | AcquireCall[Any] | None = None
    outcome: Answer | RequestFailure | GetState | CallError | None = None
    partial: kv_pb2.PipelineReply | None = None
    """The incomplete reply of a long read that spans several event loop iterations."""
    waiter: Waiter | None = None

    def finish(self, outcome: Answer | RequestFailure | GetState | CallError | None) -> None:
        """Record the call's outcome, and queue the call for a reply."""
        self.outcome = outcome
        stream = self._stream
        if not stream.finished:  # the stream only needs to be woken for the first finished call
            stream.news.set()
        stream.finished.append(self)
        if stream.writer is not None and isinstance(outcome, Answer):
            stream.hold_result(self, outcome)


def _finish(group: list[_Call], outcome: GetState | CallError) -> None:
    for call in group:
        call.finish(outcome)


class PipelineStream:
    """Serves one pipeline stream, with a bounded number of unanswered calls."""

    def __init__(self, shared: Pipelines, context: RequestContext, send: Send[Any]) -> None:
        self._gateway, self._limits = shared.calls.gateway, shared.calls.limits
        self._begin, self._slicing, self._traffic = shared.begin, shared.slicing, shared.traffic
        self._context, self._shared = context, shared
        self._unanswered = Unanswered(shared.calls.buffers, send, self._held_bytes)
        self._open: set[int] = set()
        """IDs of the calls that have no reply yet."""
        self._open_bytes = self._counted = 0
        self._followed: dict[int, Waiter] = {}
        """Pending lock requests by call ID. Unlike other calls, they can get several replies."""
        self.finished: deque[_Call] = deque()
        """Finished calls whose reply has not been sent yet."""
        self._refused: list[int] = []
        """IDs of the calls that were rejected because of overload, before they started."""
        self._refusal: RequestFailure | None = None
        self._refusal_message = b""
        """The overload error as an encoded reply, shared by all rejected calls."""
        self.news = asyncio.Event()
        """Set when a reply is ready to be sent, or when the stream has stopped reading requests."""
        self._room = asyncio.Event()
        self._reader: asyncio.Task[None] | None = None
        self._end: CallError | None = None
        self._loop = asyncio.get_running_loop()
        self.writer: asyncio.Task[Any] | None = None
        """The task that is blocked sending a reply, or None."""
        self._waits_since = 0.0
        self._stall_timer: asyncio.TimerHandle | None = None
        """Detects a client that stops reading. All replies share one timer, to save CPU time."""
        self._is_stalled = False
        self._is_stranger = False
        """A stranger's calls run one at a time, because each of them waits for a read barrier."""

    async def run(self, requests: AsyncIterator[kv_pb2.PipelineRequest]) -> None:
        """Serve until the client closes the stream and all calls are answered.

        A CallError also closes the stream, but only after all started calls have been answered. The
        client can therefore treat every call without a reply as not applied.
        """
        self._reader = reader = asyncio.create_task(self._read(requests))
        # A done callback runs even if the task is cancelled before it starts.
        reader.add_done_callback(lambda _: self.news.set())
        try:
            while self._has_work(reader):
                if self.finished or self._refused:
                    response = self._replies()
                    is_unfinished = bool(self.finished) or not response.replies
                    if response.replies:
                        await self._write(response)
                    del response
                    if is_unfinished:
                        await asyncio.sleep(0)
                    continue
                if reader.done() and not reader.cancelled():
                    reader.result()  # re-raise at once if the reader task has crashed
                self.news.clear()
                await self.news.wait()
            if self._end is not None:
                raise self._end
            await reader  # propagates any gRPC exception
        finally:
            reader.cancel()
            if self._stall_timer is not None:
                self._stall_timer.cancel()
            self.finished.clear()
            self._refused.clear()
            self._open.clear()
            self._allowance()
            for waiter in self._followed.values():
                waiter.close()

    def _has_work(self, reader: asyncio.Task[None]) -> bool:
        """Return whether the stream still has replies to send, now or later.

        After an error, the stream waits for started calls, but not for queued lock requests.
        """
        if self.finished or self._refused or self._open or not reader.done():
            return True
        return bool(self._followed) and self._end is None

    def _held_bytes(self) -> int:
        return self._open_bytes + CALL_BYTES * len(self._open)

    def hold_result(self, call: _Call, answer: Answer) -> None:
        """Count a result that waits for the client. Only the leader shares it with the store."""
        if not self._gateway.is_leader:
            call.size += (size := len(encode_result(answer.result)))
            self._open_bytes += size
            self._unanswered.update()

    def _allowance(self) -> float:
        """Update the count of all streams, and return how many open calls this stream may have."""
        shared, count = self._shared, len(self._open)
        shared.unanswered += count - self._counted
        self._counted = count
        if self._is_stranger and self._judge():
            return 1
        return inf if shared.unanswered < shared.unanswered_limit else MODEST_CALLS

    def _judge(self) -> bool:
        """Find out whether the client is a stranger, and return the result."""
        self._is_stranger = self._gateway.access_controller.would_refuse(self._context, ANY_USER)
        return self._is_stranger

    async def _pause(self) -> None:
        """Let other work run in the middle of a message, and wait while the node is overloaded."""
        if len(self._open) < self._allowance():
            async with self._slicing:
                await asyncio.sleep(0)
        while len(self._open) >= self._allowance():
            self._unanswered.update()
            self._room.clear()
            await self._room.wait()

    def stop(self, reason: CallError) -> None:
        """Stop reading requests. Answer the started calls, then fail the stream with `reason`."""
        self._end = self._end or reason
        if self._reader is not None:
            self._reader.cancel()

    async def _read(self, requests: AsyncIterator[kv_pb2.PipelineRequest]) -> None:
        limits = self._limits
        try:
            async for message in requests:
                if isinstance(message, Unreadable):
                    raise message.error()
                await self._begin_all(message)
                del message  # an idle stream must not keep its last message
                self._allowance()
                self._unanswered.update()
                while (
                    len(self._open) + len(self._refused) >= limits.pipeline_calls
                    or self._open_bytes >= limits.pipeline_bytes
                ):
                    self._room.clear()
                    await self._room.wait()
        except CallError as error:
            self._end = self._end or error

    async def _begin_all(self, message: kv_pb2.PipelineRequest) -> None:
        limits, clock = self._limits, self._gateway.now
        refused, overload = self._refused, self._gateway.overload
        piped = self._traffic.piped
        count = len(message.calls)
        if not 0 < count <= limits.pipeline_batch:
            require(not_within("calls", count, limits.pipeline_batch))
        size = message.ByteSize() // count
        now = begun_at = clock()
        self._judge()
        allowance, slice_s = self._allowance(), limits.pipeline_slice_ms / 1000
        reads: _Reads = {}
        try:
            for given in message.calls:
                call_id = given.id
                if call_id in self._open or call_id in self._followed:
                    raise invalid(f"call ID {call_id} is already in use by an unanswered call")
                if overload is not None and (kind := given.WhichOneof("request")) in NEW_WORK:
                    if overload is not self._refusal:
                        self._encode_refusal(overload)
                    refused.append(call_id)
                    piped[kind].ends[overload.reason.value] += 1
                    continue
                if clock() - begun_at >= slice_s or len(self._open) >= allowance:
                    self._begin_reads(reads)
                    reads.clear()
                    await self._pause()
                    begun_at, overload = clock(), self._gateway.overload
                    allowance = self._allowance()
                self._open.add(call_id)
                self._open_bytes += size
                call = _Call(call_id, size, self, now)
                try:
                    self._begin_one(call, given, now, reads)
                except CallError as error:
                    call.finish(error)
                waiter = call.waiter
                if call.outcome is not None or (waiter is not None and waiter.ended is not None):
                    # Overload may be why this call finished at once, so check the load again.
                    overload = self._gateway.overload
        finally:
            self._begin_reads(reads)
            if refused:
                self.news.set()

    def _begin_one(
        self, call: _Call, given: kv_pb2.PipelineCall, now: float, reads: _Reads
    ) -> None:
        kind = given.WhichOneof("request")
        if kind is None:
            known = ", ".join(self._begin)
            raise invalid(f"the call's request type is missing or unknown; expected one of {known}")
        gateway, call.kind = self._gateway, kind
        timeout = given.timeout_ms / 1000 if given.timeout_ms else None
        own = self._context
        name = self._traffic.piped[kind].name
        credential = own.credential
        if credential.login is not None and kind != "keep_alive":
            credential = gateway.admitted(credential)  # only keepalives outlast a login
        context = RequestContext(own.caller, own.cluster, now, timeout, (), credential, name)
        call.work = work = self._begin[kind](getattr(given, kind))
        if isinstance(work, CommandCall):
            gateway.submit(context, work.command, call.finish)
        elif isinstance(work, AcquireCall):
            waiter = gateway.acquire(context, work.command, partial(call.finish, None))
            call.waiter = self._followed[call.call_id] = waiter
        else:
            is_shared = (
                work.options is LINEARIZABLE or gateway.access_controller.mode is not Mode.ON
            )
            need = None if is_shared else work.need
            reads.setdefault((work.options, context, need), []).append(call)

    def _begin_reads(self, reads: _Reads) -> None:
        for (options, context, need), group in reads.items():
            try:  # `_fill` checks the need of each read
                done = partial(_finish, group)
                self._gateway.read(context, options, done, len(group), need or ANY_USER)
            except CallError as error:
                _finish(group, error)

    def _replies(self) -> kv_pb2.PipelineResponse:
        response = kv_pb2.PipelineResponse()
        left, now = self._limits.pipeline_reply_bytes, self._gateway.now()
        slice_s = self._limits.pipeline_slice_ms / 1000
        while self.finished and left > 0:
            call = self.finished.popleft()
            if call.waiter is not None and not call.waiter.has_news:
                continue  # the client already knows this lock request's current state
            reply = call.partial or response.replies.add(id=call.call_id)
            end = OK
            try:
                if not self._fill(reply, call):
                    # Continue this read in a later loop iteration, after the other calls.
                    call.partial = response.replies.pop() if call.partial is None else reply
                    self.finished.append(call)
                    break
            except CallError as error:
                end = end_of(error)
                reply.error.CopyFrom(status_of(error, self._gateway.endpoints()))
            self._count(call, reply, end, now)
            if call.partial is not None:
                response.replies.append(call.partial)
            left -= (size := reply.ByteSize())
            if call.waiter is not None and not reply.more:
                del self._followed[call.call_id]
                call.waiter.close()
            self._open.discard(call.call_id)
            self._open_bytes -= call.size
            call.size = 0
            if size > LARGE_REPLY_BYTES and self._gateway.now() - now >= slice_s:
                break
        if self._refused and left > 0:
            self._write_refused(response, left)
        self._allowance()
        self._room.set()
        return response

    def _count(self, call: _Call, reply: kv_pb2.PipelineReply, end: str, now: float) -> None:
        """Record a call's latency at its first reply, and its outcome at its last reply."""
        method = self._traffic.piped[call.kind]
        if call.waiter is None or not reply.more:
            method.ends[end] += 1
        if call.call_id not in self._open:
            return
        seconds = now - call.began
        method.untimed += 1
        if method.untimed == PIPELINE_SAMPLE:
            method.untimed = 0
            method.seconds.add(seconds, PIPELINE_SAMPLE)
        if seconds >= SLOW_S:
            is_read = isinstance(call.work, ReadCall | SlicedRead)
            index = None if is_read else log_index(call.outcome)
            self._traffic.slow.add(method.name, call.began, now, index)

    def _encode_refusal(self, refusal: RequestFailure) -> None:
        error = status_of(failure_error(refusal), self._gateway.endpoints())
        one = kv_pb2.PipelineResponse(replies=[kv_pb2.PipelineReply(error=error)])
        self._refusal, self._refusal_message = refusal, one.SerializeToString()

    def _write_refused(self, response: kv_pb2.PipelineResponse, left: int) -> None:
        refused, message = self._refused, self._refusal_message
        count = min(len(refused), 1 + left // len(message))
        begin = len(response.replies)
        response.MergeFromString(message * count)  # twice as fast as copying each reply
        for call_id, reply in zip(refused, response.replies[begin:], strict=False):
            reply.id = call_id
        del refused[:count]

    def _fill(self, reply: kv_pb2.PipelineReply, call: _Call) -> bool:
        """Write a call's result into its reply. Return False if a long read is not complete."""
        work, outcome = call.work, call.outcome
        if isinstance(outcome, CallError) or work is None:
            assert isinstance(outcome, CallError), "a call without work has an error"
            raise outcome
        into = getattr(reply, call.kind)
        if isinstance(work, AcquireCall):
            assert call.waiter is not None, "it began"
            reply.more = not work.write(into, call.waiter)
            return True
        if isinstance(work, CommandCall):
            assert isinstance(outcome, (Answer, RequestFailure)), "a command has an answer"
            work.write(into, outcome)
            return True
        assert callable(outcome), "a read gets access to the state"
        # The state only gets newer after the read barrier, so a delayed read is still linearizable.
        return work.write(into, outcome(work.need)) is not False

    async def _write(self, response: kv_pb2.PipelineResponse) -> None:
        stall_ms = self._limits.pipeline_stall_ms
        self.writer = writer = asyncio.current_task()
        self._waits_since = self._loop.time()
        if self._stall_timer is None:
            self._stall_timer = self._loop.call_later(stall_ms / 1000, self._check_stall)
        try:
            await self._unanswered.send(response)
        except asyncio.CancelledError:
            if not self._is_stalled or writer is None or writer.uncancel():
                raise
            text = f"closing the stream: the client has not read any reply for {stall_ms} ms"
            raise CallError(Reason.OVERLOAD, Outcome.UNKNOWN, text, limit=stall_ms) from None
        finally:
            self.writer = None

    def _check_stall(self) -> None:
        self._stall_timer = None
        if self.writer is None:
            return
        stall_s = self._limits.pipeline_stall_ms / 1000
        left = self._waits_since + stall_s - self._loop.time()
        if left > 0:
            self._stall_timer = self._loop.call_later(left, self._check_stall)
        else:
            self._is_stalled = True
            self.writer.cancel()
