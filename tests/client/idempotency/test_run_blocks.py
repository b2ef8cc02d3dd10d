"""The `with` block and the requirements of a run's transaction, and its wait for the next run."""

from contextlib import ExitStack, closing, suppress
from itertools import count

import pytest
from fastapi import Depends, FastAPI, HTTPException
from flask import Flask, redirect

from kvraft_client import InvalidRequest, actions
from kvraft_client import operations as op
from kvraft_client._async import reruns as async_reruns
from kvraft_client._sync import reruns as sync_reruns
from kvraft_client.conditions import exists, number
from kvraft_client.idempotency import Runs, asgi, idempotent, this_run, wsgi
from tests.support.frameworks.web_apps import FRAMEWORKS, Asgi, Wsgi

pytestmark = [
    pytest.mark.tier("slow"),
    pytest.mark.filterwarnings("ignore:.*event loop:kvraft_client.MisleadingUse"),
]
KEY = {"Idempotency_Key": "k"}


class NoFundsError(Exception):
    pass


def once(function):
    return idempotent("pay", key="order", retry=True)(lambda order: function())("a")


def keys(kv):
    return [each.key for each in kv.list("shop/")]


def test_an_exception_that_becomes_a_redirect_commits_nothing_of_its_block(kv):
    web = Wsgi(app := Flask("shop"))
    app.wsgi_app = wsgi.IdempotencyMiddleware(app.wsgi_app, caller=None, retry=True)
    app.errorhandler(NoFundsError)(lambda _: redirect("/form", 303))

    @app.post("/pay")
    def pay():
        with this_run().transaction(kv) as t:
            t.update("shop/revenue", actions.add(500))
            raise NoFundsError

    assert (web.request("/pay", **KEY)[0], keys(kv)) == (303, [])


def test_a_failed_block_discards_its_own_writes_and_requirements_but_keeps_its_reads(kv):
    runs = count(1)

    def pay():
        with this_run().transaction(kv) as first:
            first.update("shop/before", actions.add(1))
        with pytest.raises(InvalidRequest, match="finished"):
            first.put("shop/late", "")
        with suppress(NoFundsError), this_run().transaction(kv) as t:
            t.get("price")
            t.require(exists("absent"), raises=KeyError())
            t.update("shop/before", actions.add(1))
            this_run().write(op.put("shop/inside", ""))
            raise NoFundsError
        assert keys(kv) == []
        if (run := next(runs)) == 1:
            kv.put("price", "2")
        return run

    assert (once(pay), keys(kv), kv.get("shop/before").value) == (2, [b"shop/before"], b"1")


def test_a_block_that_fails_after_the_commit_has_begun_changes_nothing(kv):
    def pay():
        t = stack.enter_context(this_run().transaction(kv))
        t.put("shop/order", "")
        changes.append(t._seen)  # A background retry of the commit uses this object.

    changes = []
    with suppress(NoFundsError), ExitStack() as stack:
        once(pay)
        raise NoFundsError
    assert (keys(kv), [*changes[0].writes.by_key]) == ([b"shop/order"], [b"shop/order"])


@pytest.mark.parametrize("read", ["get", "exists"])
def test_the_runs_own_write_keeps_a_ttl_that_its_transaction_has_read(kv, read):
    def pay():
        getattr(this_run().transaction(kv), read)("hold")
        this_run().write(op.put("hold", "paying"))

    kv.put("hold", "held", ttl=600)
    with pytest.raises(InvalidRequest, match="keep_lease"):
        once(pay)


def take(kv, error, least=1):
    with this_run().transaction(kv) as t:
        t.put("shop/order", "")
        t.require(~exists("closed"), raises=KeyError())
        t.require(number("stock") >= least, raises=error)
        t.update("stock", actions.add(-1))


def test_a_function_raises_its_own_error_and_may_be_called_again(kv):
    with pytest.raises(NoFundsError):
        once(lambda: take(kv, NoFundsError()))
    assert (keys(kv), [*Runs(kv).list()]) == ([], [])
    kv.put("stock", "1")
    once(lambda: take(kv, NoFundsError()))
    assert keys(kv) == [b"shop/order"]


def test_fastapi_stores_and_replays_the_response_to_a_false_requirement(kv):
    runs, web = count(1), Asgi(app := FastAPI())
    app.add_middleware(asgi.IdempotencyMiddleware, caller=None, retry=True)
    app.post("/pay")(lambda: take(kv, HTTPException(409, "sold out"), least=next(runs)))
    with closing(web):
        first, again = (web.request("/pay", **KEY) for _ in range(2))
    assert (first[0], again[::2], next(runs), keys(kv)) == (409, first[::2], 3, [])


@pytest.mark.parametrize("framework", FRAMEWORKS)
@pytest.mark.usefixtures("node")
def test_a_handler_that_catches_its_requirements_error_commits_nothing(kv, framework):
    def handle(*_):
        this_run().write(op.put("shop/before", ""))
        with suppress(NoFundsError):
            take(kv, NoFundsError())
            return 201, b"paid"
        with pytest.raises(NoFundsError):
            this_run().write(op.put("shop/after", ""))
        return 200, b"sold out"

    with closing(FRAMEWORKS[framework](handle, caller=None, retry=True)) as web:
        assert (web.request("/pay", **KEY)[::2], keys(kv)) == ((200, b"sold out"), [])


@pytest.mark.parametrize("framework", ["fastapi", "wsgi"])
def test_a_waiting_request_holds_no_handler(kv, framework, monkeypatch):
    events = []

    def handle():
        with this_run().transaction(kv) as t:
            t.put("n", "mine" if t.get("n") else "first")
        if not events:
            kv.put("n", "other")
        events.append("run")

    async def connection():
        try:
            yield
        finally:
            events.append("close")

    def app(_environ, start_response):
        start_response("200 OK", [])
        handle()
        return type("Body", (list,), {"close": lambda _: events.append("close")})()

    for each in async_reruns, sync_reruns:
        monkeypatch.setattr(each, "conflict_pause", lambda *_: events.append("wait") or 0.0)
    if framework == "wsgi":
        web = Wsgi(wsgi.IdempotencyMiddleware(app, caller=None, retry=True))
    else:
        web = Asgi(api := FastAPI())
        api.add_middleware(asgi.IdempotencyMiddleware, caller=None, retry=True)
        api.post("/pay", dependencies=[Depends(connection)])(handle)
    with closing(web):
        assert web.request("/pay", **KEY)[0] == 200
    assert events == ["run", "close", "wait", "run", "close"]
