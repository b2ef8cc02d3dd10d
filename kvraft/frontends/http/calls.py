"""Maps HTTP requests to the handlers that gRPC uses, and renders their errors as JSON."""

import asyncio
import difflib
import json
import re
from base64 import b64encode
from collections.abc import AsyncIterator, Mapping
from functools import partial
from http import HTTPStatus
from math import ceil
from typing import Any, Final
from urllib.parse import unquote_to_bytes

from google.protobuf import json_format
from google.protobuf.message import Message

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import STATUS as CODES
from kvraft.api.common.errors import CallError, StatusCode, details_of
from kvraft.api.execution.methods import Method
from kvraft.api.services import Services
from kvraft.core.format.commands import Outcome, Reason
from kvraft.formats.duration import EXAMPLES, milliseconds_in
from kvraft.formats.protobuf_json import filled, parse_float
from kvraft.frontends.http.connection import Connection, Headers, Request, Response
from kvraft.frontends.http.json_bodies import TooManyValuesError, check_values, is_large, parsed
from kvraft.frontends.http.json_steps import blocks_of, protobuf_pieces
from kvraft.frontends.metadata import TOKEN_KEYS, token_credential
from kvraft.v1 import kv_pb2, lock_pb2, session_pb2

JSON_TYPE: Final = "application/json"
REPLAYED: Final = ("Kvraft-Replayed", "true")
"""The header of a response, or a rejection, that was stored for an earlier attempt."""

# -- Browser security headers
#
# A browser must never execute a stored value, and other sites must not read or write the store.


SAFE: Final[Headers] = (
    ("X-Content-Type-Options", "nosniff"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Referrer-Policy", "no-referrer"),
)
FOR_DATA: Final[Headers] = (
    ("Content-Security-Policy", "default-src 'none'; sandbox; frame-ancestors 'none'"),
    ("Cache-Control", "no-store"),
)

# -- Errors as problem details (RFC 9457)


STATUS: Final[Mapping[Reason, int]] = {
    Reason.TOO_LARGE: 413,
    Reason.KEY_REUSED: 422,
    Reason.COMPACTED: 410,
    Reason.OTHER_CLUSTER: 421,
    Reason.NO_SPACE: 507,
}
"""Error reasons that have their own HTTP status. Other errors map from their gRPC status code."""
STATUS_OF_CODE: Final[Mapping[StatusCode, int]] = {
    StatusCode.INVALID_ARGUMENT: 400,
    StatusCode.DEADLINE_EXCEEDED: 504,
    StatusCode.NOT_FOUND: 404,
    StatusCode.ALREADY_EXISTS: 409,
    StatusCode.RESOURCE_EXHAUSTED: 429,
    StatusCode.FAILED_PRECONDITION: 409,
    StatusCode.ABORTED: 409,
    StatusCode.OUT_OF_RANGE: 400,
    StatusCode.UNAVAILABLE: 503,
    StatusCode.DATA_LOSS: 500,
    StatusCode.UNAUTHENTICATED: 401,
    StatusCode.PERMISSION_DENIED: 403,
}
UNKNOWN_STATUS: Final = 504
"""HTTP status of every error after which this attempt may or may not have been applied."""
TRANSIENT: Final = frozenset(
    {
        Reason.NO_QUORUM,
        Reason.NOT_LEADER,
        Reason.MEMBER_SILENT,
        Reason.SHUTTING_DOWN,
        Reason.DEADLINE,
        Reason.OVERLOAD,
        Reason.NO_SPACE,
    }
)
"""Rejections for a passing condition, which an earlier attempt of the request may not have met."""


class HttpError(Exception):
    """An HTTP error response in the format of RFC 9457 (problem details)."""

    def __init__(
        self,
        status: int,
        reason: str,
        detail: str,
        *,
        outcome: str = Outcome.NOT_APPLIED.value,
        more: Mapping[str, Any] | None = None,
        headers: Headers = (),
    ) -> None:
        super().__init__(detail)
        self.status = status
        self.members = {
            "title": HTTPStatus(status).phrase,
            "status": status,
            "detail": detail,
            "reason": reason,
            "outcome": outcome,
            **(more or {}),
        }
        self.headers = headers

    def response(self) -> Response:
        headers = [("Content-Type", "application/problem+json"), *self.headers]
        retry_ms = self.members.get("retry_after_ms")
        if retry_ms and self.status in (429, 503):
            headers.append(("Retry-After", str(ceil(retry_ms / 1000))))
        if self.status == HTTPStatus.UNAUTHORIZED:
            headers.append(("WWW-Authenticate", 'Bearer realm="kvraft"'))
        return Response(self.status, headers, to_json(self.members) + b"\n")


def invalid(detail: str, status: int = 400) -> HttpError:
    return HttpError(status, Reason.INVALID.value, detail)


def require_method(request: Request, *allowed: str) -> None:
    """Raise HttpError (405) unless the request uses one of the allowed HTTP methods."""
    if request.method not in allowed:
        text = (
            f"method {request.method} is not allowed for this path; use {' or '.join(allowed)} "
            f"(curl -X {allowed[-1]})"
        )
        headers = [("Allow", ", ".join(allowed))]
        raise HttpError(405, "METHOD_NOT_ALLOWED", text, headers=headers)


def refuse_headers(request: Request, ignored: Mapping[str, str]) -> None:
    """Reject a request with an unsupported header. `ignored` maps header names to error texts."""
    for name, why in ignored.items():
        if name in request.headers:
            raise invalid(f"{name.title()}: {why}")


def problem_of(
    error: CallError | HttpError, services: Services, *, may_be_repeated: bool = False
) -> HttpError:
    """Convert an API error into an HTTP error.

    `may_be_repeated` marks a write that a proxy may have sent before without its caller's
    knowledge. The outcome must then hold for the earlier attempts too.
    """
    if isinstance(error, HttpError):
        return error
    reason, metadata = details_of(error, services.gateway.endpoints())
    outcome = metadata.pop("outcome")
    if may_be_repeated and reason in TRANSIENT and "replayed" not in metadata:
        outcome = Outcome.UNKNOWN.value
    more = {
        name: int(text) if text.isascii() and text.isdigit() else text
        for name, text in metadata.items()
    }
    status = STATUS.get(reason) or STATUS_OF_CODE[CODES[reason]]
    if error.outcome is Outcome.UNKNOWN:
        status = UNKNOWN_STATUS
    headers = [REPLAYED] if "replayed" in metadata else []
    return HttpError(
        status, reason.value, error.message, outcome=outcome, more=more, headers=headers
    )


# -- Cluster ID checks: a recreated cluster starts at revision 1 again


CLUSTER_HEADER: Final = "Kvraft-Cluster-Id"
NAME_HEADER: Final = "Kvraft-Cluster"
"""Request header with the name of the cluster that the client expects."""


def of_cluster(cluster_id: int) -> Headers:
    """Return the response header with the cluster ID, or no header before bootstrap."""
    return ((CLUSTER_HEADER, f"{cluster_id:016x}"),) if cluster_id else ()


def require_id(cluster_id: int, given: str | None) -> None:
    """Reject a request that expects another cluster ID; revisions differ between clusters."""
    known = f"{cluster_id:016x}"
    if given is not None and cluster_id and given.strip().lower() != known:
        text = f"{CLUSTER_HEADER} is {given:.99}, but this node belongs to cluster {known}"
        advice = "read your data again: revisions, tokens and leases are valid in one cluster only"
        raise CallError(Reason.OTHER_CLUSTER, Outcome.NOT_APPLIED, text, advice=advice)


# -- JSON output: bytes that are not UTF-8 use base64, and 64-bit IDs are strings


_encode: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode
"""A shared JSON encoder; `json.dumps` would create a new one for each call."""


def to_json(content: object) -> bytes:
    # An error can quote a lone surrogate, for which Python's escape is also that of JSON.
    return _encode(content).encode(errors="backslashreplace")


def bytes_json(name: str, data: bytes) -> dict[str, str]:
    """Return a JSON field for binary data: text if the data is valid UTF-8, otherwise base64."""
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": b64encode(data).decode()}


def entry_json(entry: kv_pb2.Entry, *, with_value: bool = True) -> dict[str, Any]:
    """Return a key and its value as JSON. A deleted key has only its name and its revision."""
    found: dict[str, Any] = bytes_json("key", entry.key)
    if entry.value_omitted:
        found["value_omitted"] = True
    elif with_value and entry.version:
        found |= bytes_json("value", entry.value)
    found["mod_revision"] = entry.mod_revision
    if entry.version:
        found |= {"create_revision": entry.create_revision, "version": entry.version}
    if entry.lease_id:
        found["lease_id"] = str(entry.lease_id)
    return found


# -- Methods of the API


IN_JSON: Final = {
    "content-encoding": "compressed request bodies are not supported",
    "if-match": "only supported for /v1/kv; set `condition` in the body instead",
    "if-none-match": "only supported for /v1/kv; set `condition` in the body instead",
    "kvraft-fence": "only supported for /v1/kv; set `fences` in the body instead",
}
"""Headers that are not allowed when calling a gRPC method over HTTP, each with its error text."""


def idempotency_key(request: Request) -> bytes | None:
    """Return the value of the Idempotency-Key header, without surrounding quotes."""
    once = request.headers.get("idempotency-key")
    if once is not None and len(once) > 1 and once[0] == once[-1] == '"':
        once = once[1:-1]
    return None if once is None else once.encode("latin-1")


def _identify(request: Request, method: Method, given: Any) -> None:
    """Use the Idempotency-Key header as a write's request ID, unless the body has an ID.

    Methods that do not take a request ID are safe to repeat. They ignore the header instead of
    rejecting it, because a proxy may add it to any request.
    """
    once, fields = idempotency_key(request), given.DESCRIPTOR.fields_by_name
    is_change = "identity" in fields and not isinstance(given, session_pb2.ResolveRequest)
    if once is not None and is_change and not given.HasField("identity"):
        given.identity.idempotency_key = once
    has_id = is_change and given.HasField("identity")
    request.is_repeatable_write = has_id or (once is not None and method.is_write)


async def _alone(request: Message) -> AsyncIterator[Message]:
    yield request


class Rpcs:
    """Calls the methods of the API on behalf of HTTP requests."""

    def __init__(self, services: Services) -> None:
        self._gateway, self._methods = services.gateway, services.methods
        self.scheduler = services.gateway.scheduler

    def context(
        self, request: Request, seconds: float | None = None, method: str = ""
    ) -> RequestContext:
        """Create a call's context. The credential is the request's token or the connection's
        certificate, never an identity that a proxy asserts.
        """
        headers, connection = request.headers, request.connection
        cluster = headers.get(NAME_HEADER.lower())
        token = token_credential([headers[key] for key in TOKEN_KEYS if key in headers])
        credential = token or connection.certificate
        return self._gateway.context(connection.peer, cluster, seconds, (), credential, method)

    async def call(
        self, request: Request, name: str, message: Message, seconds: float | None = None
    ) -> Any:
        """Call a unary method and return its response; raise CallError on failure."""
        method = self._methods[name]
        return await method.handler(message, self.context(request, seconds, method.name))

    async def call_json(self, request: Request, query: Query) -> Response:
        """Serve a gRPC method over HTTP POST, using protobuf's JSON mapping for both bodies."""
        name = request.path
        method = self._methods.get(name)
        seconds = query.seconds("timeout")
        query.end()
        if method is None:
            meant = difflib.get_close_matches(name, self._methods, n=1)
            hint = f"; did you mean {meant[0]}?" if meant else ""
            raise HttpError(404, "METHOD_NOT_FOUND", f"there is no method {name}{hint}")
        refuse_headers(request, IN_JSON)
        if name not in method.http_paths:
            raise invalid(f"streaming method {name} requires gRPC; for watches, use GET /v1/watch")
        if not request.body and method.request is kv_pb2.TxnRequest:
            # An empty transaction succeeds, which would hide that its file was never written.
            raise invalid("the body is empty: send the transaction as a JSON object")
        try:
            body = request.body or b"{}"
            given = await parsed(lambda: _parsed(method.request(), body), in_thread=is_large(body))
        except TooManyValuesError as error:
            raise HttpError(413, Reason.TOO_LARGE.value, str(error)) from None
        except (
            json_format.ParseError,
            ValueError,
            TypeError,
            OverflowError,
            RecursionError,
        ) as error:
            raise invalid(f"the body is not valid JSON for this method: {error}") from None
        _identify(request, method, given)
        handle = method.handler
        if method.streams_responses:
            handle = partial(_last_response, method, request.connection)
        response = await handle(given, self.context(request, seconds, method.name))
        pieces, hold = protobuf_pieces(response), request.connection.hold
        blocks = await blocks_of(self.scheduler, pieces, response.ByteSize(), hold)
        hold(0)
        headers = [("Content-Type", JSON_TYPE)]
        if method.is_write and hasattr(response, "header") and response.header.replayed:
            headers.append(REPLAYED)
        return Response(200, headers, b"".join((*blocks, b"\n")))


async def _last_response(
    method: Method, connection: Connection, request: Message, context: RequestContext
) -> Any:
    last: Any = None

    async def see(response: Any) -> None:
        nonlocal last
        last = response
        if isinstance(response, lock_pb2.AcquireResponse) and response.HasField("queued"):
            connection.cancel_at_eof()  # or the node would confirm a grant that nobody receives

    given = _alone(request) if method.streams_requests else request
    try:
        async with asyncio.timeout(context.timeout):
            await method.handler(given, context, see)
    except TimeoutError:
        text, advice = "the request timed out", "send the same request again"
        raise CallError(Reason.UNKNOWN_RESULT, Outcome.UNKNOWN, text, advice=advice) from None
    return last


def _parsed(request: Message, body: bytes) -> Message:
    """Fill a protobuf request from a JSON body in UTF-8, UTF-16 or UTF-32."""
    text = body.decode(json.detect_encoding(body), "surrogatepass")
    check_values(text)
    content = json.loads(text, object_pairs_hook=_object, parse_float=parse_float)
    if not isinstance(content, dict):
        raise TypeError(f"expected a JSON object, got {type(content).__name__}")
    _encode(content).encode()  # rejects lone surrogates, on which protobuf's name lookups fail
    return filled(request, content)


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError(f"a JSON object has a duplicate field; its fields are: {', '.join(found)}")
    return found


# -- Query parameters


INTEGER_MAX: Final = (1 << 63) - 2
"""Largest integer allowed in a request. Adding 1 to it must not overflow an int64."""
DURATION_MAX_MS: Final = 10**16
"""Largest duration allowed in a request. It fits into an int64, also after rounding as a float."""


def whole_number(name: str, text: str) -> int:
    """Parse a non-negative integer. `name` identifies the parameter or header in errors."""
    if not re.fullmatch("[0-9]{1,19}", text) or int(text) > INTEGER_MAX:
        raise invalid(f"{name}: must be a non-negative whole number, got {text!r:.99}")
    return int(text)


class Query:
    """The query parameters of a request. Handlers consume them, and leftovers are rejected."""

    def __init__(self, text: str) -> None:
        self._values: dict[str, bytes] = {}
        self._known: list[str] = []
        for pair in filter(None, text.split("&")):
            name, _, value = pair.partition("=")
            if name in self._values:
                raise invalid(f"{name}: given twice")
            self._values[name] = unquote_to_bytes(value.replace("+", " "))

    def data(self, name: str) -> bytes | None:
        self._known.append(name)
        return self._values.pop(name, None)

    def text(self, name: str) -> str | None:
        given = self.data(name)
        return None if given is None else given.decode(errors="backslashreplace")

    def integer(self, name: str) -> int | None:
        given = self.text(name)
        return None if given is None else whole_number(name, given)

    def flag(self, name: str) -> bool:
        """Consume a boolean parameter, ignoring case. A name without a value means true."""
        given = self.text(name)
        given = given and given.lower()
        if given not in (None, "", "true", "false", "1", "0"):
            raise invalid(f"{name}: must be true or false, got {given!r}")
        return given in ("", "true", "1")

    def seconds(self, name: str) -> float | None:
        """Consume a duration such as 500ms or 1h30m. A number without a unit means seconds."""
        given = self.text(name)
        if given is None:
            return None
        is_bare = given.replace(".", "", 1).isdigit()
        milliseconds = milliseconds_in(f"{given}s" if is_bare else given)
        if milliseconds is None:
            raise invalid(f"{name}: must be a duration such as {EXAMPLES}, got {given!r:.99}")
        if milliseconds > DURATION_MAX_MS:
            raise invalid(f"{name}: the duration {given:.99} is too long")
        return float(milliseconds / 1_000)

    def refuse(self, advice: Mapping[str, str]) -> None:
        """Reject the parameters that `advice` names, each with what to use instead."""
        for name in self._values:
            if name in advice:
                raise invalid(f"unknown query parameter {name!r}: {advice[name]}")

    def end(self) -> None:
        """Reject any parameter that no handler has consumed, such as a misspelled one."""
        for name in self._values:
            meant = difflib.get_close_matches(name, self._known, n=1)
            hint = f"did you mean {meant[0]}? " if meant else ""
            known = f"known: {', '.join(self._known)}" if self._known else "this request takes none"
            raise invalid(f"unknown query parameter {name!r} ({hint}{known})")
