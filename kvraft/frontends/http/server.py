"""The HTTP frontend: checks the Host and Origin headers, and routes requests to handlers."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from functools import cache, partial
from hashlib import blake2b
from http import HTTPStatus
from importlib.resources import files
from ipaddress import ip_address
from pathlib import PurePath
from typing import Final

from kvraft.api.common.errors import CallError
from kvraft.api.common.requirements import ANY_USER
from kvraft.api.etcd.methods import HTTP_PREFIXES as ETCD_PREFIXES
from kvraft.api.services import Services
from kvraft.consensus.interface import ConsensusStatus
from kvraft.core.format.commands import Outcome, Reason
from kvraft.frontends.http import etcd
from kvraft.frontends.http.calls import (
    CLUSTER_HEADER,
    FOR_DATA,
    JSON_TYPE,
    NAME_HEADER,
    SAFE,
    HttpError,
    Query,
    Rpcs,
    invalid,
    of_cluster,
    problem_of,
    require_id,
    require_method,
)
from kvraft.frontends.http.connection import (
    ClientGoneError,
    Connection,
    HttpLimits,
    Request,
    Response,
)
from kvraft.frontends.http.keys import PATH as KEYS
from kvraft.frontends.http.keys import Keys, tags_of
from kvraft.frontends.http.metrics import Metrics
from kvraft.frontends.http.watches import Watches
from kvraft.net.client_listener import ClientListener
from kvraft.net.tls import Certificates

logger = logging.getLogger("kvraft")

# -- Host and Origin checks


HEALTH: Final = ("/livez", "/readyz")
"""Health check paths. They also accept OPTIONS, which HAProxy sends by default."""
MONITORING_PATHS: Final = (*HEALTH, "/metrics", etcd.HEALTH_PATH)
OPEN_PATHS: Final = (*MONITORING_PATHS, *etcd.CHECK_PATHS, etcd.VERSION_PATH)
"""Paths that reveal no stored data. Like the console's files, they need no credential, and answer
under any host name. kubeadm, for example, asks for /version at the name of an endpoint.
"""
USUAL_PORTS: Final = ("", "80", "443")
"""Ports that the Origin check treats as equal, because browsers and proxies omit or add them."""


def host_of(address: str) -> tuple[str, str]:
    """Split a Host header into host and port. The host is lower-cased; the port may be empty."""
    host, colon, port = address.rpartition(":")
    if not colon or not port.isdigit():
        host, port = address, ""
    host = host.removeprefix("[").removesuffix("]").rstrip(".").lower()
    return host, port


def is_own(origin: str, host: str) -> bool:
    """Return whether an Origin header and a Host header name the same server."""
    (name, port), (known, its_port) = host_of(origin), host_of(host)
    if name != known or not name:
        return False
    is_usual = {port, its_port} <= {*USUAL_PORTS}
    return not its_port or is_usual or port == its_port  # nginx may drop the port from Host


def is_address(host: str) -> bool:
    """Return whether a host is an IP address or localhost, and thus safe from DNS rebinding."""
    try:
        ip_address(host)
    except ValueError:
        return host == "localhost" or host.endswith(".localhost")
    return True


def media_type(request: Request) -> str:
    return request.headers.get("content-type", "").partition(";")[0].strip().lower()


def require_same_origin(request: Request, origin: str) -> None:
    """Reject a request from a page on any other origin, without the allowances for proxies.

    A browser sends a form or plain text to any server without a CORS preflight request, so no other
    check stops a page that a neighbouring port or a proxy's host name serves.
    """
    headers = request.headers
    is_same = origin.lower() == headers.get("host", "").lower()
    if not is_same or headers.get("sec-fetch-site", "same-origin") != "same-origin":
        text = (
            f"Origin {headers['origin']!r} is not exactly this server's origin; send the request "
            f"with Content-Type: {JSON_TYPE}"
        )
        raise invalid(text, 403)


# -- The web console's static files


CONSOLE: Final = "kvraft_console"
"""The package with the web console's static files. The console is a client of the HTTP API."""
FOR_PAGES: Final = (
    (
        "Content-Security-Policy",
        "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("Cache-Control", "no-cache"),
)
TYPES: Final = {
    ".html": "text/html; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}


@cache
def pages() -> Mapping[str, Response]:
    """Return the console's files by URL path; empty if the console is not installed."""
    found: dict[str, Response] = {}
    try:
        folder = files(CONSOLE)
    except ModuleNotFoundError:
        return found
    for file in folder.iterdir():
        kind = TYPES.get(PurePath(file.name).suffix)
        if kind is None:  # skip the package's Python files
            continue
        data = file.read_bytes()
        tag = ("ETag", f'"{blake2b(data, digest_size=8).hexdigest()}"')
        headers = [("Content-Type", kind), tag, *FOR_PAGES]
        found[f"/console/{file.name}"] = Response(200, headers, data)
    index = found.pop("/console/index.html", None)
    return found if index is None else {"/": index, **found}


def page(request: Request, path: str) -> Response | None:
    """Serve a file of the web console (304 if cached). Return None for an unknown path."""
    found = pages().get(path)
    known = request.headers.get("if-none-match", "")
    if found is None:
        return None
    is_known = known.strip() == "*" or dict(found.headers)["ETag"].strip('"') in tags_of(known)
    return found._replace(status=304, body=b"") if is_known else found


# -- The server


DRAIN_POLL_S: Final = 0.01
Route = Callable[[Request, Query], Awaitable[Response | None]]
HANDOVER_PAUSE_MS: Final = 20
HANDOVER_RETRIES: Final = 15
"""Number of times that a request is retried during a leader change. A leader's shutdown causes
rejections for some milliseconds, and plain HTTP clients do not retry.
"""


def is_handover(error: CallError) -> bool:
    """Return whether an error means that the request was not applied, and that a new leader is
    expected at once.
    """
    if error.outcome is not Outcome.NOT_APPLIED:
        return False
    if error.reason is Reason.NO_QUORUM:
        return error.retry_after_ms is not None and error.retry_after_ms <= HANDOVER_PAUSE_MS
    return error.reason in (Reason.SHUTTING_DOWN, Reason.NOT_LEADER)


class HttpServer:
    def __init__(
        self, services: Services, names: Collection[str], limits: HttpLimits | None = None
    ) -> None:
        """`names` are the host names that clients may use to reach this node."""
        self._services, self._gateway = services, services.gateway
        self._names = frozenset(name.lower() for name in names)
        self._limits = limits or HttpLimits(connections=services.limits.connections)
        self._connections: set[Connection] = set()
        self._monitoring: set[Connection] = set()
        self._listeners: list[ClientListener] = []
        self._reported: dict[str, ClientListener] = {}
        self._is_stopping = False
        pages()  # read the files now, so that no request waits for a disk
        metrics = Metrics(services, self._connections, self._reported)
        rpcs = Rpcs(services)
        watches = Watches(services, rpcs)
        self._rpcs, self._keys = rpcs, Keys(rpcs, watches)
        self._routes: dict[str, Route] = {
            "/v1/watch": watches.stream,
            "/v1/slow": partial(self._for_users, metrics.slow),
            "/v1/activity": partial(self._for_users, metrics.activity),
            "/metrics": metrics.answer,
            "/livez": self._livez,
            "/readyz": self._readyz,
        }
        self._etcd: Route | None = None
        self._etcd_check: Route | None = None
        if services.etcd is not None:
            gateway = etcd.EtcdJsonApi(services, services.etcd.methods)
            self._routes |= {etcd.VERSION_PATH: gateway.version, etcd.HEALTH_PATH: gateway.health}
            self._etcd, self._etcd_check = gateway.call, gateway.check

    def connection(self) -> Connection:
        """Create the protocol of a new connection that may use all routes."""
        answer = partial(self._answer, self._serve)
        return Connection(answer, _refusal, self._connections, self._limits, self._services)

    def _monitoring_connection(self) -> Connection:
        answer = partial(self._answer, self._serve_monitoring)
        return Connection(answer, _refusal, self._monitoring, self._limits, self._services)

    async def start(self, host: str, port: int, tls: Certificates | None = None) -> str:
        """Start listening and return the address with the actual port, or raise BindError."""
        return await self._open("HTTP", self.connection, (host, port), tls)

    async def start_monitoring(self, host: str, port: int) -> str:
        """Start a listener without TLS that serves only metrics and health probes."""
        return await self._open("metrics", self._monitoring_connection, (host, port), None)

    async def _open(
        self,
        use: str,
        connect: Callable[[], Connection],
        at: tuple[str, int],
        tls: Certificates | None,
    ) -> str:
        limit, handshake_s = self._limits.connections, self._limits.handshake_s
        listener = ClientListener(
            use,
            connect,
            self._gateway.scheduler,
            limit=limit,
            handshake_s=handshake_s,
            tls=tls,
            alpn=("http/1.1",),
            connection_limit=self._services.strangers.listener(use.lower(), limit),
        )
        address = await listener.open(*at)
        self._listeners.append(listener)
        self.report(use.lower(), listener)
        self._services.capacity.add(lambda: {f"{use.lower()}_connections": listener.usage()})
        return address

    def report(self, name: str, listener: ClientListener) -> None:
        """Include a listener's connections in the metrics, with `name` as their label."""
        self._reported[name] = listener

    async def drain(self, limit_s: float) -> None:
        """Make /readyz fail, and wait up to `limit_s` for clients to leave their connections.

        The node still serves during this time. Each open connection ends with its next response,
        so a client behind a load balancer moves to another node without a failed request.
        """
        self._is_stopping = True
        leaving = set(self._connections)
        for connection in leaving:
            connection.close_after_response()
        loop = asyncio.get_running_loop()
        end = loop.time() + limit_s
        while leaving & self._connections and loop.time() < end:  # noqa: ASYNC110
            await asyncio.sleep(DRAIN_POLL_S)

    async def stop(self, grace_s: float) -> None:
        """Stop accepting connections, and give pending responses `grace_s` seconds to finish."""
        for listener in self._listeners:
            await listener.close()
        connections = self._connections | self._monitoring
        if under_way := [task for each in connections if (task := each.finish())]:
            await asyncio.wait(under_way, timeout=grace_s)
        for connection in self._connections | self._monitoring:
            connection.abort()

    async def _answer(self, serve: Route, request: Request) -> Response | None:
        try:
            response = await self._through_handover(serve, request)
        except (CallError, HttpError) as error:
            response = self._failure(request, error)
            if isinstance(error, CallError) and error.reason is Reason.NO_QUORUM:
                # Through a load balancer, a new connection may reach a node that has a quorum.
                request.connection.close_after_response()
        except ClientGoneError:
            raise
        except Exception as error:  # a bug in a handler fails only this request
            logger.exception("HTTP: %s %.200r failed", request.method, request.path)
            if request.is_begun:
                raise ClientGoneError from error
            bug = HttpError(500, "INTERNAL", "see the node's log", outcome="UNKNOWN")
            response = self._failure(request, bug)
        if response is None:
            return None
        return _safe(
            response._replace(headers=(*response.headers, *of_cluster(self._gateway.cluster_id)))
        )

    def _failure(self, request: Request, error: CallError | HttpError) -> Response:
        if request.path.startswith(ETCD_PREFIXES):
            return etcd.error_response(error)
        may_be_repeated = request.is_repeatable_write
        return problem_of(error, self._services, may_be_repeated=may_be_repeated).response()

    async def _through_handover(self, serve: Route, request: Request) -> Response | None:
        """Serve a request, and repeat it briefly if a change of leader has rejected it."""
        if request.path.startswith(ETCD_PREFIXES):  # the etcd API waits for a leader by itself
            return await serve(request, Query(""))
        # etcd's /health allows a parameter to be repeated, and parses the query by itself.
        target = "" if request.path == etcd.HEALTH_PATH else request.target.partition("?")[2]
        for _ in range(HANDOVER_RETRIES):
            try:
                return await serve(request, Query(target))
            except CallError as error:
                if self._is_stopping or request.is_begun or not is_handover(error):
                    raise
            await asyncio.sleep(HANDOVER_PAUSE_MS / 1000)
        return await serve(request, Query(target))

    async def _serve(self, request: Request, query: Query) -> Response | None:
        path = request.path
        self._check_origin(request, path)
        require_id(self._gateway.cluster_id, request.headers.get(CLUSTER_HEADER.lower()))
        named = request.headers.get(NAME_HEADER.lower())
        self._gateway.context(request.connection.peer, named, None)  # raises for another cluster
        return await self._route(request, path)(request, query)

    async def _serve_monitoring(self, request: Request, query: Query) -> Response | None:
        path = request.path
        if path not in MONITORING_PATHS and path not in etcd.CHECK_PATHS:
            paths = ", ".join(MONITORING_PATHS)
            text = f"this port serves only {paths}; use the --http-listen port"
            raise HttpError(404, "PATH_NOT_FOUND", text)
        return await self._route(request, path)(request, query)

    def _check_origin(self, request: Request, path: str) -> None:
        """Reject cross-origin requests from browsers, including DNS rebinding attacks."""
        headers = request.headers
        # Browsers send Sec-Fetch-Site only over HTTPS or to localhost. DNS rebinding works in
        # neither case, so the header can be trusted.
        if path in OPEN_PATHS or path in pages() or headers.get("sec-fetch-site") == "same-origin":
            return
        host = headers.get("host", "")
        name, _ = host_of(host)
        if name and not is_address(name) and name not in self._names:
            text = (
                f"Host {name!r} is not allowed; use an IP address, or add the name to --http-host"
            )
            raise invalid(text, 421)
        origin = headers.get("origin")
        if origin is None:
            return
        address = origin.partition("://")[2]
        front, port = host_of(address)
        is_in_front = front in self._names and not is_address(front) and port in USUAL_PORTS
        if not is_own(address, host) and not is_in_front:
            text = (
                f"Origin {origin!r} may not access {host!r}; if you use a proxy, make it "
                "forward the Host header (nginx: proxy_set_header Host $http_host), or allow "
                "the proxy's name with --http-host"
            )
            raise invalid(text, 403)
        if path.startswith(ETCD_PREFIXES) and media_type(request) != JSON_TYPE:
            require_same_origin(request, address)

    def _route(self, request: Request, path: str) -> Route:
        found = self._routes.get(path)
        if found is not None:
            require_method(request, *(("OPTIONS",) if path in HEALTH else ()), "HEAD", "GET")
            return found
        if path == "*" and request.method == "OPTIONS":
            return self._capabilities
        if path == KEYS or path.startswith(f"{KEYS}/"):
            return self._keys.answer
        if self._etcd is not None and path.startswith(ETCD_PREFIXES):
            return self._etcd
        if self._etcd_check is not None and path in etcd.CHECK_PATHS:
            return self._etcd_check
        return self._call if path.startswith("/kvraft.") else self._page

    async def _for_users(self, route: Route, request: Request, query: Query) -> Response | None:
        """Serve a route to any caller with a valid credential. This is for routes that call no API
        method, and so would get no other permission check.
        """
        context = self._rpcs.context(request, None, request.path)
        await self._services.access_controller.require(context, ANY_USER)
        return await route(request, query)

    async def _capabilities(self, request: Request, _query: Query) -> Response:
        """Serve `OPTIONS *`, which clients use as a ping."""
        del request
        return Response(204, [("Allow", "GET, HEAD, PUT, DELETE, POST, OPTIONS")])

    async def _call(self, request: Request, query: Query) -> Response:
        require_method(request, "POST")
        if (kind := media_type(request)) != JSON_TYPE:  # JSON needs a CORS preflight request
            raise invalid(f"Content-Type: must be {JSON_TYPE}, got {kind!r}", 415)
        return await self._rpcs.call_json(request, query)

    async def _page(self, request: Request, query: Query) -> Response:
        del query
        path = request.path
        found = page(request, path)
        if found is None:
            known = ", ".join((f"{KEYS}/KEY", *self._routes))
            front = "valid paths: /, " if pages() else f"{CONSOLE} is not installed; valid paths: "
            raise HttpError(404, "PATH_NOT_FOUND", f"unknown path {path}; {front}{known}")
        require_method(request, "HEAD", "GET")
        return found

    async def _livez(self, _request: Request, _query: Query) -> Response:
        """Report that the node is alive, even while it waits for a quorum."""
        return _text(200, "alive")

    async def _readyz(self, _request: Request, _query: Query) -> Response:
        """Report whether requests that need a quorum can succeed on this node, or why not."""
        why = "shutting down" if self._is_stopping else await self._services.health.check()
        if why is not None:
            return _text(503, f"not ready: {why}")
        seen = self._services.figures().status.consensus
        return _text(200, "; ".join(("ready", *_unfinished(seen))))


def _unfinished(seen: ConsensusStatus) -> Iterator[str]:
    """Yield notes for /readyz if the cluster has learners or an even number of voters."""
    voters = len(seen.voters)
    if voters and voters % 2 == 0:
        yield f"{voters} voters survive no more failures than {voters - 1}"
    if seen.learners:
        yield f"learners: {', '.join(seen.learners)}"


def _safe(response: Response) -> Response:
    is_page = FOR_PAGES[0] in response.headers
    return response._replace(headers=(*response.headers, *(() if is_page else FOR_DATA), *SAFE))


def _refusal(status: int, why: str, target: str) -> Response:
    if why.startswith("illegal request line"):
        why = (
            "illegal request line; spaces and non-ASCII characters must be percent-encoded, "
            "as in /v1/kv/caf%C3%A9"
        )
    reason = Reason.TOO_LARGE if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE else Reason.INVALID
    error = HttpError(status, reason.value, why)
    is_etcd = target.startswith(ETCD_PREFIXES)
    return _safe(etcd.error_response(error) if is_etcd else error.response())


def _text(status: int, text: str) -> Response:
    return Response(status, [("Content-Type", "text/plain; charset=utf-8")], f"{text}\n".encode())
