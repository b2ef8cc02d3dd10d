"""KVService.Pipeline: multiplexes many calls on one gRPC stream, to save per-call overhead.

Calls start in the order of arrival, except that the reads in one message start together, after the
message's other calls or when the stream pauses. The executor runs each call. Replies that are ready
at the same time are sent in one message.

The number of unanswered calls per stream is limited, and a client that stops reading replies is
disconnected. A lock request gets a reply at each state change, and is answered by the first.

If the frontend offers a `DirectStream`, callbacks start and answer the calls. A stream's two tasks,
which read and write, then take over only when it must wait for the scheduler, room or its client.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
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
from kvraft.api.common.requests import LINEARIZABLE, ReadOptions, Unreadable
from kvraft.api.common.requirements import ANY_USER
from kvraft.api.execution.calls import Calls, DirectStream, OpenStreams, Send, Waits
from kvraft.api.execution.executor import (
    AcquireCall,
    Call,
    Execution,
    ReadCall,
)
from kvraft.api.execution.methods import MethodSpec
from kvraft.api.execution.traffic import (
    PIPELINE_KINDS,
    PIPELINE_SAMPLE,
    SLOW_S,
    Traffic,
)
from kvraft.api.native.heartbeats import Heartbeats, Subscription
from kvraft.core.checks.field_checks import not_within
from kvraft.core.format.access_commands import Mode
from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.format.results import encode_result
from kvraft.replica.access.credentials import Requirement
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.replica.writes.traits import TRAITS
from kvraft.v1 import kv_pb2

Begin = Callable[[Any], Call]
NEW_WORK = frozenset(each.call for each in TRAITS.values() if not each.passes) - {""}
"""The types of calls that an overloaded node rejects without parsing them. Rejecting a call must be
very cheap, or the node would have no time left for the writes that it has accepted.
"""
FAIR_SHARE_CALLS = 32
"""A stream may have this many unanswered calls even if all streams together have too many."""
REPLY_STEP_BYTES = 4 << 10
"""A stream asks the scheduler whether it may continue each time it has built this many bytes of
replies.
"""
_Reads = dict[tuple[ReadOptions, RequestContext, Requirement | None], "list[_Call]"]
"""Reads grouped by options and deadline. Each group shares one read barrier. While access control
is on, reads that may not need a barrier are also grouped by their required permission, because the
node runs a barrier before it refuses a read.
"""


class Pipelines(OpenStreams):
    def __init__(self, calls: Calls, traffic: Traffic, heartbeats: Heartbeats) -> None:
        super().__init__()
        self.calls, self.traffic, self.heartbeats = calls, traffic, heartbeats
        self.begin: dict[str, Begin] = {}
        """The handler for each type of pipelined call, keyed by the type's protobuf field name."""
        self.unanswered = 0
        """Number of unanswered calls on all streams."""
        self.unanswered_limit = 2 * calls.limits.calls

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


class _Call(Execution):
    """A pipelined call whose final reply has not been sent yet."""

    __slots__ = ("call_id", "kind", "size")
    call_id: int
    kind: str
    """The call's field in `PipelineCall` and `PipelineReply`; empty if the field is unknown."""
    size: int


def _start_reads(reads: _Reads) -> None:
    for (options, _, requirement), group in reads.items():
        group[0].start_reads(group, options, requirement or ANY_USER)
    reads.clear()


class PipelineStream:
    """Serves one pipeline stream, with a bounded number of unanswered calls."""

    def __init__(self, shared: Pipelines, context: RequestContext, send: Send[Any]) -> None:
        self._gateway, self._limits = shared.calls.gateway, shared.calls.limits
        self._scheduler, self._slices = self._gateway.scheduler, shared.calls.slices
        self._begin, self._traffic = shared.begin, shared.traffic
        self._context, self._shared = context, shared
        self._unanswered, self._send = Unanswered(shared.calls.buffers), send
        self._direct: DirectStream | None = None
        self._handler = self._scheduler.handler
        self._open: set[int] = set()
        """IDs of the calls that have no reply yet."""
        self._open_bytes = self._counted = 0
        self._followed: dict[int, _Call] = {}
        """The lock requests and the incomplete long responses, by call ID. The stream must close
        these calls.
        """
        self._large: dict[int, None] = {}
        """IDs of the calls with an incomplete large response, oldest first."""
        self._ready: deque[_Call] = deque()
        """The calls that may have a reply."""
        self._refused: list[int] = []
        """IDs of the calls that were rejected because of overload, before they started."""
        self._refusal: RequestFailure | None = None
        self._refusal_message = b""
        """The overload error as an encoded reply, shared by all rejected calls."""
        self._news = asyncio.Event()
        """Wakes the writing task. A callback may send replies only while this event is clear."""
        self._room = asyncio.Event()
        self._reader: asyncio.Task[None] | None = None
        self._end: CallError | None = None
        self._crash: Exception | None = None
        """An exception in a callback, which the writing task raises."""
        self._is_blocked = False
        """Whether the next reply must wait until the client has read earlier ones."""
        self._loop = asyncio.get_running_loop()
        self._writer: asyncio.Task[Any] | None = None
        """The task that is blocked sending a reply, or None."""
        self._waits_since = 0.0
        self._stall_timer: asyncio.TimerHandle | None = None
        """Detects a client that stops reading. All replies share one timer, to save CPU time."""
        self._is_stalled = False
        self._beats: Subscription | None = None
        self._is_beat_due = False
        self._is_stranger = False
        """Whether the client lacks a valid credential. Its calls then run one at a time, because
        each of them waits for a read barrier.
        """

    async def run(self, requests: AsyncIterator[kv_pb2.PipelineRequest]) -> None:
        """Serve until the client closes the stream and all calls are answered.

        A CallError also closes the stream, but only after all started calls have been answered. The
        client can therefore treat every call without a reply as not applied.
        """
        self._reader = reader = self._shared.calls.spawn(partial(self._read, requests))
        # A done callback runs even if the task is cancelled before it starts.
        reader.add_done_callback(lambda _: self._news.set())
        if isinstance(requests, DirectStream):
            self._direct = requests
            requests.intercept(self._handle)
        try:
            self._news.set()  # this task sends the first heartbeat, so no callback may send yet
            self._judge()
            self._subscribe()
            while self._has_work(reader):
                if self._ready or self._refused or self._is_beat_due:
                    await self._answer()
                    if self._ready:
                        await self._scheduler.pause()
                    continue
                if reader.done() and not reader.cancelled():
                    reader.result()  # re-raise at once if the reader task has crashed
                await self._idle()
            if self._end is not None:
                raise self._end
            await reader  # propagates any gRPC exception
        finally:
            reader.cancel()
            self._close()

    def _subscribe(self) -> None:
        if self._beats is None:
            self._beats = self._shared.heartbeats.of_pipeline(
                self._context, self._beat, lambda: bool(self._followed)
            )
            if self._beats is not None:
                self._beat()

    def _beat(self) -> None:
        if not self._is_beat_due:
            self._is_beat_due = True
            self._answer_soon()

    async def _idle(self) -> None:
        """Wait until the writing task is needed, and finish what a callback has left to it."""
        self._news.clear()
        await self._news.wait()
        if self._crash is not None:
            raise self._crash
        if self._is_blocked and self._direct is not None:
            await self._write(self._direct.drain)

    def _close(self) -> None:
        self._news.set()
        if self._direct is not None:
            self._direct.intercept(None)
        if self._stall_timer is not None:
            self._stall_timer.cancel()
        if self._beats is not None:
            self._shared.heartbeats.unsubscribe(self._beats)
        self._beats, self._is_beat_due, self._is_stranger = None, False, False
        self._ready.clear()
        self._refused.clear()
        self._open.clear()
        self._allowance()
        for call in self._followed.values():
            call.close()
        self._followed.clear()

    def _has_work(self, reader: asyncio.Task[None]) -> bool:
        """Return whether the stream still has replies to send, now or later.

        After an error, the stream waits for started calls, but not for queued lock requests.
        """
        if self._ready or self._refused or self._open or not reader.done():
            return True
        return bool(self._followed) and self._end is None

    def _held_bytes(self) -> int:
        return self._open_bytes + CALL_BYTES * len(self._open)

    def _on_ready(self, call: _Call) -> None:
        if not self._ready:  # the stream only needs to be woken for the first call
            self._answer_soon()
        self._ready.append(call)
        if self._is_blocked and isinstance(call.outcome, Answer):
            self._hold_result(call)

    def _hold_result(self, call: _Call) -> None:
        """Count the memory of a result that has not been sent yet. The leader skips this, because
        there the result shares its memory with the store.
        """
        if not self._gateway.is_leader:
            call.size += (size := len(encode_result(call.outcome.result)))
            self._open_bytes += size
            self._unanswered.update()

    def _allowance(self) -> float:
        """Update the number of unanswered calls across all streams, and return how many this stream
        may have.
        """
        shared, count = self._shared, len(self._open)
        shared.unanswered += count - self._counted
        self._counted = count
        if self._is_stranger and self._judge():
            return 1
        return inf if shared.unanswered < shared.unanswered_limit else FAIR_SHARE_CALLS

    def _judge(self) -> bool:
        """Check whether access control refuses the client's credential, and store and return the
        result.
        """
        is_stranger = self._gateway.access_controller.would_refuse(self._context, ANY_USER)
        if self._is_stranger and not is_stranger:  # this node has caught up with a new login
            self._subscribe()
        self._is_stranger = is_stranger
        return is_stranger

    async def _pause(self) -> None:
        """Let other work run in the middle of a message, and wait while the node is overloaded."""
        if len(self._open) < self._allowance():
            await self._scheduler.next_slice()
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
        try:
            async for message in requests:
                waits = self._handle(message)
                del message  # an idle stream must not keep its last message
                for wait in waits:
                    await wait()
        except CallError as error:
            self._end = self._end or error

    def _handle(self, message: kv_pb2.PipelineRequest | Unreadable) -> Waits:
        """Start the calls of a message, and then wait until the stream has room for more."""
        if isinstance(message, Unreadable):
            raise message.error()
        if not message.ping or message.calls or self._beats is None:
            yield from self._begin_all(message)
        elif not self._judge():
            self._shared.heartbeats.ping(self._beats)
        del message
        self._allowance()
        self._unanswered.update()
        if self._is_full():
            yield self._until_room

    def _is_full(self) -> bool:
        return (
            len(self._open) + len(self._refused) >= self._limits.pipeline_calls
            or self._open_bytes >= self._limits.pipeline_bytes
        )

    async def _until_room(self) -> None:
        while self._is_full():
            self._room.clear()
            await self._room.wait()

    def _begin_all(self, message: kv_pb2.PipelineRequest) -> Waits:
        gateway, limits, should_yield = self._gateway, self._limits, self._scheduler.should_yield
        caller = self._context.caller
        refused, overload, on_ready = self._refused, gateway.overload(caller), self._on_ready
        piped = self._traffic.piped
        count = len(message.calls)
        if not 0 < count <= limits.pipeline_batch:
            require(not_within("calls", count, limits.pipeline_batch))
        size, now = message.ByteSize() // count, gateway.now()
        self._judge()
        allowance = self._allowance()
        reads: _Reads = {}
        contexts: dict[tuple[str, int], RequestContext] = {}
        try:
            for given in message.calls:
                call_id, kind = given.id, given.WhichOneof("request") or ""
                if call_id in self._open or call_id in self._followed:
                    raise invalid(f"call ID {call_id} is already in use by an unanswered call")
                if overload is not None and kind in NEW_WORK:
                    if overload is not self._refusal:
                        self._encode_refusal(overload)
                    refused.append(call_id)
                    piped[kind].ends[overload.reason.value] += 1
                    continue
                if len(self._open) >= allowance or should_yield():
                    _start_reads(reads)
                    contexts.clear()  # a login can end during the pause
                    yield self._pause
                    overload, allowance = gateway.overload(caller), self._allowance()
                if (context := contexts.get(key := (kind, given.timeout_ms))) is None:
                    context = contexts[key] = self._context_of(*key, now)
                call = _Call(gateway, self._slices, context, on_ready)
                call.call_id, call.kind, call.size = call_id, kind, size
                self._open.add(call_id)
                self._open_bytes += size
                self._begin_one(call, given, reads)
                if call.outcome is not None:  # overload may be why the call finished at once
                    overload = gateway.overload(caller)
        finally:
            _start_reads(reads)
            if refused:
                self._answer_soon()

    def _context_of(self, kind: str, timeout_ms: int, now: float) -> RequestContext:
        own, name = self._context, self._traffic.piped[kind].name
        credential, timeout = own.credential, timeout_ms / 1000 or None
        if credential.login is not None and kind != "keep_alive":
            credential = self._gateway.admitted(credential)  # only keepalives outlast a login
        return RequestContext(own.caller, own.cluster, now, timeout, (), credential, name)

    def _begin_one(self, call: _Call, given: kv_pb2.PipelineCall, reads: _Reads) -> None:
        """Start a write or a lock request now, or add a read to its group."""
        if not (kind := call.kind):
            known = ", ".join(self._begin)
            call.fail(
                invalid(f"the call's request type is missing or unknown; expected one of {known}")
            )
            return
        try:
            call.work = work = self._begin[kind](getattr(given, kind))
        except CallError as error:
            call.fail(error)
            return
        if isinstance(work, ReadCall):
            is_shared = (
                work.options is LINEARIZABLE or self._gateway.access_controller.mode is not Mode.ON
            )
            requirement = None if is_shared else work.requirement
            reads.setdefault((work.options, call.context, requirement), []).append(call)
            return
        if isinstance(work, AcquireCall):
            self._followed[call.call_id] = call
        call.start()

    def _answer_soon(self) -> None:
        if self._direct is not None and self._scheduler.has_time():
            answer = partial(self._answer_now, self._direct)
            self._scheduler.soon_for(self._handler, answer, self._news.set)
        else:
            self._news.set()

    def _answer_now(self, direct: DirectStream) -> None:
        """Send one message of replies from a callback, and wake the writing task for the rest."""
        if not self._news.is_set() and direct.may_run():
            try:
                if (response := self._replies()).replies or response.HasField("heartbeat"):
                    self._is_blocked = not direct.send_now(response)
            except Exception as error:  # noqa: BLE001 - `run` raises it
                self._crash = error
        is_ending = self._crash is not None or self._reader is None or self._reader.done()
        if self._ready or self._refused or self._is_blocked or self._is_beat_due or is_ending:
            self._news.set()

    async def _answer(self) -> None:
        if (response := self._replies()).replies or response.HasField("heartbeat"):
            await self._write(partial(self._send, response))

    def _replies(self) -> kv_pb2.PipelineResponse:
        response = kv_pb2.PipelineResponse()
        left = checked_at = self._limits.pipeline_reply_bytes
        ready, replies, now = self._ready, response.replies, self._gateway.now()
        while ready and left > 0:
            call = ready.popleft()
            if call.end is not None:
                continue  # a lock request is queued once for each change of its state
            left -= self._reply(call, replies, now)
            if call.long is not None or checked_at - left >= REPLY_STEP_BYTES:
                if self._scheduler.should_yield():
                    break
                checked_at = left
        if self._refused and left > 0:
            self._write_refused(response, left)
        if self._is_beat_due and self._beats is not None:
            self._is_beat_due = False
            response.heartbeat.CopyFrom(self._shared.heartbeats.take(self._beats))
        self._allowance()
        self._room.set()
        return response

    def _reply(self, call: _Call, replies: Any, now: float) -> int:
        """Add a call's next reply to a message, if the call has one, and return its size."""
        reply = replies.add(id=(call_id := call.call_id))
        into: Any = getattr(reply, call.kind, None)
        try:
            built = call.respond(into)
        except CallError as error:
            error.__traceback__ = None  # the call holds the error, whose frames hold the call
            reply.error.CopyFrom(status_of(error, self._gateway.endpoints()))
        else:
            if built is None:
                del replies[-1]
                self._followed[call_id] = call
                if call.long is not None and call.long.is_large:
                    self._large[call_id] = None
                    call.long.is_held_back = partial(self._holds_back, call_id)
                return 0
            if built is not into:
                into.MergeFromString(built.SerializeToString())
        self._count(call, now)
        if call.end is None:
            reply.more = True
            if self._beats is not None:
                self._shared.heartbeats.update(self._beats)
        elif call_id in self._followed or call.long is not None:
            self._followed.pop(call_id, call).close()
            self._large.pop(call_id, None)
        self._open.discard(call_id)
        self._open_bytes -= call.size
        call.size = 0
        size: int = reply.ByteSize()
        return size

    def _holds_back(self, call_id: int) -> bool:
        """Return whether building a call's large response must pause. While the stream waits for
        its client to read, only its oldest large response may grow.
        """
        return self._is_blocked and call_id != next(iter(self._large))

    def _count(self, call: _Call, now: float) -> None:
        """Record a call's latency at its first reply, and its outcome at its last reply."""
        method = self._traffic.piped[call.kind]
        if call.end is not None:
            method.ends[call.end] += 1
        if call.call_id not in self._open:
            return
        began = call.context.received_at
        method.untimed += 1
        if method.untimed == PIPELINE_SAMPLE:
            method.untimed = 0
            method.seconds.add(now - began, PIPELINE_SAMPLE)
        if now - began >= SLOW_S:
            self._traffic.slow.add(method.name, began, now, call.log_index())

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
        self._gateway.admission.leader.on_repeated(count)

    async def _write(self, send: Callable[[], Awaitable[None]]) -> None:
        stall_ms = self._limits.pipeline_stall_ms
        self._writer = writer = asyncio.current_task()
        self._is_blocked, self._waits_since = True, self._loop.time()
        if self._stall_timer is None:
            self._stall_timer = self._loop.call_later(stall_ms / 1000, self._check_stall)
        try:
            await self._unanswered.send(send, self._held_bytes)
        except asyncio.CancelledError:
            if not self._is_stalled or writer is None or writer.uncancel():
                raise
            text = f"closing the stream: the client has not read any reply for {stall_ms} ms"
            raise CallError(Reason.OVERLOAD, Outcome.UNKNOWN, text, limit=stall_ms) from None
        finally:
            self._writer, self._is_blocked = None, False

    def _check_stall(self) -> None:
        self._stall_timer = None
        if self._writer is None:
            return
        stall_s = self._limits.pipeline_stall_ms / 1000
        left = self._waits_since + stall_s - self._loop.time()
        if left > 0:
            self._stall_timer = self._loop.call_later(left, self._check_stall)
        else:
            self._is_stalled = True
            self._writer.cancel()
