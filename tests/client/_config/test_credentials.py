"""The client's credential: where it comes from, where it travels, and what a refusal does."""

import asyncio
import logging
import pickle
import traceback

import pytest

from kvraft_chaos.proxy.call_proxy import CallFaults, CallProxy
from kvraft_client import (
    AsyncClient,
    Client,
    InvalidRequest,
    Outcome,
    PermissionDenied,
    Unauthenticated,
)
from kvraft_client._config.connection import configure
from kvraft_client._config.credential import credential_of
from kvraft_client._config.metadata import metadata_of
from tests.harness.waiting import until
from tests.support.nodes.access_node import TIMEOUT_S, closed_node, open_node  # noqa: F401 - fixtures

pytestmark = pytest.mark.tier("slow")

SECRET = "kvr_" + "5ec2e7" * 10
ELSEWHERE = "db1.invalid:4379"
"""Only configured, never dialled."""


@pytest.fixture
def node(closed_node):  # noqa: F811 - the fixture
    return closed_node


@pytest.fixture
def token(node):
    return node.user("shop", "read,write shop/", "lock shop/")


# -- Sources


def test_every_source_identifies_the_user(node, token, tmp_path, monkeypatch):
    node.admin.access.set_password("shop", "pass word ")
    (token_file := tmp_path / "token").write_text(f"\ufeff{token}\r\n")
    (password_file := tmp_path / "password").write_text("pass word \n")
    for given in (
        {"token": token},
        {"token_file": token_file},
        {"user": "shop", "password": "pass word "},
        {"user": "shop", "password_file": password_file},
    ):
        assert node.client(**given).access.whoami().user == "shop"
        with monkeypatch.context() as patch:
            for name, value in given.items():
                patch.setenv(f"KVRAFT_{name.upper()}", str(value))
            assert node.client().access.whoami().user == "shop"
            assert node.client(token="").access.whoami().user is None
            assert node.client(token=node.admin_token).access.whoami().user == "root"


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ({"token": SECRET, "user": "a", "password": "b"}, "ambiguous"),
        ({"token": f"{SECRET}\nx"}, "malformed"),
        ({"token": f"{SECRET}é"}, "malformed"),
        ({"token_file": SECRET}, "cannot read the token file: No such file"),
        ({"user": f"a:{SECRET}"}, "must not contain a colon"),
        ({"user": "a"}, "needs a password"),
        ({"password": SECRET}, "needs a user name"),
    ],
)
@pytest.mark.usefixtures("open_node")
def test_a_mistake_is_refused_without_repeating_the_secret(given, words):
    with pytest.raises(InvalidRequest, match=words) as caught:
        Client("127.0.0.1:1", **given)

    assert SECRET not in "".join(traceback.format_exception(caught.value))


def test_no_secret_is_in_a_repr_an_error_or_a_log(node, token, caplog):
    caplog.set_level(logging.DEBUG)
    made = node.admin.access.create_token("shop")
    node.admin.access.set_password("shop", SECRET)
    shown = [made, node.admin.access.users()]
    for kv in (node.client(token=token + "0"), node.client(user="shop", password=SECRET)):
        with pytest.raises((Unauthenticated, PermissionDenied)) as caught:
            kv.put("bank/1", "1")
        shown += [kv, kv._caller.config, pickle.dumps(caught.value), kv.status()]
        shown += traceback.format_exception(caught.value)

    text = repr(shown) + caplog.text
    assert [each for each in (token, made.secret, SECRET, "kvr_login") if each in text] == []


# -- Clear text


@pytest.mark.parametrize("given", [{"token": SECRET}, {"user": "a", "password": SECRET}])
def test_clear_text_beyond_loopback_needs_consent(given, monkeypatch):
    given = {**given, "network": lambda *_: pytest.fail("dialled")}
    with pytest.raises(InvalidRequest, match="allow_cleartext must be True or False"):
        Client(ELSEWHERE, allow_cleartext="false", **given)
    with pytest.raises(InvalidRequest, match=f"clear text, because the connection to {ELSEWHERE}"):
        Client(f"127.0.0.1:1,{ELSEWHERE}", **given)

    Client("localhost:1,[::1]:1,127.0.0.9:1", **given).close()
    Client(ELSEWHERE, allow_cleartext=True, **given).close()
    monkeypatch.setenv("KVRAFT_ALLOW_CLEARTEXT", "on")
    Client(ELSEWHERE, **given).close()


@pytest.mark.parametrize(
    ("given", "token"), [('"kvr_1"', "kvr_1"), ("'kvr_1'", "kvr_1"), ('"own"', '"own"')]
)
def test_an_issued_token_may_be_in_quotes(monkeypatch, given, token):
    monkeypatch.setenv("KVRAFT_TOKEN", given)

    assert credential_of().token == token


def test_an_advertised_address_gets_no_token_in_clear_text():
    config = configure("127.0.0.1:1", credential=credential_of(token=SECRET))

    assert metadata_of(config, "127.0.0.1:1") == (("authorization", f"Bearer {SECRET}"),)
    assert metadata_of(config, ELSEWHERE) is None


def test_a_new_secret_does_not_travel_in_clear_text():
    with Client(ELSEWHERE, token="", network=lambda *_: pytest.fail("dialled")) as kv:
        with pytest.raises(InvalidRequest, match="the token would travel in clear text"):
            kv.access.create_token("shop")
        with pytest.raises(InvalidRequest, match="the password would travel in clear text"):
            kv.access.set_password("shop", SECRET)


# -- Refusals


@pytest.mark.parametrize("cluster", [None, "shop"])
@pytest.mark.parametrize("given", [{}, {"token": SECRET}, {"user": "root", "password": "wrong"}])
def test_a_bad_credential_is_a_typed_error_without_a_retry(node, given, cluster, monkeypatch):
    monkeypatch.setattr(type(node.store._node), "cluster_name", "shop")
    kv = node.client(cluster=cluster, **given)
    for call in (lambda: kv.get("a"), lambda: kv.put("a", "1"), lambda: next(kv.watch("a"))):
        before = kv.metrics().attempts
        with pytest.raises(Unauthenticated) as caught:
            call()
        assert caught.value.outcome is Outcome.NOT_APPLIED
        assert kv.metrics().attempts - before <= 1
    assert kv.metrics().waited_s == 0
    assert [each.access_denied for each in kv.status(timeout=TIMEOUT_S)] == [True]


def test_a_missing_right_is_named_and_not_retried(node, token):
    kv = node.client(token=token)
    kv.put("shop/1", "1")
    before = kv.metrics().attempts

    with pytest.raises(PermissionDenied, match="lacks the right write on 'bank/1'"):
        kv.put("bank/1", "1")
    assert kv.metrics().attempts == before + 1
    with pytest.raises(PermissionDenied, match="lock on 'bank'"), kv.lock("bank"):
        pass


@pytest.mark.parametrize("by_password", [False, True])
def test_the_asyncio_client_sends_the_credential_on_every_kind_of_call(node, token, by_password):
    node.admin.access.set_password("shop", "secret")
    given = {"user": "shop", "password": "secret"} if by_password else {"token": token}

    async def work():
        async with AsyncClient(node.endpoint, timeout=TIMEOUT_S, **given) as kv:
            await asyncio.gather(*(kv.put(f"shop/{number}", "0") for number in range(20)))
            async with kv.watch("shop/1") as watch, kv.lock("shop/l") as lock:
                await kv.put("shop/1", "1", fence=lock)
                assert (await anext(watch)).entry.value == b"1"
                assert (await kv.status(timeout=TIMEOUT_S))[0].access_mode == "on"
                await asyncio.to_thread(node.admin.access.update_role, "shop", revoke="read shop/")
                with pytest.raises(PermissionDenied, match="read on 'shop/1'"):
                    await anext(watch)

    asyncio.run(work())
    assert [each.user for each in node.refusals()] == ["shop"]


def test_a_watch_raises_when_its_token_is_revoked(node, token):
    kv = node.client(token=token)
    with kv.watch(prefix="shop/") as watch:
        node.admin.access.revoke_token(kv.access.whoami().token_id)
        with pytest.raises(Unauthenticated):
            next(watch)


def test_a_refused_lease_is_lost_in_time_and_spares_its_batch(node, caplog):
    clock = node.store.now
    kv = node.client(token=node.user("jobs", "lock a", "lock b"), clock=clock)
    with kv.lock("a", ttl=600) as refused, kv.lock("b", ttl=600) as kept:
        node.admin.access.update_role("jobs", revoke="lock a")
        for _ in range(2):
            renewed_at = kept.lease.renewed_at
            node.store.advance(250)
            until(lambda at=renewed_at: kept.lease.renewed_at > at)
        assert refused.held
        assert f"lease {refused.lease.id} expires in" in caplog.text
        node.store.advance(refused.lease.remaining_s)
        assert refused.lost.wait(TIMEOUT_S)
        assert node.admin.describe_lock("a").holders, "the client gives up before the store"
        assert kept.held


def test_the_proxy_of_the_chaos_tools_forwards_the_token(node, token):
    async def work():
        async with (
            CallProxy(node.endpoint, CallFaults(), seed=1) as proxy,
            AsyncClient(proxy.endpoint, token=token, timeout=TIMEOUT_S) as kv,
            kv.watch("shop/1") as watch,
        ):
            await kv.put("shop/1", "1")
            return (await anext(watch)).entry.value

    assert asyncio.run(work()) == b"1"


# -- Rotation


def test_a_token_file_can_be_rotated_under_an_open_watch(node, token, tmp_path):
    (file := tmp_path / "token").write_text(token)
    kv = node.client(token_file=file)
    with kv.watch("shop/1") as watch:
        kv.put("shop/1", "1")
        old_id = kv.access.whoami().token_id
        file.write_text(node.admin.access.create_token("shop").secret)
        node.admin.access.revoke_token(old_id)
        kv.put("shop/1", "2")

        assert [next(watch).entry.value for _ in range(2)] == [b"1", b"2"]
    node.admin.access.revoke_token(kv.access.whoami().token_id)
    with pytest.raises(Unauthenticated):
        kv.get("shop/1")


@pytest.mark.usefixtures("token")
def test_a_client_logs_in_again_only_while_its_password_is_right(node):
    node.admin.access.set_password("shop", "same")
    kv = node.client(user="shop", password="same")
    kv.put("shop/1", "1")
    node.admin.access.set_password("shop", "same")  # a new salt makes a new token
    kv.put("shop/1", "2")

    node.admin.access.set_password("shop", "other")
    with pytest.raises(Unauthenticated, match="password is wrong"):
        kv.put("shop/1", "3")


def test_the_memory_store_enforces_access(node, token, monkeypatch):
    monkeypatch.setenv("KVRAFT_TOKEN", token)
    with Client(node.store.endpoints) as kv:
        kv.put("shop/1", "1")
        with pytest.raises(PermissionDenied):
            kv.get("bank/1")
