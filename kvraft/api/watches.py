"""WatchService: streams of the changes of keys.

Encoded protobuf messages that are joined are the encoding of one message with all their fields. So
each event is encoded once, and its bytes are used in the responses of all watches that get it. The
generated code would build and encode a message for each watch, so the method is registered by hand.
"""

import asyncio
from collections.abc import Callable
from typing import Final

import grpc
import grpc.aio

from kvraft.api.calls import Calls, Context, Handler
from kvraft.api.errors import CallError, abort, denied_error, invalid, require, shutting_down
from kvraft.api.keys import fill_entry, span_of
from kvraft.api.limits import ServiceLimits
from kvraft.api.requests import least, reading, require_readable
from kvraft.core.commands import Outcome, Reason
from kvraft.core.history import Cause
from kvraft.core.limits import RequestLimits
from kvraft.core.machine import StateMachine
from kvraft.core.results import KeyValue
from kvraft.core.validation import name_refusal
from kvraft.replica.outcomes import Denied
from kvraft.replica.watches import Change, Kind, Message, WatchEnd, Watcher, WatchSpec
from kvraft.v1 import watch_pb2

SERVICE_NAME: Final = watch_pb2.DESCRIPTOR.services_by_name["WatchService"].full_name
CAUSES: Final = {
    Cause.REQUEST: watch_pb2.CAUSE_REQUEST,
    Cause.EXPIRED: watch_pb2.CAUSE_EXPIRED,
    Cause.REVOKED: watch_pb2.CAUSE_REVOKED,
    Cause.FENCED: watch_pb2.CAUSE_FENCED,
}


def watch_spec(request: watch_pb2.WatchRequest, limits: RequestLimits) -> WatchSpec:
    """Return what a watch wants; CallError for a malformed request."""
    if request.no_puts and request.no_deletes:
        raise invalid("at most one of no_puts, no_deletes, got no_puts and no_deletes")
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
    """Return the first revision that is wanted; None: from now."""
    if not request.HasField("start_revision"):
        return None
    return least("start_revision", request.start_revision, 1)


def progress_ms(request: watch_pb2.WatchRequest, limits: ServiceLimits) -> int:
    """Return the pause between progress reports of an idle watch."""
    if not request.HasField("progress_ms"):
        return limits.watch_progress_ms
    lowest, most = limits.watch_progress_min_ms, limits.watch_progress_max_ms
    if not lowest <= request.progress_ms <= most:
        raise invalid(f"progress_ms: {lowest} to {most}, got {request.progress_ms}")
    return request.progress_ms


def encoded(change: Change, *, previous: bool) -> bytes:
    """Return the encoded response with one event, which all watches share."""
    found = change.encoded[previous]
    if found is None:
        found = change.encoded[previous] = _encode(change, previous=previous)
    return found


def _encode(change: Change, *, previous: bool) -> bytes:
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
    return response.SerializeToString()


class WatchService:
    """The servicer of `kvraft.v1.WatchService`."""

    def __init__(self, calls: Calls) -> None:
        self.calls = calls
        self._history = asyncio.Lock()
        """Held by the watch that reads history, so that only one does so in each turn of the
        loop."""

    def add_to(self, server: grpc.aio.Server, check: Callable[[Handler], Handler]) -> None:
        """Register the service, whose responses are bytes already; see `Registrar`."""
        method: grpc.RpcMethodHandler[watch_pb2.WatchRequest, bytes] = (
            grpc.unary_stream_rpc_method_handler(
                self.Watch, request_deserializer=reading(watch_pb2.WatchRequest.FromString)
            )
        )
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler(SERVICE_NAME, {"Watch": check(method)}),)
        )

    async def Watch(self, request: watch_pb2.WatchRequest, context: Context) -> None:
        """Send the events of the watched keys, until the client or the node ends the stream."""
        try:
            require_readable(request)
            await self._serve(request, context)
        except CallError as error:
            await abort(context, error, self.calls.node.endpoints())

    def stop(self) -> None:
        """End the open streams; tell clients which node to use, and from which revision."""
        node = self.calls.node
        node.watches.stop(shutting_down(node.name, node.leader).message)

    async def _serve(self, request: watch_pb2.WatchRequest, context: Context) -> None:
        calls = self.calls
        spec, start = watch_spec(request, calls.requests), watch_start(request)
        pause_ms = progress_ms(request, calls.limits)
        news = asyncio.Event()
        opened: list[Watcher] = []  # known here even if the call is cancelled before `open` returns

        def view(_machine: StateMachine) -> None:
            outcome = calls.node.watches.open(spec, start, pause_ms, news.set)
            if isinstance(outcome, Denied):
                raise denied_error(outcome)
            if isinstance(outcome, WatchEnd):
                raise self._ended(outcome)
            opened.append(outcome)

        try:
            if start is None:
                await calls.read(view, context)
            else:
                view(calls.member_state())
            await self._send(opened[0], spec, news, context)
        finally:
            for watcher in opened:
                watcher.close()

    async def _send(
        self, watcher: Watcher, spec: WatchSpec, news: asyncio.Event, context: Context
    ) -> None:
        while True:
            message = await self._take(watcher)
            if message is not None:
                await context.write(self._response(message, previous=spec.previous))
            elif watcher.ended is not None:
                raise self._ended(watcher.ended)
            elif not watcher.is_behind:
                await news.wait()
                news.clear()

    async def _take(self, watcher: Watcher) -> Message | None:
        if not watcher.is_behind:
            return watcher.take()
        async with self._history:
            message = watcher.take()
            await asyncio.sleep(0)
        return message

    def _response(self, message: Message, *, previous: bool) -> bytes:
        end = watch_pb2.WatchResponse(revision=message.revision)
        if message.is_mark:
            self.calls.fill_header(end.header, self.calls.node.machine.revision)
        events = [encoded(change, previous=previous) for change in message.changes]
        return b"".join((*events, end.SerializeToString()))

    def _ended(self, end: WatchEnd) -> CallError:
        more = {"resume_revision": str(end.resume_revision)}
        if end.oldest_revision is not None:
            more["oldest_revision"] = str(end.oldest_revision)
        leader = self.calls.node.leader if end.reason is Reason.SHUTTING_DOWN else None
        return CallError(end.reason, Outcome.NOT_APPLIED, end.message, leader=leader, more=more)
