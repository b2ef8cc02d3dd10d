"""The users of leases in the API, the client and the command line."""
# ruff: noqa: F811 - tests name the imported fixtures

import json
from dataclasses import replace

import pytest

from kvraft_client import InvalidRequest
from tests.support.nodes.access_node import closed_node, open_node  # noqa: F401 - fixtures
from tests.support.processes import command_line

pytestmark = pytest.mark.tier("slow")


@pytest.fixture
def apps(closed_node):
    """The clients of two users, each with a granted lease and a key with a TTL."""
    clients = {}
    for name in "shop", "mail":
        kv = clients[name] = closed_node.client(token=closed_node.user(name, f"write {name}/"))
        kv.leases.grant(600)
        kv.put(f"{name}/key", "", ttl=600)
    return clients


@pytest.fixture
def kvraft(closed_node, monkeypatch):
    monkeypatch.setenv("KVRAFT_TOKEN", closed_node.admin_token)
    return command_line.kvraft


def users(kv, **options):
    return [each.user for each in kv.leases.list(**options)]


@pytest.mark.usefixtures("apps")
def test_the_list_names_users_and_is_filtered_across_pages(closed_node):
    calls = closed_node.services.calls
    calls.limits = replace(calls.limits, lease_page=1)
    assert users(closed_node.admin) == ["shop", "shop", "mail", "mail"]
    assert users(closed_node.admin, user="mail") == ["mail", "mail"]
    assert users(closed_node.admin, user="nobody") == []
    with pytest.raises(InvalidRequest, match="must not be empty"):
        closed_node.admin.leases.list(user="")


def test_a_user_learns_no_other_name_unless_it_may_see_all_keys(closed_node, apps):
    shop, operator = apps["shop"], closed_node.client(token=closed_node.user("ops", "see *"))
    assert (users(shop), users(shop, user="mail")) == (["shop", "shop"], [])
    ids = [each.lease_id for each in operator.leases.list()]
    assert [shop.leases.describe(each).user for each in ids] == ["shop", "shop", None, None]
    assert operator.leases.describe(ids[-1]).user == "mail"


@pytest.mark.usefixtures("apps")
def test_the_leases_of_a_removed_user_are_listed_and_revoked(closed_node, kvraft):
    closed_node.admin.access.remove_user("shop")
    listed = json.loads(kvraft("lease", "list", "--owner", "shop", "-o", "json").stdout)["leases"]
    ids = [each["lease_id"] for each in listed]
    assert [(each["user"], each["user_removed"]) for each in listed] == [("shop", True)] * 2
    assert kvraft("lease", "list").stdout.count("shop (removed)") == 2
    assert f"lease {ids[0]} of shop (removed): " in kvraft("lease", "show", str(ids[0])).stdout
    revoked = json.loads(kvraft("lease", "revoke", "--owner", "shop", "-o", "json").stdout)
    assert revoked == {"user": "shop", "lease_ids": ids, "deleted": 1}
    assert (users(closed_node.admin), closed_node.admin.get("shop/key")) == (["mail"] * 2, None)
    done = kvraft("lease", "revoke", "--owner", "mail").stdout
    assert done == "2 leases of mail revoked, 1 key deleted\n"


@pytest.mark.usefixtures("apps")
@pytest.mark.parametrize(
    "words",
    [(), ("1", "--owner", "shop"), ("--owner", "shop", "--idempotency-key", "k"), ("--owner", "")],
)
def test_an_unclear_revocation_revokes_nothing(closed_node, kvraft, words):
    assert kvraft("lease", "revoke", *words).exit_code == 1
    assert len(users(closed_node.admin)) == 4


@pytest.mark.usefixtures("apps")
def test_a_refused_revocation_reports_its_progress(closed_node, kvraft, monkeypatch):
    monkeypatch.setenv("KVRAFT_TOKEN", closed_node.user("ops", "see *"))
    refused = kvraft("lease", "revoke", "--owner", "shop")
    assert refused.exit_code != 0
    assert "at least 0 of 2 leases were revoked" in refused.stderr
    assert "permission denied" in refused.stderr
