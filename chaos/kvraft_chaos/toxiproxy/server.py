"""The server of the built-in Toxiproxy replacement. One event loop runs its API and proxies."""

import asyncio
import json
import threading
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from http import HTTPStatus
from random import Random
from typing import Any, Self
from urllib.parse import unquote

import h11

from kvraft_chaos.toxiproxy.proxy import Proxy
from kvraft_chaos.toxiproxy.toxics import (
    ApiError,
    Toxic,
    bad_body,
    flag,
    json_object,
    merged_attributes,
    number,
    parse_toxic,
    text,
)

# -- HTTP/1.1: small requests, one after another


HEAD_BYTES = 64 << 10
BODY_BYTES = 1 << 20
"""Maximum size of a request body. Typical bodies have a few hundred bytes."""


@dataclass(frozen=True, slots=True)
class Request:
    method: str
    path: str
    headers: dict[str, str]
    body: bytes


@dataclass(frozen=True, slots=True)
class Response:
    """An HTTP response. `body` is sent as JSON, and None means an empty body."""

    status: int
    body: Any = None


Answer = Callable[[Request], Awaitable[Response]]


async def read_request(
    http: h11.Connection, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> Request | None:
    """Read the next request, or return None if the client has closed the connection."""
    body = b""
    while not isinstance(event := http.next_event(), h11.EndOfMessage):
        if isinstance(event, h11.ConnectionClosed):
            return None
        if isinstance(event, h11.Request):
            head = event
        elif isinstance(event, h11.Data):
            body += event.data
            if len(body) > BODY_BYTES:
                raise h11.RemoteProtocolError("the body is too large", error_status_hint=413)
        else:
            if http.they_are_waiting_for_100_continue:
                writer.write(http.send(h11.InformationalResponse(status_code=100, headers=[])))
            http.receive_data(await reader.read(HEAD_BYTES))
    headers = {name.decode(): value.decode("latin-1") for name, value in head.headers}
    return Request(head.method.decode(), head.target.decode().partition("?")[0], headers, body)


def encode_response(http: h11.Connection, response: Response, method: str = "") -> bytes:
    body = b"" if response.body is None else json.dumps(response.body).encode()
    status, headers = HTTPStatus(response.status), [("Content-Type", "application/json")]
    if status != HTTPStatus.NO_CONTENT:
        headers.append(("Content-Length", str(len(body))))
    head = http.send(h11.Response(status_code=status, reason=status.phrase, headers=headers))
    data = http.send(h11.Data(data=b"" if method == "HEAD" else body))
    return head + data + http.send(h11.EndOfMessage())


async def converse(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, answer: Answer
) -> None:
    """Answer the requests of one connection until either side closes it."""
    http = h11.Connection(h11.SERVER, HEAD_BYTES)
    try:
        while (request := await read_request(http, reader, writer)) is not None:
            writer.write(encode_response(http, await answer(request), request.method))
            await writer.drain()
            if http.our_state is h11.MUST_CLOSE:
                break
            http.start_next_cycle()
    except h11.RemoteProtocolError as error:
        writer.write(encode_response(http, Response(error.error_status_hint)))
    except ConnectionError:
        pass  # the client disconnected in the middle of a request
    finally:
        writer.close()


VERSION = "2.12.0+kvraft.embedded"
"""The emulated Toxiproxy version, with a suffix that identifies the embedded server."""

Route = Callable[[Request, list[str]], Awaitable[Response]]


class Api:
    """Implements Toxiproxy's HTTP API, and owns the proxies that the API creates."""

    def __init__(self, seed: int | None = None) -> None:
        self.random = Random(seed)
        self.proxies: dict[str, Proxy] = {}
        self._routes: dict[tuple[str, ...], dict[str, Route]] = {
            ("version",): {"GET": self._version},
            ("reset",): {"POST": self._reset},
            ("populate",): {"POST": self._populate},
            ("proxies",): {"GET": self._list_proxies, "POST": self._create_proxy},
            ("proxies", "*"): {
                "GET": self._show_proxy,
                "POST": self._update_proxy,
                "PATCH": self._update_proxy,
                "DELETE": self._delete_proxy,
            },
            ("proxies", "*", "toxics"): {"GET": self._list_toxics, "POST": self._create_toxic},
            ("proxies", "*", "toxics", "*"): {
                "GET": self._show_toxic,
                "POST": self._update_toxic,
                "PATCH": self._update_toxic,
                "DELETE": self._delete_toxic,
            },
        }

    async def answer(self, request: Request) -> Response:
        if request.headers.get("user-agent", "").startswith("Mozilla/"):
            # Reject browsers, so that a web page cannot control the proxies on a developer's
            # machine.
            return Response(403, {"error": "User agent not allowed", "status": 403})
        segments = [unquote(part) for part in request.path.strip("/").split("/")]
        shape = tuple(part if at % 2 == 0 else "*" for at, part in enumerate(segments))
        methods = self._routes.get(shape)
        if methods is None:
            return Response(404, {"error": "404 page not found", "status": 404})
        route = methods.get(request.method)
        if route is None:
            return Response(405)
        try:
            return await route(request, segments[1::2])
        except ApiError as error:
            return Response(error.status, {"error": error.message, "status": error.status})

    def close(self) -> None:
        for proxy in self.proxies.values():
            proxy.stop()

    def _proxy(self, name: str) -> Proxy:
        proxy = self.proxies.get(name)
        if proxy is None:
            raise ApiError("proxy not found", 404)
        return proxy

    def _toxic(self, names: list[str]) -> tuple[Proxy, Toxic]:
        proxy = self._proxy(names[0])
        toxic = proxy.find(names[1])
        if toxic is None:
            raise ApiError("toxic not found", 404)
        return proxy, toxic

    async def _version(self, _request: Request, _names: list[str]) -> Response:
        return Response(200, {"version": VERSION})

    async def _reset(self, _request: Request, _names: list[str]) -> Response:
        for proxy in self.proxies.values():
            proxy.start()
            for toxic in list(proxy.toxics):
                proxy.remove_toxic(toxic)
        return Response(204)

    async def _list_proxies(self, _request: Request, _names: list[str]) -> Response:
        return Response(200, {name: proxy.as_json() for name, proxy in self.proxies.items()})

    async def _create_proxy(self, request: Request, _names: list[str]) -> Response:
        given = json_object(decode(request))
        proxy = self._described(given, "")
        if proxy.name in self.proxies:
            raise ApiError("proxy already exists", 409)
        if flag(given, "enabled", default=True):
            proxy.start()
        self.proxies[proxy.name] = proxy
        return Response(201, proxy.as_json())

    def _described(self, given: dict[str, Any], place: str) -> Proxy:
        name, upstream = text(given, "name", ""), text(given, "upstream", "")
        for field, value in (("name", name), ("upstream", upstream)):
            if not value:
                raise ApiError(f"missing required field: {field}{place}", 400)
        return Proxy(name, text(given, "listen", "") or ":0", upstream, self.random)

    async def _populate(self, request: Request, _names: list[str]) -> Response:
        given = decode(request)
        if not isinstance(given, list):
            raise bad_body(f"a list is needed, not {type(given).__name__}")
        wanted = [
            (
                self._described(json_object(item), f" at proxy {at}"),
                flag(item, "enabled", default=True),
            )
            for at, item in enumerate(given, 1)
        ]
        done: list[Proxy] = []
        try:
            for proxy, enabled in wanted:
                done.append(self._add_or_replace(proxy, enabled=enabled))
        except ApiError as error:
            body = {"error": error.message, "status": error.status, "proxies": _json(done)}
            return Response(error.status, body)
        return Response(201, {"proxies": _json(done)})

    def _add_or_replace(self, proxy: Proxy, *, enabled: bool) -> Proxy:
        existing = self.proxies.get(proxy.name)
        if existing is not None:
            if not existing.differs(proxy.listen, proxy.upstream):
                return existing
            existing.stop()
        if enabled:
            proxy.start()
        self.proxies[proxy.name] = proxy
        return proxy

    async def _show_proxy(self, _request: Request, names: list[str]) -> Response:
        return Response(200, self._proxy(names[0]).as_json())

    async def _update_proxy(self, request: Request, names: list[str]) -> Response:
        proxy = self._proxy(names[0])
        given = json_object(decode(request))
        proxy.update(
            text(given, "listen", proxy.listen),
            text(given, "upstream", proxy.upstream),
            enabled=flag(given, "enabled", default=proxy.enabled),
        )
        return Response(200, proxy.as_json())

    async def _delete_proxy(self, _request: Request, names: list[str]) -> Response:
        self._proxy(names[0]).stop()
        del self.proxies[names[0]]
        return Response(204)

    async def _list_toxics(self, _request: Request, names: list[str]) -> Response:
        return Response(200, self._proxy(names[0]).as_json()["toxics"])

    async def _create_toxic(self, request: Request, names: list[str]) -> Response:
        proxy = self._proxy(names[0])
        toxic = parse_toxic(decode(request))
        if proxy.find(toxic.name) is not None:
            raise ApiError("toxic already exists", 409)
        proxy.add_toxic(toxic)
        return Response(200, toxic.as_json())

    async def _show_toxic(self, _request: Request, names: list[str]) -> Response:
        return Response(200, self._toxic(names)[1].as_json())

    async def _update_toxic(self, request: Request, names: list[str]) -> Response:
        proxy, toxic = self._toxic(names)
        given = json_object(decode(request))
        attributes = merged_attributes(toxic.type, given, toxic.attributes)
        toxic.toxicity = number(given, "toxicity", toxic.toxicity)
        toxic.attributes = attributes
        proxy.update_toxic(toxic)
        return Response(200, toxic.as_json())

    async def _delete_toxic(self, _request: Request, names: list[str]) -> Response:
        proxy, toxic = self._toxic(names)
        proxy.remove_toxic(toxic)
        return Response(204)


def decode(request: Request) -> Any:
    """Read the first JSON value as Go does: names have any letter case, and null sets nothing."""

    def fields(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        return {name.casefold(): value for name, value in pairs if value is not None}

    body = request.body.decode(errors="replace").lstrip()
    try:
        return json.JSONDecoder(object_pairs_hook=fields).raw_decode(body)[0]
    except ValueError as error:
        raise bad_body(str(error)) from error


def _json(proxies: list[Proxy]) -> list[dict[str, Any]]:
    return [proxy.as_json() for proxy in proxies]


# -- The server, in the foreground or in a thread


START_SECONDS = 10.0
"""Timeout for starting or stopping the server thread."""

ITERATIONS_TO_CLOSE = 5
"""Event loop iterations needed to close a connection that is accepted during shutdown."""


async def serve(
    host: str, port: int, stop: asyncio.Event, started: Callable[[int], None], seed: int | None
) -> None:
    """Serve the API until `stop` is set. Call `started` with the port once the server listens."""
    api = Api(seed)
    writers: set[asyncio.StreamWriter] = set()

    async def client(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.add(writer)
        try:
            await converse(reader, writer, api.answer)
        finally:
            writers.discard(writer)

    server = await asyncio.start_server(client, host, port)
    started(server.sockets[0].getsockname()[1])
    try:
        await stop.wait()
    finally:
        server.close()
        api.close()
        for writer in list(writers):
            writer.transport.abort()
        for _ in range(ITERATIONS_TO_CLOSE):
            await asyncio.sleep(0)


class EmbeddedToxiproxy:
    """Runs the built-in Toxiproxy replacement in a background thread.

    Use it as a context manager. The attribute `url` is the address of its API.
    """

    def __init__(self, host: str = "127.0.0.1", port: int = 0, seed: int | None = None) -> None:
        self.url = ""
        self._host = host
        self._port = port
        self._seed = seed
        self._loop: asyncio.AbstractEventLoop | None = None
        self._stop: asyncio.Event | None = None
        self._up = threading.Event()
        self._failure: BaseException | None = None
        self._thread = threading.Thread(target=self._run, name="embedded-toxiproxy", daemon=True)

    def start(self) -> None:
        """Start the server and wait until it listens. Raise OSError if the port is in use."""
        self._thread.start()
        if not self._up.wait(START_SECONDS):
            raise TimeoutError(f"the embedded Toxiproxy did not start in {START_SECONDS:g} s")
        if self._failure is not None:
            self._thread.join()
            raise self._failure

    def stop(self) -> None:
        """Close the API, all listeners and all connections, and end the thread."""
        if self._loop is not None and self._stop is not None and self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join(START_SECONDS)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_exc: object) -> None:
        self.stop()

    def _run(self) -> None:
        try:
            asyncio.run(self._main())
        except BaseException as error:  # noqa: BLE001  (handed to the thread that asked for the start)
            self._failure = error
        finally:
            self._up.set()

    async def _main(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._stop = asyncio.Event()

        def started(port: int) -> None:
            self.url = f"http://{self._host}:{port}"
            self._up.set()

        await serve(self._host, self._port, self._stop, started, self._seed)
