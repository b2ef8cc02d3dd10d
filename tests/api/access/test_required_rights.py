"""Every RPC, pipeline call and HTTP route against the right that it needs, for every role.

The rows are compared with the descriptors and the server's routes, so a method without a row fails.
"""

from itertools import count, product

import pytest

from kvraft.core.format.access_commands import Mode, SetAccess
from kvraft.core.format.commands import Put
from kvraft.core.tables.history import Cause
from kvraft.frontends.http.server import HttpServer, pages
from kvraft.v1 import kv_pb2
from tests.support.nodes.closed_node import PIPELINE, USERS, bearer, closed_node
from tests.support.nodes.samples import METHODS, sample

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

CALLERS = (None, "unknown", *USERS)
"""None sends no credential, and "unknown" sends a token that no user has."""
ALLOWED = {
    "public": set(CALLERS),
    "no wrong credential": {None, *USERS},
    "user": set(USERS),
    "read": {"reader", "editor", "viewer", "admin"},
    "write": {"writer", "editor", "admin"},
    "read+write": {"editor", "admin"},
    "lock": {"locker", "admin"},
    "lock or see": {"locker", "viewer", "operator", "admin"},
    "operate": {"operator", "admin"},
    "backup": {"archiver", "admin"},
    "admin": {"admin"},
}
NUMBERS = count(1)
ROUTES = {
    ("GET", "/v1/kv/app/k"): "read",
    ("HEAD", "/v1/kv/app/k"): "read",
    ("GET", "/v1/kv/app/k?serializable"): "read",
    ("GET", "/v1/kv/app/k?revision=2"): "read",
    ("GET", "/v1/kv/app/k?after=2&wait=1ms"): "read",
    ("GET", "/v1/kv?prefix=app/"): "read",
    ("PUT", "/v1/kv/app/k"): "write",
    ("DELETE", "/v1/kv/app/k"): "write",
    ("GET", "/v1/watch?prefix=app/"): "read",
    ("GET", "/v1/watch?key=app/k&after=1"): "read",
    ("GET", "/v1/slow"): "user",
    ("GET", "/v1/activity"): "user",
    **{("GET", path): "public" for path in ("/metrics", "/livez", "/readyz", "/", "/version")},
    ("GET", "/health"): "public",
    ("GET", "/console/api.js"): "public",
    ("OPTIONS", "*"): "public",
}
ETCD_REFUSALS = ("permission denied", "user name is empty", "invalid auth token")


async def test_every_method_pipeline_call_and_route_has_a_row():
    async with closed_node() as closed:
        assert {*METHODS, PIPELINE} == closed.methods.keys()
        piped = kv_pb2.PipelineCall.DESCRIPTOR.oneofs_by_name["request"].fields
        assert sum(closed.serves("pipeline", path) for path in METHODS) == len(piped)
        routes = {target.partition("?")[0] for _, target in ROUTES}
        assert HttpServer(closed.services, ())._routes.keys() <= routes
        assert {"/", "/console/api.js"} <= pages().keys()


def is_refusal(path, reply, user):
    if path.endswith("/Login"):
        return "the user name or the password is wrong" not in reply.text
    if path.startswith(("/kvraft.v1.", "/grpc.")):
        return reply.code == ("PERMISSION_DENIED" if user in USERS else "UNAUTHENTICATED")
    text = reply.text or getattr(reply.response, "cancel_reason", "")
    return any(words in text for words in ETCD_REFUSALS)


async def outcomes(closed, frontend, api, mode):
    """Yield each method and caller of an API with the reply, and the refusals that it caused."""
    await closed.apply(Put(b"app/e/1", b"leader"))
    for path, row in METHODS.items():
        if not closed.serves(frontend, path) or path.startswith("/kvraft.v1.") != (api == "kvraft"):
            continue
        for user in CALLERS[:1] if path.endswith(("Login", "Authenticate")) else CALLERS:
            # The store's clock stops during a stall, and a dry run tells calls apart by their time.
            closed.node.environment.advance(0.001)
            closed.refusals.clear()
            machine = closed.node.machine
            revision, access_revision = machine.store.revision, machine.store.access.revision
            reply = await closed.call(frontend, path, sample(path, next(NUMBERS)), user)
            events = (
                it for each in machine.store.history.after(revision, 99) for it in each.events
            )
            has_changed = any(event.cause is not Cause.EXPIRED for event in events)
            has_changed |= machine.store.access.revision != access_revision
            yield path, user, user in ALLOWED[row.right], reply, has_changed
            if closed.node.store.access.mode is not mode:
                if mode is Mode.DRY_RUN:  # A closed store refuses a dry run.
                    await closed.apply(SetAccess(Mode.OFF))
                await closed.apply(SetAccess(mode))


@pytest.mark.parametrize(
    ("frontend", "api"),
    [
        ("in-process", "kvraft"),
        ("pipeline", "kvraft"),
        *product(("nghttp2", "http"), ("kvraft", "others")),
        *(
            pytest.param(*case, marks=pytest.mark.tier("release"))
            for case in product(("grpcio", "shared"), ("kvraft", "others"))
        ),
    ],
)
async def test_each_method_needs_its_right(frontend, api):
    wrong, calls = [], 0
    async with closed_node() as closed:
        async for path, user, is_allowed, reply, has_changed in outcomes(
            closed, frontend, api, Mode.ON
        ):
            calls += 1
            if is_allowed:
                is_right = not (closed.refusals or is_refusal(path, reply, user))
                is_right &= reply.code != "INTERNAL" and not reply.text.startswith("Unexpected")
            else:
                named = [(each.user, each.is_dry_run) for each in closed.refusals]
                is_right = is_refusal(path, reply, user) and not has_changed
                is_right &= named[:1] == [(user if user in USERS else "", False)]
            if not is_right:
                wrong.append(f"{path} as {user}: {reply[:2]}, {len(closed.refusals)} refusals")
    assert not wrong, "\n".join(wrong)
    assert calls > 15 * len(CALLERS)


@pytest.mark.parametrize(
    ("frontend", "api"),
    [
        ("pipeline", "kvraft"),
        ("in-process", "kvraft"),
        ("nghttp2", "others"),
    ],
)
async def test_a_dry_run_serves_every_call_and_records_those_that_lack_their_right(frontend, api):
    wrong = []
    async with closed_node(Mode.DRY_RUN) as closed:
        async for path, user, is_allowed, reply, _ in outcomes(closed, frontend, api, Mode.DRY_RUN):
            if closed.node.store.access.mode is not Mode.DRY_RUN:
                continue
            recorded = {each.is_dry_run for each in closed.refusals}
            if is_refusal(path, reply, user) or recorded != (set() if is_allowed else {True}):
                wrong.append(f"{path} as {user}: {reply[:2]}, {closed.refusals}")
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("frontend", ["http", "shared"])
async def test_each_http_route_needs_its_right(frontend):
    async with closed_node() as closed:
        await closed.apply(Put(b"app/k", b"v"))
        for (method, target), right in ROUTES.items():
            for user in CALLERS[:2] if right == "public" else CALLERS:
                async with closed.http_stream(frontend, method, target, "", bearer(user)) as got:
                    status = got[0]
                if user in ALLOWED[right]:
                    assert status < 400 or (method, status) == ("DELETE", 404), (target, user)
                else:
                    assert status == (403 if user in USERS else 401), (method, target, user)
