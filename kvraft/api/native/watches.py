"""WatchService: streams of changes to keys, and pages of past changes.

Concatenating encoded protobuf messages yields the encoding of the merged message. Each event is
therefore encoded once, and all watches reuse those bytes. The handler sends bytes, not messages.
"""

import asyncio
from contextlib import closing
from math import inf
from typing import Final

from kvraft.api.common.buffers import SMALL_BYTES
from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import invalid, require
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.common.requests import LINEARIZABLE, ReadOptions, least, page_limit
from kvraft.api.common.response_gate import ResponseGate
from kvraft.api.execution.calls import Calls, Send
from kvraft.api.native.heartbeats import Heartbeats
from kvraft.api.native.key_sets import KeySet
from kvraft.api.native.keys import span_of
from kvraft.core.checks.field_checks import name_refusal
from kvraft.core.format.limits import RequestLimits
from kvraft.core.tables.history import Cause
from kvraft.core.tables.history_search import PastChange, search
from kvraft.core.tables.keyspace import Record
from kvraft.core.view import StoreView
from kvraft.replica.streams.topics import Change, Kind, WatchSpec
from kvraft.replica.streams.watcher import Message
from kvraft.scheduling.scheduler import Priority
from kvraft.v1 import kv_pb2, watch_pb2

HISTORY_PAGE_MAX: Final = 1_000
"""Maximum number of events in a page of the history."""
HISTORY_STEP_EVENTS: Final = 250
"""Number of events that one time slice adds to such a page. Encoding them takes about 1.5 ms."""
EVENT_FIELD_BYTES: Final = 128
"""Upper bound of the numbers and tags in an encoded event."""
_LOCAL: Final = ReadOptions(serializable=True)
CAUSES: Final = {
    Cause.REQUEST: watch_pb2.CAUSE_REQUEST,
    Cause.EXPIRED: watch_pb2.CAUSE_EXPIRED,
    Cause.REVOKED: watch_pb2.CAUSE_REVOKED,
    Cause.FENCED: watch_pb2.CAUSE_FENCED,
}


def watch_spec(request: watch_pb2.WatchRequest, limits: RequestLimits) -> WatchSpec:
    """Return the keys and event types to watch; raise CallError if the request is malformed."""
    if request.no_puts and request.no_deletes:
        raise invalid("no_puts and no_deletes cannot both be set")
    options = (request.previous, request.no_puts, request.no_deletes)
    target = request.WhichOneof("target")
    if target == "key":
        require(name_refusal("key", request.key, limits.key_bytes))
        return WatchSpec(Kind.KEY, request.key, None, *options)
    start, end = span_of(request, limits)
    if target == "prefix":
        return WatchSpec(Kind.PREFIX, start, None, *options)
    return WatchSpec(Kind.RANGE, start, end, *options)


def watch_start(request: watch_pb2.WatchRequest) -> int | None:
    """Return the first revision to send, or None if the watch starts now."""
    if not request.HasField("start_revision"):
        return None
    return least("start_revision", request.start_revision, 1)


def progress_ms(request: watch_pb2.WatchRequest, limits: ServiceLimits) -> int:
    """Return the interval between the progress notifications of an idle watch."""
    if not request.HasField("progress_ms"):
        return limits.watch_progress_ms
    lowest, most = limits.watch_progress_min_ms, limits.watch_progress_max_ms
    if not lowest <= request.progress_ms <= most:
        raise invalid(f"progress_ms: must be from {lowest} to {most}, got {request.progress_ms}")
    return request.progress_ms


def encoded(change: Change, *, previous: bool) -> bytes:
    """Encode one event as a watch response. The result is cached, and shared by all watches."""
    if (cached := change.encoded[previous]) is not None:
        return cached
    response = watch_pb2.WatchResponse()
    fields = change.revision, change.event, (change.user, change.unix_ms)
    fill_event(response.events.add(), fields, previous=previous)
    data = change.encoded[previous] = response.SerializeToString()
    return data


def fill_event(
    event: watch_pb2.Event, change: PastChange, *, previous: bool, value_bytes: float = inf
) -> int:
    """Copy a change into a response, without the values that are larger than `value_bytes`.

    Return an upper bound of the event's encoded size.
    """
    revision, (key, record, before, cause), (user, event.time_ms) = change
    event.cause, size = CAUSES[cause], EVENT_FIELD_BYTES + 2 * len(key)
    if user:
        event.user, size = user, size + 4 * len(user)
    if record is None:
        event.type = watch_pb2.EVENT_TYPE_DELETE
        event.entry.key, event.entry.mod_revision = key, revision
    else:
        event.type = watch_pb2.EVENT_TYPE_PUT
        size += _fill_record(event.entry, key, record, value_bytes)
    if previous and before is not None:
        size += _fill_record(event.previous, key, before, value_bytes)
    return size


def _fill_record(entry: kv_pb2.Entry, key: bytes, record: Record, value_bytes: float) -> int:
    """Like `fill_entry`, but without the cost of a `KeyValue`. Return the copied value's size."""
    entry.key = key
    value, entry.create_revision, entry.mod_revision, entry.version, lease_id = record
    if lease_id:
        entry.lease_id = lease_id
    if (size := len(value)) <= value_bytes:
        entry.value = value
        return size
    entry.value_omitted = True
    return 0


class WatchService:
    def __init__(self, calls: Calls, gate: ResponseGate, heartbeats: Heartbeats) -> None:
        self.calls, self._gateway, self._gate = calls, calls.gateway, gate
        self._heartbeats = heartbeats

    async def Watch(
        self, request: watch_pb2.WatchRequest, context: RequestContext, send: Send[bytes]
    ) -> None:
        """Send the events of the watched keys, until the client or the node closes the stream."""
        spec, start = watch_spec(request, self.calls.requests), watch_start(request)
        pause_ms, news = progress_ms(request, self.calls.limits), asyncio.Event()
        watcher = await self._gateway.watch(
            context, spec, start, progress_ms=pause_ms, notify=news.set
        )
        with closing(watcher), self._heartbeats.of_stream(context, news.set) as beats:
            while True:
                if beats is not None and beats.is_due:
                    beat = watch_pb2.WatchResponse(heartbeat=self._heartbeats.take(beats))
                    await send(beat.SerializeToString())
                if watcher.is_behind:  # thousands of streams can open at once, each with a task
                    await self._gateway.scheduler.next_slice(Priority.BULK)
                message = watcher.take()
                if message is not None and message.size > SMALL_BYTES:
                    async with self._gate.reserve(message.size):
                        await send(self._response(message, previous=spec.previous))
                elif message is not None:
                    await send(self._response(message, previous=spec.previous))
                elif watcher.ended is not None:
                    raise self._gateway.watch_error(watcher.ended)
                elif not watcher.is_behind:
                    await news.wait()
                    news.clear()

    async def History(
        self, request: watch_pb2.HistoryRequest, context: RequestContext
    ) -> watch_pb2.HistoryResponse:
        """Return one page of past changes, newest first."""
        wanted, has = KeySet(request.ranges, self.calls.requests), request.HasField
        limit = page_limit(request.limit, HISTORY_PAGE_MAX)
        after = least("after_revision", request.after_revision, 0)
        start = least("position.revision", request.position.revision, 1) if has("position") else 0
        most = least("max_value_bytes", request.max_value_bytes, 0)
        value_bytes = most if has("max_value_bytes") else inf

        response, size = watch_pb2.HistoryResponse(), 0
        events, position = response.events, response.next
        page_bytes = self.calls.requests.page_bytes
        position.revision, position.key = start, request.position.key

        def step(store: StoreView) -> bool:
            """Add events from `position` on, and return whether the page has room for more."""
            nonlocal size
            history = store.history
            if not response.HasField("header"):
                self._gateway.fill_header(response.header, store.revision)
            response.oldest_revision = history.compacted_revision + 1
            response.oldest_time_ms = history.oldest_unix_ms()
            newest = position.revision or store.revision
            found, rest = search(history, wanted.edges, after, newest, position.key)
            room, add = min(limit - len(events), HISTORY_STEP_EVENTS), events.add
            for change in found:
                if not room or size >= page_bytes:
                    last = events[-1].entry
                    position.revision, position.key = last.mod_revision, last.key
                    return len(events) < limit and size < page_bytes
                size += fill_event(add(), change, previous=True, value_bytes=value_bytes)
                room -= 1
            if rest is None:
                response.ClearField("next")
            else:
                position.revision, position.key = rest, b""
            return False

        options = LINEARIZABLE  # later steps see a state that is at least as new as the first's
        while await self.calls.view(context, step, options, requirement=wanted.requirement):
            await self._gateway.scheduler.pause(Priority.BULK)
            options = _LOCAL
        return response

    def _response(self, message: Message, *, previous: bool) -> bytes:
        end = watch_pb2.WatchResponse(revision=message.revision)
        if message.needs_header:
            self._gateway.fill_header(end.header, self._gateway.revision)
        events = [encoded(change, previous=previous) for change in message.changes]
        return b"".join((*events, end.SerializeToString()))
