"""The transaction of a run, under the middleware and `@idempotent`."""

import asyncio
import logging
from contextlib import ExitStack, closing
from itertools import product

import pytest
from fastapi import BackgroundTasks, Depends, FastAPI, Request
from fastapi.responses import JSONResponse, Response, StreamingResponse
from flask import Flask
from werkzeug.middleware.dispatcher import DispatcherMiddleware

from kvraft.replica.outcomes import Outcome, Reason, RequestFailure
from kvraft_client import (
    AsyncClient,
    ConditionFailed,
    InvalidRequest,
    InvariantViolated,
    MisleadingUse,
    TransactionConflict,
    actions,
    shared,
)
from kvraft_client import operations as op
from kvraft_client.conditions import number
from kvraft_client.idempotency import (
    AnswerNotKept,
    Runs,
    Unfinished,
    asgi,
    idempotent,
    requests,
    this_run,
    wsgi,
)
from tests.harness.waiting import be_patient, eventually
from tests.support.frameworks.web_apps import FRAMEWORKS, Asgi, Wsgi, scope_of

KEY = {"Idempotency_Key": "k"}


@pytest.fixture(autouse=True)
def accounts(kv, monkeypatch):
    for each in "_sync", "_async":
        monkeypatch.setattr(f"kvraft_client.{each}.reruns.conflict_pause", lambda *_: 0.0)
    kv.txn(then=[op.put("ann", "100"), op.put("shop", "0")])


def balances(kv):
    return [each and int(each.value) for each in kv.get_many(["ann", "shop"])]


class Till:
    """Pays from ann to the shop. Each run is overtaken by the next of the given operations."""

    def __init__(self, kv, *rivals):
        self._kv, self._rivals, self.runs = kv, list(rivals), 0

    def __call__(self, _path="", body=b"80"):
        self.runs += 1
        t, cents = this_run().transaction(self._kv), int(body)
        if not t.exists("shop"):
            return 404, b"no shop"
        left = int(t.get("ann").value) - cents
        t.update("shop", actions.add(cents))
        if left < 0:
            return 402, b"no funds"
        this_run().write(op.update("ann", actions.add(-cents)))
        if self._rivals:
            self._kv.txn(then=[self._rivals.pop(0)])
        return 201, b"%d" % left


@pytest.fixture(params=FRAMEWORKS)
def pay(request, node):
    """Sends the same request to a new application, and returns the status and the body."""

    def send(handle, body=b"80", *, retry=True, caller=None):
        with closing(FRAMEWORKS[request.param](handle, caller=caller, retry=retry)) as web:
            return web.request("/pay", body, **KEY)[::2]

    return send


pytestmark = [
    pytest.mark.tier("slow"),
    pytest.mark.filterwarnings("ignore:.*event loop:kvraft_client.MisleadingUse"),
]


@pytest.mark.parametrize(
    ("rival", "response", "runs", "after"),
    [
        (op.put("shop", "5"), (201, b"20"), 1, [20, 85]),
        (op.put("ann", "90"), (201, b"10"), 2, [10, 80]),
        (op.put("ann", "50"), (402, b"no funds"), 2, [50, 0]),
        (op.delete("shop"), (404, b"no shop"), 2, [100, None]),
    ],
)
def test_only_a_change_of_what_was_read_repeats_the_handler(pay, kv, rival, response, runs, after):
    till = Till(kv, rival)
    assert [pay(till), pay(till)] == [response] * 2
    assert (till.runs, balances(kv)) == (runs, after)


def test_endless_conflicts_leave_the_key_free(pay, kv, caplog):
    till = Till(kv, *[op.put("ann", "100")] * 32)
    assert (pay(till)[0], balances(kv), [*Runs(kv).list()]) == (503, [100, 0], [])
    assert "all 32 runs had a conflict" in caplog.text
    assert "lock=" not in caplog.text
    assert pay(till) == (201, b"20")


def conditional(_path, body):
    this_run().write(op.txn(when=number("ann") >= int(body), then=[op.put("shop", body)]))
    return 201, b"paid"


def test_a_false_requirement_is_no_success(pay, kv):
    assert (pay(conditional, b"500")[0], balances(kv)) == (412, [100, 0])
    kv.put("ann", "500")
    assert (pay(conditional, b"500"), balances(kv)) == ((201, b"paid"), [500, 500])


def test_a_handler_that_may_have_other_effects_is_never_repeated(pay, kv):
    with pytest.raises(ConditionFailed):
        pay(conditional, b"500", retry=lambda _: False)
    assert pay(conditional, b"500", retry=False)[0] == 500
    with pytest.raises(InvalidRequest, match="needs retry=True"):
        idempotent("pay", key="order")(lambda order: Till(kv)())("a")


def test_retry_can_depend_on_the_request(pay, kv):
    assert pay(Till(kv), retry=lambda _: True) == (201, b"20")


def test_retry_selects_by_the_request_as_it_was_received(kv):
    def app(_environ, start_response):
        start_response(f"{conditional('', b'500')[0]} Status", [])
        return []

    mounted = DispatcherMiddleware(None, {"/bank": app})  # It rewrites PATH_INFO.
    middleware = wsgi.IdempotencyMiddleware(
        mounted, caller=None, retry=lambda environ: environ["PATH_INFO"] == "/bank/pay"
    )
    assert Wsgi(middleware).request("/bank/pay", **KEY)[0] == 412


@pytest.mark.parametrize(("status", "shop"), [(303, 1), (400, 0), (409, 0), (429, 0), (500, 0)])
def test_only_a_status_below_400_commits(pay, kv, status, shop):
    def handle(*_):
        this_run().write(op.put("shop", "1"))
        return status, b""

    assert (pay(handle, retry=False)[0], balances(kv)) == (status, [100, shop])


def debit(cents=500):
    this_run().write(op.update("shop", actions.add(cents)), op.update("ann", actions.add(-cents)))
    return "paid"


@pytest.mark.parametrize("framework", ["fastapi", "flask"])
def test_the_application_turns_a_violated_invariant_into_its_response(kv, framework):
    kv.set_invariant("ann", minimum=0)
    if framework == "fastapi":
        web = Asgi(app := FastAPI())
        app.add_middleware(asgi.IdempotencyMiddleware, caller=None, retry=True)
        app.exception_handler(InvariantViolated)(lambda *_: JSONResponse("no funds", 402))
    else:
        web = Wsgi(app := Flask("shop"))
        app.wsgi_app = wsgi.IdempotencyMiddleware(app.wsgi_app, caller=None, retry=True)
        app.errorhandler(InvariantViolated)(lambda _: ("no funds", 402))
    app.post("/pay")(lambda: debit())  # noqa: PLW0108 - without the parameter
    with closing(web):
        first, again = (web.request("/pay", **KEY) for _ in range(2))
    assert (first[0], again[::2], again[1]["idempotent-replayed"]) == (402, first[::2], "true")
    assert (balances(kv), [*Runs(kv).list()]) == ([100, 0], [])


def test_a_function_repeats_a_conflict_and_raises_a_rejection(kv):
    def call(function, key):
        return idempotent("pay", key="order", retry=True)(lambda order: function()[0])(key)

    till = Till(kv, op.put("ann", "90"))
    assert ([call(till, "a"), call(till, "a")], till.runs) == ([201] * 2, 2)
    kv.set_invariant("ann", minimum=0)
    with pytest.raises(InvariantViolated):
        call(debit, "b")
    with pytest.raises(ConditionFailed):
        call(lambda: conditional("", b"500"), "b")
    assert (balances(kv), [*Runs(kv).list()]) == ([10, 80], [])
    kv.put("ann", "100")
    with pytest.raises(TransactionConflict):
        call(Till(kv, *[op.put("ann", "100")] * 32), "b")


def test_a_runs_transaction_has_one_block_at_a_time_and_ends_with_the_run(kv):
    @idempotent("pay", key="order", retry=True)
    def pay(order):
        kept.append(t := this_run().transaction(kv))
        with this_run().transaction(kv), pytest.raises(InvalidRequest, match="in progress"), t:
            pass

    kept = []
    pay("a")
    with pytest.raises(InvalidRequest, match="already finished"):
        kept[0].put("ann", "0")


def test_a_request_without_reads_takes_two_calls(node, monkeypatch):
    be_patient(monkeypatch)
    with closing(FRAMEWORKS["flask"](conditional, caller=None, retry=True)) as web:
        web.request("/first", b"1", **KEY)
        metrics = shared.runs().kv.metrics
        before = metrics().calls
        assert web.request("/pay", b"1", **KEY)[0] == 201
        assert metrics().calls - before == 2


@pytest.mark.parametrize("cents", [1, 500], ids=["committed", "rejected"])
@pytest.mark.parametrize("position", [1, 2], ids=["start", "commit"])
def test_a_cancelled_call_does_not_stay_running(node, kv, monkeypatch, position, cents):
    kv.set_invariant("ann", minimum=0)
    submit, seen = node.submit, []

    @idempotent("pay", key="order", retry=True)
    async def pay(order, cents):
        return debit(cents)

    async def cancel():
        def intercept(*arguments):
            seen.append(arguments)
            if len(seen) == position:
                loop.call_soon_threadsafe(call.cancel)
            submit(*arguments)

        await pay("first", 0)
        loop = asyncio.get_running_loop()
        monkeypatch.setattr(node, "submit", intercept)
        call = asyncio.create_task(pay("a", cents))
        with pytest.raises(asyncio.CancelledError):
            await call
        runs = shared.async_runs()
        await eventually(lambda: not runs._owner.open, 10)
        assert [each async for each in runs.list()] == []

    asyncio.run(cancel())
    assert balances(kv) == ([99, 1] if (position, cents) == (2, 1) else [100, 0])


# -- Background tasks


async def passing(request, call_next):
    return await call_next(request)


async def restreaming(request, call_next):
    return StreamingResponse((await call_next(request)).body_iterator)


async def reading(request, call_next):
    await request.body()
    return await call_next(request)


async def buffering(request, call_next):
    return Response(b"".join([each async for each in (await call_next(request)).body_iterator]))


async def logs(request, call_next):
    await request.body()
    return await buffering(request, call_next)


@pytest.fixture(params=[None, passing, restreaming, reading, buffering])
def app(request, node):
    """A FastAPI application, possibly with an HTTP middleware inside the idempotency middleware."""
    made = FastAPI()
    if request.param:
        made.middleware("http")(request.param)
    made.add_middleware(asgi.IdempotencyMiddleware, caller=None, retry=True)
    return made


def post(app):
    scope = scope_of("/pay", **KEY) | {"asgi": {"version": "3.0", "spec_version": "2.4"}}
    with closing(Asgi(app)) as web:
        return web.run(web.exchange(scope, [{"type": "http.request"}]))[::2]


@pytest.mark.parametrize("is_stream", [False, True])
def test_background_tasks_run_once_and_after_the_commit(app, kv, is_stream):
    receipts, sessions, rivals = [], [], ["90", "95"]

    def session():
        try:
            yield
        finally:
            sessions.append("closed")

    @app.post("/pay", dependencies=[Depends(session)])
    async def pay(tasks: BackgroundTasks):
        async with AsyncClient.from_env() as client:
            t = this_run().transaction(client)
            t.put("ann", str(int((await t.get("ann")).value) - 80))
            if rivals:
                await client.put("ann", rivals.pop(0))
        tasks.add_task(lambda: receipts.append(balances(kv)))
        return StreamingResponse(iter(['"pa', 'id"'])) if is_stream else "paid"

    assert [post(app), post(app)] == [(200, b'"paid"')] * 2
    assert (receipts, len(sessions)) == ([[15, 0]], 3)


@pytest.mark.parametrize(("writes", "tasks_run"), [(True, []), (False, [1])])
@pytest.mark.parametrize("status", [402, 303])
def test_a_refusal_drops_its_background_tasks_with_its_writes(node, writes, tasks_run, status):
    app, done = FastAPI(), []
    app.add_middleware(asgi.IdempotencyMiddleware, caller=None, retry={303})

    @app.post("/pay")
    def pay(tasks: BackgroundTasks):
        if writes:
            debit()
        tasks.add_task(done.append, 1)
        return JSONResponse("no", status)

    assert (post(app)[0], done) == (status, tasks_run)


@pytest.mark.parametrize(
    ("app", "sent"),
    [*product([None, passing, restreaming, reading, buffering], [[], ["paid"]]), (logs, ["paid"])],
    indirect=["app"],
)
def test_a_stream_that_fails_commits_nothing(app, kv, sent):
    async def lines():
        for each in sent:
            yield each
        raise ZeroDivisionError

    @app.post("/pay")
    async def pay(request: Request):
        debit()
        return StreamingResponse(lines())

    with pytest.raises((ZeroDivisionError, ExceptionGroup)):
        post(app)
    assert balances(kv) == [100, 0]


def test_the_error_behind_a_discarded_500_is_logged(node, caplog):
    app = FastAPI()
    app.post("/pay")(lambda: len(debit()) / 0)
    assert post(asgi.IdempotencyMiddleware(app, caller=None))[0] == 500
    assert "ZeroDivisionError" in caplog.text


def test_wsgi_closes_each_response_after_its_commit(kv):
    till, closed = Till(kv, op.put("ann", "90")), []

    class Body(list):
        def close(self):
            closed.append(balances(kv))

    def app(_environ, start_response):
        start_response(f"{till()[0]} Status", [])
        return Body()

    Wsgi(wsgi.IdempotencyMiddleware(app, caller=None, retry=True)).request("/pay", **KEY)
    assert closed == [[90, 0], [10, 80]]


# -- Faults of the service


def errors_in(caplog):
    mine = [each for each in caplog.records if each.name == "kvraft_client"]
    return [each.getMessage() for each in mine if each.levelno == logging.ERROR]


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("KVRAFT_TLS_CA", "missing-secret.pem"),
        ("KVRAFT_TOKEN_FILE", "missing-secret.token"),
        ("KVRAFT_ENDPOINTS", "127.0.0.1:secret"),
    ],
)
@pytest.mark.parametrize("framework", ["fastapi", "flask"])
def test_a_wrong_setting_gives_500_and_is_logged_once_a_minute(
    node, monkeypatch, caplog, framework, variable, value
):
    now = 0.0
    with ExitStack() as stack:
        web = stack.enter_context(closing(FRAMEWORKS[framework](conditional, caller=None)))
        changes = stack.enter_context(monkeypatch.context())
        changes.setenv(variable, value)
        changes.setattr(requests, "monotonic", lambda: now)
        responses = [web.request(f"/{each}", **KEY) for each in range(3)]
        assert {(status, b"secret" in body) for status, _, body in responses} == {(500, False)}
        assert ["InvalidRequest" in each for each in errors_in(caplog)] == [True]
        now += requests.LOG_INTERVAL_S
        web.request("/pay", **KEY)
        assert len(errors_in(caplog)) == 2


@pytest.mark.parametrize("caller", [object(), {"id": 1}, (1, {2, 3})])
def test_an_unusable_caller_object_is_the_servers_fault(pay, caplog, caller):
    assert pay(conditional, caller=lambda _: caller)[0] == 500
    assert len(errors_in(caplog)) == 1


def test_a_commit_that_the_store_refuses_is_logged(pay, kv, caplog):
    kv.guard("shop", lock="secret")
    status, body = pay(conditional)
    assert (status, b"secret" in body) == (500, False)
    assert ["FenceRequired" in each for each in errors_in(caplog)] == [True]


def test_an_outage_is_logged(pay, node, few_tries, caplog):
    node.script = [RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "cut off")] * 10_000
    assert pay(conditional)[0] == 503
    node.script = []
    assert ["cut off" in each for each in errors_in(caplog)] == [True]


# -- An outage at the commit of a run without writes


@pytest.fixture
def cut_off(node, few_tries):
    """A function that starts an outage of the store."""

    def start():
        node.script = [RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "cut off")] * 10_000

    yield start
    node.script = []


@pytest.mark.parametrize("result", ["declined", "x" * 1_000_001], ids=["small", "oversized"])
def test_a_repeatable_function_returns_no_unconfirmed_result(cut_off, result):
    with pytest.raises(Unfinished) as caught:
        idempotent("pay", key="order", retry=True)(lambda order: cut_off() or result)("a")
    assert caught.value.state == "running"


def test_a_function_that_is_never_repeated_returns_an_unconfirmed_result(cut_off):
    assert idempotent("pay", key="order")(lambda order: cut_off() or "paid")("a") == "paid"


def test_a_repeatable_function_returns_a_confirmed_oversized_result_once(node):
    pay = idempotent("pay", key="order", retry=True)(lambda order: "x" * 1_000_001)
    with pytest.warns(MisleadingUse, match="too large"):
        assert len(pay("a")) == 1_000_001
    with pytest.raises(AnswerNotKept):
        pay("a")


@pytest.mark.parametrize(
    ("headers", "status", "sent"), [(KEY, 402, 500), (KEY, 429, 429), ({}, 402, 402)]
)
@pytest.mark.parametrize("framework", ["fastapi", "flask"])
def test_only_a_response_that_retries_would_get_needs_confirmation(
    node, cut_off, framework, headers, status, sent
):
    def handle(*_):
        cut_off()
        return status, b""

    with closing(FRAMEWORKS[framework](handle, caller=None, retry=True)) as web:
        assert web.request("/pay", **headers)[0] == sent
        node.script = []
