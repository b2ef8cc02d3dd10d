"""An adapter that makes the asyncio client use kvraft's HTTP API instead of gRPC.

Single-key operations and watches use their dedicated URLs and headers (see docs/http.md). All other
calls are posted as JSON to the path of their gRPC method. The client's own code still handles
retries, locks and leases.
"""

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Sequence
from contextlib import aclosing, asynccontextmanager
from json import loads
from typing import Any
from urllib.parse import quote

import grpc
import h11
from google.protobuf import descriptor_pool, json_format, message_factory
from google.protobuf.message import Message

from kvraft.formats.protobuf_json import filled
from kvraft.v1 import error_pb2, kv_pb2, session_pb2, watch_pb2
from kvraft_client._wire.pipeline import DETAILS_KEY, CallFailed
from kvraft_client._wire.rpc import RESOLVE
from kvraft_client.testing.aio_call import AioCall, Codec

Headers = Sequence[tuple[str, str]]
Answers = AsyncGenerator[Message]
SUCCESSES, NOT_FOUND, CONDITION_FALSE = range(200, 300), 404, 412
READ_BYTES = 1 << 16


# -- Connections: each carries one request at a time


class _Connection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._http = h11.Connection(h11.CLIENT)

    async def ask(self, request: h11.Request, body: bytes) -> _Head:
        """Send a request, and return the status and headers of the response."""
        for event in (request, h11.Data(data=body), h11.EndOfMessage()):
            self._writer.write(self._http.send(event) or b"")
        head = await self._next()
        if not isinstance(head, h11.Response):
            raise ConnectionResetError("closed before the answer")
        return _Head(head)

    async def parts(self) -> AsyncIterator[bytes]:
        """Yield the chunks of the response body as they arrive."""
        while isinstance(event := await self._next(), h11.Data):
            yield bytes(event.data)

    async def body(self) -> bytes:
        """Return the whole response body."""
        return b"".join([part async for part in self.parts()])

    def renew(self) -> bool:
        """Prepare the connection for another request. Return False if it cannot be reused."""
        if (self._http.our_state, self._http.their_state) == (h11.DONE, h11.DONE):
            self._http.start_next_cycle()
        return self._http.our_state is h11.IDLE and not self._reader.at_eof()

    def close(self) -> None:
        self._writer.close()

    async def _next(self) -> h11.Event:
        while (event := self._http.next_event()) is h11.NEED_DATA:
            self._http.receive_data(await self._reader.read(READ_BYTES))
        assert isinstance(event, h11.Event), "the answer was read to its end"
        return event


class _Head:
    """The status and headers of an HTTP response."""

    def __init__(self, response: h11.Response) -> None:
        self.status = response.status_code
        self._headers = {name.decode(): value.decode() for name, value in response.headers}

    @property
    def tag(self) -> int:
        """The ETag as a number: the revision of the key's last change."""
        return int(self._headers["etag"].strip('"'))

    def header(self) -> kv_pb2.ResponseHeader:
        """Convert the HTTP headers to a gRPC `ResponseHeader`."""
        return kv_pb2.ResponseHeader(
            cluster_id=int(self._headers.get("kvraft-cluster-id", "0"), 16),
            revision=int(self._headers.get("kvraft-revision", "0")),
            replayed="kvraft-replayed" in self._headers,
        )


# -- Calls and channels, as `AsyncClient` uses them


class HttpNodes:
    """Creates the HTTP channels of one client. Call the object with a node's HTTP address."""

    def __init__(self) -> None:
        self._compared: set[bytes] = set()

    def __call__(self, address: str, _credentials: object, _options: object) -> HttpChannel:
        """Return a channel to one node."""
        return HttpChannel(address, self._compared)


class _HttpCall(AioCall):
    """Emulates a gRPC call over HTTP. An async generator produces the response messages."""

    def __init__(
        self, answers: Answers, timeout_s: float | None, encode: Codec, decode: Codec
    ) -> None:
        loop = asyncio.get_running_loop()
        super().__init__(loop, encode, decode)
        self.task = loop.create_task(self._run(answers, timeout_s))

    async def _run(self, answers: Answers, timeout_s: float | None) -> None:
        end: Exception | None = None
        try:
            async with asyncio.timeout(timeout_s), aclosing(answers):
                async for message in answers:
                    self.on_response(message.SerializeToString())
        except CallFailed as error:
            end = error
        except TimeoutError:
            end = CallFailed(grpc.StatusCode.DEADLINE_EXCEEDED, "no answer in time")
        except (OSError, h11.RemoteProtocolError) as error:
            end = CallFailed(grpc.StatusCode.UNAVAILABLE, f"{type(error).__name__}: {error}")
        except Exception as error:  # noqa: BLE001 - a malformed response
            end = error  # pass the error on, or the caller would wait forever
        self.ended(end)

    def send(self, message: Any) -> None:
        """Do nothing, because an HTTP call sends its only request when the call is created."""

    def cancel(self) -> bool:
        """Cancel the call from the client's side."""
        if self.is_over:
            return False
        self.task.cancel()
        self.ended(asyncio.CancelledError())
        return True


class HttpChannel:
    """A client's connections to one node, with the methods of `grpc.aio.Channel`."""

    def __init__(self, address: str, compared: set[bytes]) -> None:
        """Create a channel to the node at `address`.

        Over HTTP, a compare-and-set is sent as a conditional put, so the server stores a put
        response for it. If the client later queries the call's outcome, the channel must convert
        that response back. `compared` identifies these calls: it holds the idempotency keys of the
        compare-and-set calls that have no response yet.
        """
        self._address, self._compared = address, compared
        self._idle: list[_Connection] = []
        self._calls: set[_HttpCall] = set()
        self._is_up = False

    def get_state(self) -> grpc.ChannelConnectivity:
        """Return READY if the last request left its connection usable, otherwise IDLE."""
        state = grpc.ChannelConnectivity
        return state.READY if self._is_up else state.IDLE

    def unary_unary(self, path: str, encode: Codec, decode: Codec) -> Callable[..., _HttpCall]:
        """Return a function that calls the gRPC method at `path` over HTTP."""

        def begin(
            request: Any = None, timeout: float | None = None, metadata: None = None
        ) -> _HttpCall:
            del metadata  # HTTP clients in chaos runs do not send a cluster name
            given = next(request) if hasattr(request, "__next__") else request
            call = _HttpCall(self._answers(path, given, timeout), timeout, encode, decode)
            self._calls.add(call)
            call.task.add_done_callback(lambda _task: self._calls.discard(call))
            return call

        return begin

    unary_stream = stream_stream = unary_unary

    async def close(self) -> None:
        """Cancel the channel's calls and close its connections."""
        for call in list(self._calls):
            call.cancel()
        for connection in self._idle:
            connection.close()

    async def _answers(self, path: str, given: Any, timeout_s: float | None) -> Answers:
        if given is None:
            raise CallFailed(grpc.StatusCode.UNIMPLEMENTED, "there are no pipelines", sent=False)
        if isinstance(given, watch_pb2.WatchRequest):
            async with aclosing(self._watch(given)) as answers:
                async for each in answers:
                    yield each
            return
        wait = "" if timeout_s is None else f"timeout={max(1, int(timeout_s * 1_000))}ms"
        yield await self._answer(path, given, wait)

    def _answer(self, path: str, given: Any, wait: str) -> Coroutine[Any, Any, Message]:
        """Send a request to the REST URL of its key, if that URL supports all the request's fields.

        Otherwise post the request as JSON to the path of its gRPC method.
        """
        present = {field.name for field, _ in given.ListFields()}
        match given:
            case kv_pb2.GetRequest(consistency=kv_pb2.CONSISTENCY_LINEARIZABLE) if present <= READ:
                return self._get(given, wait)
            case kv_pb2.PutRequest() if present <= WRITTEN:
                return self._put(given, wait)
            case kv_pb2.CompareAndSetRequest() if present <= {*WRITTEN, "expect"} and (
                [field.name for field, _ in given.expect.ListFields()] in COMPARED
            ):
                return self._compare_and_set(given, wait)
            case session_pb2.ResolveRequest():
                return self._resolve(given, wait)
        return self._named(path, given, wait)

    # -- Keys: the body is the value, and the ETag is its revision

    async def _get(self, given: kv_pb2.GetRequest, wait: str) -> Message:
        head, body = await self._ask("GET", f"{_path(given.key)}?{wait}", but=NOT_FOUND)
        response = kv_pb2.GetResponse(header=head.header())
        if head.status != NOT_FOUND:
            response.entry.CopyFrom(_entry(given.key, body, head.tag))
        return response

    async def _put(self, given: kv_pb2.PutRequest, wait: str) -> Message:
        head, _ = await self._write(given, wait)
        entry = _entry(given.key, given.value, head.tag)
        return kv_pb2.PutResponse(header=head.header(), entry=entry)

    async def _compare_and_set(self, given: kv_pb2.CompareAndSetRequest, wait: str) -> Message:
        tag = f'"{given.expect.mod_revision}"'
        condition = ("If-None-Match", "*") if given.expect.absent else ("If-Match", tag)
        self._compared.add(given.identity.idempotency_key)
        head, body = await self._write(given, wait, condition)
        self._compared.discard(given.identity.idempotency_key)
        response = kv_pb2.CompareAndSetResponse(header=head.header())
        if head.status != CONDITION_FALSE:
            response.succeeded = True
            response.entry.CopyFrom(_entry(given.key, given.value, head.tag))
        elif found := loads(body)["entry"]:
            response.entry.CopyFrom(_entry_of(found))
        return response

    async def _write(
        self,
        given: kv_pb2.PutRequest | kv_pb2.CompareAndSetRequest,
        wait: str,
        *conditions: tuple[str, str],
    ) -> tuple[_Head, bytes]:
        headers = [*conditions]
        if given.HasField("identity"):
            headers.append(("Idempotency-Key", given.identity.idempotency_key.decode()))
        if given.fences:
            tokens = (f"{quote(each.lock, safe='/')}={each.token}" for each in given.fences)
            headers.append(("Kvraft-Fence", ", ".join(tokens)))
        lease = f"lease={given.lease_id}&" if given.HasField("lease_id") else ""
        target = f"{_path(given.key)}?{lease}{wait}"
        return await self._ask("PUT", target, given.value, headers, but=CONDITION_FALSE)

    # -- Other methods, with protobuf's JSON encoding

    async def _named(self, path: str, given: Message, wait: str) -> Message:
        body, headers = json_format.MessageToJson(given), [("Content-Type", "application/json")]
        _, answer = await self._ask("POST", f"{path}?{wait}", body.encode(), headers)
        method = descriptor_pool.Default().FindMethodByName(path[1:].replace("/", "."))
        response: Message = message_factory.GetMessageClass(method.output_type)()
        return filled(response, json.loads(answer))

    async def _resolve(self, given: session_pb2.ResolveRequest, wait: str) -> Message:
        found = await self._named(RESOLVE.path, given, wait)
        assert isinstance(found, session_pb2.ResolveResponse)
        kind, key = found.WhichOneof("reply"), given.identity.idempotency_key
        if key in self._compared and kind in ("put", "unmet"):
            entries = [found.put.entry] if kind == "put" else found.unmet.entries
            decided = kv_pb2.CompareAndSetResponse(succeeded=kind == "put")
            for entry in entries:
                decided.entry.CopyFrom(entry)
            found.compare_and_set.CopyFrom(decided)
        self._compared.discard(key)
        return found

    # -- Watches: server-sent events

    async def _watch(self, given: watch_pb2.WatchRequest) -> Answers:
        present = {field.name for field, _ in given.ListFields()}
        assert present <= {"prefix", "start_revision"}, f"a watch by HTTP cannot say {present}"
        target = f"/v1/watch?prefix={quote(given.prefix, safe='')}"
        if given.HasField("start_revision"):
            target += f"&after={given.start_revision - 1}"
        async with self._connection() as connection:
            head = await connection.ask(self._request("GET", target, b""), b"")
            if head.status not in SUCCESSES:
                raise _failure(await connection.body())
            through, event = given.start_revision - 1, dict[str, str]()
            async for name, text in _fields(connection.parts()):
                if name:
                    event[name] = text
                    continue
                if event.get("event") == "end":
                    raise _failure(event["data"])
                through = int(event.get("id", through))
                if event.keys() & {"id", "data"}:
                    changes = [_event(loads(event["data"]))] if "data" in event else []
                    yield watch_pb2.WatchResponse(events=changes, revision=through)
                event.clear()

    # -- Requests

    async def _ask(
        self, method: str, target: str, body: bytes = b"", headers: Headers = (), but: int = 0
    ) -> tuple[_Head, bytes]:
        """Send an HTTP request and return the response.

        Raises CallFailed for any status other than 2xx and the additional status given in `but`.
        """
        async with self._connection() as connection:
            head = await connection.ask(self._request(method, target, body, headers), body)
            answer = await connection.body()
        if head.status not in SUCCESSES and head.status != but:
            raise _failure(answer)
        return head, answer

    def _request(self, method: str, target: str, body: bytes, headers: Headers = ()) -> h11.Request:
        always = [("Host", self._address), ("Content-Length", str(len(body)))]
        return h11.Request(method=method, target=target, headers=[*always, *headers])

    @asynccontextmanager
    async def _connection(self) -> AsyncIterator[_Connection]:
        """Borrow a connection from the pool. It is reused if its response was read completely."""
        while self._idle and not self._idle[-1].renew():
            self._idle.pop().close()
        connection = self._idle.pop() if self._idle else await self._connected()
        try:
            yield connection
        finally:
            self._is_up = connection.renew()
            if self._is_up:
                self._idle.append(connection)
            else:
                connection.close()

    async def _connected(self) -> _Connection:
        host, _, port = self._address.rpartition(":")
        try:
            return _Connection(*await asyncio.open_connection(host, int(port)))
        except OSError as error:
            raise CallFailed(grpc.StatusCode.UNAVAILABLE, str(error), sent=False) from error


# -- The request fields that key URLs support, and conversions from JSON

READ = {"key", "consistency"}
WRITTEN = {"key", "value", "lease_id", "fences", "identity"}
COMPARED = (["absent"], ["mod_revision"])


def _path(key: bytes) -> str:
    return f"/v1/kv/{quote(key)}"


def _entry(key: bytes, value: bytes, revision: int) -> kv_pb2.Entry:
    return kv_pb2.Entry(key=key, value=value, mod_revision=revision)


def _entry_of(found: dict[str, Any]) -> kv_pb2.Entry:
    """Convert a JSON entry to protobuf. A response replayed for a retry may lack a large value."""
    entry = _entry(found["key"].encode(), found.get("value", "").encode(), found["mod_revision"])
    entry.value_omitted = "value" not in found
    return entry


def _event(found: dict[str, Any]) -> watch_pb2.Event:
    is_put = found["type"] == "put"
    kind = watch_pb2.EVENT_TYPE_PUT if is_put else watch_pb2.EVENT_TYPE_DELETE
    return watch_pb2.Event(type=kind, entry=_entry_of(found["entry"]))


async def _fields(parts: AsyncIterator[bytes]) -> AsyncIterator[tuple[str, str]]:
    """Yield the (name, value) fields of a server-sent event stream.

    The blank line that ends each event is yielded as a field with an empty name.
    """
    rest = b""
    async for part in parts:
        *lines, rest = (rest + part).split(b"\n")
        for line in lines:
            name, _, text = line.decode().partition(": ")
            yield name, text


def _failure(problem: str | bytes) -> CallFailed:
    """Convert an HTTP error body to the equivalent gRPC error."""
    details = loads(problem)
    info = error_pb2.ErrorInfo(reason=details["reason"], domain="kvraft")
    for name, text in details.items():
        info.metadata[name] = str(text)
    status = error_pb2.ErrorStatus(message=details["detail"])
    status.details.add(type_url="google.rpc.ErrorInfo", value=info.SerializeToString())
    trailer = [(DETAILS_KEY, status.SerializeToString())]
    return CallFailed(grpc.StatusCode.UNKNOWN, details["detail"], trailer)
