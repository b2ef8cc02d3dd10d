"""The same small application in FastAPI, Flask and Django, and one way to send it a request."""

import asyncio
import sys
from types import ModuleType

from werkzeug.test import Client as WsgiClient
lazy from django.conf import settings
lazy from django.core.asgi import get_asgi_application
lazy from django.core.wsgi import get_wsgi_application
lazy from django.http import HttpResponse
lazy from django.urls import re_path
lazy from fastapi import FastAPI, Request, Response
lazy from flask import Flask
lazy from flask import request as flask_request

from kvraft_client import shared
from kvraft_client.idempotency import asgi, wsgi


def scope_of(path, *, method="POST", query="", **headers):
    """Return the ASGI scope of a request."""
    return {
        "type": "http", "asgi": {"version": "3.0"}, "http_version": "1.1", "method": method,
        "path": path, "raw_path": path.encode(), "query_string": query.encode(),
        "root_path": "", "scheme": "http", "server": ("testserver", 80),
        "headers": [(name.replace("_", "-").lower().encode(), value.encode())
                    for name, value in headers.items()],
    }  # fmt: skip


class Asgi:
    """Sends requests to an ASGI application, as a client that disconnects after each request."""

    def __init__(self, app):
        self.app, self.sent = app, []
        self._runner = asyncio.Runner()

    def request(self, path, body=b"", **options):
        """Return the status, the headers by lower-case name, and the body."""
        parts = [
            {"type": "http.request", "body": body[:2], "more_body": True},
            {"type": "http.request", "body": body[2:], "more_body": False},
        ]
        return self.run(self.exchange(scope_of(path, **options), parts))

    def run(self, coroutine):
        """Run a coroutine on the application's event loop."""
        return self._runner.run(coroutine)

    async def exchange(self, scope, parts):
        """Like `request`, for a request that is given as ASGI messages."""
        sent = self.sent = []
        has_key = any(name == b"idempotency-key" for name, _ in scope["headers"])

        async def receive():
            if parts:
                return parts.pop(0)
            if not has_key or scope["method"] == "GET":  # Django would cancel these handlers
                await asyncio.Event().wait()
            return {"type": "http.disconnect"}

        async def send(message):
            sent.append(message)

        await self.app(scope, receive, send)
        start, *rest = sent
        found = {name.decode().lower(): value.decode() for name, value in start["headers"]}
        return start["status"], found, b"".join(each.get("body", b"") for each in rest)

    def close(self):
        """Close the event loop and its client."""
        self.run(self._close())
        self._runner.close()

    async def _close(self):
        await shared.async_runs().close()


class Wsgi:
    """Sends requests to a WSGI application."""

    def __init__(self, app):
        self._client = WsgiClient(app)

    def request(self, path, body=b"", *, method="POST", query="", environ=None, **headers):
        """Return the status, the headers by lower-case name, and the body."""
        given = {name.replace("_", "-"): value for name, value in headers.items()}
        environ = dict(environ or {})
        if "Content-Length" in given:  # Werkzeug would replace it by the size of the body
            environ["CONTENT_LENGTH"] = given.pop("Content-Length")
        found = self._client.open(
            path,
            method=method,
            data=body,
            query_string=query,
            headers=given,
            environ_overrides=environ,
        )
        named = {name.lower(): value for name, value in found.headers}
        return found.status_code, named, found.get_data()

    def close(self):
        """Nothing is left open."""


def fastapi(handle, **options):
    """Make a FastAPI application. `handle` returns a status, a body and optionally headers."""
    app = FastAPI()

    @app.api_route("/{path:path}", methods=["GET", "POST"])
    async def every(path: str, request: Request):
        status, body, *headers = handle(path, await request.body())
        return Response(body, status, dict(*headers, **{"X-Path": path}))

    app.add_middleware(asgi.IdempotencyMiddleware, **options)
    return Asgi(app)


def flask(handle, **options):
    """Make a Flask application."""
    app = Flask("shop")

    @app.route("/<path:path>", methods=["GET", "POST"])
    def every(path):
        status, body, *headers = handle(path, flask_request.get_data())
        response = app.response_class(body, status, {"X-Path": path})
        response.headers.update(*headers)
        return response

    app.wsgi_app = wsgi.IdempotencyMiddleware(app.wsgi_app, **options)
    return Wsgi(app)


def route_django(handle):
    """Route all paths of Django to `handle`. The settings stay those of the first test."""
    if not settings.configured:
        settings.configure(ALLOWED_HOSTS=["*"], ROOT_URLCONF="shop_urls", SECRET_KEY="only a test")

    def every(request, path):
        status, body, *headers = urls.handle(path, request.body)
        return HttpResponse(body, status=status, headers=dict(*headers, **{"X-Path": path}))

    urls = sys.modules.setdefault("shop_urls", ModuleType("shop_urls"))
    urls.handle = handle
    if not hasattr(urls, "urlpatterns"):
        urls.urlpatterns = [re_path("^(.*)$", every)]


def django(handle, **options):
    """Make a Django application for WSGI."""
    route_django(handle)
    return Wsgi(wsgi.IdempotencyMiddleware(get_wsgi_application(), **options))


def django_asgi(handle, **options):
    """Make a Django application for ASGI."""
    route_django(handle)
    return Asgi(asgi.IdempotencyMiddleware(get_asgi_application(), **options))


FRAMEWORKS = {"fastapi": fastapi, "flask": flask, "django": django, "django-asgi": django_asgi}
