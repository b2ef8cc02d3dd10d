"""Access by pages of other origins, by probes and by browsers."""

import pytest
import pytest_asyncio

from kvraft.core.format.commands import Put
from kvraft.frontends.http import server
from tests.support.nodes.http_node import serving

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]


@pytest_asyncio.fixture
async def http():
    async with serving(names=("n1", "KV.example.com")) as running:
        yield running


@pytest.mark.parametrize(
    ("host", "status"),
    [
        ("localhost:4381", 201), ("127.0.0.1", 201), ("[::1]:4381", 201), ("10.0.0.7:80", 201),
        ("n1:4381", 201), ("kv.example.com", 201), ("KV.example.com.:1", 201), ("a.localhost", 201),
        ("evil.example", 421), ("127.0.0.1.evil.example:80", 421), ("localhost.evil.example", 421),
    ],
)  # fmt: skip
async def test_a_host_name_that_points_here_by_dns_rebinding_is_refused(http, host, status):
    """DNS rebinding: a page's own name for this machine makes it the same origin."""
    assert (await http.ask("PUT", "/v1/kv/a", "1", Host=host)).status == status
    assert (await http.ask("GET", "/livez", Host=host)).status == 200
    assert http.node.store.revision == (2 if status == 201 else 1)


@pytest.mark.parametrize("origin", ["http://evil.example", "null", "http://127.0.0.1:1", "file://"])
async def test_a_page_of_another_origin_neither_reads_nor_writes(http, origin):
    http.node.apply(Put(b"a", b"secret"))
    for method, target in (
        ("GET", "/v1/kv/a"),
        ("PUT", "/v1/kv/a"),
        ("POST", "/kvraft.v1.KVService/Get"),
    ):
        told = await http.ask(method, target, "{}", Origin=origin, Content_Type="application/json")
        assert (told.status, b"secret" in told.body) == (403, False)
        assert "access-control-allow-origin" not in told.headers
    asked = await http.ask(
        "OPTIONS", "/v1/kv/a", Origin=origin, Access_Control_Request_Method="PUT"
    )
    assert asked.status == 403


@pytest.mark.parametrize(
    ("origin", "host", "more"),
    [
        ("http://localhost:4381", "localhost:4381", {}),
        ("https://n1", "n1", {}),
        # behind proxies
        ("https://n1", "n1:443", {}),
        ("https://n1", "n1:80", {}),
        ("http://n1:80", "n1", {}),
        ("http://n1:8080", "n1", {}),  # `$host` of nginx
        ("https://kv.example.com", "127.0.0.1:4381", {}),  # allowed by --http-host
        ("https://kv.site", "kvraft", {"Sec_Fetch_Site": "same-origin"}),  # the name of an upstream
    ],
)
async def test_the_console_may_read_and_write(http, origin, host, more):
    told = await http.ask("PUT", "/v1/kv/a", "1", Origin=origin, Host=host, **more)
    assert told.status == 201, told


@pytest.mark.parametrize(
    ("origin", "host"),
    [
        ("http://n1:8080", "n1:4381"), ("http://n1:8080", "n1:80"), ("https://other", "n1"),
        ("null", ""), ("http://kv.example.com:3000", "127.0.0.1:4381"),
    ],
)  # fmt: skip
async def test_another_port_is_another_origin(http, origin, host):
    told = await http.ask(
        "PUT", "/v1/kv/a", "1", Origin=origin, Host=host, Sec_Fetch_Site="same-site"
    )
    assert (told.status, "$http_host" in told.json["detail"]) == (403, True)


async def test_the_console_opens_under_any_name(http):
    """Its files tell nothing; what they ask for is refused by name, and they show that."""
    for path in ("/", "/console/main.js"):
        told = await http.ask("GET", path, Host="kvraft", Origin="http://kv.site")
        assert told.status == 200


async def test_requests_for_another_cluster_are_refused(http):
    """One that was set up anew counts from 1 again: old tags, fences and revisions would fit."""
    told = await http.ask("GET", "/v1/kv/a")
    known = told.headers["kvraft-cluster-id"]
    assert int(known, 16) == http.node.store.cluster_id
    for method, target in (
        ("PUT", "/v1/kv/a"),
        ("DELETE", "/v1/kv/a"),
        ("GET", "/v1/kv"),
        ("GET", "/v1/watch"),
        ("POST", "/kvraft.v1.KVService/Get"),
    ):
        more = {"Content_Type": "application/json", "Kvraft_Cluster_Id": "00000000000000ab"}
        told = await http.ask(method, target, "{}", **more)
        assert (told.status, told.json["reason"]) == (421, "OTHER_CLUSTER")
        assert told.headers["kvraft-cluster-id"] == known
    assert (await http.ask("PUT", "/v1/kv/a", "1", Kvraft_Cluster_Id=known.upper())).status == 201
    http.node.cluster_name = "shop"
    for name, status in (("shop", 200), ("other", 421)):
        told = await http.ask("PUT", "/v1/kv/a", "1", Kvraft_Cluster=name)
        assert told.status == status
    told = await http.ask("GET", "/v1/watch?cluster_id=ab")  # an EventSource sends no header
    assert told.json["reason"] == "OTHER_CLUSTER"


async def test_a_stored_value_never_runs_as_a_page(http):
    http.node.apply(Put(b"page.html", b"<script>alert(1)</script>"))
    for target in ("/v1/kv/page.html", "/v1/kv?key=page.html", "/v1/kv?values=true", "/v1/kv/none"):
        headers = (await http.ask("GET", target)).headers
        assert headers["content-type"].split(";")[0] in (
            "text/plain", "application/json", "application/problem+json",
        )  # fmt: skip
        assert headers["x-content-type-options"] == "nosniff"
        assert "sandbox" in headers["content-security-policy"]


async def test_a_node_that_waits_is_alive_and_not_ready(http):
    for method in ("GET", "OPTIONS"):  # the latter by HAProxy
        assert (await http.ask(method, "/readyz")).body == b"ready\n"
    for cause in ("reachable", "leader"):
        before = getattr(http.node, cause)
        setattr(http.node, cause, None)
        told = await http.ask("GET", "/readyz")
        assert (told.status, told.body[:11]) == (503, b"not ready: ")
        assert [(await http.ask(method, "/readyz")).status for method in ("HEAD", "OPTIONS")] == [
            503,
            503,
        ]
        assert (await http.ask("GET", "/livez")).body == b"alive\n"
        setattr(http.node, cause, before)


async def test_an_unknown_path_lists_the_known_ones(http):
    told = await http.ask("GET", "/v2/keys/a")
    assert (told.status, "/v1/kv/KEY" in told.json["detail"]) == (404, True)
    for path in ("/console/../calls.py", "/console/__init__.py", "/console/"):
        assert (await http.ask("GET", path)).status == 404


@pytest.mark.parametrize("path", ["/", "/livez", "/readyz", "/metrics", "/v1/slow", "/v1/watch"])
async def test_a_read_only_path_refuses_writes(http, path):
    """A script with a wrong path must not believe that it has written."""
    for method in ("PUT", "POST", "DELETE", "CONNECT"):
        told = await http.ask(method, path, "1")
        assert (told.status, told.json["reason"]) == (405, "METHOD_NOT_ALLOWED")
    assert (await http.ask("HEAD", path)).status == (405 if path == "/v1/watch" else 200)


async def test_the_console_is_kept_by_the_browser(http):
    for path in ("/", "/console/console.css", "/console/main.js"):
        first = await http.ask("GET", path)
        assert (first.status, "default-src 'self'" in first.headers["content-security-policy"]) == (
            200,
            True,
        )
        assert (first.headers["cache-control"], "x-content-type-options" in first.headers) == (
            "no-cache",
            True,
        )
        for known in (first.tag, f"W/{first.tag}", f'"x", {first.tag[:-1]}-gzip"', "*"):
            again = await http.ask("GET", path, If_None_Match=known)
            assert (again.status, again.body, again.tag) == (304, b"", first.tag)
        assert (await http.ask("GET", path, If_None_Match='"x"')).status == 200


async def test_a_node_without_the_console_serves_the_rest(http, monkeypatch):
    """Its package may be missing, as in an environment that is older than the sources."""
    monkeypatch.setattr(server, "CONSOLE", "kvraft_none")
    server.pages.cache_clear()
    try:
        told = await http.ask("GET", "/")
        assert (told.status, "kvraft_none is not installed" in told.json["detail"]) == (404, True)
        assert (await http.ask("GET", "/livez")).status == 200
    finally:
        server.pages.cache_clear()
