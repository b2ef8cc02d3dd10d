"""etcd's Watch service: streams that carry many watches each."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import nullcontext
from functools import partial
from itertools import groupby, islice
from operator import attrgetter
from typing import Any, Final, NamedTuple

from kvraft.api.access.refusals import REASONS
from kvraft.api.common.buffers import SMALL_BYTES, Unanswered
from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError, StatusCode, status_error
from kvraft.api.common.requests import Unreadable
from kvraft.api.common.response_gate import ResponseGate
from kvraft.api.etcd.errors import NO_USER_NAME, translate
from kvraft.api.etcd.gateway import requires_leader
from kvraft.api.etcd.headers import Headers
from kvraft.api.etcd.watch_events import Creation, creation_of, encoded, next_message
from kvraft.api.execution.calls import Calls, OpenStreams, Responses, Send, arrived, sending_all
from kvraft.core.format.commands import Outcome, Reason
from kvraft.etcd import watch_pb2
from kvraft.replica.streams.topics import Change, EventsDroppedError, Tail
from kvraft.replica.streams.watcher import Message, Watcher
from kvraft.scheduling.scheduler import Priority, Scheduler

NO_WATCH: Final = -1
"""The watch ID in the response to a rejected create request, and in a progress notification for all
watches of a stream.
"""
REQUESTS_AT_ONCE: Final = 16
"""After each request, a stream handles up to this many further requests that have already arrived,
before it sends events again.
"""
EVENTS_PER_STEP: Final = 100
"""Number of events that a stream encodes before it asks the scheduler for more time (0.3 ms)."""
COMPACTED_IDS: Final = 64
"""Number of compacted watches whose cancellation a stream still confirms, as etcd does."""
SEPARATE_RESPONSES: Final = 100
"""As in etcd, each new revision has its own response, because some programs read only a response's
first event. Revisions are combined if their number, times the number of watches that share their
events, exceeds this limit.
"""
HEADER_BYTES: Final = 100
"""Upper bound on the size of a response without its events."""
_REVISION: Final = attrgetter("revision")
_AT_ONCE: Final = nullcontext()


class _Watch(NamedTuple):
    watcher: Watcher
    creation: Creation
    least_progress: int
    """The lowest revision that a progress report may name. A client resumes after that revision."""
    encoded_id: bytes
    """A response that has only the watch's ID."""


class WatchStream:
    """Serves the watches of one stream.

    One task waits for requests and another for events, and only the holder of a lock does any work.
    The fragments of a revision are therefore consecutive, and no watch is created or cancelled
    during a progress report. While the client is not reading, events stay in the hub's shared
    buffers or in the store's history.
    """

    def __init__(self, service: WatchService, context: RequestContext, send: Send[bytes]) -> None:
        self._calls = calls = service.calls
        self._gateway, self._headers = calls.gateway, service.headers
        self._scheduler, self._encoding_large = calls.gateway.scheduler, service.encoding_large
        self._context, self._gate = context, service.gate
        self._watches: dict[int, _Watch] = {}
        self._next_id = 0
        self._compacted: deque[int] = deque(maxlen=COMPACTED_IDS)
        self._ready: dict[int, None] = {}
        """IDs of the watches that may have a message to send."""
        self._lock = asyncio.Lock()
        self._owes_progress = False
        self._failure: Exception | None = None
        self._work = asyncio.Event()
        self._held_bytes = 0
        """Size of the events that wait for later fragments, which counts against the budget."""
        self._unanswered, self._send = Unanswered(calls.buffers), send
        self._send_paced = partial(_send_paced, send, self._scheduler)

    async def run(self, requests: AsyncIterator[watch_pb2.WatchRequest]) -> None:
        """Serve until the call is cancelled or fails. The client may stop sending before that."""
        self._send_all = sending_all(requests, self._send_paced)
        reader = self._calls.spawn(partial(self._read, requests))
        try:
            while self._failure is None:
                if not self._ready:
                    await self._work.wait()
                self._work.clear()
                if self._failure is not None:
                    break
                async with self._lock:
                    if self._failure is None:  # the other task may have sent half of a revision
                        await self._serve_ready()
            raise self._failure
        finally:
            reader.cancel()
            self._failure = None  # its traceback refers to this stream
            while self._watches:
                self._watches.popitem()[1].watcher.close_soon()

    def stop(self, reason: Exception) -> None:
        """Fail the stream with `reason`."""
        self._failure = reason
        self._work.set()

    # -- Requests

    async def _read(self, requests: AsyncIterator[watch_pb2.WatchRequest]) -> None:
        try:
            async for request in requests:
                handlers = [self._handler_of(request)]
                del request  # a waiting stream must not keep a large message
                async with self._lock:
                    handlers += map(self._handler_of, arrived(requests, REQUESTS_AT_ONCE))
                    while handlers:
                        await handlers.pop(0)()
                    await self._serve_ready()  # this saves waking the other task
                if self._ready:
                    self._work.set()
        except Exception as error:  # noqa: BLE001 - `run` raises it
            self.stop(error)

    def _handler_of(self, request: watch_pb2.WatchRequest) -> Callable[[], Awaitable[None]]:
        if isinstance(request, Unreadable):
            return partial(_fail, request.error)
        match request.WhichOneof("request_union"):
            case "create_request":
                creation = creation_of(
                    request.create_request,
                    self._calls.requests.key_bytes,
                    needs_leader=requires_leader(self._context),
                )
                if isinstance(creation, str):
                    return partial(self._refuse, creation)
                return partial(self._create, creation)
            case "cancel_request":
                return partial(self._cancel, request.cancel_request.watch_id)
            case "progress_request":
                return self._request_progress
        return _ignore  # like etcd, ignore a request of an unknown kind

    async def _create(self, creation: Creation) -> None:
        if creation.watch_id and creation.watch_id in self._watches:
            await self._refuse("mvcc: duplicate watch ID provided on the WatchStream")
            return
        # Like etcd, start without a read barrier: clients write without awaiting the confirmation.
        revision, watch_id = self._gateway.answered_revision, creation.watch_id or self._choose_id()
        start = creation.start or revision + 1
        try:
            watcher = await self._open(watch_id, creation, start)
        except CallError as error:
            if error.reason is Reason.COMPACTED:
                # clientv3 would lose the compacted revision if one response said both things.
                await self._respond(watch_id, revision, created=True)
                await self._report_compacted(watch_id)
            elif error.reason in REASONS:
                await self._refuse(_cancel_reason(error))
            else:  # clients give up a refused watch, but resume a failed stream at another node
                raise
            return
        encoded_id = watch_pb2.WatchResponse(watch_id=watch_id).SerializeToString()
        self._watches[watch_id] = _Watch(watcher, creation, creation.start or revision, encoded_id)
        watcher.take()  # the hub's initial message, which `created` replaces
        self._ready[watch_id] = None
        await self._respond(watch_id, revision, created=True)

    async def _open(self, watch_id: int, creation: Creation, start: int) -> Watcher:
        gateway, spec = self._gateway, creation.spec
        progress_ms = self._calls.limits.etcd_progress_ms if creation.progress_notify else None
        if start < gateway.oldest_etcd_watch:
            await gateway.access_controller.require(self._context, spec.requirement())
            gateway.note_missed(start - 1)
            raise CallError(Reason.COMPACTED, Outcome.NOT_APPLIED, "the start is compacted")
        notify = partial(self._on_news, watch_id)
        return await gateway.watch(
            self._context, spec, start, progress_ms=progress_ms, notify=notify
        )

    def _choose_id(self) -> int:
        while self._next_id in self._watches:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    async def _refuse(self, why: str) -> None:
        revision = self._gateway.revision
        await self._respond(NO_WATCH, revision, created=True, canceled=True, cancel_reason=why)

    async def _cancel(self, watch_id: int) -> None:
        if (watch := self._watches.pop(watch_id, None)) is not None:
            watch.watcher.close()
        elif watch_id in self._compacted:
            self._compacted.remove(watch_id)
        else:
            return
        await self._respond(watch_id, self._gateway.revision, canceled=True)

    async def _request_progress(self) -> None:
        """Mark a progress notification as due. First wait briefly for this node to apply the writes
        that it has acknowledged, so that the notification covers them.
        """
        if self._gateway.revision < self._gateway.answered_revision:
            await self._gateway.catch_up(self._context)
        self._owes_progress = True

    # -- Progress reports

    async def _report_progress(self) -> None:
        """Bring all watches to the store's revision, and report that revision.

        A client resumes each watch after the reported revision, so no watch may be short of that
        revision or beyond it. While a watch reads past events, the report is postponed.
        """
        revision, watches = self._gateway.revision, self._watches
        if any(each in watches and watches[each].watcher.is_behind for each in self._ready):
            return
        if not watches or any(watch.least_progress > revision for watch in watches.values()):
            self._owes_progress = False  # etcd does not answer either
            return
        for watch_id in list(watches):
            watch = watches[watch_id]
            while (message := watch.watcher.take_through(revision)) is not None:
                await self._send_events(watch_id, watch, message, are_new=True)
            if watch.watcher.is_behind or watch.watcher.ended is not None:
                self._on_news(watch_id)
                return
            if self._scheduler.should_yield():
                await self._scheduler.next_slice(Priority.BULK)
        self._owes_progress = False
        await self._respond(NO_WATCH, revision)

    # -- Events

    def _on_news(self, watch_id: int) -> bool:
        self._ready[watch_id] = None
        if self._work.is_set():
            return True
        self._work.set()
        return False

    async def _serve_ready(self) -> None:
        """Send the next message of each watch that may have one, and any progress report.

        The small responses of watches that keep up are sent together.
        """
        ready, self._ready = self._ready, {}
        burst: list[bytes] = []
        size = 0
        for watch_id in ready:
            if (watch := self._watches.get(watch_id)) is None:
                continue
            if (tail := watch.watcher.take_tail(SMALL_BYTES)) is not None:
                for header, events in tail.encoded or self._encode_tail(tail, watch):
                    burst.append(response := header + watch.encoded_id + events)
                    size += len(response)
            if burst and (tail is None or size >= SMALL_BYTES):
                await self._send_all(Responses(range(len(burst)), burst.__getitem__))
                burst, size = [], 0
            if tail is None:
                await self._serve(watch_id, watch)
                await self._scheduler.pause()
        if burst:
            await self._send_all(Responses(range(len(burst)), burst.__getitem__))
        if self._owes_progress:
            await self._report_progress()

    def _encode_tail(self, tail: Tail, watch: _Watch) -> list[tuple[bytes, bytes]]:
        """Encode the responses for some new revisions, once for all watches of the same keys."""
        previous, chunks = watch.creation.spec.previous, tail.chunks
        for group in [[it] for it in chunks] if _are_separate(len(chunks), watch) else [chunks]:
            response = watch_pb2.WatchResponse()
            self._headers.fill(response.header, group[-1].revision)
            events = [encoded(it, previous=previous) for chunk in group for it in chunk.changes]
            tail.encoded.append((response.SerializeToString(), b"".join(events)))
        return tail.encoded

    async def _serve(self, watch_id: int, watch: _Watch) -> None:
        """Send a watch's next message, if it has one."""
        watcher, least_progress = watch.watcher, watch.least_progress
        was_behind = watcher.is_behind
        message = await next_message(watcher, self._scheduler)
        if watcher.is_behind or (message is not None and not watcher.wait_if_idle()):
            self._ready[watch_id] = None
        if message is None:
            if watcher.ended is not None:
                await self._on_end(watch_id, self._gateway.watch_error(watcher.ended))
        elif message.changes:
            await self._send_events(watch_id, watch, message, are_new=not was_behind)
        elif least_progress <= self._gateway.revision:
            await self._respond(watch_id, message.revision)

    async def _on_end(self, watch_id: int, error: CallError) -> None:
        """Cancel a watch that the node has ended, or fail the whole stream."""
        kind = self._context.credential.kind
        if error.reason is Reason.COMPACTED:
            del self._watches[watch_id]
            await self._report_compacted(watch_id)
        elif error.reason not in REASONS:
            raise error
        else:
            # clientv3 hides the reason for which a running watch is cancelled. After this code, it
            # logs in again, resumes its watches, and reports those that the node then refuses.
            error.more = {"credential": kind}
            status = NO_USER_NAME if kind == "none" else translate(error)
            raise status_error(status._replace(code=StatusCode.UNAVAILABLE), error.reason)

    async def _send_events(
        self, watch_id: int, watch: _Watch, message: Message, *, are_new: bool
    ) -> None:
        """Send a message's events. `are_new` is False for events from the history."""
        if are_new and _are_separate(len(set(map(_REVISION, message.changes))), watch):
            groups = [(at, deque(group)) for at, group in groupby(message.changes, _REVISION)]
        else:
            groups = [(message.revision, deque(message.changes))]
        message.changes.clear()  # each event is freed as soon as it has been sent
        size = message.size if message.rest is None else self._calls.limits.largest_etcd_response()
        if watch.creation.fragment:
            size = min(size, self._calls.limits.reply_bytes)
        async with self._gate.reserve(size) if size > SMALL_BYTES else _AT_ONCE:
            for revision, changes in groups:
                if watch_id in self._watches:  # a revision that is too large ends the watch
                    await self._send_revisions(watch_id, watch, revision, changes, message.rest)

    async def _send_revisions(
        self,
        watch_id: int,
        watch: _Watch,
        revision: int,
        changes: deque[Change],
        rest: Iterator[Change] | None,
    ) -> None:
        """Send whole revisions in one response, or in fragments if the watch allows that."""
        encode = self._encode if rest is None else partial(self._encode_large, rest)
        limits, previous = self._calls.limits, watch.creation.spec.previous
        largest = limits.largest_etcd_response()
        room = limits.reply_bytes if watch.creation.fragment else largest
        events = await encode(changes, room - HEADER_BYTES, previous=previous)
        if changes and not watch.creation.fragment:
            # Compaction is the only end of a running watch that clientv3 reports to the program.
            why = f"kvraft: the events of revision {changes[0].revision} exceed {room} bytes"
            self._watches.pop(watch_id).watcher.end(Reason.COMPACTED, why)
            advice = f"{why}; watch with the option fragment"
            await self._report_compacted(watch_id, changes[0].revision + 1, advice)
            return
        while changes:
            # A revision of any size must fit into the budget, or its watch would never get past it.
            held = sum(change.size(previous=previous) for change in changes)
            self._held_bytes = min(held, largest)
            await self._respond(watch_id, revision, events, fragment=True)
            events = await encode(changes, room - HEADER_BYTES, previous=previous)
        self._held_bytes = 0
        await self._respond(watch_id, revision, events)

    async def _encode(self, changes: deque[Change], room: int, *, previous: bool) -> bytes:
        """Remove and encode as many of the first events as fit into `room` bytes, at least one."""
        events: list[bytes] = []
        while changes:
            event = encoded(changes[0], previous=previous)
            room -= len(event)
            if room < 0 and events:
                break
            events.append(event)
            changes.popleft()
            if len(events) % EVENTS_PER_STEP == 0:
                await self._scheduler.pause(Priority.BULK)
        return b"".join(events)

    async def _encode_large(
        self, rest: Iterator[Change], changes: deque[Change], room: int, *, previous: bool
    ) -> bytes:
        """Like `_encode`, but refill `changes` from `rest`, the remaining events of a large
        revision.
        """
        events = bytearray()
        async with self._encoding_large:
            while changes:
                event = encoded(changes[0], previous=previous)
                if len(events) + len(event) > room and events:
                    break
                events += event
                changes.popleft()
                if not changes:
                    await self._scheduler.pause(Priority.BULK)
                    try:
                        changes += islice(rest, EVENTS_PER_STEP)
                    except EventsDroppedError:
                        text = "this node needs the memory of a revision that was not yet sent"
                        raise CallError(Reason.OVERLOAD, Outcome.NOT_APPLIED, text) from None
        return bytes(events)

    async def _report_compacted(self, watch_id: int, least: int = 0, why: str = "") -> None:
        """End a watch, and name the oldest revision, at least `least`, at which it can start."""
        self._compacted.append(watch_id)
        oldest = max(self._gateway.oldest_etcd_watch, least)
        await self._respond(watch_id, 0, canceled=True, compact_revision=oldest, cancel_reason=why)

    async def _respond(
        self, watch_id: int, revision: int, events: bytes = b"", **fields: Any
    ) -> None:
        response = watch_pb2.WatchResponse(watch_id=watch_id, **fields)
        self._headers.fill(response.header, revision)
        send = partial(self._send, response.SerializeToString() + events)
        await self._unanswered.send(send, lambda: self._held_bytes)


def _are_separate(revisions: int, watch: _Watch) -> bool:
    """Return whether each of this many new revisions gets a response of its own."""
    return revisions * len(watch.watcher.topic.readers) <= SEPARATE_RESPONSES


async def _send_paced(send: Send[bytes], scheduler: Scheduler, response: bytes) -> None:
    """Send one response of a burst through a frontend that cannot send them together."""
    await send(response)
    await scheduler.pause()


async def _fail(error: Callable[[], CallError]) -> None:
    raise error()


async def _ignore() -> None:
    pass


def _cancel_reason(error: CallError) -> str:
    """Return a refusal in the format of Go's errors, which clients compare exactly."""
    code, message, *_ = translate(error)
    return f"rpc error: code = {code.name.title().replace('_', '')} desc = {message}"


class WatchService:
    def __init__(self, calls: Calls, headers: Headers, gate: ResponseGate) -> None:
        self.calls, self.headers, self.gate = calls, headers, gate
        self.streams = OpenStreams()
        self.encoding_large = asyncio.Lock()
        """Streams encode large revisions one at a time, because each needs its own copy."""

    async def Watch(
        self,
        requests: AsyncIterator[watch_pb2.WatchRequest],
        context: RequestContext,
        send: Send[bytes],
    ) -> None:
        """Create and cancel watches as the client requests, and send their events."""
        await self.calls.gateway.until_serving(context)  # "now" must not be an old revision
        await self.streams.run(WatchStream(self, context, send), requests)
