"""Each integration works with exactly the grants that its refusal names, and with none fewer.

`kvraft role set` and `kvraft role grant` derive the same grants from the integration's name.
"""

import re
import shlex
import threading
from contextlib import closing
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from itertools import count

import pytest
lazy from apscheduler.schedulers.background import BackgroundScheduler
lazy from celery import Celery

from kvraft_client import NoSpace, PermissionDenied, operations, recipes, shared
from kvraft_client.conditions import mod_revision
from kvraft_client.idempotency import asgi, idempotent, requests, wsgi
from kvraft_client.settings import Settings
from tests.harness.waiting import until
from tests.support.frameworks.web_apps import Asgi, Wsgi
from tests.support.nodes.access_node import closed_node, open_node  # noqa: F401 - fixtures
from tests.support.processes.command_line import kvraft
lazy from kvraft_client.apscheduler import OnceExecutor
lazy from kvraft_client.celery import Scheduler

pytestmark = pytest.mark.tier("slow")

KEYS = count()


@pytest.fixture
def node(closed_node, monkeypatch):  # noqa: F811 - the fixture
    """A closed node. Clients from the environment belong to a user that has no grant yet."""
    monkeypatch.setenv("KVRAFT_TOKEN", closed_node.user("app"))
    return closed_node


def named_grants(text):
    return shlex.split(re.search(r'needs the grants ((?:"[^"]+" ?)+)', text)[1])


def role(node, words):
    """Run `kvraft role` as the administrator."""
    return kvraft("role", *shlex.split(words), KVRAFT_TOKEN=node.admin_token)


def granted(node, options):
    """Give the application's role only the grants for some options, and return those grants."""
    done = role(node, f"set app {options}")
    assert done.exit_code == 0, done.output
    (found,) = (each for each in node.admin.access.roles() if each.name == "app")
    return sorted(map(str, found.grants))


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


def records(prefix):
    return [f"read {prefix}", f"write {prefix}"]


@pytest.mark.parametrize(
    ("use", "options", "grants"),
    [
        (
            decorated,
            "--idempotent charge",
            ["lock kvraft/runs/*", *records("kvraft/once/charge/*")],
        ),
        (once, "--once report", ["lock report", *records("kvraft/once/report/*")]),
    ],
)
def test_a_call_needs_exactly_the_grants_that_its_refusal_names(node, use, options, grants):
    for lacking in grants:
        node.admin.access.set_role("app", [each for each in grants if each != lacking])
        with pytest.raises(PermissionDenied) as caught:
            use()
        assert named_grants(str(caught.value)) == grants
        shared.close()

    assert granted(node, options) == grants
    before = node.refusals()
    use()
    shared.close()
    assert node.refusals() == before


@pytest.fixture(params=["asgi", "wsgi"])
def post(request, node):
    """Sends a request through the middleware, and returns the response's status."""

    async def asgi_app(_scope, _receive, send):
        handled.append(True)
        await send({"type": "http.response.start", "status": 201, "headers": []})
        await send({"type": "http.response.body", "body": b"made"})

    def wsgi_app(_environ, start_response):
        handled.append(True)
        start_response("201 Created", [])
        return [b"made"]

    def send(path):
        handled.clear()
        status, _, body = web.request(path, Idempotency_Key=str(next(KEYS)))
        assert len(handled) == (status == 201)
        assert b"kvraft" not in body
        return status

    handled = []
    if request.param == "asgi":
        web = Asgi(asgi.IdempotencyMiddleware(asgi_app, caller=None))
    else:
        web = Wsgi(wsgi.IdempotencyMiddleware(wsgi_app, caller=None))
    with closing(web):
        yield send


def test_the_middleware_needs_exactly_the_grants_in_its_warning(node, post, caplog):
    grants = ["lock kvraft/runs/*", *records("'kvraft/once/POST /orders/'*")]
    for lacking in grants:
        node.admin.access.set_role("app", [each for each in grants if each != lacking])
        caplog.clear()
        assert post("/orders") == (500 if lacking.startswith("lock") else 403)
        if lacking != grants[-1]:  # The route is logged only once.
            assert named_grants(client_log(caplog)) == grants
    granted(node, "--middleware 'POST /orders'")
    before = node.refusals()
    assert (post("/orders"), node.refusals()) == (201, before)


@pytest.mark.parametrize(
    ("route", "allowed", "refused"),
    [
        ("post /orders", ["/orders", "/orders/7", "/orders/cancel"], ["/typo", "/orders-old"]),
        ("POST /orders", [], ["/order", "/orders/", "/orders/refund", "/orders/A7", "/orders/new"]),
        ("POST /orders/", ["/orders/"], ["/orders", "/orders/7"]),
        (
            "POST /orders/*",
            ["/orders", "/orders/", "/orders/7/pay", "/orders/refund"],
            ["/orders-old"],
        ),
        ("POST /", [], ["/orders"]),
        ("PUT /orders", [], ["/orders"]),
        ("POST /café", ["/café"], ["/cafe"]),
        ("POST /a%20b:cancel", ["/a b:cancel"], ["/a"]),
        (f"POST /{'long' * 120}", [f"/{'long' * 120}"], [f"/{'long' * 121}"]),
    ],
    ids=lambda each: each[:20] if isinstance(each, str) else "",
)
def test_the_middleware_serves_only_the_granted_paths(node, post, route, allowed, refused):
    granted(node, f"--middleware '{route}'")
    assert list(map(post, allowed + refused)) == [201] * len(allowed) + [403] * len(refused)


def test_a_route_covers_every_caller_and_requests_without_a_key(node):
    def app(_environ, start_response):
        start_response("201 Created", [])
        return [b"made"]

    granted(node, "--middleware 'POST /orders'")
    callers = {sha256(b"%d" % each).hexdigest()[0]: str(each) for each in range(200)}
    with closing(Wsgi(wsgi.IdempotencyMiddleware(app, caller="User", retry=True))) as web:
        found = [web.request("/orders", Idempotency_Key="1", User=it)[0] for it in callers.values()]
        assert [*found, web.request("/orders")[0]] == [201] * 17


@pytest.mark.parametrize("path", ["/refunds", "/it's/é/*", "/a/{b}/\x1b"])
def test_the_logged_command_grants_only_the_refused_path(node, post, caplog, path):
    assert post(path) == 403
    assert client_log(caplog).isprintable()
    words = client_log(caplog).partition("run: kvraft role ")[2].replace("ROLE", "app")
    assert role(node, words).exit_code == 0
    assert (post(path), post(path.rpartition("/")[0] + "/other")) == (201, 403)


def test_missing_grants_are_logged_at_a_bounded_rate(node, post, caplog, monkeypatch):
    now = 0.0
    monkeypatch.setattr(requests, "monotonic", lambda: now)
    granted(node, "--middleware 'POST /orders'")
    assert {post(f"/typo{number // 2}") for number in range(3 * requests.LOGGED_MAX)} == {403}
    logged = re.findall(r"--middleware 'POST /typo(\d+)'", client_log(caplog))
    assert logged == list(map(str, range(requests.LOGGED_MAX)))

    now += requests.LOG_INTERVAL_S
    assert post("/refunds") == 403
    assert client_log(caplog).endswith("--middleware 'POST /refunds'")


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ("", "--idempotent NAME"),
        ("--middleware /orders", "for example 'POST /orders'"),
        ("--middleware POST", "for example 'POST /orders'"),
        ("--middleware 'POST /orders?id=1'", "without a query"),
        ("--middleware 'GET /orders'", "ignores GET requests"),
        ("--middleware 'POST /orders/{id}/pay'", "write 'POST /orders/*'"),
        ("--middleware 'POST /orders/<int:id>/'", "write 'POST /orders/*'"),
        ("--middleware 'POST /orders/:id'", "write 'POST /orders/*'"),
        ("--middleware 'POST /a/*/b'", "write 'POST /a/*'"),
        ("--idempotent ''", "empty"),
        ("--celery-beat ''", "empty"),
    ],
)
def test_a_mistaken_option_is_refused_and_changes_nothing(node, options, advice):
    node.admin.access.set_role("app", "read a/")
    before = node.admin.access.roles()
    done = role(node, f"set app {options}")
    assert done.exit_code != 0
    assert advice in " ".join(f"{done.output} {done.exception}".split())
    assert node.admin.access.roles() == before


def test_options_repeat_and_combine_with_grants(node):
    before = granted(node, "'read a/' --idempotent x --idempotent y")
    assert role(node, "grant app --idempotent z").exit_code == 0
    (found,) = (each for each in node.admin.access.roles() if each.name == "app")
    assert sorted(map(str, found.grants)) == sorted([*before, *records("kvraft/once/z/*")])
    assert {"read a/*", *records("kvraft/once/x/*"), *records("kvraft/once/y/*")} < set(before)


def test_apscheduler_runs_once_it_has_the_grants_in_its_warning(node, caplog):
    ran = threading.Event()
    scheduler = BackgroundScheduler(executors={"default": OnceExecutor("shop")}, timezone=UTC)
    scheduler.add_job(ran.set, "interval", seconds=1, id="poll", misfire_grace_time=None)
    scheduler.start()
    try:
        until(lambda: "needs the grants" in client_log(caplog))
        assert not ran.is_set()
        assert granted(node, "--apscheduler shop") == sorted(named_grants(client_log(caplog)))
        assert ran.wait(60)
    finally:
        scheduler.shutdown()
    assert "could not record" not in client_log(caplog)


def test_celery_beat_sends_once_it_has_the_grants_in_its_warning(node, caplog):
    app, now = Celery("shop", broker="memory://", set_as_current=False), datetime.now(UTC)
    app.now = lambda: now
    app.conf.update(beat_schedule={"poll": {"task": "poll", "schedule": 60.0}}, result_expires=None)
    beat = Scheduler(app)
    assert granted(node, "--celery-beat shop") == sorted(named_grants(client_log(caplog)))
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
    key = "kvraft/leader/boss"
    assert granted(node, "--election boss") == ["lock boss", f"read {key}", f"write {key}"]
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


def test_a_full_queue_is_drained_without_the_right_to_lock(node):
    node.admin.access.set_role("app", "read,write r/")
    node.admin.access.set_quota("r/", max_keys=1)
    queue = recipes.Queue(node.client(), "r")
    queue.add(b"")
    assert queue.work(lambda _: None) == 1


def test_a_full_store_does_not_reveal_the_size_of_a_hidden_key(node):
    node.admin.access.set_role("app", "read,write r/")
    node.admin.set_limits({"state_bytes": 1 << 20})
    is_same = mod_revision("hidden") == node.admin.put("hidden", bytes(1 << 20)).mod_revision
    changes = [operations.delete("hidden"), operations.put("r/small", "")]
    with pytest.raises(NoSpace):
        node.client().txn(when=is_same, then=changes)
    assert node.admin.txn(when=is_same, then=changes)
