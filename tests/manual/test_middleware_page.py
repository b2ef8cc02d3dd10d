"""The examples of docs/middleware.md and of its reference, run as they stand."""

import re
import shlex
import sys
from contextlib import closing, suppress
from inspect import signature
from types import ModuleType

import pytest
from django.test import override_settings
from fastapi import FastAPI

from kvraft.replica.outcomes import Outcome, Reason, RequestFailure
from kvraft_client import Client, OutcomeUnknown
from kvraft_client import operations as op
from kvraft_client.idempotency import asgi, this_run, wsgi
from tests.harness.paths import ROOT
from tests.harness.waiting import until
from tests.support.client.few_tries import few_tries
from tests.support.client.thread_starts import locked_thread_starts
from tests.support.frameworks.web_apps import Asgi, Wsgi, route_django
from tests.support.nodes.access_node import closed_node, open_node  # noqa: F401 - fixtures
from tests.support.nodes.shared_node import kv, node, nodes
from tests.support.processes.command_line import kvraft

__all__ = ["few_tries", "kv", "locked_thread_starts", "node", "nodes"]  # fixtures
pytestmark = pytest.mark.tier("slow")

PAGE = (ROOT / "docs/middleware.md").read_text()
DETAILS = (ROOT / "docs/reference/integrations.md").read_text()
EXAMPLE = re.compile(r"^```python\n(.*?)^```", flags=re.MULTILINE | re.DOTALL)
FASTAPI, FLASK, DJANGO_WSGI, *_IN_TEST_PAYMENTS = EXAMPLE.findall(PAGE)
CORS, COMMIT, FASTAPI_503, FLASK_503, DJANGO_503 = EXAMPLE.findall(DETAILS)

# The page describes these variants in its text.
DJANGO_ASGI = DJANGO_WSGI.replace("wsgi", "asgi")
(SCOPE,) = re.findall(r"`(Depends\(get_session, .*?\))`", DETAILS)
SCOPED = COMMIT.replace("Depends(get_session)", SCOPE).replace("    session.commit()\n", "")
ANN = {"Idempotency_Key": "k", "X_Api_Key": "ann"}


def run(code):
    """Return the module that an example defines."""
    module = ModuleType("shop_errors")
    exec(code, vars(module))
    return module


@pytest.fixture(params=["fastapi", "flask", "django-wsgi", "django-asgi"])
def serve(request, node, monkeypatch):
    """Builds the page's application with its error handler, and with one view at /pay."""

    def build(view):
        if request.param == "fastapi":
            app = run(FASTAPI + FASTAPI_503).app
            app.post("/pay")(view)
            return Asgi(app)
        if request.param == "flask":
            app = run(FLASK + FLASK_503).app
            app.post("/pay")(view)
            return Wsgi(app)
        route_django(lambda path, body: (200, view()))
        monkeypatch.setitem(sys.modules, "shop_errors", run(DJANGO_503))
        with override_settings(MIDDLEWARE=["shop_errors.NotAppliedMiddleware"]):
            if request.param == "django-wsgi":
                return Wsgi(run(DJANGO_WSGI).application)
            return Asgi(run(DJANGO_ASGI).application)

    return build


@pytest.mark.parametrize("fails", [False, True], ids=["commits", "fails"])
@pytest.mark.parametrize("example", [COMMIT, SCOPED], ids=["in the handler", "scope"])
def test_fastapi_replays_a_success_only_after_the_commit(node, example, fails):
    class Session(list):
        add = list.append

        def commit(self):
            if fails:
                raise ConnectionError
            rows.extend(self)
            self.clear()

    def get_session():
        session = Session()
        yield session
        session.commit()

    rows, names = [], {"get_session": get_session, "Payment": dict}
    exec(FASTAPI + example, names)
    with closing(Asgi(names["app"])) as web:
        with suppress(ConnectionError):
            web.request("/pay", **ANN)
        status = web.request("/pay", **ANN)[0]
    assert (status, rows) == ((500, []) if fails else (200, [{"cents": 500}]))


def test_a_request_that_met_an_outage_is_handled_when_repeated(serve, node, few_tries):
    outages = [[RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "cut off")] * 10_000]

    def pay():
        if outages:
            node.script = outages.pop()
        kv.update("paid", "value += 1")
        return "paid"

    with Client(node.endpoint) as kv, closing(serve(pay)) as web:
        status, headers, body = web.request("/pay", **ANN)
        assert (status, headers["retry-after"], b"try again" in body) == (503, "1", True)
        node.script = []
        until(lambda: web.request("/pay", **ANN)[0] != 409)  # the key is freed in the background
        status, headers, _ = web.request("/pay", **ANN)
        assert (status, headers["idempotent-replayed"], kv.get("paid")) == (200, "true", "1")


def test_a_request_with_an_unknown_outcome_is_not_repeated(serve):
    calls = []

    def pay():
        calls.append(1)
        raise OutcomeUnknown("the connection broke")

    with closing(serve(pay)) as web:
        with suppress(OutcomeUnknown):  # Starlette passes it on to the server
            assert web.request("/pay", **ANN)[0] == 500
        assert (web.request("/pay", **ANN)[0], calls) == (500, [1])


def test_changes_are_committed_with_the_response(node, kv):
    app = FastAPI()
    app.add_middleware(asgi.IdempotencyMiddleware, caller="X-Api-Key", retry=True)

    @app.post("/orders/{order}")
    def reserve(order: str, item: str) -> str:
        this_run().write(op.update(f"stock/{item}", "value -= 1"), op.put(f"orders/{order}", item))
        return "reserved"

    kv.put("stock/hat", "3")
    with closing(Asgi(app)) as web:
        for order, headers in ("1", ANN), ("1", ANN), ("2", {}):
            found = web.request(f"/orders/{order}", query="item=hat", **headers)
            assert found[::2] == (200, b'"reserved"')
    assert [kv.get(key) for key in ("stock/hat", "orders/1", "orders/2")] == ["1", "hat", "hat"]


def test_the_middlewares_own_responses_have_cors_headers(node):
    app, origin = run(CORS).app, "https://shop.example"
    app.post("/pay")(lambda: "paid")
    with closing(Asgi(app)) as web:
        found = [web.request("/pay", body, Origin=origin, **ANN) for body in (b"a", b"a", b"b")]
    assert [status for status, _, _ in found] == [200, 200, 422]
    assert [headers["access-control-allow-origin"] for _, headers, _ in found] == [origin] * 3
    assert b"new key" not in found[2][2]


def test_the_grant_command(closed_node, monkeypatch):  # noqa: F811 - the fixture
    monkeypatch.setenv("KVRAFT_TOKEN", closed_node.user("web"))
    (command,) = re.findall(r"^kvraft (role set web .*)", PAGE, flags=re.MULTILINE)
    assert kvraft(*shlex.split(command), KVRAFT_TOKEN=closed_node.admin_token).exit_code == 0
    app = run(FASTAPI).app
    app.api_route("/{path:path}", methods=["POST", "PUT"])(lambda path: path)
    routes = ("POST", "/orders"), ("PUT", "/wallets/7/limit"), ("POST", "/wallets/7/limit")
    with closing(Asgi(app)) as web:
        found = [web.request(path, method=method, **ANN)[0] for method, path in routes]
    assert found == [200, 200, 403]


@pytest.mark.parametrize("module", [asgi, wsgi])
def test_the_page_mentions_every_option(module):
    _app, *options = signature(module.IdempotencyMiddleware).parameters
    assert [name for name in options if f"`{name}`" not in PAGE] == []
