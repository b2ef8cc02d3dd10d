"""Lost responses of the writes to leases, locks, invariants, guards and access control."""

from contextlib import contextmanager
from dataclasses import replace

import grpc
import pytest

from kvraft_client import Applied, Client, KvraftError, OutcomeUnknown, Refused
from tests.support.client import fake_node
from tests.support.client.fake_node import bare, lost

LEASE = 17


def new_token(kv):
    """The secret is random, so only the rest of the result can be compared."""
    return kv.access.create_token("ann").id


def hold(kv):
    with kv.lock("free", ttl=60) as lock:
        return lock.token, kv.check_fence("free", lock.token)


def release(kv):
    return kv.release_lock("held", kv.describe_lock("held").holders[0].token)


def revoke_token(kv):
    return kv.access.revoke_token(kv.access.users()[0].tokens[0].id)


WRITES = {
    "grant": ("Grant", lambda kv: kv.leases.grant(60)),
    "grant-id": ("Grant", lambda kv: kv.leases.grant(60, lease_id=18)),
    "grant-refused": ("Grant", lambda kv: kv.leases.grant(60, lease_id=LEASE)),
    "revoke": ("Revoke", lambda kv: kv.leases.revoke(LEASE)),
    "revoke-refused": ("Revoke", lambda kv: kv.leases.revoke(99)),
    "release-lock": ("Release", release),
    "invariant": ("SetInvariant", lambda kv: kv.set_invariant("n", minimum=0)),
    "remove-invariant": ("SetInvariant", lambda kv: kv.remove_invariant("stock")),
    "guard": ("GuardPrefix", lambda kv: kv.guard("new/", lock="l")),
    "unguard": ("GuardPrefix", lambda kv: kv.unguard("old/")),
    "add-user": ("AddUser", lambda kv: kv.access.add_user("bob")),
    "add-user-refused": ("AddUser", lambda kv: kv.access.add_user("ann")),
    "update-user": ("UpdateUser", lambda kv: kv.access.update_user("ann", add_roles=["shop"])),
    "remove-user": ("RemoveUser", lambda kv: kv.access.remove_user("ann")),
    "set-role": ("SetRole", lambda kv: kv.access.set_role("new", ["read a/"])),
    "update-role": ("UpdateRole", lambda kv: kv.access.update_role("shop", revoke=["read k/"])),
    "remove-role": ("RemoveRole", lambda kv: kv.access.remove_role("shop")),
    "create-token": ("CreateToken", new_token),
    "revoke-token": ("RevokeToken", revoke_token),
    "set-mode": ("SetAccessMode", lambda kv: kv.access.set_mode("dry-run")),
    "set-quota": ("SetQuota", lambda kv: kv.access.set_quota("q/", max_keys=1)),
    "set-lease-quota": ("SetLeaseQuota", lambda kv: kv.access.set_lease_quota("ann", 1)),
}
REPEATABLE = {
    "keep-alive": ("KeepAlive", lambda kv: kv.leases.keep_alive(LEASE)),
    "acquire": ("Acquire", hold),
    "release": ("Release", hold),
}
"""The writes that need no request ID, and therefore have no outcome."""

pytestmark = pytest.mark.tier("slow")


@pytest.fixture(autouse=True)
def access_service(monkeypatch):
    monkeypatch.setattr(fake_node, "REAL", fake_node.REAL | {"AccessService"})


@contextmanager
def prepared(kv, size=0):
    kv.leases.grant(86_400, lease_id=LEASE)
    kv.put("k", b"v" * size, lease=LEASE)
    kv.set_invariant("stock", minimum=0)
    kv.guard("old/", lock="l")
    kv.access.add_user("ann")
    kv.access.set_role("shop", ["read k/"])
    kv.access.create_token("ann")
    with kv.lock("held", lease=LEASE, raise_on_loss=False):
        yield


def result_of(write, kv):
    try:
        return write(kv)
    except KvraftError as error:
        return type(error), error.reason


def state_of(kv):
    users = [replace(each, tokens=len(each.tokens)) for each in kv.access.users()]
    return (
        [each.lease_id for each in kv.leases.list()],
        [each.name for each in kv.list_locks()],
        (kv.invariants(), kv.guards(), list(kv.list(""))),
        (users, kv.access.roles(), kv.access.quotas(), kv.access.lease_quotas()),
    )


@pytest.mark.parametrize(
    ("name", "size"),
    [*((name, 0) for name in WRITES | REPEATABLE), ("revoke", 5_000), ("revoke", 1_000_000)],
)
def test_a_retried_write_has_the_same_result_and_effect(start, name, size):
    (method, write), found = (WRITES | REPEATABLE)[name], []
    for faults in [lost(bare(grpc.StatusCode.UNAVAILABLE))], []:
        node = start()
        with Client(node.endpoint) as kv, prepared(kv, size):
            node.script[method] = faults
            found.append((result_of(write, kv), state_of(kv)))
        assert faults == []

    assert found[0] == found[1]


@pytest.mark.parametrize("name", WRITES)
def test_an_outcome_is_true_or_unknown(store, kv, name):
    with prepared(kv):
        store.lose_answer()
        with pytest.raises(OutcomeUnknown) as raised:
            WRITES[name][1](kv)

    with Client(store.endpoints) as other:
        outcome = other.outcome(raised.value.identity)
        assert type(outcome) is (Refused if name.endswith("refused") else Applied)
        store.advance(3_700)
        other.put("traffic", "")
        with pytest.raises(OutcomeUnknown):
            other.outcome(raised.value.identity)


def test_a_password_change_has_no_request_id_and_is_unknown(start):
    node = start()
    with Client(node.endpoint) as kv, prepared(kv):
        node.script["SetPassword"] = [lost(bare(grpc.StatusCode.UNAVAILABLE))]
        with pytest.raises(OutcomeUnknown) as raised:
            kv.access.set_password("ann", None)

    assert raised.value.identity is None
