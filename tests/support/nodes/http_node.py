"""A node's HTTP port without consensus, and a minimal client."""

import asyncio
import json
from contextlib import asynccontextmanager, suppress
from typing import Any, NamedTuple

import h11

from kvraft.api.services import Services
from kvraft.frontends.grpc.server import Nghttp2Server
from kvraft.frontends.http.connection import HttpLimits
from kvraft.frontends.http.server import HttpServer
from tests.harness.waiting import use_own_time
from tests.support.nodes.scripted_node import ScriptedNode


class Answer(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def tag(self) -> str | None:
        return self.headers.get("etag")


class HttpNode:
    """A scripted node with both ports open."""

    def __init__(self, node: ScriptedNode, grpc: Any, http: HttpServer, address: str) -> None:
        self.node, self.grpc, self.http, self.address = node, grpc, http, address

    async def open(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        host, _, port = self.address.rpartition(":")
        return await asyncio.open_connection(host, int(port))

    async def ask(
        self, method: str, target: str, body: bytes | str = b"", **headers: str
    ) -> Answer:
        """One request on a connection of its own; `If_Match=...` is the header If-Match."""
        reader, writer = await self.open()
        try:
            data = body.encode() if isinstance(body, str) else body
            lines = {"Host": self.address, "Content-Length": str(len(data))}
            lines |= {name.replace("_", "-"): text for name, text in headers.items()}
            client = h11.Connection(h11.CLIENT)
            head = h11.Request(method=method, target=target, headers=list(lines.items()))
            sent = (
                client.send(head),
                client.send(h11.Data(data=data)),
                client.send(h11.EndOfMessage()),
            )
            writer.write(b"".join(filter(None, sent)))
            return await answer(client, reader)
        finally:
            await close(writer)

    async def json(self, method: str, content: object = None, **headers: str) -> Answer:
        """Call a method of gRPC, such as KVService/Get."""
        body = json.dumps(content or {})
        headers = {"Content_Type": "application/json", **headers}
        return await self.ask("POST", f"/kvraft.v1.{method}", body, **headers)


async def close(writer: asyncio.StreamWriter) -> None:
    writer.close()
    with suppress(OSError):
        await writer.wait_closed()


async def answer(client: h11.Connection, reader: asyncio.StreamReader) -> Answer:
    """Read one complete response."""
    head, body = None, b""
    while True:
        event = client.next_event()
        match event:
            case h11.Response():
                head = event
            case h11.Data():
                body += event.data
            case h11.EndOfMessage():
                assert head is not None
                headers = {name.decode(): value.decode("latin-1") for name, value in head.headers}
                return Answer(head.status_code, headers, body)
            case h11.NEED_DATA:
                client.receive_data(await reader.read(1 << 16))


@asynccontextmanager
async def serving(
    limits: HttpLimits | None = None,
    names: tuple[str, ...] = ("n1",),
    tls=None,
    node=None,
    **options,
):
    """A node of a formed cluster, which serves both ports. `options` go to `Services`."""
    use_own_time()
    if node is None:
        node = ScriptedNode().form()
    grpc = Nghttp2Server(Services(node, **options), "127.0.0.1:0")
    await grpc.start()
    http = HttpServer(grpc.services, names, limits)
    address = await http.start("127.0.0.1", 0, tls)
    try:
        yield HttpNode(node, grpc, http, address)
    finally:
        await grpc.stop(0)
        await http.stop(0)
