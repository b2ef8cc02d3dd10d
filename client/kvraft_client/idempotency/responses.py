"""Stores and replays the idempotency middleware's HTTP responses, and builds its error
responses.
"""

import gzip
import json
import zlib
from base64 import b64decode, b64encode
from contextlib import suppress
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import Any

from kvraft_client._records.needed_grants import RunsLockDenied
from kvraft_client._records.run_records import (
    ANSWER_MAX_BYTES,
    AnswerNotKept,
    StillRunning,
    Unfinished,
    Unkept,
)
from kvraft_client.errors import (
    ConditionFailed,
    Exhausted,
    KeyReused,
    KvraftError,
    PermissionDenied,
    TransactionConflict,
    Unavailable,
)

_JSON = (("Content-Type", "application/json"),)
_NOT_KEPT = "this request was already processed, but its response was not stored"
_RETRY_LATER = "the request was not processed: retry later with the same Idempotency-Key"
_WITHOUT_BODY = (HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED)
_BODY_FROM_PROXY = ("x-sendfile", "x-accel-redirect")
"""Response headers that tell a reverse proxy to send a file as the response body."""
_ABOUT_ENCODED_BODY = frozenset(
    {"content-encoding", "content-length", "content-digest", "repr-digest", "etag"}
)


@dataclass(frozen=True, slots=True)
class Response:
    """An HTTP response."""

    status: int
    headers: tuple[tuple[str, str], ...]
    body: bytes

    @property
    def line(self) -> str:
        """The status line in the form that WSGI expects."""
        try:
            return f"{self.status} {HTTPStatus(self.status).phrase}"
        except ValueError:
            return f"{self.status} Status"

    @property
    def announced_size(self) -> int | None:
        """The body size that the status and headers imply, or None if the size is unspecified."""
        if self.status in _WITHOUT_BODY or any(map(self.header, _BODY_FROM_PROXY)):
            return 0
        length = self.header("content-length")
        return int(length) if length.isdecimal() else None

    @property
    def is_gzip(self) -> bool:
        """Whether the body is compressed with gzip."""
        return self.header("content-encoding").lower() == "gzip"

    def header(self, name: str) -> str:
        """Return the first value of a header, or "" if it is missing. `name` must be in lower
        case.
        """
        return next((value.strip() for each, value in self.headers if each.lower() == name), "")

    def without(self, names: frozenset[str]) -> Response:
        """Return a copy of the response without the given headers. The names must be in lower
        case.
        """
        headers = tuple(each for each in self.headers if each[0].lower() not in names)
        return replace(self, headers=headers)


def stored_form(response: Response, *, accepts_gzip: bool) -> dict[str, object] | Unkept:
    """Convert a response to JSON for the store."""
    forms = [{"base64": b64encode(response.body).decode()}]
    with suppress(UnicodeDecodeError):
        forms.insert(0, {"text": response.body.decode()})
    for content in forms:  # fall back to base64 if JSON escapes make the text too large
        stored: dict[str, object] = {"status": response.status, "headers": response.headers}
        stored |= content
        if response.is_gzip and not accepts_gzip:
            stored["always_gzip"] = True
        if len(json.dumps(stored, ensure_ascii=False).encode()) <= ANSWER_MAX_BYTES:
            return stored
    return Unkept(f"its body of {len(response.body)} bytes is too large when encoded")


def replay(stored: Any, *, accepts_gzip: bool) -> Response:
    """Build the response to a retried request from the stored result.

    The stored result is normally the first request's response. It can also be a JSON value that an
    operator set with `kvraft runs settle`.
    """
    if stored is None:
        return problem(HTTPStatus.CONFLICT, _NOT_KEPT)
    if not isinstance(stored, dict) or not {"status", "headers"} <= stored.keys():
        stored = {"status": 200, "headers": _JSON, "text": json.dumps(stored)}
    text = stored.get("text")
    body = b64decode(stored["base64"]) if text is None else text.encode()
    headers = (*map(tuple, stored["headers"]), ("Idempotent-Replayed", "true"))
    response = Response(stored["status"], headers, body)
    # Release 0.3.0 may have stored a truncated response, which must not be replayed.
    if len(body) < (response.announced_size or 0):
        return problem(HTTPStatus.CONFLICT, _NOT_KEPT)
    if response.is_gzip and not accepts_gzip and not stored.get("always_gzip"):
        return _decompressed(response)
    return response


def _decompressed(response: Response) -> Response:
    try:
        body = gzip.decompress(response.body)
    # Release 0.3.0 may have stored a truncated response, which must not be replayed.
    except OSError, EOFError, zlib.error:
        return problem(HTTPStatus.CONFLICT, _NOT_KEPT)
    headers = (*response.without(_ABOUT_ENCODED_BODY).headers, ("Content-Length", str(len(body))))
    return Response(response.status, headers, body)


def refusal(error: KvraftError) -> Response:
    """Return the HTTP response for an error that prevented the handler from starting.

    The response reveals no details of the store. Only a fault of the request gets a 4xx status.
    """
    match error:
        case KeyReused():
            status = 422
            detail = (
                "this Idempotency-Key was used for another request, which may have had an effect: "
                "to get its response, send that request again unchanged"
            )
        case PermissionDenied() if not isinstance(error, RunsLockDenied):
            status = 403
            detail = "the request was not processed: the server does not allow this method and path"
        case StillRunning():
            status = 409
            detail = "the first request with this Idempotency-Key is still being handled"
        case AnswerNotKept():
            status, detail = 409, _NOT_KEPT
        case Unfinished():
            status = 500
            detail = (
                "this request is not repeated, because the first request with this Idempotency-Key "
                "failed or was interrupted, and may have had an effect"
            )
        case Unavailable() | Exhausted():
            status, detail = 503, _RETRY_LATER
        case _:
            status, detail = 500, "the request was not processed, because of a fault of the server"
    return problem(status, detail)


def uncommitted(error: KvraftError, *, is_repeatable: bool) -> Response:
    """Return the HTTP response that replaces a handler's response whose commit has failed.

    Only a repeatable handler is known to have had no effect.
    """
    if is_repeatable and isinstance(error, ConditionFailed):
        return problem(412, "the request was not processed, because a condition is not met")
    if is_repeatable and isinstance(error, TransactionConflict | Unavailable | Exhausted):
        return problem(503, _RETRY_LATER)
    return problem(
        500, "the request may have had an effect: to find out, retry with the same Idempotency-Key"
    )


def problem(status: int, detail: str) -> Response:
    """Return an error response in the `application/problem+json` format (RFC 9457)."""
    report = {"title": HTTPStatus(status).phrase, "status": status, "detail": detail}
    body = json.dumps(report).encode()
    headers = [("Content-Type", "application/problem+json"), ("Content-Length", str(len(body)))]
    if status in (HTTPStatus.CONFLICT, HTTPStatus.SERVICE_UNAVAILABLE):
        headers.append(("Retry-After", "1"))
    return Response(status, tuple(headers), body)
