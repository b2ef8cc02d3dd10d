"""Each integration works with exactly the grants that its refusal names, and with none fewer."""

import asyncio
import gc
import re
import shlex
import threading
from datetime import UTC, datetime, timedelta
from io import BytesIO
from itertools import count

import pytest
from access_node import closed_node, open_node  # noqa: F401 - fixtures
from waiting import until

from kvraft_client import PermissionDenied, recipes, shared
from kvraft_client.idempotency import asgi, idempotent, wsgi
from kvraft_client.settings import Settings

KEYS = count()


@pytest.fixture
def node(closed_node, monkeypatch):  # noqa: F811 - the fixture
    """A closed node. Clients from the environment belong to a user that has no grant yet."""
    monkeypatch.setenv("KVRAFT_TOKEN", closed_node.user("app"))
    return closed_node


def named_grants(text):
    return shlex.split(re.search(r'needs the grants ((?:"[^"]+" ?)+)', text)[1])


def client_log(caplog):
    """Return the client's own messages, without asyncio's reports on tasks of earlier tests."""
    return "\n".join(each.getMessage() for each in caplog.records if each.name == "kvraft_client")


def decorated():
    calls, key = [], next(KEYS)
    charge = idempotent("charge", key="order")(lambda order: calls.append(order) or len(calls))
    assert (charge(key), charge(key)) == (1, 1)


def once():
    ran, day = [], str(next(KEYS))
    for _ in range(2):
        with shared.runs().kv.once("report", key=day) as job:
            ran.append(bool(job))
    assert ran == [True, False]


def wsgi_request():
    def app(_environ, start_response):
        start_response("201 Created", [])
        return [b"made"]

    environ = {
        "REQUEST_METHOD": "POST",
        "PATH_INFO": "/orders",
        "HTTP_IDEMPOTENCY_KEY": str(next(KEYS)),
        "wsgi.input": BytesIO(),
    }
    assert b"".join(wsgi.IdempotencyMiddleware(app, caller=None)(environ, lambda *_: 0)) == b"made"


def asgi_request():
    sent, inbox = [], asyncio.Queue()
    inbox.put_nowait({"type": "http.request"})

    async def app(_scope, _receive, send):
        await send({"type": "http.response.start", "status": 201, "headers": []})
        await send({"type": "http.response.body", "body": b"made"})

    async def keep(message):
        sent.append(message)

    headers = [(b"idempotency-key", b"%d" % next(KEYS))]
    scope = {"type": "http", "method": "POST", "path": "/orders", "headers": headers}
    asyncio.run(asgi.IdempotencyMiddleware(app, caller=None)(scope, inbox.get, keep))
    assert sent[0]["status"] == 201


def records(prefix):
    return [f"read {prefix}", f"write {prefix}"]


@pytest.mark.parametrize(
    ("use", "grants"),
    [
        (decorated, ["lock kvraft/runs/*", *records("kvraft/once/charge/*")]),
        (once, ["lock report", *records("kvraft/once/report/*")]),
        (wsgi_request, ["lock kvraft/runs/*", *records("'kvraft/once/POST /orders/'*")]),
        (asgi_request, ["lock kvraft/runs/*", *records("'kvraft/once/POST /orders/'*")]),
    ],
)
def test_a_call_needs_exactly_the_grants_that_its_refusal_names(node, use, grants):
    for lacking in grants:
        node.admin.access.set_role("app", [each for each in grants if each != lacking])
        with pytest.raises(PermissionDenied) as caught:
            use()
        assert named_grants(str(caught.value)) == grants
        shared.close()
    del caught
    gc.collect()  # asyncio reports the tasks of closed loops now, and not during a later test

    node.admin.access.set_role("app", grants)
    before = node.refusals()
    use()
    shared.close()
    assert node.refusals() == before


@pytest.mark.slow
def test_apscheduler_runs_once_it_has_the_grants_in_its_warning(node, caplog):
    from apscheduler.schedulers.background import BackgroundScheduler  # noqa: PLC0415 - slow

    from kvraft_client.apscheduler import OnceExecutor  # noqa: PLC0415

    ran = threading.Event()
    scheduler = BackgroundScheduler(executors={"default": OnceExecutor("shop")}, timezone=UTC)
    scheduler.add_job(ran.set, "interval", seconds=1, id="poll", misfire_grace_time=None)
    scheduler.start()
    try:
        until(lambda: "needs the grants" in client_log(caplog))
        assert not ran.is_set()
        node.admin.access.set_role("app", named_grants(client_log(caplog)))
        assert ran.wait(60)
    finally:
        scheduler.shutdown()
    assert "could not record" not in client_log(caplog)


@pytest.mark.slow
def test_celery_beat_sends_once_it_has_the_grants_in_its_warning(node, caplog):
    from celery import Celery  # noqa: PLC0415 - slow to import

    from kvraft_client.celery import Scheduler  # noqa: PLC0415

    app, now = Celery("shop", broker="memory://", set_as_current=False), datetime.now(UTC)
    app.now = lambda: now
    app.conf.update(beat_schedule={"poll": {"task": "poll", "schedule": 60.0}}, result_expires=None)
    beat = Scheduler(app)
    node.admin.access.set_role("app", named_grants(client_log(caplog)))
    before = node.refusals()
    beat.tick()
    now += timedelta(seconds=61)
    beat.tick()
    beat.close()

    (run,) = node.admin.list("kvraft/once/beat/shop/poll/")
    assert b'"done"' in run.value
    assert node.refusals() == before


def test_settings_need_only_read_on_their_prefix(node):
    node.admin.put("shop/colour", "red")
    settings = Settings("shop/")

    with pytest.raises(PermissionDenied, match="lacks the right read on prefix 'shop/'"):
        settings["colour"]
    node.admin.access.set_role("app", "read shop/")
    assert Settings("shop/")["colour"] == "red"


def test_an_election_needs_its_lock_and_its_key(node):
    node.admin.access.set_role("app", "lock boss")
    election = node.client().election("boss", candidate="me")

    with pytest.raises(PermissionDenied, match="write on 'kvraft/leader/boss'"):
        election.campaign()
    node.admin.access.update_role("app", grant="read,write kvraft/leader/boss")
    with election:
        assert election.leader().candidate == "me"


def test_recipes_need_only_their_own_prefix(node):
    node.admin.access.set_role("app", "read,write,lock r/")
    kv, done = node.client(), []
    accounts, seats = recipes.Accounts(kv, "r/a"), recipes.Seats(kv, "r/s")
    pool, quota = recipes.TokenPool(kv, "r/t"), recipes.Quota(kv, "r/q", "eu", chunk=1)
    queue, work = recipes.Queue(kv, "r/queue"), recipes.WorkQueue(kv, "r/w")

    assert all((accounts.open("x", 1), accounts.open("y"), seats.open(1), quota.open(1)))
    assert accounts.transfer("1", payer="x", payee="y", amount=1)
    assert all((seats.take("ann"), quota.spend(1)))
    assert recipes.Bookings(kv, "r/b", capacity=1).hold("1", 1, ttl=60)
    assert recipes.Reservations(kv, "r/r", 1).hold("1", 60)
    pool.mint(["t"])
    assert pool.take("1") == ("t",)
    queue.add(b"first")
    work.add("key", b"second")
    queue.work(done.append)
    assert (work.work(lambda *_: None), done) == (1, [b"first"])
    assert node.refusals() == ()
