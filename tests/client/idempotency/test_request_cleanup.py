"""Every run of a handler ends its framework's request, whatever becomes of its response."""

import asyncio
from contextlib import ExitStack, closing, suppress
from runpy import run_path

import pytest
import starlette
from django.core import signals
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from fastapi import BackgroundTasks, Depends, FastAPI, Response
from flask import Flask
from starlette.applications import Starlette
from starlette.routing import Mount
from werkzeug.test import create_environ

from kvraft_client.idempotency import asgi, this_run, wsgi
from tests.support.frameworks.web_apps import Asgi, Wsgi, route_django, scope_of

pytestmark = [
    pytest.mark.tier("slow"),
    pytest.mark.filterwarnings("ignore:.*event loop:kvraft_client.MisleadingUse"),
]
OPTIONS = {"caller": None, "retry": True}


class Shop:
    """A handler that takes a connection of a pool, which the framework's cleanup returns."""

    def __init__(self, kv, outcome):
        self._kv, self._outcome = kv, outcome
        self.runs = self.connections = self.cleanups = 0
        self.tasks = []
        """The value of the key at the start of each background task."""

    def pay(self, *_):
        self.runs += 1
        self.connections += 1
        t = this_run().transaction(self._kv)
        t.get("order")
        t.put("order", "paid")
        if self._outcome == "conflict" and self.runs == 1:
            self._kv.put("order", "changed")
        if self._outcome == "exception":
            raise ZeroDivisionError
        return 402 if self._outcome == "refusal" else 201, b"response"

    def clean_up(self, *_, **__):
        self.connections -= 1
        self.cleanups += 1

    def task(self):
        self.tasks.append(self._kv.get("order").value)


def django(shop, stack):
    route_django(shop.pay)
    signals.request_finished.connect(shop.clean_up)
    stack.callback(signals.request_finished.disconnect, shop.clean_up)


def django_wsgi(shop, stack):
    django(shop, stack)
    return wsgi.IdempotencyMiddleware(get_wsgi_application(), **OPTIONS)


def django_asgi(shop, stack):
    django(shop, stack)
    return asgi.IdempotencyMiddleware(get_asgi_application(), **OPTIONS)


def django_in_starlette(shop, stack):
    django(shop, stack)
    app = Starlette(routes=[Mount("", get_asgi_application())])
    return asgi.IdempotencyMiddleware(app, **OPTIONS)


def flask(shop, _stack):
    app = Flask("shop")
    app.teardown_request(shop.clean_up)
    app.post("/pay")(lambda: shop.pay()[::-1])
    return wsgi.IdempotencyMiddleware(app.wsgi_app, **OPTIONS)


def plain_fastapi(shop):
    async def connection():
        try:
            yield
        finally:
            await asyncio.to_thread(shop.clean_up)

    app = FastAPI()

    @app.post("/pay", dependencies=[Depends(connection)])
    def pay(tasks: BackgroundTasks):
        tasks.add_task(shop.task)
        return Response(*shop.pay()[::-1])

    return app


def fastapi(shop, _stack):
    return asgi.IdempotencyMiddleware(plain_fastapi(shop), **OPTIONS)


def fastapi_with_middleware(shop, _stack):
    app = plain_fastapi(shop)
    app.middleware("http")(lambda request, call_next: call_next(request))
    app.add_middleware(asgi.IdempotencyMiddleware, **OPTIONS)
    return app


def hang_up(*_):
    raise ConnectionResetError


def post_wsgi(app, *, disconnects):
    if not disconnects:
        return Wsgi(app).request("/pay", Idempotency_Key="k")[0]
    with pytest.raises(ConnectionResetError):
        app(create_environ("/pay", method="POST", headers={"Idempotency-Key": "k"}), hang_up)
    return None


def post_asgi(app, *, disconnects):
    messages = [{"type": "http.request"}]

    async def receive():
        return messages.pop() if messages else {"type": "http.disconnect"}

    async def send(_message):
        hang_up()

    with closing(Asgi(app)) as web:
        if disconnects:
            return web.run(app(scope_of("/pay", Idempotency_Key="k"), receive, send))
        with suppress(ZeroDivisionError):  # FastAPI raises it after its response.
            web.request("/pay", Idempotency_Key="k")
        return web.sent[0]["status"]


@pytest.mark.parametrize(
    ("outcome", "status", "runs", "is_committed"),
    [
        ("commit", 201, 1, True),
        ("refusal", 402, 1, False),
        ("conflict", 201, 2, True),
        ("exception", 500, 1, False),
        ("disconnect", None, 1, True),
    ],
)
@pytest.mark.parametrize(
    ("make", "post", "has_tasks"),
    [
        (django_asgi, post_asgi, False),
        (django_in_starlette, post_asgi, False),
        (django_wsgi, post_wsgi, False),
        (fastapi, post_asgi, True),
        (fastapi_with_middleware, post_asgi, True),
        (flask, post_wsgi, False),
    ],
)
def test_each_run_is_cleaned_up_once_and_tasks_follow_a_commit(
    kv, make, post, has_tasks, outcome, status, runs, is_committed
):
    shop = Shop(kv, outcome)
    with ExitStack() as stack:
        assert post(make(shop, stack), disconnects=outcome == "disconnect") == status
    assert (shop.runs, shop.cleanups, shop.connections) == (runs, runs, 0)
    assert shop.tasks == [b"paid"] * (has_tasks and is_committed)
    assert (kv.get("order") is not None) == is_committed


def test_a_starlette_that_starts_background_tasks_early_is_refused(monkeypatch):
    monkeypatch.setattr(starlette, "__version__", "1.6.0")
    with pytest.raises(ImportError, match=r"Starlette 1\.7"):
        asgi.IdempotencyMiddleware(FastAPI(), caller=None)
    with pytest.raises(ImportError, match=r"Starlette 1\.7"):
        run_path(asgi.__file__)
    monkeypatch.setattr(starlette, "__version__", "1.7.0rc1")
    asgi.IdempotencyMiddleware(FastAPI(), caller=None)
