"""etcd's JSON gateway: the methods of the etcd API under /v3, and /version and /health."""

import re
from collections import deque
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import parse_qs

from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import CallError, Status, StatusCode, status_error, status_of
from kvraft.api.etcd.cluster import OVER_HTTP
from kvraft.api.etcd.errors import etcd_status, translate
from kvraft.api.etcd.maintenance import ETCD_VERSION, lacks_space
from kvraft.api.execution.methods import Method
from kvraft.api.services import Services
from kvraft.core.format.commands import Reason
from kvraft.frontends.http.calls import (
    FOR_DATA,
    JSON_TYPE,
    SAFE,
    HttpError,
    Query,
    of_cluster,
    require_method,
    to_json,
)
from kvraft.frontends.http.connection import Headers, Request, Response
from kvraft.frontends.http.etcd_json import JsonError, Requests, pieces
from kvraft.frontends.http.json_bodies import LARGE_BYTES, parsed
from kvraft.frontends.http.json_steps import BLOCK_BYTES, blocks_of
from kvraft.frontends.metadata import context_of
from kvraft.scheduling.scheduler import Priority, Scheduler
from kvraft.v1 import error_pb2

VERSION_PATH: Final = "/version"
HEALTH_PATH: Final = "/health"
CHECK_PATHS: Final = (
    "/livez/serializable_read",
    "/readyz/data_corruption",
    "/readyz/linearizable_read",
    "/readyz/non_learner",
    "/readyz/serializable_read",
)
"""The single checks behind etcd's /livez and /readyz."""

# -- Errors


HTTP_STATUS: Final[Mapping[StatusCode, int]] = {
    StatusCode.INVALID_ARGUMENT: 400,
    StatusCode.FAILED_PRECONDITION: 400,
    StatusCode.OUT_OF_RANGE: 400,
    StatusCode.UNAUTHENTICATED: 401,
    StatusCode.PERMISSION_DENIED: 403,
    StatusCode.NOT_FOUND: 404,
    StatusCode.ALREADY_EXISTS: 409,
    StatusCode.ABORTED: 409,
    StatusCode.RESOURCE_EXHAUSTED: 429,
    StatusCode.UNIMPLEMENTED: 501,
    StatusCode.UNAVAILABLE: 503,
    StatusCode.DEADLINE_EXCEEDED: 504,
}
"""The HTTP status of each gRPC status code. All other codes have the status 500."""
_CODE_OF_STATUS: Final = {
    403: StatusCode.PERMISSION_DENIED,
    421: StatusCode.PERMISSION_DENIED,
    500: StatusCode.INTERNAL,
}
_AS_JSON: Final[Headers] = (("Content-Type", JSON_TYPE),)
_NOT_FOUND: Final = Status(StatusCode.NOT_FOUND, "Not Found")
_NOT_ALLOWED: Final = Status(StatusCode.UNIMPLEMENTED, "Method Not Allowed")
_TOO_LARGE: Final = etcd_status(StatusCode.INVALID_ARGUMENT, "request is too large")


def error_response(error: CallError | HttpError) -> Response:
    """Return the response to a request that failed outside its method, in etcd's format."""
    if isinstance(error, CallError):
        return _failure(translate(error))
    if error.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
        return _failure(_TOO_LARGE)
    code = _CODE_OF_STATUS.get(error.status, StatusCode.INVALID_ARGUMENT)
    return _failure(Status(code, str(error)))._replace(status=error.status)


def _failure(status: Status, *details: object, in_stream: bool = False) -> Response:
    """Return an error with the fields of current etcd, and also those of etcd 3.4 and 3.5."""
    code = HTTP_STATUS.get(status.code, 500)
    content = {"code": status.code, "message": status.message}
    if in_stream:
        phrase = HTTPStatus(code).phrase
        content |= {"grpc_code": status.code, "http_code": code, "http_status": phrase}
    else:
        content["error"] = status.message
    body = to_json({**content, "details": details} if details else content)
    return Response(code, _AS_JSON, b'{"error":%b}\n' % body if in_stream else body)


def _invalid(text: str) -> CallError:
    return status_error(Status(StatusCode.INVALID_ARGUMENT, text))


# -- Requests


_METADATA_PREFIX: Final = "grpc-metadata-"
_TIMEOUT: Final = re.compile(r"([0-9]{1,18})([HMSmun])")
_SECONDS: Final = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}


def _timeout(request: Request) -> float | None:
    if (given := request.headers.get("grpc-timeout")) is None:
        return None
    if (found := _TIMEOUT.fullmatch(given)) is None:
        raise _invalid(f"invalid grpc-timeout: {given:.99}")
    return int(found[1]) * _SECONDS[found[2]] or None


async def _next(requests: Requests) -> Message:
    try:
        return await parsed(requests.read, in_thread=requests.is_large)
    except JsonError as error:
        raise _invalid(str(error)) from None


async def _all(
    first: Message | None, requests: Requests, scheduler: Scheduler
) -> AsyncIterator[Message]:
    """Yield the requests of a stream. As in etcd, a malformed request ends the input."""
    if first is not None:
        yield first
    with suppress(JsonError):
        while requests.left:
            await scheduler.pause()  # a body can hold 100,000 requests
            yield await parsed(requests.read, in_thread=requests.is_large)


# -- The gateway


class EtcdJsonApi:
    """Calls the methods of the etcd API on behalf of HTTP requests."""

    def __init__(self, services: Services, methods: Mapping[str, Method]) -> None:
        """`methods` are the methods of the etcd API, by their gRPC path."""
        self._services = services
        self._methods = {path: each for each in methods.values() for path in each.http_paths}
        self._scheduler = services.gateway.scheduler

    async def call(self, request: Request, _query: Query) -> Response | None:
        """Serve a request for a path under /v3."""
        method = self._methods.get(request.path)
        if method is None or request.method != "POST":
            return _failure(_NOT_FOUND if method is None else _NOT_ALLOWED)
        requests = Requests(method.request, request.body)
        try:
            if method.streams_responses:
                await self._stream(request, method, requests)
                return None
            return await self._unary(request, method, requests)
        except CallError as error:
            if error.reason is Reason.NO_QUORUM:  # a load balancer may then choose another node
                request.connection.close_after_response()
            failure = self._failure(method, error)
            if not request.is_begun:
                if not method.streams_responses:
                    return failure
                # As in etcd, a stream's error is a chunk too: Patroni reads nothing else.
                request.begin(failure.status, self._headers())
            await request.write(failure.body)
            return None
        finally:
            request.connection.hold(0)

    def _failure(self, method: Method, error: CallError) -> Response:
        """Return the response to a failed call, with the details that a gRPC status would have."""
        status, details = method.translate(error), []
        if status.has_details:
            for each in status_of(error, self._services.gateway.endpoints(), status).details:
                info = MessageToDict(error_pb2.ErrorInfo.FromString(each.value))
                details.append({"@type": each.type_url, **info})
        return _failure(status, *details, in_stream=method.streams_responses)

    def _context(self, request: Request, method: Method) -> RequestContext:
        """Create a call's context. Metadata is accepted with or without etcd's header prefix."""
        metadata = [
            (name.removeprefix(_METADATA_PREFIX), value) for name, value in request.headers.items()
        ]
        client, timeout = request.connection, _timeout(request)
        context = context_of(
            self._services, method, client.peer, metadata, timeout, client.certificate
        )
        # A waiter that may have left gets no lock and no leadership.
        return context._replace(
            metadata=(*context.metadata, OVER_HTTP), on_queued=client.cancel_at_eof
        )

    def _headers(self) -> Headers:
        return (*_AS_JSON, *SAFE, *FOR_DATA, *of_cluster(self._services.gateway.cluster_id))

    async def _unary(self, request: Request, method: Method, requests: Requests) -> Response | None:
        given, context = await _next(requests), self._context(request, method)
        blocks = await self._json(
            request, method, method.encode(await method.handler(given, context))
        )
        left = sum(map(len, blocks))
        if left <= BLOCK_BYTES:
            return Response(200, _AS_JSON, b"".join(blocks))
        request.begin(200, [*self._headers(), ("Content-Length", str(left))])
        while blocks:
            left -= len(blocks[0])
            request.connection.hold(left)
            await request.write(blocks.popleft())
            await self._scheduler.pause(Priority.BULK)  # a write to a fast client never waits
        return None

    async def _stream(self, request: Request, method: Method, requests: Requests) -> None:
        """Send each response as one line, in its own chunk: some clients parse chunk by chunk."""
        # A stream keeps its body, as bytes and as text, for as long as it is open.
        kept = 2 * len(request.body) if len(request.body) > LARGE_BYTES else 0
        request.connection.hold(kept)
        request.stall_s = self._services.limits.etcd_pause_ms / 1000

        async def send(response: Any) -> None:
            blocks = await self._json(request, method, method.encode(response))
            line = b"".join((b'{"result":', *blocks, b"}\n"))
            blocks.clear()
            if not request.is_begun:
                request.begin(200, [*self._headers(), ("X-Accel-Buffering", "no")])
            request.connection.hold(kept)
            await request.write(line)

        is_empty = not requests.left
        first, context = await _next(requests), self._context(request, method)
        given = (
            _all(None if is_empty else first, requests, self._scheduler)
            if method.streams_requests
            else first
        )
        await method.handler(given, context, send)
        if not request.is_begun:
            request.begin(200, self._headers())

    async def _json(self, request: Request, method: Method, data: bytes) -> deque[bytes]:
        """Convert an encoded response to blocks of JSON, which count against the buffer budget."""
        text = pieces(method.response, data)
        return await blocks_of(self._scheduler, text, len(data), request.connection.hold)

    async def version(self, request: Request, _query: Query) -> Response:
        """Serve /version. Clients choose their paths and features by this version of etcd."""
        require_method(request, "HEAD", "GET")
        names = ("etcdserver", "etcdcluster", "storage")
        return Response(200, _AS_JSON, to_json(dict.fromkeys(names, ETCD_VERSION)))

    async def health(self, request: Request, _query: Query) -> Response:
        """Serve /health, with etcd's query parameters `serializable` and `exclude`."""
        require_method(request, "HEAD", "GET")
        options = parse_qs(request.target.partition("?")[2])
        reason = await self._failing(options)
        body = to_json({"health": "false" if reason else "true", "reason": reason})
        return Response(503 if reason else 200, _AS_JSON, body)

    async def check(self, request: Request, _query: Query) -> Response:
        """Serve one of `CHECK_PATHS`. Corruption is never reported, because it stops the node."""
        require_method(request, "HEAD", "GET")
        health, why = self._services.health, None
        match request.path:
            case "/readyz/linearizable_read":
                why = await health.check()
            case "/readyz/serializable_read" if not health.serves_locally:
                why = await health.check()  # a first read barrier
            case "/readyz/non_learner" if health.is_learner:
                why = "not supported for learner"
        name, text = request.path.rpartition("/")[2], "ok\n"
        if why is not None:
            text = f"[-]{name} failed: {why}\n"
        elif "verbose" in parse_qs(request.target.partition("?")[2], keep_blank_values=True):
            text = f"[+]{name} ok\nok\n"
        headers = (("Content-Type", "text/plain; charset=utf-8"),)
        return Response(200 if why is None else 503, headers, text.encode())

    async def _failing(self, options: Mapping[str, list[str]]) -> str:
        """Return why the node is not healthy, in etcd's words; empty if the node is healthy."""
        figures = self._services.figures()
        if lacks_space(figures.status) and "NOSPACE" not in options.get("exclude", ()):
            return "ALARM NOSPACE"
        if options.get("serializable", [""])[0] == "true":
            return ""
        if figures.leader is None or not figures.quorum_reachable:
            return "RAFT NO LEADER"
        why = await self._services.health.check()
        return "" if why is None else f"RANGE ERROR:{why}"
