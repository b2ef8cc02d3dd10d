"""WatchService: streams of changes to keys.

Concatenating encoded protobuf messages yields the encoding of the merged message. Each event is
therefore encoded once, and all watches reuse those bytes. The handler sends bytes, not messages.
"""

import asyncio
from typing import Final

from kvraft.api.calls import Calls, Send
from kvraft.api.context import RequestContext
from kvraft.api.errors import invalid, require
from kvraft.api.keys import fill_entry, span_of
from kvraft.api.limits import ServiceLimits
from kvraft.api.requests import least
from kvraft.core.history import Cause
from kvraft.core.limits import RequestLimits
from kvraft.core.results import KeyValue
from kvraft.core.validation import name_refusal
from kvraft.replica.watches import Change, Kind, Message, Watcher, WatchSpec
from kvraft.v1 import watch_pb2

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
    key, record, before, cause = change.event
    response = watch_pb2.WatchResponse()
    event = response.events.add(cause=CAUSES[cause])
    if record is None:
        event.type = watch_pb2.EVENT_TYPE_DELETE
        event.entry.key, event.entry.mod_revision = key, change.revision
    else:
        event.type = watch_pb2.EVENT_TYPE_PUT
        fill_entry(event.entry, KeyValue(key, *record))
    if previous and before is not None:
        fill_entry(event.previous, KeyValue(key, *before))
    data = change.encoded[previous] = response.SerializeToString()
    return data


class HistoryTurns:
    """Makes the watches that read past events take turns, one per event loop iteration."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()

    async def take(self, watcher: Watcher) -> Message | None:
        """Return the watch's next message, or None if no message is ready."""
        if not watcher.is_behind:
            return watcher.take()
        async with self._lock:
            message = watcher.take()
            await asyncio.sleep(0)
        return message


class WatchService:
    def __init__(self, calls: Calls) -> None:
        self.calls, self._gateway = calls, calls.gateway
        self._turns = HistoryTurns()

    async def Watch(
        self, request: watch_pb2.WatchRequest, context: RequestContext, send: Send[bytes]
    ) -> None:
        """Send the events of the watched keys, until the client or the node closes the stream."""
        spec, start = watch_spec(request, self.calls.requests), watch_start(request)
        pause_ms, news = progress_ms(request, self.calls.limits), asyncio.Event()
        watcher = await self._gateway.watch(
            context, spec, start, progress_ms=pause_ms, notify=news.set
        )
        try:
            while True:
                message = await self._turns.take(watcher)
                if message is not None:
                    await send(self._response(message, previous=spec.previous))
                elif watcher.ended is not None:
                    raise self._gateway.watch_error(watcher.ended)
                elif not watcher.is_behind:
                    await news.wait()
                    news.clear()
        finally:
            watcher.close()

    def _response(self, message: Message, *, previous: bool) -> bytes:
        end = watch_pb2.WatchResponse(revision=message.revision)
        if message.is_mark:
            self._gateway.fill_header(end.header, self._gateway.revision)
        events = [encoded(change, previous=previous) for change in message.changes]
        return b"".join((*events, end.SerializeToString()))
