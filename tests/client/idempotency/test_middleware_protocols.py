"""The middleware at the level of ASGI and WSGI: requests and responses that break off."""

import asyncio
import sys
from contextlib import ExitStack, closing
from io import BytesIO

import pytest
from fastapi import FastAPI
from fastapi.responses import StreamingResponse

from kvraft_client import NotApplied
from kvraft_client import operations as op
from kvraft_client.idempotency import Runs, asgi, this_run, wsgi
from kvraft_client.idempotency.requests import IncompleteResponse
from tests.harness.waiting import eventually
from tests.support.frameworks.web_apps import FRAMEWORKS, Asgi, Wsgi, scope_of

pytestmark = pytest.mark.tier("slow")

KEY = {"Idempotency_Key": "k"}
START = {"type": "http.response.start", "status": 200, "headers": []}
LARGE = b"a" * 1_100_000


def part(body, *, more=True):
    return {"type": "http.response.body", "body": body, "more_body": more}


def sending(*messages):
    """Return an ASGI application that sends these messages."""

    async def app(scope, receive, send):
        for message in messages:
            await send(message)

    return app


async def empty_request():
    return {"type": "http.request"}


@pytest.fixture
def wrap(node):
    """Puts an ASGI application behind the middleware."""
    with ExitStack() as apps:
        yield lambda app: apps.enter_context(
            closing(Asgi(asgi.IdempotencyMiddleware(app, caller=None)))
        )


def test_asgi_disconnect_during_the_request_leaves_no_record(wrap, kv):
    web = wrap(sending(START, part(b"paid", more=False)))
    half = {"type": "http.request", "body": b"cents=12", "more_body": True}
    assert web.run(web.exchange(scope_of("/pay", **KEY), [half]))[0] == 400
    assert list(kv.list("kvraft/once/")) == []


def test_asgi_disconnect_does_not_end_a_stream(wrap):
    async def lines():
        for number in range(10):
            await asyncio.sleep(0)
            yield b"%d" % number

    web = wrap(StreamingResponse(lines()))
    assert [web.request("/pay", **KEY)[::2] for _ in range(2)] == [(200, b"0123456789")] * 2


def test_asgi_disconnect_is_delivered_after_the_response(wrap):
    received = []

    async def app(scope, receive, send):
        await receive()
        await sending(START, part(b"paid", more=False))(scope, receive, send)
        received.append(await receive())

    assert wrap(app).request("/pay", **KEY)[2] == b"paid"
    assert received == [{"type": "http.disconnect"}]


def test_asgi_handler_outlives_the_cancellation_of_its_request(wrap, caplog):
    started, resume, sent = asyncio.Event(), asyncio.Event(), []

    async def app(scope, receive, send):
        started.set()
        await resume.wait()
        await sending(START, part(b"paid", more=False))(scope, receive, send)
        raise ZeroDivisionError("a background task")

    async def send(message):
        sent.append(message)

    async def cancel_request():
        request = asyncio.ensure_future(web.app(scope_of("/pay", **KEY), empty_request, send))
        await started.wait()
        request.cancel()
        with pytest.raises(asyncio.CancelledError):
            await request
        resume.set()
        await eventually(lambda: "ZeroDivisionError: a background task" in caplog.text)

    web = wrap(app)
    web.run(asyncio.wait_for(cancel_request(), 30))
    assert (web.request("/pay", **KEY)[::2], sent) == ((200, b"paid"), [])


@pytest.mark.parametrize(
    ("first", "status"), [(b"small", 200), (LARGE, 409)], ids=["small", "large"]
)
def test_asgi_closed_connection_stops_neither_handler_nor_background_task(wrap, first, status):
    ended = []

    async def app(scope, receive, send):
        await sending(START, part(first), part(b".", more=False))(scope, receive, send)
        await eventually(lambda: failed_sends)
        ended.append(True)

    async def send(message):
        failed_sends.append(message)
        raise ConnectionResetError

    web, failed_sends = wrap(app), []
    web.run(web.app(scope_of("/pay", **KEY), empty_request, send))
    assert (web.request("/pay", **KEY)[0], ended) == (status, [True])


@pytest.mark.parametrize(
    "messages", [[], [START], [START, part(b"paid 1")], [part(b"paid", more=False)]]
)
def test_asgi_response_without_start_or_end_is_a_failure(wrap, kv, messages):
    web = wrap(sending(*messages))
    assert [web.request("/pay", **KEY)[0] for _ in range(2)] == [500, 500]
    (job,) = Runs(kv).list()
    assert job.mark.error.startswith("IncompleteResponse: ")


def test_asgi_large_stream_that_breaks_off_is_aborted(wrap, kv):
    web = wrap(sending(START, part(LARGE)))
    with pytest.raises(IncompleteResponse):
        web.request("/report", **KEY)
    assert [each.get("more_body") for each in web.sent] == [None, True]
    assert [job.state for job in Runs(kv).list()] == ["failed"]


@pytest.mark.parametrize("headers", [[], [(b"content-length", b"%d" % (len(LARGE) + 1))]])
def test_asgi_large_stream_does_not_end_before_its_changes_are_committed(wrap, kv, headers):
    async def app(scope, receive, send):
        this_run().write(op.update("sold", "value += 1"))
        messages = START | {"headers": headers}, part(LARGE), part(b"."), part(b"", more=False)
        await sending(*messages)(scope, receive, send)

    web = wrap(app)
    assert web.request("/first", **KEY)[2] == LARGE + b"."
    kv.put("sold", "not a number")
    with pytest.raises(NotApplied):
        web.request("/second", **KEY)
    assert all(each["more_body"] for each in web.sent[1:])
    assert sum(len(each["body"]) for each in web.sent[1:]) == len(LARGE) + (not headers)


def test_asgi_stream_that_fails_is_not_stored(wrap):
    async def app(scope, receive, send):
        await sending(START, part(b"paid 1"))(scope, receive, send)
        raise ZeroDivisionError

    web = wrap(app)
    with pytest.raises(ZeroDivisionError):
        web.request("/pay", **KEY)
    assert web.sent == []
    assert b"request is not repeated" in web.request("/pay", **KEY)[2]


@pytest.mark.parametrize("sent", [[], [b"paid 1"]])
def test_asgi_stream_that_fails_in_an_http_middleware_is_not_stored(wrap, kv, monkeypatch, sent):
    def lines():
        yield from sent
        raise ZeroDivisionError

    # As in a busy event loop, where a single iteration takes longer than the whole wait.
    monkeypatch.setattr(asgi, "STREAM_ERROR_WAIT_S", 1e-9)
    app = FastAPI()
    for _ in range(8):
        app.middleware("http")(lambda request, call_next: call_next(request))
    app.post("/pay")(lambda: StreamingResponse(lines()))
    web = wrap(app)
    with pytest.raises((ZeroDivisionError, ExceptionGroup)):
        web.request("/pay", **KEY)
    assert [job.state for job in Runs(kv).list()] == ["failed"]


@pytest.mark.parametrize(
    "messages",
    [
        [START, part(b"paid", more=False)],
        [START | {"status": 204}, part(b"", more=False)],
        [START | {"headers": [(b"content-length", b"4")]}, part(b"paid"), part(b"", more=False)],
    ],
)
def test_asgi_background_task_that_fails_leaves_the_response_stored(wrap, messages):
    async def app(scope, receive, send):
        await sending(*messages)(scope, receive, send)
        raise ZeroDivisionError

    web = wrap(app)
    with pytest.raises(ZeroDivisionError):
        web.request("/pay", **KEY)
    assert web.request("/pay", **KEY)[::2] == (messages[0]["status"], messages[1]["body"])


def test_asgi_application_sees_all_extensions_except_those_for_responses(wrap):
    seen = []

    async def app(scope, receive, send):
        seen.append(scope["extensions"])
        await sending(START, part(b"", more=False))(scope, receive, send)

    web, tls = wrap(app), {"tls": {"client_cert_name": "CN=ann"}}
    scope = scope_of("/pay", **KEY) | {"extensions": tls | {"http.response.pathsend": {}}}
    web.run(web.exchange(scope, [{"type": "http.request"}]))
    assert seen == [tls]


class Trickle(BytesIO):
    """A request body that arrives byte by byte, and may end with an error."""

    error = None

    def read(self, size):
        found = super().read(1)
        if not found and self.error:
            raise self.error
        return found


def chunked(stream, **more):
    return {"wsgi.input": stream, "CONTENT_LENGTH": "", "HTTP_TRANSFER_ENCODING": "chunked", **more}


def echo(path, body):
    return 200, body


@pytest.mark.parametrize("framework", ["flask", "django"])
@pytest.mark.parametrize("error", [OSError, ValueError])
def test_wsgi_chunked_body_is_handled_only_if_complete(node, kv, framework, error):
    web, broken = FRAMEWORKS[framework](echo, caller=None), Trickle(b"cents=12")
    broken.error, terminated = error, {"wsgi.input_terminated": True}
    assert web.request("/pay", environ=chunked(broken, **terminated), **KEY)[0] == 400
    assert web.request("/pay", environ=chunked(Trickle(b"cents=12")), **KEY)[0] == 411
    assert list(kv.list("kvraft/once/")) == []
    whole = chunked(Trickle(b"cents=125000"), **terminated)
    assert web.request("/pay", environ=whole, **KEY)[::2] == (200, b"cents=125000")


def test_wsgi_chunked_body_that_a_proxy_has_buffered_reaches_flask(node):
    buffered = chunked(Trickle(b"cents=125000"), CONTENT_LENGTH="12")
    web = FRAMEWORKS["flask"](echo, caller=None)
    assert web.request("/pay", environ=buffered, **KEY)[::2] == (200, b"cents=125000")


def raising(environ, start_response):
    start_response("200 OK", [])
    yield b"paid 1"
    raise ZeroDivisionError


def with_error_page(environ, start_response):
    try:
        yield from raising(environ, start_response)
    except ZeroDivisionError:
        start_response("200 OK", [], sys.exc_info())
        yield b"sorry"


@pytest.mark.parametrize("app", [raising, with_error_page])
def test_wsgi_stream_that_fails_is_not_stored(node, app):
    web = Wsgi(wsgi.IdempotencyMiddleware(app, caller=None))
    with pytest.raises(ZeroDivisionError):
        web.request("/pay", **KEY)
    assert b"request is not repeated" in web.request("/pay", **KEY)[2]


def test_wsgi_application_that_starts_no_response_is_a_failure(node, kv):
    web = Wsgi(wsgi.IdempotencyMiddleware(lambda *_: [], caller=None))
    assert web.request("/pay", **KEY)[0] == 500
    assert [job.state for job in Runs(kv).list()] == ["failed"]
