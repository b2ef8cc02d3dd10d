"""The clients and the CLI through the life cycles of logins, tokens, administrators and leases."""

import asyncio
import io
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from hashlib import sha256

import grpc
import pytest

from kvraft.core.format.access_commands import token_digest
from kvraft.v1 import access_pb2, access_pb2_grpc
from kvraft_chaos.proxy.call_proxy import CallFaults, CallProxy
from kvraft_client import AsyncClient, PermissionDenied, QuotaExceeded
from kvraft_client.access import Grant, LeaseQuota
from tests.harness.waiting import until
from tests.support.nodes.access_node import TIMEOUT_S, closed_node, open_node  # noqa: F401 - fixtures
from tests.support.processes.command_line import run

pytestmark = pytest.mark.tier("slow")

TTL_S = 1_000
LOGIN = {"user": "shop", "password": "pass word "}
WARNING = "warning: no administrator has a credential without an expiry"


@pytest.fixture
def node(closed_node, monkeypatch, tmp_path):  # noqa: F811 - the fixture
    monkeypatch.setenv("KVRAFT_TOKEN", closed_node.admin_token)
    monkeypatch.chdir(tmp_path)
    return closed_node


@pytest.fixture
def token(node):
    made = node.user("shop", "read,write shop/", "lock shop/")
    node.admin.access.set_password(*LOGIN.values())
    return made


def as_json(line, **environment):
    return json.loads(run(f"-o json {line}", **environment).stdout)


# -- Logins with a lifetime


@pytest.fixture
def expire(node, token, monkeypatch):
    """Give logins a lifetime, and return a function that ends the lifetime of all logins."""
    limits, skipped = replace(node.services.limits, login_ttl_s=TTL_S), []
    for each in (node.services.logins, node.services.gateway):
        monkeypatch.setattr(each, "_limits", limits)
    monkeypatch.setattr(
        node.store._node.environment, "unix_time", lambda: time.time() + sum(skipped)
    )
    return lambda: skipped.append(TTL_S)


def test_the_sync_client_logs_in_again_without_disturbing_its_streams(node, expire):
    kv, tokens = node.client(**LOGIN, exactly_once=False), set()
    held = node.admin.lock("shop/l", ttl=TIMEOUT_S)

    def wait_for_lock():
        with kv.lock("shop/l", ttl=TIMEOUT_S):
            kv.put("shop/1", "locked")

    with kv.watch("shop/1") as watch, ThreadPoolExecutor(1) as pool:
        with held:
            waiting = pool.submit(wait_for_lock)
            until(lambda: node.store._run(lambda: len(node.store._node.store.locks)) == 2)
            for number, call in enumerate((kv.status, kv.members, kv.access.whoami) * 2):
                expire()
                call()
                tokens.add(kv._caller.config.credential.token)
                kv.put("shop/1", str(number))
                assert next(watch).entry.value == b"%d" % number
        waiting.result(TIMEOUT_S)
        assert next(watch).entry.value == b"locked"

    assert len(tokens) == 6
    assert (kv.metrics().watch_resumes, kv.metrics().unknown) == (0, 0)
    assert (
        len(kv._caller.channels.all()) <= 3
    )  # the streams' channel, the last one and the present one


def test_the_asyncio_client_logs_in_again_without_a_failed_call(node, expire):
    async def work():
        options = {**LOGIN, "timeout": TIMEOUT_S, "exactly_once": False}
        async with AsyncClient(node.endpoint, **options) as kv, kv.watch("shop/1") as watch:
            for number in range(5):
                expire()
                writes = [kv.put(f"shop/many/{each}", "") for each in range(20)]
                who, (status,), *_ = await asyncio.gather(kv.access.whoami(), kv.status(), *writes)
                assert (who.user, status.error) == ("shop", None)
                async with kv.lock("shop/l", ttl=TIMEOUT_S):
                    await kv.put("shop/1", str(number))
                assert (await anext(watch)).entry.value == b"%d" % number
            return kv.metrics().watch_resumes

    assert asyncio.run(work()) == 0


def test_busy_threads_log_in_again_without_a_failed_call(node, expire):
    kv, done, stop = node.client(**LOGIN, exactly_once=False), [0] * 8, threading.Event()

    def count(number):
        while not stop.is_set():
            done[number] = int(kv.update(f"shop/{number}", "value += 1").entry.value)

    def goes_on(before):
        assert [each.exception() for each in threads if each.done()] == []
        return all(now > then + 2 for now, then in zip(done, before, strict=True))

    for number in range(len(done)):
        kv.put(f"shop/{number}", "0")
    with ThreadPoolExecutor(len(done)) as pool, ExitStack() as stack:
        stack.callback(stop.set)
        threads = [pool.submit(count, number) for number in range(len(done))]
        for _ in range(10):
            expire()
            until(partial(goes_on, list(done)), TIMEOUT_S)

    assert [each.exception() for each in threads] == [None] * len(done)
    assert [int(each.value) for each in kv.list("shop/")] == done


# -- Creating tokens


def test_a_retried_create_token_creates_one_token(node):
    async def work():
        async with (
            CallProxy(node.endpoint, CallFaults(0.3, 1.0), seed=1) as proxy,
            AsyncClient(proxy.endpoint, timeout=TIMEOUT_S) as kv,
        ):
            made = [await kv.access.create_token("shop", ttl=600) for _ in range(6)]
            assert proxy.lost
            return made

    node.admin.access.add_user("shop")
    made = asyncio.run(work())

    _root, shop = node.admin.access.users()
    assert [(it.id, it.expires) for it in shop.tokens] == [(it.id, it.expires) for it in made]
    assert [node.client(token=it.secret).access.whoami().token_id for it in made] == [
        it.id for it in made
    ]


def test_a_request_id_needs_the_hash_of_a_token(node):
    with grpc.insecure_channel(node.endpoint) as channel:

        def create(**fields):
            request = access_pb2.CreateTokenRequest(user="root", **fields)
            metadata = (("token", node.admin_token),)
            return access_pb2_grpc.AccessServiceStub(channel).CreateToken(
                request, metadata=metadata
            )

        identity = {"idempotency_key": b"k" * 16}
        for wrong in ({"identity": identity}, {"token_sha256": b"short"}):
            with pytest.raises(grpc.RpcError) as caught:
                create(**wrong)
            assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT
        assert node.store._node.store.access.by_proof(token_digest(create().token.encode()))
        assert create(token_sha256=sha256(b"mine").digest(), identity=identity).token == ""
    assert node.client(token="mine").access.whoami().user == "root"


# -- Files


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "utf-8"])
def test_secrets_that_powershell_wrote_are_read(node, token, tmp_path, encoding):
    (tmp_path / "token").write_bytes(f"\ufeff\r\n  {token}\t\r\n\r\n".encode(encoding))
    (tmp_path / "password").write_bytes("\ufeffpass word \r\n".encode(encoding))
    for options in ("--token-file token", "--user shop --password-file password"):
        assert as_json(f"access whoami {options}")["user"] == "shop"
    assert as_json("access whoami", KVRAFT_TOKEN=f"\ufeff {token}\r\n")["user"] == "shop"

    password = " \u010a\u0a05 ä "  # in UTF-16, these letters contain the byte of a line break
    (tmp_path / "new").write_bytes(written := f"\ufeff{password}\r\n".encode(encoding))
    for options, stdin in (("--new-password-file new", None), ("", written)):
        run("user passwd shop --remove")
        run(f"user passwd shop {options}", stdin=stdin)
        assert node.client(user="shop", password=password).access.whoami().user == "shop"


# -- Administrators and expiries


@pytest.mark.parametrize(
    ("setup", "change"),
    [
        ("token create ann", "token revoke {last}"),
        ("token create ann", "user remove ann"),
        ("token create ann", "user disable ann"),
        ("token create ann", "user revoke ann boss"),
        ("token create ann", "role remove boss"),
        ("token create ann", "role revoke boss admin"),
        ("token create ann", "role set boss 'see *'"),
        ("user passwd ann", "user passwd ann --remove"),
        ("user grant ann --certificate a", "user revoke ann --certificate a"),
    ],
)
def test_removing_the_last_permanent_administrator_credential_warns(node, setup, change):
    access = node.admin.access
    access.set_role("boss", "admin")
    access.add_user("ann", roles="boss")
    brief = {"KVRAFT_TOKEN": access.create_token("root", ttl=3_600).secret}
    run(setup, stdin="secret\n")
    last = max(each.id for user in access.users() for each in user.tokens)
    assert not run(f"token revoke {access.whoami().token_id}").stderr

    assert WARNING in run(change.format(last=last), **brief).stderr
    assert not run("role set other 'see *'", **brief).stderr


def test_an_administrator_that_revokes_its_own_token_is_warned(node):
    made = node.admin.access.create_token("root", ttl=90 * 86_400)

    assert WARNING in run(f"token revoke {node.admin.access.whoami().token_id}").stderr
    assert node.client(token=made.secret).access.status().admins_expire == made.expires
    assert "(in 90d)" in run("access status", KVRAFT_TOKEN=made.secret).stdout
    assert "(in 90d)" in run("token list", KVRAFT_TOKEN=made.secret).stdout


@pytest.mark.usefixtures("token")
def test_the_access_status_names_the_tokens_that_expire_soon(node, expire):
    made = node.admin.access.create_token("shop", ttl=1.5 * TTL_S, label="web")
    assert node.admin.access.status().expiring_tokens == ()
    expire()

    assert f"token {made.id} of shop (web)" in run("access status").stdout
    (listed,) = as_json("access status")["expiring_tokens"]
    assert (listed["user"], listed["id"]) == ("shop", made.id)


# -- The right to take backups


def test_the_backup_right_allows_backups_and_nothing_else(node, tmp_path):
    assert run("role set backup backup").stdout == "role backup set to: backup\n"
    assert "whole cluster" in run("role set backup 'backup item/'", 1).stderr
    node.admin.access.add_user("cron", roles="backup")
    secret = node.admin.access.create_token("cron").secret
    kv = node.client(token=secret)

    run("snapshot save backup", KVRAFT_TOKEN=secret)
    run("snapshot check backup")
    assert node.admin.access.check("cron", "backup")
    assert node.admin.access.check("root", "backup")
    for call in (lambda: kv.get("k"), lambda: kv.put("k", ""), kv.access.users):
        with pytest.raises(PermissionDenied):
            call()
    refused = run("snapshot save no", 1, KVRAFT_TOKEN=node.user("reader", "read *"))
    assert "lacks the right backup" in refused.stderr
    assert not (tmp_path / "no").exists()


def test_the_backup_right_is_listed_in_a_form_that_clients_of_release_0_4_can_read(node):
    backup, kv = Grant("backup"), node.client(token=node.user("cron", "backup"))
    with pytest.raises(PermissionDenied):
        node.client(token=node.user("idle")).snapshot(io.BytesIO())

    assert kv.access.whoami().grants == node.admin.access.check("cron", backup).roles[0].grants
    assert [it.grants for it in node.admin.access.roles() if it.name == "cron"] == [(backup,)]
    assert [each.missing for each in node.refusals()] == [backup]
    with grpc.insecure_channel(node.endpoint) as channel:
        stub = access_pb2_grpc.AccessServiceStub(channel)
        for name, secret in (
            ("WhoAmI", kv.access.token()),
            ("ListRoles", node.admin_token),
            ("ListRefusals", node.admin_token),
        ):
            request = getattr(access_pb2, f"{name}Request")()
            response = getattr(stub, name)(request, metadata=(("token", secret),))
            assert "VERB_BACKUP" not in str(response)
    run("role revoke cron backup")


# -- Leases


def test_a_quota_limits_the_leases_of_one_user(node, token):
    kv = node.client(token=token)
    run("quota set --owner shop --leases 1")
    kv.leases.grant(TIMEOUT_S)

    with pytest.raises(QuotaExceeded, match="quota of 1 lease"):
        kv.leases.grant(TIMEOUT_S)
    node.admin.leases.grant(TIMEOUT_S)
    assert node.admin.access.lease_quotas() == [LeaseQuota("shop", 1, 1)]
    assert as_json("quota list")["lease_quotas"] == [
        {"user": "shop", "max_leases": 1, "used_leases": 1}
    ]
    assert run("quota list").stdout.split()[-3:] == ["shop", "1", "1"]
    run("quota remove --owner shop")
    kv.leases.grant(TIMEOUT_S)
    assert as_json("quota list") == {"quotas": []}


@pytest.mark.usefixtures("node")
@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("quota set --owner root", "give either"),
        ("quota set --leases 1", "give either"),
        ("quota set item/ --owner root --leases 1", "give either"),
        ("quota set --keys 1", "give either"),
        ("quota remove", "give either"),
        ("quota set --owner nobody --leases 1", "does not exist"),
    ],
)
def test_an_incomplete_quota_is_refused(line, words):
    assert words in run(line, 1).stderr


def test_removing_a_user_names_its_leases_and_leaves_them(node, token):
    ids = [node.client(token=token).leases.grant(TIMEOUT_S).lease_id for _ in range(2)]

    printed = run("user remove shop").stdout

    assert f"remain until they expire: {ids[0]}, {ids[1]}\n" in printed
    assert node.store._run(lambda: node.store._node.store.amounts().leases) == 2
