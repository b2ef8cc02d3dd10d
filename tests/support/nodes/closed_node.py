"""A node in memory with access control on, and one way to call it through each frontend."""

import asyncio
import json
from contextlib import AsyncExitStack, asynccontextmanager
from math import inf
from typing import Any, NamedTuple

import grpc.aio
import h11
from google.protobuf.json_format import MessageToJson

from kvraft.api.common.errors import StatusCode
from kvraft.api.etcd.services import EtcdServices
from kvraft.api.execution.gateway import future_of
from kvraft.api.services import Services
from kvraft.core.format.access_commands import (
    RECOVERY,
    AddToken,
    AddUser,
    Grant,
    Mode,
    SetAccess,
    SetRole,
    Verb,
    token_digest,
)
from kvraft.core.format.commands import As
from kvraft.core.format.results import Refused
from kvraft.formats.protobuf_json import filled
from kvraft.frontends.grpc.grpcio_server import GrpcioServer
from kvraft.frontends.grpc.server import Nghttp2Server
from kvraft.frontends.grpc.standard import all_methods
from kvraft.frontends.http.server import HttpServer
from kvraft.frontends.in_process import InProcessCall
from kvraft.node.in_memory import MemoryNode
from kvraft.replica.access.credentials import Credential
from kvraft.v1 import error_pb2, kv_pb2
from tests.harness.waiting import use_own_time
from tests.support.nodes.cheap_passwords import use_cheap_passwords
from tests.support.nodes.http_node import HttpNode, close

RECOVERY_TOKEN = "recovery-" + "r" * 32
PIPELINE = "/kvraft.v1.KVService/Pipeline"


def grants(prefix: bytes, *verbs: Verb) -> tuple[Grant, ...]:
    return tuple(Grant.of_prefix(verb, prefix) for verb in verbs)


ROLES = {
    "reader": grants(b"app/", Verb.READ),
    "writer": grants(b"app/", Verb.WRITE),
    "editor": grants(b"app/", Verb.READ, Verb.WRITE),
    "locker": grants(b"app/", Verb.LOCK),
    "stranger": grants(b"other/", Verb.READ, Verb.WRITE, Verb.LOCK, Verb.SEE),
    "archiver": (Grant(Verb.BACKUP),),
    "nobody": (),
}
USERS = (*ROLES, "viewer", "operator", "admin")
"""Each user has the role, the certificate name and the token that are named after it."""


def token(user: str) -> str:
    return f"secret-of-{user}"


def bearer(user: str | None) -> dict[str, str]:
    return {} if user is None else {"authorization": f"Bearer {token(user)}"}


class Reply(NamedTuple):
    """The status of a call, and its first response."""

    code: str
    text: str = ""
    response: Any = None


class ClosedNode:
    """The frontends are named "nghttp2", "grpcio", "pipeline", "in-process", "http" (the HTTP
    port) and "shared" (HTTP on the gRPC port).
    """

    def __init__(self, node: MemoryNode, limits, stack: AsyncExitStack) -> None:
        self.node, self._stack = node, stack
        recovery = Credential.of_token(RECOVERY_TOKEN.encode())
        self.services = Services(node, limits=limits, etcd=EtcdServices, recovery=recovery)
        use_cheap_passwords(self.services)
        self.methods = all_methods(self.services)
        self.refusals = []
        self.services.access_controller.refusals.listeners.append(self.refusals.append)
        self._http = HttpServer(self.services, ())
        self._addresses, self._channels = {}, {}

    async def apply(self, *commands):
        """Apply commands as an administrator, without a frontend. Return the last result."""
        answers = [
            future_of(lambda done, each=each: self.node.submit(As(RECOVERY, each), inf, done))
            for each in commands
        ]
        for answer in await asyncio.gather(*answers):
            assert not isinstance(answer.result, Refused), answer
        return answer.result

    def context(self, user: str):
        credential = Credential.of_token(token(user).encode())
        return self.services.gateway.context("test", None, None, (), credential)

    async def address(self, frontend: str, tls=None) -> str:
        """Return the address of a frontend, which starts on first use."""
        name = "nghttp2" if frontend in ("shared", "pipeline") else frontend
        if name == "http" and name not in self._addresses:
            self._addresses[name] = await self._http.start("127.0.0.1", 0, tls)
        elif name not in self._addresses:
            given = (self.services, "127.0.0.1:0", tls)
            if name == "grpcio":
                server = GrpcioServer(*given)
            else:
                server = Nghttp2Server(*given, http=self._http.connection)
            await server.start()
            self._stack.push_async_callback(server.stop, 0)
            self._addresses[name] = server.address
        return self._addresses[name]

    async def channel(self, frontend: str) -> grpc.aio.Channel:
        if frontend not in self._channels:
            channel = grpc.aio.insecure_channel(await self.address(frontend))
            self._channels[frontend] = await self._stack.enter_async_context(channel)
        return self._channels[frontend]

    async def web(self, frontend: str = "http") -> HttpNode:
        return HttpNode(self.node, None, self._http, await self.address(frontend))

    def serves(self, frontend: str, path: str) -> bool:
        """Return whether a frontend offers a method."""
        method, is_own = self.methods[path], path in self.services.methods
        if frontend in ("http", "shared"):
            return bool(method.http_paths)
        if frontend == "pipeline":
            return pipeline_field(method.request) is not None
        return is_own or frontend != "in-process"

    async def call(self, frontend, path, fields=None, user=None, *, metadata=None) -> Reply:
        """Call a method with the token of `user`, and return the status and the first response."""
        method = self.methods[path]
        request = method.request(**fields or {})
        metadata = bearer(user) if metadata is None else metadata
        if frontend == "pipeline":
            return await self._piped(request, metadata)
        if frontend == "in-process":
            return await self.call_in_process(path, request, metadata)
        if frontend in ("http", "shared"):
            return await self._over_http(frontend, path, request, metadata)
        stream = await self.stream(frontend, path, request, metadata)
        try:
            return await next_of(stream)
        finally:
            stream.cancel()

    async def stream(self, frontend, path, request, metadata):
        """Start a gRPC call with one request; `next_of` reads its responses."""
        method = self.methods[path]
        call = (await self.channel(frontend)).unary_stream(
            path, method.request.SerializeToString, method.response.FromString
        )
        return call(request, metadata=tuple(metadata.items()))

    async def _piped(self, request, metadata) -> Reply:
        kind = pipeline_field(type(request))
        calls = {"calls": [{"id": 1, kind: request}]}
        (reply,) = (await self.call("nghttp2", PIPELINE, calls, metadata=metadata)).response.replies
        if reply.HasField("error"):
            return Reply(StatusCode(reply.error.code).name, reply.error.message)
        return Reply("OK", "", getattr(reply, kind))

    def in_process_call(self, path, receive, metadata) -> InProcessCall:
        return InProcessCall(self.services, path, receive, metadata=metadata)

    async def call_in_process(self, path, request, metadata) -> Reply:
        responses = asyncio.Queue()
        call = self.in_process_call(path, responses.put_nowait, metadata.items())
        call.on_request(request.SerializeToString())
        call.on_request(None)
        running = asyncio.create_task(call.run())
        running.add_done_callback(lambda _: responses.put_nowait(None))
        first = await responses.get()
        running.cancel()
        ended = await running
        if first is None:
            return Reply(ended.code.name, ended.details)
        return Reply("OK", "", self.methods[path].response.FromString(first))

    def http_path(self, path: str) -> str:
        return next(iter(self.methods[path].http_paths), path)

    async def _over_http(self, frontend, path, request, metadata) -> Reply:
        target = self.http_path(path)
        body = MessageToJson(request, preserving_proto_field_name=True)
        headers = {"Content-Type": "application/json", **metadata}
        async with self.http_stream(frontend, "POST", target, body, headers) as (status, read):
            text = await read()
            while not self.methods[path].streams_responses and (more := await read()):
                text += more
        content = json.loads(text)
        if status == 200:
            response = self.methods[path].response()
            filled(response, content.get("result", content), ignore_unknown_fields=True)
            return Reply("OK", "", response)
        if "reason" in content:  # kvraft's own API
            by_status = {401: "UNAUTHENTICATED", 403: "PERMISSION_DENIED"}
            return Reply(by_status.get(status, content["reason"]), content["detail"])
        content = content if "code" in content else content["error"]
        return Reply(StatusCode(content["code"]).name, content["message"])

    @asynccontextmanager
    async def http_stream(self, frontend, method, target, body="", headers=None):
        """Send a request. Yield its status, and a function that reads a chunk (b"" at the end)."""
        web, client = await self.web(frontend), h11.Connection(h11.CLIENT)
        reader, writer = await web.open()
        lines = {"Host": web.address, "Content-Length": str(len(body)), **(headers or {})}
        writer.write(
            client.send(h11.Request(method=method, target=target, headers=[*lines.items()]))
        )
        writer.write(body.encode())

        async def event():
            while (found := client.next_event()) is h11.NEED_DATA:
                client.receive_data(await reader.read(1 << 16))
            return found

        async def read() -> bytes:
            data = b""
            while isinstance(found := await event(), h11.Data):
                data += found.data
                if found.chunk_end or client.their_state is not h11.SEND_BODY:
                    break
                if b"chunked" not in dict(head.headers).values():
                    break
            return data

        try:
            head = await event()
            yield head.status_code, read
        finally:
            await close(writer)


def pipeline_field(request_type) -> str | None:
    fields = kv_pb2.PipelineCall.DESCRIPTOR.oneofs_by_name["request"].fields
    return next((it.name for it in fields if it.message_type is request_type.DESCRIPTOR), None)


async def next_of(stream) -> Reply:
    """Return the next response of a gRPC stream, or the status with which the stream has ended."""
    try:
        response = await stream.read()
    except grpc.aio.AioRpcError as error:
        return Reply(error.code().name, error.details(), _details(error))
    return Reply("OK", "", None if response is grpc.aio.EOF else response)


def _details(error: grpc.aio.AioRpcError) -> dict[str, str] | None:
    for key, value in error.trailing_metadata() or ():
        if key == "grpc-status-details-bin":
            (packed,) = error_pb2.ErrorStatus.FromString(value).details
            return dict(error_pb2.ErrorInfo.FromString(packed.value).metadata)
    return None


@asynccontextmanager
async def closed_node(mode=Mode.ON, limits=None, node_type=MemoryNode):
    """Yield a node that has all `USERS`."""
    use_own_time()
    node = node_type()
    async with AsyncExitStack() as stack:
        stack.callback(node.environment.stop)
        closed = ClosedNode(node, limits, stack)
        stack.push_async_callback(closed._http.stop, 0)
        await closed.apply(
            *(SetRole(name, given) for name, given in ROLES.items()),
            *(AddUser(name, (name,), (f"{name}.example",)) for name in USERS),
            *(AddToken(name, token_digest(token(name).encode())) for name in USERS),
            SetAccess(mode),
        )
        yield closed
