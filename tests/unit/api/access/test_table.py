"""Every RPC, pipeline call and HTTP route against the right that it needs, for every role.

The rows are compared with the descriptors and the server's routes, so a method without a row fails.
"""

from itertools import count

import pytest
from closed_node import PIPELINE, USERS, bearer, closed_node

from kvraft.api.common.needs import METHOD_NEEDS
from kvraft.core.access_commands import Mode, SetAccess
from kvraft.core.commands import Put
from kvraft.core.history import Cause
from kvraft.frontends.http.etcd import PATHS
from kvraft.frontends.http.server import HttpServer, pages
from kvraft.v1 import kv_pb2

pytestmark = pytest.mark.asyncio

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
KEY, ETCD_PREFIX = {"key": b"app/k"}, {"key": b"app/", "range_end": b"app0"}
RANGES = {"ranges": [{"start": b"app/", "end": b"app0"}]}
FENCE = {"fence": {"lock": b"app/l", "token": 1}}
LEADER = {"leader": {"name": b"app/e", "key": b"app/e/1", "rev": 1, "lease": 1}}
NO_SUCH = {"name": "no-such"}


def acquisition():
    name = b"app/%016d" % next(NUMBERS)
    return {"key": name, "names": [name], "ttl_ms": 60_000}


def queue():
    return {"name": b"app/%d" % next(NUMBERS)}


SERVICES = {
    "kvraft.v1.KVService": {
        "Get": ("read", KEY),
        "List": ("read", {"prefix": b"app/"}),
        "Put": ("write", KEY),
        "Delete": ("write", KEY),
        "CompareAndSet": ("read+write", {**KEY, "expect": {"absent": True}}),
        "Update": ("read+write", {**KEY, "actions": [{"set": b"1"}]}),
        "Txn": ("read+write", {"then": [{"get": KEY}, {"put": KEY}]}),
    },
    "kvraft.v1.LeaseService": {
        "Grant": ("user", {"ttl_ms": 60_000}),
        "KeepAlive Revoke Describe": ("user", {"lease_id": 999_999}),
        "List": ("user", {}),
    },
    "kvraft.v1.LockService": {
        "Acquire": ("lock", acquisition),
        "Confirm": ("user", {"key": b"k" * 16}),
        "Release": ("lock", FENCE),
        "CheckFence": ("lock or see", FENCE),
        "Describe": ("lock or see", {"name": b"app/l"}),
        "List": ("user", {}),
    },
    "kvraft.v1.SessionService": {
        "Open": ("user", {}),
        "Close": ("user", {"session_id": 999_999}),
        "Resolve": ("user", {"identity": {"idempotency_key": b"k" * 16}}),
    },
    "kvraft.v1.WatchService": {"Watch": ("read", {"prefix": b"app/"}), "History": ("read", RANGES)},
    "kvraft.v1.BacklogService": {"ListRuns ListDeadLetters": ("read", RANGES)},
    "kvraft.v1.ClusterService": {
        "Status Members WatchMembers Limits Contention ListGuards ListInvariants": ("user", {}),
        "AddMembers RemoveMember ReplaceMember Begin ConfirmMove": ("operate", {}),
        "TransferLeadership HoldUpgrade StateHash": ("operate", {}),
        "Snapshot": ("backup", {}),
        "SetLimits": ("admin", {"limits": {"leases": 30_000}}),
        "SetInvariant": ("admin", {"invariant": {"key": b"x"}}),
        "GuardPrefix": ("admin", {"guard": {"prefix": b"x"}}),
    },
    "kvraft.v1.AccessService": {
        "Login": ("public", {"user": "no-such", "password": "wrong"}),
        "WhoAmI": ("no wrong credential", {}),
        "Logout": ("user", {}),
        "AddUser": ("admin", {"name": "admin"}),
        "UpdateUser RemoveUser UpdateRole RemoveRole": ("admin", NO_SUCH),
        "SetPassword CreateToken SetLeaseQuota": ("admin", {"user": "no-such"}),
        "SetRole": ("admin", {"name": "spare"}),
        "RevokeToken": ("admin", {"token_id": 999_999}),
        "SetAccessMode": ("admin", {"mode": "ACCESS_MODE_ON"}),
        "CheckAccess": ("admin", {"user": "admin", "right": {"verb": "VERB_ADMIN"}}),
        "SetQuota": ("admin", {"quota": {"prefix": b"x"}}),
        "ListUsers ListRoles AccessStatus ListRefusals ListQuotas": ("admin", {}),
    },
    "etcdserverpb.KV": {
        "Range RangeStream": ("read", ETCD_PREFIX),
        "Put DeleteRange": ("write", KEY),
        "Txn": ("read+write", {"compare": [KEY], "success": [{"request_put": KEY}]}),
        "Compact": ("operate", {"revision": 999_999}),
    },
    "etcdserverpb.Watch": {"Watch": ("read", {"create_request": ETCD_PREFIX})},
    "etcdserverpb.Lease": {
        "LeaseGrant": ("user", {"TTL": 60}),
        "LeaseRevoke LeaseKeepAlive LeaseTimeToLive": ("user", {"ID": 999_999}),
        "LeaseLeases": ("user", {}),
    },
    "etcdserverpb.Cluster": {
        "MemberList": ("user", {}),
        "MemberAdd MemberRemove MemberUpdate MemberPromote": ("operate", {}),
    },
    "etcdserverpb.Maintenance": {
        "Status Alarm": ("user", {}),
        "Defragment Hash HashKV MoveLeader Downgrade": ("operate", {}),
        "Snapshot": ("backup", {}),
    },
    "etcdserverpb.Auth": {
        "Authenticate AuthStatus": ("public", {}),
        "AuthEnable AuthDisable UserList RoleList": ("admin", {}),
        "UserAdd": ("admin", {"name": "admin", "options": {"no_password": True}}),
        "UserGet UserDelete UserChangePassword": ("admin", NO_SUCH),
        "UserGrantRole": ("admin", {"user": "no-such", "role": "reader"}),
        "UserRevokeRole": ("admin", {**NO_SUCH, "role": "reader"}),
        "RoleAdd": ("admin", {"name": "reader"}),
        "RoleGet RoleDelete": ("admin", {"role": "no-such"}),
        "RoleGrantPermission": ("admin", {**NO_SUCH, "perm": KEY}),
        "RoleRevokePermission": ("admin", {"role": "no-such", **KEY}),
    },
    "v3lockpb.Lock": {"Lock": ("read+write", queue), "Unlock": ("write", KEY)},
    "v3electionpb.Election": {
        "Campaign": ("read+write", queue),
        "Proclaim Resign": ("read+write", LEADER),
        "Leader Observe": ("read", {"name": b"app/e"}),
    },
    "grpc.health.v1.Health": {"Check Watch List": ("public", {})},
    "grpc.reflection.v1alpha.ServerReflection": {
        "ServerReflectionInfo": ("user", {"list_services": ""})
    },
}
METHODS = {
    f"/{service}/{name}": row
    for service, rows in SERVICES.items()
    for names, row in rows.items()
    for name in names.split()
}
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
SLOW = pytest.mark.slow


async def test_every_method_pipeline_call_and_route_has_a_row():
    async with closed_node() as closed:
        assert {*METHODS, PIPELINE} == closed.methods.keys()
        assert {*PATHS.values()} <= METHODS.keys()
        piped = kv_pb2.PipelineCall.DESCRIPTOR.oneofs_by_name["request"].fields
        assert sum(closed.serves("pipeline", path) for path in METHODS) == len(piped)
        routes = {target.partition("?")[0] for _, target in ROUTES}
        assert HttpServer(closed.services, ())._routes.keys() <= routes
        assert {"/", "/console/api.js"} <= pages().keys()
    assert {f"/{'/'.join(name.rsplit('.', 1))}" for name in METHOD_NEEDS} <= {*METHODS, PIPELINE}


def is_refusal(path, reply, user):
    if path.endswith("/Login"):
        return "the user name or the password is wrong" not in reply.text
    if path.startswith(("/kvraft.", "/grpc.")):
        return reply.code == ("PERMISSION_DENIED" if user in USERS else "UNAUTHENTICATED")
    text = reply.text or getattr(reply.response, "cancel_reason", "")
    return any(words in text for words in ETCD_REFUSALS)


async def outcomes(closed, frontend, api, mode):
    """Yield each method and caller of an API with the reply, and the refusals that it caused."""
    await closed.apply(Put(b"app/e/1", b"leader"))
    for path, (right, fields) in METHODS.items():
        if not closed.serves(frontend, path) or path.startswith("/kvraft.") != (api == "kvraft"):
            continue
        for user in CALLERS[:1] if path.endswith(("Login", "Authenticate")) else CALLERS:
            closed.refusals.clear()
            machine = closed.node.machine
            revision, access_revision = machine.revision, machine.access.revision
            reply = await closed.call(
                frontend, path, fields() if callable(fields) else fields, user
            )
            events = (it for each in machine.history_after(revision, 99) for it in each.events)
            has_changed = any(event.cause is not Cause.EXPIRED for event in events)
            has_changed |= machine.access.revision != access_revision
            yield path, user, user in ALLOWED[right], reply, has_changed
            if closed.node.machine.access.mode is not mode:
                await closed.apply(SetAccess(mode))


@pytest.mark.parametrize(
    ("frontend", "api"),
    [
        ("in-process", "kvraft"),
        pytest.param("pipeline", "kvraft", marks=SLOW),
        *(
            pytest.param(frontend, api, marks=SLOW)
            for frontend in ("nghttp2", "grpcio", "http", "shared")
            for api in ("kvraft", "others")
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
        pytest.param("pipeline", "kvraft", marks=SLOW),
        pytest.param("in-process", "kvraft", marks=SLOW),
        pytest.param("nghttp2", "others", marks=SLOW),
    ],
)
async def test_a_dry_run_serves_every_call_and_records_those_that_lack_their_right(frontend, api):
    wrong = []
    async with closed_node(Mode.DRY_RUN) as closed:
        async for path, user, is_allowed, reply, _ in outcomes(closed, frontend, api, Mode.DRY_RUN):
            if closed.node.machine.access.mode is not Mode.DRY_RUN:
                continue
            recorded = {each.is_dry_run for each in closed.refusals}
            if is_refusal(path, reply, user) or recorded != (set() if is_allowed else {True}):
                wrong.append(f"{path} as {user}: {reply[:2]}, {closed.refusals}")
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("frontend", ["http", "shared"])
@SLOW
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
