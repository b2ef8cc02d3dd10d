"""A shop in FastAPI, Flask and Django, which real web servers load behind the middleware.

It also runs on the middleware of version 0.3. Each handler logs its progress to a file in
`SHOP_FOLDER` that is named after the `X-Order` header. With `X-Pause-At: N`, a handler waits before
part N of its response until the test lets it resume.
"""

import asyncio
import os
import time
from hashlib import sha256
from pathlib import Path
from secrets import token_hex

from kvraft_client import operations
from kvraft_client.idempotency import asgi, this_run, wsgi

PARTS = 6
POLL_S = 0.01


def receipt(body, nonce):
    """Return the parts of the response. The nonce differs for each call of a handler."""
    seed = sha256(body + nonce.encode()).digest()
    return [bytes([number]) + seed * 300 for number in range(PARTS)]


class Order:
    """One call of a handler."""

    def __init__(self, headers, body):
        self._log = Path(os.environ["SHOP_FOLDER"], headers["X-Order"])
        self._pause_at = int(headers.get("X-Pause-At", -1))
        nonce = token_hex(8)
        self._parts = receipt(body, nonce)
        self.headers = {"X-Nonce": nonce}
        self._note(f"started {sha256(body).hexdigest()} {nonce}")

    def _note(self, line):
        with self._log.open("a") as log:
            log.write(line + "\n")

    def _steps(self):
        """Yield each part, and None for as long as the handler has to wait."""
        for number, part in enumerate(self._parts):
            if number == self._pause_at:
                self._note("paused")
                while not Path(f"{self._log}.resume").exists():
                    yield None
            yield part
        self._note("completed")

    def __iter__(self):
        for part in self._steps():
            if part is None:
                time.sleep(POLL_S)
            else:
                yield part

    async def stream(self):
        for part in self._steps():
            await asyncio.sleep(POLL_S if part is None else 0)
            if part is not None:
                yield part

    async def whole(self):
        return b"".join([part async for part in self.stream()])

    def file(self):
        path = self._log.with_suffix(".receipt")
        path.write_bytes(b"".join(self))
        return path


def fastapi_asgi():
    from fastapi import FastAPI, Request, responses  # noqa: PLC0415 - a server loads one framework

    app = FastAPI()
    app.add_middleware(asgi.IdempotencyMiddleware, caller="X-Api-Key")

    @app.post("/{kind}")
    async def pay(kind: str, request: Request):
        order = Order(request.headers, await request.body())
        if kind == "stream":
            return responses.StreamingResponse(order.stream(), 201, order.headers)
        if kind == "file":
            return responses.FileResponse(await asyncio.to_thread(order.file), 201, order.headers)
        return responses.Response(await order.whole(), 201, order.headers)

    return app


def flask_wsgi():
    from flask import Flask, Response, request, send_file  # noqa: PLC0415 - as above

    app = Flask("shop")
    app.wsgi_app = wsgi.IdempotencyMiddleware(app.wsgi_app, caller="X-Api-Key")

    @app.post("/<kind>")
    def pay(kind):
        order = Order(request.headers, request.get_data())
        if kind == "file":
            return send_file(order.file()), 201, order.headers
        return Response(iter(order) if kind == "stream" else b"".join(order), 201, order.headers)

    return app


def store_only_wsgi():
    """A shop whose only effect is in the store."""

    def pay(environ, start_response):
        this_run().write(operations.update("sold", "value += 1"))
        headers = {name[5:].replace("_", "-").title(): value for name, value in environ.items()}
        order = Order(headers, environ["wsgi.input"].read())
        start_response("201 Created", list(order.headers.items()))
        return order

    return wsgi.IdempotencyMiddleware(pay, caller="X-Api-Key", retry=True)


urlpatterns = []


def _configure_django(view):
    from django.conf import settings  # noqa: PLC0415 - as above
    from django.urls import path  # noqa: PLC0415

    settings.configure(ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, SECRET_KEY="only a test")
    urlpatterns.append(path("<kind>", view))


def django_wsgi():
    from django import http  # noqa: PLC0415 - as above
    from django.core.wsgi import get_wsgi_application  # noqa: PLC0415

    def pay(request, kind):
        order = Order(request.headers, request.body)
        if kind == "file":
            return http.FileResponse(order.file().open("rb"), status=201, headers=order.headers)
        make = http.StreamingHttpResponse if kind == "stream" else http.HttpResponse
        return make(iter(order), status=201, headers=order.headers)

    _configure_django(pay)
    return wsgi.IdempotencyMiddleware(get_wsgi_application(), caller="X-Api-Key")


def django_asgi():
    from django import http  # noqa: PLC0415 - as above
    from django.core.asgi import get_asgi_application  # noqa: PLC0415

    async def pay(request, kind):
        order = Order(request.headers, request.body)
        if kind == "file":
            file = (await asyncio.to_thread(order.file)).open("rb")
            return http.FileResponse(file, status=201, headers=order.headers)
        if kind == "stream":
            return http.StreamingHttpResponse(order.stream(), status=201, headers=order.headers)
        return http.HttpResponse(await order.whole(), status=201, headers=order.headers)

    _configure_django(pay)
    return asgi.IdempotencyMiddleware(get_asgi_application(), caller="X-Api-Key")
