"""Watches over HTTP: server-sent events and long polls."""

import asyncio
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any, Final

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError
from kvraft.api.common.requests import ReadOptions
from kvraft.api.common.requirements import ANY_USER
from kvraft.api.services import Services
from kvraft.core.format.access_commands import Grant, Verb
from kvraft.frontends.http.calls import (
    FOR_DATA,
    SAFE,
    HttpError,
    Query,
    Rpcs,
    entry_json,
    invalid,
    of_cluster,
    problem_of,
    require_id,
    require_method,
    to_json,
    whole_number,
)
from kvraft.frontends.http.connection import Request, Response
from kvraft.frontends.http.json_steps import SMALL_BYTES
from kvraft.scheduling.scheduler import Priority
from kvraft.v1 import watch_pb2

WATCH: Final = "/kvraft.v1.WatchService/Watch"
TYPES: Final = {watch_pb2.EVENT_TYPE_PUT: "put", watch_pb2.EVENT_TYPE_DELETE: "delete"}
CAUSES: Final = {
    watch_pb2.CAUSE_REQUEST: "request",
    watch_pb2.CAUSE_EXPIRED: "expired",
    watch_pb2.CAUSE_REVOKED: "revoked",
    watch_pb2.CAUSE_FENCED: "fenced",
}
EVENT_STREAM: Final = "text/event-stream"
"""The content type of server-sent events. A browser's `EventSource` sends it in Accept."""
PASSING: Final = (429, 503, 504)
"""HTTP statuses of transient errors, after which a retry can succeed."""
HEADERS: Final = (
    *SAFE,
    *FOR_DATA,
    ("Content-Type", EVENT_STREAM),
    ("X-Accel-Buffering", "no"),  # stop nginx from buffering and delaying events
)
AGAIN_MS: Final = 1_000
"""Delay before a browser reconnects a watch."""
GIVE_UP_MS: Final = 60_000
"""Delay before a browser reconnects after a permanent error, unless the page closes the watch."""


class _ChangedError(Exception):
    """Raised to close the watch of a long poll when the watched key changes."""


class Watches:
    """Serves HTTP watches by calling the API's `Watch` method."""

    def __init__(self, services: Services, rpcs: Rpcs) -> None:
        self._services, self._watch = services, services.methods[WATCH].handler
        self._rpcs = rpcs

    async def _require_seen(self, request: Request, revision: int) -> None:
        """Reject a watch that starts at a revision which the store has not reached yet.

        Such a revision must come from another cluster. The watch would silently skip all changes up
        to that revision.
        """
        calls = self._services.calls
        if revision > calls.gateway.revision:  # this node may lag, so ask the leader
            options = ReadOptions(revision=revision)
            await calls.view(self._context(request), lambda _: None, options, requirement=ANY_USER)

    def _context(self, request: Request) -> RequestContext:
        return self._rpcs.context(request, None, self._services.methods[WATCH].name)

    async def changed(self, request: Request, key: bytes, after: int, seconds: float) -> int | None:
        """Wait for a key to change after revision `after`, and return None when it does.

        If `seconds` pass without a change, return the revision up to which the key is unchanged.
        """
        await self._require_seen(request, after)
        controller, context = self._services.access_controller, self._context(request)
        if controller.would_refuse(context, requirement := Grant.of_key(Verb.READ, key)):
            # A short wait could end before the watch's check.
            await controller.require(context, requirement)
        through = after

        async def see(data: bytes) -> None:
            nonlocal through
            response = watch_pb2.WatchResponse.FromString(data)
            if response.events:
                raise _ChangedError
            through = response.revision

        wanted = watch_pb2.WatchRequest(key=key, start_revision=after + 1)
        try:
            async with asyncio.timeout(seconds):
                await self._watch(wanted, context, see)
        except _ChangedError:
            return None
        except TimeoutError:
            return through
        raise AssertionError("the watch handler returned, but must only exit by raising an error")

    async def stream(self, request: Request, query: Query) -> Response | None:
        """Serve `GET /v1/watch`."""
        require_method(request, "GET")
        gateway = self._services.gateway

        async def write(lines: bytes, again_ms: int = AGAIN_MS) -> None:
            if not request.is_begun:
                request.begin(200, [*HEADERS, *of_cluster(gateway.cluster_id)])
                lines = b"retry: %d\n" % again_ms + lines
            await request.write(lines)

        async def send_event(data: bytes) -> None:
            if len(data) > SMALL_BYTES:
                await gateway.scheduler.next_slice(Priority.BULK)
            await write(_text(data))

        try:
            require_id(
                gateway.cluster_id, query.text("cluster_id")
            )  # a query parameter, because a browser's `EventSource` cannot send headers
            wanted = _wanted(request, query)
            query.end()
            await self._require_seen(request, wanted.start_revision - 1)
            await self._watch(wanted, self._context(request), send_event)
        except (CallError, HttpError) as error:
            # A browser's `EventSource` gives up on any status but 200 and hides the error from the
            # page, so send the error as an event.
            if not request.is_begun and EVENT_STREAM not in request.headers.get("accept", ""):
                raise
            problem = problem_of(error, self._services)
            again_ms = AGAIN_MS if problem.status in PASSING else GIVE_UP_MS
            await write(b"event: end\ndata: %b\n\n" % to_json(problem.members), again_ms)
        return None


def _wanted(request: Request, query: Query) -> watch_pb2.WatchRequest:
    key, prefix = query.data("key"), query.data("prefix")
    if key is not None and prefix is not None:
        raise invalid("key and prefix cannot both be given")
    wanted = watch_pb2.WatchRequest(previous=query.flag("previous"))
    if key is not None:
        wanted.key = key
    else:
        wanted.prefix = prefix or b""
    after = query.integer("after")
    last = request.headers.get("last-event-id")
    if last:  # Last-Event-ID overrides `after`, as a browser reconnects with the original URL
        after = whole_number("Last-Event-ID", last)
    if after is not None:
        wanted.start_revision = after + 1
    return wanted


@lru_cache(maxsize=16)
def _text(data: bytes) -> bytes:
    """Render a watch response as server-sent events. Watches of the same keys share the result."""
    return b"".join(_lines(watch_pb2.WatchResponse.FromString(data)))


def _lines(response: watch_pb2.WatchResponse) -> Iterator[bytes]:
    """Yield the lines of the server-sent events for one watch response.

    A client resumes after the last event ID that it received. Only the last event of a revision has
    an ID, so a partly received revision is sent again. Progress is reported as an ID without data.
    """
    events, through = response.events, response.revision
    for index, event in enumerate(events, 1):
        revision = event.entry.mod_revision
        is_last = index == len(events) or events[index].entry.mod_revision != revision
        if is_last and revision <= through:
            yield b"id: %d\n" % revision
        yield b"data: %b\n\n" % to_json(_event_json(event))
    if not events:
        yield b"id: %d\n\n" % through


def _event_json(event: watch_pb2.Event) -> dict[str, Any]:
    found = {
        "type": TYPES[event.type],
        "cause": CAUSES[event.cause],
        "entry": entry_json(event.entry),
    }
    if event.HasField("previous"):
        found["previous"] = entry_json(event.previous)
    if event.time_ms:
        time = datetime.fromtimestamp(event.time_ms / 1000, UTC)
        found["time"] = time.isoformat(timespec="milliseconds")
    if event.user:
        found["user"] = event.user
    return found
