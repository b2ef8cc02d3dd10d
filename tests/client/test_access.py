"""`kv.access` against the real handlers: users, roles, tokens, the mode and quotas."""

import re
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvraft.api.native import access as handlers
from kvraft.core.format.access_commands import token_digest
from kvraft.v1 import access_pb2
from kvraft_client import (
    Applied,
    Client,
    InvalidRequest,
    OutcomeUnknown,
    PermissionDenied,
    QuotaExceeded,
    Unauthenticated,
)
from kvraft_client._wire import rpc
from kvraft_client.access import Grant
from tests.harness.waiting import until
from tests.support.nodes.access_node import closed_node, open_node  # noqa: F401 - fixtures


@pytest.fixture
def node(open_node):  # noqa: F811 - the fixture
    return open_node


# -- The text form of grants


@pytest.mark.parametrize(
    ("text", "start", "end"),
    [
        ("read item/", b"item/", b"item0"),
        ("read item*", b"item", b"iten"),
        ("read *", b"", None),
        ("read item", b"item", b"item\0"),
        ("read key item/", b"item/", b"item/\0"),
        ("read prefix 'a b'", b"a b", b"a c"),
        ("read from a to c", b"a", b"c"),
        ("read from a", b"a", None),
    ],
)
def test_the_forms_of_a_target(text, start, end):
    assert Grant.parse(text) == [Grant("read", start, end)]


@pytest.mark.parametrize(
    "text", ["", "read", "read ''", "reed a", "read a b", "read a/*/b", "admin a/", "read 'a"]
)
def test_a_doubtful_grant_is_refused(text):
    with pytest.raises(InvalidRequest):
        Grant.parse(text)


NAMES = st.text("ab/* '\\", min_size=1, max_size=4).map(str.encode)


@given(NAMES, NAMES)
def test_a_printed_grant_means_the_same_when_typed_in(name, end):
    for grant in (
        Grant.of_key("lock", name),
        Grant.of_prefix("see", name),
        Grant("read", name, end),
    ):
        assert Grant.parse(str(grant)) == [grant]


# -- Users, roles and tokens


def test_a_user_and_its_role_from_creation_to_removal(node):
    access = node.admin.access
    access.set_role("shop", ["read,write shop/", "operate"])
    access.update_role("shop", grant="lock from a to c", revoke="operate")
    access.add_user("ann", roles=["shop", "viewer"], certificate_names="ann.test")
    access.update_user("ann", enabled=False, remove_roles="viewer", add_certificate_names="b.test")
    access.set_password("ann", "secret")

    ann, _ = access.users()
    assert (ann.name, ann.enabled, ann.roles, ann.has_password) == ("ann", False, ("shop",), True)
    assert ann.certificate_names == ("ann.test", "b.test")
    roles = {it.name: (it.built_in, sorted(map(str, it.grants))) for it in access.roles()}
    assert roles["shop"] == (False, ["lock from a to c", "read shop/*", "write shop/*"])
    assert roles["admin"] == (True, ["admin"])

    access.set_password("ann", None)
    access.remove_role("shop")
    assert (access.users()[0].roles, access.users()[0].has_password) == ((), False)
    access.remove_user("ann")
    with pytest.raises(InvalidRequest) as caught:
        access.remove_user("ann")
    assert caught.value.reason == "USER_NOT_FOUND"


def test_a_revocation_that_misses_one_grant_changes_nothing(node):
    node.admin.access.set_role("shop", "read,write shop/")

    with pytest.raises(InvalidRequest, match="has no grant write shop/1"):
        node.admin.access.update_role("shop", revoke=["read shop/", "write shop/1"])
    assert [len(it.grants) for it in node.admin.access.roles() if it.name == "shop"] == [2]


def test_a_grant_without_a_target_does_not_mean_all_keys(node):
    request = access_pb2.SetRoleRequest(name="r", grants=[{"verb": "VERB_WRITE"}])

    with pytest.raises(InvalidRequest, match="needs one of `key`, `prefix` and `range`"):
        node.admin._caller.call(rpc.SET_ROLE, request)


def test_a_token_is_random_and_no_response_has_a_hash(node):
    node.admin.access.set_password("root", "secret")
    made = node.admin.access.create_token("root", ttl=3_600, label="laptop")
    stored = node.store._node.store.access.users["root"]

    assert re.fullmatch("kvr_[0-9a-f]{64}", made.secret)
    assert made.secret != node.admin_token
    assert stored.tokens[1].digest == token_digest(made.secret.encode())
    listed = node.admin.access.users()[0].tokens[1]
    assert (listed.id, listed.label, listed.expires) == (made.id, "laptop", made.expires)
    assert abs(made.expires - datetime.now(UTC) - timedelta(hours=1)) < timedelta(minutes=5)
    hidden = [made.secret.encode(), stored.password.salt, *(it.digest for it in stored.credentials)]
    for method in (rpc.LIST_USERS, rpc.WHO_AM_I, rpc.ACCESS_STATUS):
        data = node.admin._caller.call(method, method.request()).result.SerializeToString()
        assert not [each for each in hidden if each in data or each.hex().encode() in data]


def test_a_token_expires(closed_node):  # noqa: F811 - the fixture
    made = closed_node.admin.access.create_token("root", ttl=0.001)
    kv = closed_node.client(token=made.secret)
    until(lambda: datetime.now(UTC) > made.expires)

    with pytest.raises(Unauthenticated, match="expired"):
        kv.get("a")


def test_long_lists_arrive_in_pages(node, monkeypatch):
    monkeypatch.setattr(handlers, "PAGE_BYTES", 0)
    access = node.admin.access
    for name in "ba":
        node.user(name, "read a")
    for prefix in ("b", "", "a"):
        access.set_quota(prefix, max_keys=1)

    assert [it.name for it in access.users()] == ["a", "b", "root"]
    assert [it.name for it in access.roles()] == ["a", "admin", "b", "operator", "viewer"]
    assert [it.prefix for it in access.quotas()] == [b"", b"a", b"b"]


def test_a_lost_response_has_an_outcome(node):
    with Client(node.store.endpoints, token=node.admin_token) as kv:
        kv.put("opens the session", "")
        node.store.lose_answer()
        with pytest.raises(OutcomeUnknown) as caught:
            kv.access.add_user("ann")

        assert isinstance(kv.outcome(caught.value.identity), Applied)


# -- The mode


def test_a_dry_run_lists_what_the_mode_on_then_refuses(node):
    kv = node.client(token=node.user("shop", "write shop/"))
    node.admin.access.set_mode("dry-run")
    for _ in range(2):
        kv.put("bank/1", "1")

    (refusal,) = node.refusals()
    assert (refusal.user, str(refusal.missing), refusal.count) == ("shop", "write bank/1", 2)
    node.admin.access.set_mode("on")
    assert node.refusals() == ()
    with pytest.raises(PermissionDenied):
        kv.put("bank/1", "1")


def test_only_an_administrator_switches_on(node):
    access = node.client(token=node.user("shop", "write *")).access

    assert "lock itself out" in access.status().obstacles[0]
    with pytest.raises(InvalidRequest, match="lock itself out"):
        access.set_mode("on")
    status = node.admin.access.status()
    assert (status.mode, status.users, status.admins, status.obstacles) == ("off", 2, ("root",), ())


def test_a_check_names_the_grants_or_the_gap(node):
    node.user("shop", "read from a to c", "read from c to e", "read z", "write a")
    check = node.admin.access.check

    (role,) = check("shop", "read from b to d").roles
    assert [str(each) for each in role.grants] == ["read from a to c", "read from c to e"]
    assert "lacks the right read from 'e' up to 'g'" in check("shop", "read from b to g").message
    assert check("root", "lock x")
    node.admin.access.update_user("shop", enabled=False)
    assert not check("shop", "write a")


def test_whoami_shows_the_callers_rights(closed_node):  # noqa: F811 - the fixture
    found = closed_node.client(token=closed_node.user("shop", "read a/")).access.whoami()

    assert (found.mode, found.user, found.roles) == ("on", "shop", ("shop",))
    assert found.grants == (Grant.of_prefix("read", b"a/"),)
    with pytest.raises(Unauthenticated):
        closed_node.client(token="wrong").access.whoami()


# -- Quotas


def test_a_quota_is_enforced_listed_and_removed(node):
    kv = node.admin
    kv.access.set_quota("a/", max_keys=1)
    kv.put("a/1", "xy")

    with pytest.raises(QuotaExceeded):
        kv.put("a/2", "")
    (quota,) = kv.access.quotas()
    assert (quota.max_keys, quota.max_bytes, quota.used_keys, quota.used_bytes) == (1, None, 1, 5)
    kv.access.remove_quota("a/")
    kv.put("a/2", "")
