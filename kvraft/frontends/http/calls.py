"""Requests by HTTP reach the same handlers as those by gRPC, and get the same errors, as JSON."""

import asyncio
import difflib
import json
import re
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from http import HTTPStatus
from math import ceil
from typing import Any, Final, Never, TypeVar
from urllib.parse import unquote_to_bytes

from google.protobuf import descriptor_pool, json_format, message_factory
from google.protobuf.message import Message

from kvraft.api.calls import Context, Handler
from kvraft.api.cluster_name import require_name
from kvraft.api.errors import DETAILS_KEY, CallError
from kvraft.core.commands import Outcome, Reason
from kvraft.core.machine import StateMachine
from kvraft.frontends.http.connection import Headers, Request, Response
from kvraft.replica.port import Node
from kvraft.v1 import error_pb2, kv_pb2

JSON_TYPE: Final = "application/json"
T = TypeVar("T")

# -- What a browser may do with an answer
#
# A stored value must never run as a page, and a foreign page must neither read nor write.


SAFE: Final[Headers] = (
    ("X-Content-Type-Options", "nosniff"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Referrer-Policy", "no-referrer"),
)
FOR_DATA: Final[Headers] = (
    ("Content-Security-Policy", "default-src 'none'; sandbox; frame-ancestors 'none'"),
    ("Cache-Control", "no-store"),
)

# -- Problems: errors as RFC 9457 has them


STATUS: Final[Mapping[str, int]] = {
    Reason.TOO_LARGE.value: 413,
    Reason.KEY_REUSED.value: 422,
    Reason.COMPACTED.value: 410,
    Reason.NO_SPACE.value: 507,
}
"""Reasons whose status differs from that of their gRPC code."""
STATUS_OF_CODE: Final[Mapping[int, int]] = {
    3: 400,  # INVALID_ARGUMENT
    4: 504,  # DEADLINE_EXCEEDED
    5: 404,  # NOT_FOUND
    6: 409,  # ALREADY_EXISTS
    8: 429,  # RESOURCE_EXHAUSTED
    9: 409,  # FAILED_PRECONDITION
    10: 409,  # ABORTED
    11: 400,  # OUT_OF_RANGE
    14: 503,  # UNAVAILABLE
}
OTHER_CLUSTER: Final = 421
"""Status of a request that reached a node of another cluster."""
UNKNOWN_STATUS: Final = 504
"""Status of every error whose outcome is unknown, whatever caused it."""


class ProblemError(Exception):
    """An error as the client gets it."""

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
        """`more`: further members of the JSON object."""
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
        """Return it as an answer."""
        headers = [("Content-Type", "application/problem+json"), *self.headers]
        retry_ms = self.members.get("retry_after_ms")
        if retry_ms and self.status in (429, 503):
            headers.append(("Retry-After", str(ceil(retry_ms / 1000))))
        return Response(self.status, headers, to_json(self.members) + b"\n")


def invalid(detail: str, status: int = 400) -> ProblemError:
    """Return the error for a request that cannot be understood."""
    return ProblemError(status, Reason.INVALID.value, detail)


def require_method(request: Request, *allowed: str) -> None:
    """Raise a ProblemError if a request has another method."""
    if request.method not in allowed:
        text = f"{request.method}: {' or '.join(allowed)} is expected here (curl: -X {allowed[-1]})"
        headers = [("Allow", ", ".join(allowed))]
        raise ProblemError(405, "METHOD_NOT_ALLOWED", text, headers=headers)


def refuse_headers(request: Request, ignored: Mapping[str, str]) -> None:
    """Refuse headers that would be ignored, though the client counts on them; `ignored`: why."""
    for name, why in ignored.items():
        if name in request.headers:
            raise invalid(f"{name.title()}: {why}")


def _problem(status: error_pb2.ErrorStatus) -> ProblemError:
    """Return the error that a gRPC client would get."""
    info = error_pb2.ErrorInfo.FromString(status.details[0].value)
    more: dict[str, Any] = {
        name: int(text) if text.isascii() and text.isdigit() else text
        for name, text in info.metadata.items()
    }
    outcome = more.pop("outcome")
    code = STATUS.get(info.reason) or STATUS_OF_CODE.get(status.code, 500)
    if outcome == Outcome.UNKNOWN.value:
        code = UNKNOWN_STATUS
    return ProblemError(code, info.reason, status.message, outcome=outcome, more=more)


# -- Which cluster it is: one that was set up anew begins at revision 1 again


CLUSTER_HEADER: Final = "Kvraft-Cluster-Id"
NAME_HEADER: Final = "Kvraft-Cluster"
"""Names the cluster for which a request is meant, as programs do by gRPC."""


def of_cluster(machine: StateMachine) -> Headers:
    """Return the header that names the node's cluster by its random id."""
    return ((CLUSTER_HEADER, f"{machine.cluster_id:016x}"),) if machine.cluster_id else ()


def require_cluster(node: Node, headers: Mapping[str, str]) -> None:
    """Refuse a request whose headers name another cluster."""
    require_id(node.machine, headers.get(CLUSTER_HEADER.lower()))
    name = headers.get(NAME_HEADER.lower())
    if name is not None:
        try:
            require_name(node, name)
        except CallError as error:
            raise ProblemError(OTHER_CLUSTER, error.reason.value, error.message) from None


def require_id(machine: StateMachine, given: str | None) -> None:
    """Refuse what was meant for another cluster, whose numbers mean nothing here."""
    known = f"{machine.cluster_id:016x}"
    if given is not None and machine.cluster_id and given.strip().lower() != known:
        text = (
            f"{CLUSTER_HEADER}: this is cluster {known}, not {given:.99}; read everything again: "
            "revisions, tokens and leases of another cluster mean nothing here"
        )
        raise ProblemError(OTHER_CLUSTER, Reason.OTHER_CLUSTER.value, text)


# -- JSON of our own: what is not UTF-8 is in base64, and 64-bit ids are strings


_encode: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode
"""`json.dumps` would make an encoder for each call."""


def to_json(content: object) -> bytes:
    """Encode a JSON text of one line."""
    return _encode(content).encode()


def bytes_json(name: str, data: bytes) -> dict[str, str]:
    """Return a member with a key or a value."""
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": b64encode(data).decode()}


def entry_json(entry: kv_pb2.Entry, *, with_value: bool = True) -> dict[str, Any]:
    """Return an entry; of a deleted one only its key and the revision of the delete."""
    found: dict[str, Any] = bytes_json("key", entry.key)
    if with_value and entry.version and not entry.value_omitted:
        found |= bytes_json("value", entry.value)
    found["mod_revision"] = entry.mod_revision
    if entry.version:
        found |= {"create_revision": entry.create_revision, "version": entry.version}
    if entry.lease_id:
        found["lease_id"] = str(entry.lease_id)
    return found


# -- Handlers of gRPC


class RpcContext:
    """Takes the place of gRPC's context in a handler."""

    def __init__(
        self, seconds: float | None, write: Callable[[Any], Awaitable[None]] | None = None
    ) -> None:
        """`seconds`: what the client leaves for the call; None: the server's default."""
        self._seconds = seconds
        self._write = write

    def time_remaining(self) -> float | None:
        """Return the time left for the call, which handlers ask for as they begin."""
        return self._seconds

    async def write(self, message: Any) -> None:
        """Take a message of a stream."""
        assert self._write is not None, "the call is a stream"
        await self._write(message)

    async def abort(
        self, _code: object, _text: str, trailer: tuple[tuple[str, bytes], ...]
    ) -> Never:
        """End the call with an error."""
        raise _problem(error_pb2.ErrorStatus.FromString(dict(trailer)[DETAILS_KEY]))


IN_JSON: Final = {
    "content-encoding": "the body is not unpacked",
    "if-match": "only for /v1/kv; here it is `condition` in the body",
    "if-none-match": "only for /v1/kv; here it is `condition` in the body",
    "kvraft-fence": "only for /v1/kv; here it is `fences` in the body",
}
"""Headers that a call would ignore."""
ENDING: Final = ("/kvraft.v1.LockService/Acquire", "/kvraft.v1.LeaseService/KeepAlive")
"""The streams that end by themselves after one request: their last message is the answer."""


def idempotency_key(request: Request) -> bytes | None:
    """Return the name under which a change is applied once."""
    once = request.headers.get("idempotency-key")
    if once is not None and len(once) > 1 and once[0] == once[-1] == '"':
        once = once[1:-1]
    return None if once is None else once.encode("latin-1")


def _identify(request: Request, given: Any) -> None:
    """Give a change the identity of its request's header, unless its body has one.

    A proxy may add the header to every request. Those that take no identity can be repeated.
    """
    once, fields = idempotency_key(request), given.DESCRIPTOR.fields_by_name
    is_change = "identity" in fields and "fences" in fields  # `Resolve` only asks for one
    if once is not None and is_change and not given.HasField("identity"):
        given.identity.idempotency_key = once


async def _alone(request: Message) -> AsyncIterator[Message]:
    """Yield the one request of a stream."""
    yield request


class Rpcs:
    """The handlers of a node, by full method name."""

    def __init__(self, methods: Mapping[str, Handler]) -> None:
        self._methods = methods

    async def call(self, name: str, request: Message, seconds: float | None = None) -> Any:
        """Return a method's response; ProblemError if it ends in an error."""
        handle: Any = self._methods[name].unary_unary
        return await handle(request, RpcContext(seconds))

    async def call_json(self, request: Request, query: "Query") -> Response:
        """Answer a POST whose path names a method, with messages in protobuf's JSON form."""
        name = request.path
        handler = self._methods.get(name)
        seconds = query.seconds("timeout")
        query.end()
        if handler is None:
            meant = difflib.get_close_matches(name, self._methods, n=1)
            hint = f"; did you mean {meant[0]}?" if meant else ""
            raise ProblemError(404, "METHOD_NOT_FOUND", f"there is no method {name}{hint}")
        refuse_headers(request, IN_JSON)
        is_stream = handler.request_streaming or handler.response_streaming
        if is_stream and name not in ENDING:
            raise invalid(f"{name} is a stream, which only gRPC serves; for watches: GET /v1/watch")
        try:
            body = request.body or b"{}"
            given = await converted(len(body), lambda: _parsed(_request_of(name), body))
        except (json_format.ParseError, ValueError, TypeError, RecursionError) as error:
            raise invalid(f"the body is no JSON form of this request: {error}") from None
        _identify(request, given)
        response = await (self._follow if is_stream else self.call)(name, given, seconds)
        text = await converted(
            response.ByteSize(),
            lambda: json_format.MessageToJson(response, indent=None, ensure_ascii=False),
        )
        return Response(200, [("Content-Type", JSON_TYPE)], f"{text}\n".encode())

    async def _follow(self, name: str, request: Message, seconds: float | None) -> Any:
        """Return the last message of a stream."""
        last: Any = None

        async def see(response: Any) -> None:
            nonlocal last
            last = response

        handler: Any = self._methods[name]
        context = RpcContext(seconds, see)
        try:
            async with asyncio.timeout(seconds):
                if handler.request_streaming:
                    await handler.stream_stream(_alone(request), context)
                else:
                    await handler.unary_stream(request, context)
        except TimeoutError:
            text = "no answer in time; ask again with the same request"
            raise ProblemError(
                UNKNOWN_STATUS, Reason.UNKNOWN_RESULT.value, text, outcome=Outcome.UNKNOWN.value
            ) from None
        return last


LARGE_BYTES: Final = 64 << 10
"""Size from which a message is converted on a worker thread: a page of 10,000 entries takes 0.1 s,
for which the node would not answer its peers."""


async def converted(size: int, convert: Callable[[], T]) -> T:
    """Return the result of a conversion from or to JSON of so many bytes."""
    return await asyncio.to_thread(convert) if size > LARGE_BYTES else convert()


def _parsed(request: Message, body: bytes) -> Message:
    """Fill a request from its JSON form, in any encoding of Unicode."""
    content = json.loads(body, object_pairs_hook=_object)
    if not isinstance(content, dict):
        raise TypeError(f"an object is expected, got {type(content).__name__}")
    _require_base64(request.DESCRIPTOR, content)
    return json_format.ParseDict(content, request)


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError(f"a name is given twice in one object: {', '.join(found)}")
    return found


BASE64: Final = re.compile(r"[A-Za-z0-9+/_\s-]*+={0,2}\s*+")
"""Many programs break its lines. `*+` never goes back, which would take hours for many blanks."""


def _require_base64(kind: Any, content: object) -> None:
    """Refuse plain text in the place of bytes, of which protobuf would decode some characters.

    `kind`: the descriptor of the message.
    """
    for name, given in content.items() if isinstance(content, dict) else ():
        field = kind.fields_by_camelcase_name.get(name) or kind.fields_by_name.get(name)
        for each in given if isinstance(given, list) else [given]:
            if field is None or each is None:
                continue
            if field.message_type is not None:
                _require_base64(field.message_type, each)
            elif field.type == field.TYPE_BYTES and not BASE64.fullmatch(str(each)):
                meant = b64encode(str(each).encode()).decode()
                raise ValueError(f"{name}: base64 is expected, {meant:.99} for {each!r:.99}")


def _request_of(name: str) -> Message:
    """Return a new request message of a method."""
    _, service, method = name.split("/")
    found = descriptor_pool.Default().FindServiceByName(service).methods_by_name[method]
    return message_factory.GetMessageClass(found.input_type)()


def stream_context(write: Callable[[bytes], Awaitable[None]]) -> Context:
    """Return the context for a handler that sends a stream."""
    context: Context = RpcContext(None, write)  # type: ignore[assignment]  # what is used of it
    return context


# -- Parameters


INTEGER_MAX: Final = (1 << 63) - 2
"""Largest number of a request; the next one still has 64 bits."""
DURATION: Final = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,9})?)(ms|s|m|h|)")
UNITS: Final = {"ms": 0.001, "s": 1.0, "": 1.0, "m": 60.0, "h": 3600.0}


def whole_number(name: str, text: str) -> int:
    """Read a number from 0 on; the error names the parameter or header."""
    if not re.fullmatch("[0-9]{1,19}", text) or int(text) > INTEGER_MAX:
        raise invalid(f"{name}: a whole number is expected, got {text!r:.99}")
    return int(text)


class Query:
    """The parameters behind the `?`. Each one is taken once; what remains is refused by `end`."""

    def __init__(self, text: str) -> None:
        self._values: dict[str, bytes] = {}
        self._known: list[str] = []
        for pair in filter(None, text.split("&")):
            name, _, value = pair.partition("=")
            if name in self._values:
                raise invalid(f"{name}: given twice")
            self._values[name] = unquote_to_bytes(value.replace("+", " "))

    def data(self, name: str) -> bytes | None:
        """Take a key or another value of any bytes."""
        self._known.append(name)
        return self._values.pop(name, None)

    def text(self, name: str) -> str | None:
        """Take a text."""
        given = self.data(name)
        return None if given is None else given.decode(errors="backslashreplace")

    def integer(self, name: str) -> int | None:
        """Take a number from 0 on."""
        given = self.text(name)
        return None if given is None else whole_number(name, given)

    def flag(self, name: str) -> bool:
        """Take `true` or `false`, in any case, as Python writes `True`; a name alone is true."""
        given = self.text(name)
        given = given and given.lower()
        if given not in (None, "", "true", "false", "1", "0"):
            raise invalid(f"{name}: true or false is expected, got {given!r}")
        return given in ("", "true", "1")

    def seconds(self, name: str) -> float | None:
        """Take a duration such as 10s, 500ms or 2m; a number alone means seconds."""
        given = self.text(name)
        if given is None:
            return None
        found = DURATION.fullmatch(given)
        if found is None:
            raise invalid(f"{name}: a duration is expected, such as 10s or 500ms, got {given!r}")
        return float(found[1]) * UNITS[found[2]]

    def end(self) -> None:
        """Refuse what nobody has taken: it is misspelt, or means nothing here."""
        for name in self._values:
            meant = difflib.get_close_matches(name, self._known, n=1)
            hint = f"did you mean {meant[0]}? " if meant else ""
            known = f"known: {', '.join(self._known)}" if self._known else "it has none"
            raise invalid(f"{name!r} is no parameter of this request ({hint}{known})")
