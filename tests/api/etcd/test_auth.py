"""etcd's Auth service, the rights of etcd's methods, and their lines in the audit log."""

import asyncio
import json
from base64 import b64encode

import grpc.aio
import pytest
import pytest_asyncio
from google.protobuf.json_format import MessageToDict, ParseDict

from kvraft.api.access.audit import Audit
from kvraft.api.etcd import leases
from kvraft.api.etcd.services import EtcdServices
from kvraft.api.native.cluster import HostStatus
from kvraft.core.format.access_commands import (
    RECOVERY,
    AddToken,
    ChangeUser,
    Mode,
    SetAccess,
    token_digest,
)
from kvraft.core.format.commands import As, Outcome, Reason
from kvraft.etcd import auth_pb2, watch_pb2, watch_pb2_grpc
from kvraft.node.in_memory import MemoryNode
from kvraft.replica.outcomes import RequestFailure
from tests.harness.waiting import eventually
from tests.support.nodes.cheap_passwords import use_cheap_passwords
from tests.support.nodes.etcd_calls import apply, failure
from tests.support.nodes.http_node import serving

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio, pytest.mark.timeout(120)]

NO_TOKEN = (3, "etcdserver: user name is empty")
BAD_TOKEN = (16, "etcdserver: invalid auth token")
DENIED = (7, "etcdserver: permission denied")
BAD_LOGIN = (3, "etcdserver: authentication failed, invalid user ID or password")
NO_ROLE = (9, "etcdserver: role name not found")
NOT_ENABLED = (9, "etcdserver: authentication is not enabled")
over_both = pytest.mark.parametrize("protocol", ["grpc", "json"])


def b64(text):
    return b64encode(text.encode()).decode()


def keys(key, end=""):
    return {"key": b64(key), "range_end": b64(end)}


class Store:
    """A node with both of etcd's protocols. Messages are JSON objects, and errors are tuples."""

    def __init__(self, http, channel, protocol):
        self.http, self.channel, self._protocol = http, channel, protocol
        self.node, self.services = http.node, http.grpc.services

    async def call(self, path, token="", /, **fields):
        """Return the first response of a call, or its error."""
        methods = self.services.etcd.methods.items()
        name, method = next(each for each in methods if f"/v3/{path}" in each[1].http_paths)
        if self._protocol == "json":
            headers = {"Authorization": token} if token else {}
            answer = await self.http.ask("POST", f"/v3/{path}", json.dumps(fields), **headers)
            first = json.loads(answer.body.splitlines()[0])
            if "code" not in first:
                first = first.get("result") or first.get("error") or first
            return (first["code"], first["message"]) if "code" in first else first
        request = ParseDict(fields, method.request()).SerializeToString()
        call = self.channel.unary_stream(name)(request, metadata=[("token", token)])
        try:
            first, *_ = [method.response.FromString(each) async for each in call]
        except grpc.aio.AioRpcError as error:
            return error.code().value[0], error.details()
        return MessageToDict(first, preserving_proto_field_name=True)

    async def do(self, path, token="", /, **fields):
        response = await self.call(path, token, **fields)
        assert isinstance(response, dict), response
        return response

    async def login(self, name, password=None):
        given = f"{name}-password" if password is None else password
        response = await self.call("auth/authenticate", name=name, password=given)
        return response["token"] if isinstance(response, dict) else response

    async def add_users(self):
        """Add root, ann with the prefix a/ and with reading b to d, and bob without any right."""
        for name in ("root", "ann", "bob"):
            await self.do("auth/user/add", name=name, password=f"{name}-password")
        await self.do("auth/role/add", name="shop")
        for kind, start, end in (("READWRITE", "a/", "a0"), ("READ", "b", "c"), ("READ", "c", "d")):
            perm = {"permType": kind, **keys(start, end)}
            await self.do("auth/role/grant", name="shop", perm=perm)
        for user, role in (("root", "root"), ("ann", "shop")):
            await self.do("auth/user/grant", user=user, role=role)

    async def close(self):
        """Add the users, enable authentication, and return the tokens of root, ann and bob."""
        await self.add_users()
        await self.do("auth/enable")
        return [await self.login(name) for name in ("root", "ann", "bob")]

    def watch(self, token=""):
        return watch_pb2_grpc.WatchStub(self.channel).Watch(metadata=[("token", token)])


class Lines(list):
    dropped = 0

    def put(self, fields, *, is_frequent):
        self.append(fields)

    def of(self, event, *names):
        return [tuple(map(each.get, names)) for each in self if each["event"] == event]


@pytest.fixture
def protocol():
    return "grpc"


@pytest.fixture
def lines():
    return Lines()


@pytest_asyncio.fixture
async def store(protocol, lines):
    node, host = MemoryNode(), HostStatus(audit=Audit(lines))
    async with (
        serving(node=node, etcd=EtcdServices, host_status=host) as http,
        grpc.aio.insecure_channel(http.grpc.address) as channel,
    ):
        use_cheap_passwords(http.grpc.services)
        yield Store(http, channel, protocol)
    node.environment.stop()


async def create(stream, key, end=b"", **fields):
    request = {"key": key, "range_end": end, **fields}
    await stream.write(watch_pb2.WatchRequest(create_request=request))
    return await stream.read()


# -- Users, roles and logins


@over_both
async def test_authentication_is_enabled_for_root_and_disabled_by_root(store):
    assert await store.login("root") == NOT_ENABLED
    assert await store.call("auth/enable") == (9, "etcdserver: root user does not exist")
    await store.do("auth/user/add", name="root", password="root-password")
    assert await store.call("auth/enable") == (9, "etcdserver: root user does not have root role")
    await store.do("auth/user/grant", user="root", role="root")
    await store.do("auth/enable")
    root = await store.login("root")

    assert (await store.do("auth/status"))["enabled"]
    assert store.node.store.access.users["root"].common_names == ("root",)
    for path, fields in (
        ("user/delete", {"name": "root"}),
        ("user/revoke", {"name": "root", "role": "root"}),
        ("role/delete", {"role": "root"}),
    ):
        refused = await store.call(f"auth/{path}", root, **fields)
        assert refused == (3, "etcdserver: invalid auth management")
    await store.do("auth/disable", root)
    assert (await store.do("auth/user/list", "a stale token"))["users"] == ["root"]


@over_both
async def test_a_login_needs_the_current_password_or_a_token_of_an_enabled_user(store):
    root, ann, _ = await store.close()
    await store.do("auth/user/add", root, name="machine", options={"no_password": True})
    await apply(store, As(RECOVERY, AddToken("machine", token_digest(b"its-token"))))

    assert await store.login("machine", "its-token") == "its-token"
    assert [await store.login(*each) for each in (("machine", ""), ("ann", root), ("x",))] == [
        BAD_LOGIN
    ] * 3
    await store.do("auth/user/changepw", root, name="ann", password="new")
    assert await store.call("kv/range", ann, **keys("b")) == BAD_TOKEN
    assert await store.login("ann") == BAD_LOGIN
    await store.do("kv/range", await store.login("ann", "new"), **keys("b"))
    await apply(store, As(RECOVERY, ChangeUser("ann", enabled=False)))
    assert await store.login("ann", "new") == BAD_LOGIN


async def test_a_dry_run_gives_tokens_and_stops_nobody(store, lines):
    await store.add_users()
    await apply(store, SetAccess(Mode.DRY_RUN))

    assert await store.login("ann", "wrong") == NOT_ENABLED
    await store.do("kv/range", await store.login("ann"), **keys("z"))
    assert "enabled" not in await store.do("auth/status")
    assert lines.of("refusal", "user", "key", "dry_run") == [("ann", "z", True)]


@over_both
async def test_a_permission_replaces_the_one_on_the_same_range(store):
    await store.do("auth/role/add", name="r")
    everything, one = keys("\0", "\0"), {"key": b64("k")}
    for kind, where in (("READWRITE", one), ("READWRITE", everything), ("WRITE", one)):
        await store.do("auth/role/grant", name="r", perm={"permType": kind, **where})

    granted = [{"permType": "READWRITE", **everything}, {"permType": "WRITE", **one}]
    assert (await store.do("auth/role/get", role="r"))["perm"] == granted
    await store.do("auth/role/revoke", role="r", **everything)
    assert (await store.do("auth/role/get", role="r"))["perm"] == granted[1:]
    for perm in (keys(""), keys("b", "a"), keys("a", "a"), {"permType": 7, **one}):
        assert (await store.call("auth/role/grant", name="r", perm=perm))[0] == 3


@pytest.mark.parametrize("name", ["viewer", "operator", "admin"])
async def test_a_role_with_the_name_of_a_built_in_role_is_an_ordinary_role(store, name):
    root, _ann, bob = await store.close()
    assert await store.call("auth/role/get", root, role=name) == NO_ROLE
    await store.do("auth/role/add", root, name=name)
    await store.do("auth/role/grant", root, name=name, perm=keys("mine"))
    await store.do("auth/user/grant", root, user="bob", role=name)

    assert (await store.do("auth/user/get", bob, name="bob"))["roles"] == [name]
    assert (await store.do("auth/role/get", bob, role=name))["perm"] == [{"key": b64("mine")}]
    assert (await store.do("auth/role/list", root))["roles"] == sorted([name, "shop"])
    await store.do("kv/range", bob, **keys("mine"))
    for path, fields in (("kv/range", keys("z")), ("maintenance/defragment", {})):
        assert await store.call(path, bob, **fields) == DENIED
    await store.do("auth/user/revoke", root, name="bob", role=name)
    assert await store.call("kv/range", bob, **keys("mine")) == DENIED
    await store.do("auth/role/delete", root, role=name)
    assert await store.call("auth/role/get", root, role=name) == NO_ROLE


async def test_of_the_built_in_roles_only_operator_can_be_granted(store):
    root, _ann, bob = await store.close()
    for name in ("viewer", "admin"):
        assert await store.call("auth/user/grant", root, user="bob", role=name) == NO_ROLE
    await store.do("auth/user/grant", root, user="bob", role="operator")
    await store.do("maintenance/defragment", bob)

    await apply(store, As(RECOVERY, ChangeUser("bob", grant_roles=("viewer",))))
    assert (await store.do("auth/user/get", bob, name="bob"))["roles"] == ["operator", "viewer"]
    assert (await store.do("auth/role/get", bob, role="viewer"))["perm"] == [keys("\0", "\0")]
    await store.do("auth/user/revoke", root, name="bob", role="viewer")
    assert await store.call("kv/range", bob, **keys("z")) == DENIED


async def test_a_built_in_role_has_another_name_while_an_ordinary_role_has_its_own(store):
    root, _ann, bob = await store.close()
    await apply(store, As(RECOVERY, ChangeUser("bob", grant_roles=("viewer",))))
    await store.do("auth/role/add", root, name="viewer")
    await store.do("auth/user/grant", root, user="bob", role="viewer")

    assert (await store.do("auth/user/get", bob, name="bob"))["roles"] == [
        "kvraft:viewer",
        "viewer",
    ]
    built_in = await store.do("auth/role/get", bob, role="kvraft:viewer")
    assert built_in["perm"] == [keys("\0", "\0")]
    assert "perm" not in await store.do("auth/role/get", bob, role="viewer")
    await store.do("auth/user/revoke", root, name="bob", role="kvraft:viewer")
    assert (await store.do("auth/user/get", bob, name="bob"))["roles"] == ["viewer"]
    assert await store.call("kv/range", bob, **keys("z")) == DENIED


async def test_an_unsupported_request_is_refused_with_the_reason(store):
    assert "bcrypt" in (await store.call("auth/user/add", name="a", hashedPassword="x"))[1]
    assert "printable" in (await store.call("auth/user/add", name="a\nb"))[1]
    assert (await store.do("auth/user/list")).keys() == {"header"}


# -- Rights


PUBLIC = {"auth/authenticate", "auth/status"}
FOR_ANY_USER = {
    "cluster/member/list", "maintenance/status", "maintenance/alarm", "lease/grant",
    "lease/keepalive", "lease/revoke", "lease/timetolive", "lease/leases",
}  # fmt: skip
FIELDS = {
    "kv": {"key": b64("z")},
    "kv/txn": {"compare": [{"key": b64("z")}]},
    "kv/compaction": {"revision": 1},
    "lease": {"ID": 77},
    "lease/leases": {},
    "lock/lock": {"name": b64("z"), "lease": 77},
    "lock/unlock": {"key": b64("z")},
    "election": {"name": b64("z")},
    "election/proclaim": {"leader": {"key": b64("z")}},
    "election/resign": {"leader": {"key": b64("z")}},
}


@over_both
async def test_every_method_refuses_strangers_and_users_without_the_right(store):
    *_, bob = await store.close()
    paths = {
        path[4:] for each in store.services.etcd.methods.values() for path in each.http_paths[:1]
    }

    for path in paths - PUBLIC - {"watch"}:
        fields = FIELDS.get(path, FIELDS.get(path.partition("/")[0], {}))
        answers = [await store.call(path, token, **fields) for token in ("", "wrong", bob)]
        expected = [NO_TOKEN, BAD_TOKEN, DENIED]
        if path.startswith(("lock", "election")):  # as in etcd, these errors lose their codes
            expected = [(2, text) for _, text in expected]
        assert answers[:2] == expected[:2], path
        assert (answers[2] == expected[2]) != (path in FOR_ANY_USER), path
    assert await store.call("maintenance/alarm", bob, action="DEACTIVATE") == DENIED


@pytest.mark.parametrize("options", [{}, {"serializable": True}, {"revision": 1}])
async def test_a_range_must_be_covered_by_permissions_that_add_up(store, options):
    _, ann, _ = await store.close()
    stream = store.channel.unary_stream("/etcdserverpb.KV/RangeStream")
    request = store.services.etcd.methods["/etcdserverpb.KV/Range"].request

    for start, end in (("b", ""), ("b", "d"), ("a/", "a0")):
        await store.do("kv/range", ann, **keys(start, end), **options)
    for start, end in (("d", ""), ("b", "d\0"), ("a/", "c"), ("b", "\0"), ("z", "b")):
        assert await store.call("kv/range", ann, **keys(start, end), **options) == DENIED
        given = request(key=start.encode(), range_end=end.encode(), **options).SerializeToString()
        assert (await failure(stream(given, metadata=[("token", ann)]).read()))[1] == DENIED[1]


@pytest.mark.parametrize("first", [[], [{"request_put": {"key": b64("a/1")}}]])
async def test_both_branches_of_a_transaction_are_checked_at_every_depth(store, first):
    _, ann, _ = await store.close()

    for key, is_allowed in (("b", True), ("z", False)):
        read = [{"request_range": keys(key)}]
        for inner in ({"compare": [keys(key)]}, {"success": read}, {"failure": read}):
            nested = {"request_txn": {"failure": [{"request_txn": inner}]}}
            answer = await store.call("kv/txn", ann, success=first, failure=[nested])
            assert isinstance(answer, dict) if is_allowed else answer == DENIED


@over_both
async def test_a_lease_names_its_keys_only_to_their_readers(store, lines, monkeypatch):
    monkeypatch.setattr(leases, "CHECKED_KEYS", 1)
    root, ann, bob = await store.close()
    for lease, key in ((1, "a/1"), (2, "a/2"), (3, "b")):
        await store.do("lease/grant", root, ID=lease, TTL=600)
        await store.do("kv/put", root, key=b64(key), lease=lease)

    assert (await store.do("lease/timetolive", ann, ID=3, keys=True))["keys"] == [b64("b")]
    assert len((await store.do("lease/leases", ann))["leases"]) == 3
    assert await store.call("lease/revoke", ann, ID=3) == DENIED
    assert "keys" not in await store.do("lease/timetolive", bob, ID=3)
    await store.do("kv/put", root, key=b64("hidden"), lease=3)
    assert await store.call("lease/timetolive", ann, ID=3, keys=True) == DENIED
    assert await store.call("lease/leases", ann) == DENIED
    assert "hidden" not in repr(lines)


@pytest.mark.parametrize(
    ("user", "end", "reason"),
    [
        (None, b"", "InvalidArgument desc = etcdserver: user name is empty"),
        ("wrong", b"", "Unauthenticated desc = etcdserver: invalid auth token"),
        ("ann", b"\0", "PermissionDenied desc = etcdserver: permission denied"),
    ],
)
async def test_a_watch_without_the_right_is_refused_in_the_words_of_go(store, user, end, reason):
    root, ann, _ = await store.close()
    await store.do("kv/put", root, key=b64("b"))
    await store.do("kv/compaction", root, revision=2)
    stream = store.watch({"ann": ann}.get(user, user or ""))

    for start in (0, 1):
        refusal = await create(stream, b"b", end, start_revision=start)
        assert (refusal.watch_id, refusal.created, refusal.canceled) == (-1, True, True)
        assert refusal.cancel_reason == f"rpc error: code = {reason}"


async def test_a_revocation_fails_the_stream_and_only_permitted_watches_resume(store):
    root, ann, _ = await store.close()
    stream = store.watch(ann)
    for key in b"b", b"c":
        await create(stream, key)

    await store.do("auth/role/revoke", root, role="shop", **keys("b", "c"))
    assert await failure(stream.read()) == ("UNAVAILABLE", DENIED[1])

    stream = store.watch(ann)
    assert [(await create(stream, key)).canceled for key in (b"b", b"c")] == [True, False]
    await store.do("auth/user/changepw", root, name="ann", password="another-password")
    assert await failure(stream.read()) == ("UNAVAILABLE", BAD_TOKEN[1])


async def test_enabling_makes_a_watching_client_log_in_and_resume(store):
    stream = store.watch()
    await create(stream, b"b")
    await store.close()

    assert await failure(stream.read()) == ("UNAVAILABLE", NO_TOKEN[1])


async def test_a_waiter_that_loses_its_right_does_not_get_the_lock(store):
    root, ann, _ = await store.close()
    held = await store.do("lock/lock", root, name=b64("a/door"))
    waiter = asyncio.create_task(store.call("lock/lock", ann, name=b64("a/door")))
    await eventually(lambda: len(store.node.watches) == 2)

    await store.do("auth/user/revoke", root, name="ann", role="shop")
    assert (await waiter)[1] == DENIED[1]
    await store.do("lock/unlock", root, key=held["key"])


# -- The audit log


@over_both
async def test_changes_logins_refusals_and_backups_are_recorded_without_secrets(store, lines):
    root, ann, _ = await store.close()
    del lines[:]
    await store.do("auth/user/changepw", root, name="bob", password="new-password")
    await store.call("auth/role/add", root, name="shop")
    await store.call("auth/user/delete", ann, name="bob")
    await store.call("kv/put", ann, key=b64("z"), value=b64("a-value"))
    await store.call("kv/range", "a-wrong-token", key=b64("z"))
    await store.do("kv/put", ann, key=b64("a/1"))
    for login in (("ann",), ("ann", "wrong-password"), ("ann-password", "ann")):
        await store.login(*login)
    await store.do("maintenance/snapshot", root)

    assert lines.of("change", "user", "method", "name", "password", "outcome") == [
        ("root", "Auth/UserChangePassword", "bob", "set", "OK"),
        ("root", "Auth/RoleAdd", "shop", None, "ROLE_EXISTS"),
    ]
    assert lines.of("refusal", "user", "method", "verb", "key", "outcome") == [
        ("ann", "Auth/UserDelete", "admin", None, "PERMISSION_DENIED"),
        ("ann", "KV/Put", "write", "z", "PERMISSION_DENIED"),
        ("", "KV/Range", None, None, "UNAUTHENTICATED"),
    ]
    failed = [(user, "UNAUTHENTICATED") for user in ("ann", "")]
    assert lines.of("login", "user", "outcome") == [("ann", "OK"), *failed]
    assert lines.of("backup", "user", "outcome") == [("root", "OK")]
    assert all(each["address"].startswith("127.0.0.1:") for each in lines)
    for secret in (root, ann, "-password", "a-value", "a-wrong-token"):
        assert secret not in repr(lines)


async def test_a_change_is_recorded_although_its_client_has_left(store, lines):
    method = store.services.etcd.methods["/etcdserverpb.Auth/RoleAdd"]
    context = store.services.gateway.context("192.0.2.1:1", None, None)
    call = asyncio.create_task(method.handler(auth_pb2.AuthRoleAddRequest(name="r"), context))
    await asyncio.sleep(0)
    call.cancel()

    await eventually(lambda: lines)
    assert lines.of("change", "name", "outcome") == [("r", "OK")]


async def test_enabling_waits_for_the_first_reports_of_the_members(store, monkeypatch):
    await store.add_users()
    silent = [RequestFailure(Reason.MEMBER_SILENT, Outcome.NOT_APPLIED, "n2 has not reported")] * 3
    plain = store.node.submit

    def submit(command, deadline, done, *_):
        return done(silent.pop()) if silent else plain(command, deadline, done)

    monkeypatch.setattr(store.node, "submit", submit)
    await store.do("auth/enable")
    assert (silent, store.node.store.access.mode) == ([], Mode.ON)
