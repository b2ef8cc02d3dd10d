"""A program that leaves finished and unfinished work of each kind in the store.

As a script, this module prints the keys that the installed client writes to the empty cluster at
`KVRAFT_ENDPOINTS`. The releases wrote `tests/data/client/keys_*.jsonl` in this way, so the module
keeps the syntax of Python 3.11, and skips the features that a release lacks.
"""

import json
import os
import threading
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from importlib import import_module
from importlib.util import find_spec
from io import BytesIO
from uuid import UUID
from wsgiref.util import setup_testing_defaults

import time_machine
from apscheduler.schedulers.background import BackgroundScheduler
from celery import Celery
from celery.schedules import crontab
from pydantic import BaseModel, SecretStr

from kvraft_client import Client, InvalidRequest, recipes

NOON = datetime(2026, 12, 1, 12, tzinfo=UTC)


class Order(BaseModel):
    id: UUID
    price: Decimal
    sizes: set[int]


class Access(BaseModel):
    password: SecretStr


@dataclass
class Customer:
    number: int


ORDER = Order(id=UUID(int=1), price="9.90", sizes={1, 2})


def fail(*_):
    raise ConnectionError("recorded")


def idempotent_calls(effect):
    """Return calls of idempotent functions, each of which calls `effect` when it runs."""
    idempotent = import_module("kvraft_client.idempotency").idempotent

    @idempotent("plain", key="key")
    def plain(key, cents=1):
        return effect() or {"cents": cents}

    @idempotent("model", key=("key", "customer"))
    def model(key, customer, *arguments) -> Order:
        return effect() or ORDER

    @idempotent("dataclass", key="key")
    def customer(key) -> Customer:
        return effect() or Customer(7)

    @idempotent("secret", key="key")
    def secret(key) -> Access:
        return effect() or Access(password="hidden")

    @idempotent("failing", key="key")
    def failing(key):
        fail(effect())

    arguments = Customer(7), ORDER, Decimal("1.50"), Access(password="x")
    return {
        "plain": lambda cents=1: plain("a/b", cents),
        "model": lambda: model(1, *arguments),
        "dataclass": lambda: customer(1),
        "secret": lambda: secret(1),
        "failing": lambda: failing(1),
    }


def post(effect, body=b"cents=1", caller="X-User"):
    """Send a request through the middleware, and return the response's status and body."""

    def application(environ, start_response):
        effect()
        start_response("201 Created", [("Content-Type", "text/plain")])
        return [b"paid \xff"]

    wsgi, started = import_module("kvraft_client.idempotency.wsgi"), []
    environ = {"REQUEST_METHOD": "POST", "PATH_INFO": "/orders", "CONTENT_LENGTH": str(len(body))}
    environ |= {"HTTP_IDEMPOTENCY_KEY": "1", "HTTP_X_USER": "ann", "wsgi.input": BytesIO(body)}
    setup_testing_defaults(environ)
    middleware = wsgi.IdempotencyMiddleware(application, caller=caller)
    content = b"".join(middleware(environ, lambda status, *_: started.append(status)))
    return int(started[0][:3]), content


def schedule(days):
    """Run a scheduler some days after NOON until its daily job has run, and return the runs."""
    ran, executor = [], import_module("kvraft_client.apscheduler").OnceExecutor("shop")
    is_due = threading.Event()
    with time_machine.travel(NOON + timedelta(days=days, seconds=-0.05)):
        defaults = {"misfire_grace_time": None, "coalesce": False}
        scheduler = BackgroundScheduler(
            executors={"default": executor}, job_defaults=defaults, timezone=UTC
        )
        scheduler.add_job(ran.append, "date", ["launch"], run_date=NOON, id="launch")
        scheduler.add_job(lambda: (ran.append("daily"), is_due.set()), "cron", hour=12, id="daily")
        scheduler.start()
        is_due.wait(30)
        scheduler.shutdown()
    return sorted(ran)


def beat(*hours):
    """Let a beat tick at some hours after NOON, and return the number of tasks that it has sent."""
    app, sent = Celery("shop", broker="memory://", set_as_current=False), []
    times = [NOON + timedelta(hours=each) for each in hours]
    app.now = lambda: times[0]
    app.conf.result_expires = None
    app.conf.beat_schedule = {"report": {"task": "report", "schedule": crontab("0", "12")}}
    app.send_task = lambda *given, **_: sent.append(given)
    scheduler = import_module("kvraft_client.celery").Scheduler(app)
    while times:
        while scheduler.tick() == 0:
            pass
        del times[0]
    return len(sent)


def use_recipes(kv):
    accounts, pool = recipes.Accounts(kv, "accounts"), recipes.TokenPool(kv, "pool")
    accounts.open("ann", 5)
    accounts.open("bob")
    accounts.transfer("1", payer="ann", payee="bob", amount=3)
    pool.mint(["a", "b"])
    pool.take("1")
    recipes.DailyJob(kv, "report").run("2026-12-01", lambda *_: None)
    outbox, ordered = recipes.Outbox(kv, "outbox"), recipes.WorkQueue(kv, "work")
    for body in b"1", b"2":
        kv.txn(then=[outbox.message(body)])
        ordered.add("ann", body)
    with suppress(ConnectionError):
        steps = [recipes.Step(do, fail) for do in (lambda _: None, fail)]
        recipes.Saga(kv, "saga", steps).run()


def use_integrations(kv):
    queue = recipes.Queue(kv, "mails", pause=1.0)
    queue.add(b"dead", "dead")
    recipes.Queue(kv, "mails", tries=1).work(fail)
    queue.add(b"paused", "paused")
    queue.work(fail)
    queue.add(b"ready", "ready")
    with kv.once("backup", key="done") as job:
        assert job
    with suppress(ConnectionError), kv.once("backup", key="failed") as job:
        fail(bool(job))
    for call in idempotent_calls(lambda: None).values():
        with suppress(ConnectionError, InvalidRequest):  # 2.0.0 refuses the key of "model"
            call()
    post(lambda: None)
    assert (schedule(0), beat(-0.1, 0.1)) == (["daily", "launch"], 1)


if __name__ == "__main__":
    with Client(os.environ["KVRAFT_ENDPOINTS"]) as client:
        use_recipes(client)
        if find_spec("kvraft_client.idempotency"):
            use_integrations(client)
        for entry in sorted(client.list(""), key=lambda each: each.create_revision):
            if not (entry.lease_id and entry.key.startswith(b"mails/")):  # The item's pause ends.
                print(json.dumps([entry.key.decode(), entry.value.decode()]))  # noqa: T201
