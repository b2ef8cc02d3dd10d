"""Output that other programs read: whole names in a pipe, and lease IDs that are not rounded."""
# ruff: noqa: F811 - tests name the imported fixtures

import json
from contextlib import suppress

import pytest

from kvraft_client import Conflict, LockTimeout
from kvraft_client.idempotency import idempotent
from kvraft_client.recipes import Queue
from tests.harness.commands import captured
from tests.support.nodes.access_node import open_node  # noqa: F401 - a fixture
from tests.support.processes.command_line import run

pytestmark = pytest.mark.tier("slow")

KEY = "payment/" + "0123456789ab" * 16
USER, OWNER = "user-" + "u" * 120, "owner-" + "o" * 58
LEASE = (1 << 62) + 1
"""An ID in the range that etcd's API uses. A double cannot hold it."""


def fail(_argument):
    raise ValueError


def leave_failed_work(kv):
    queue = Queue(kv, KEY, tries=1)
    queue.add(b"body", "item")
    queue.work(fail)
    with suppress(ValueError), kv.once("job", key=KEY):
        fail(None)


def test_grep_finds_long_names_in_every_piped_table(open_node):
    kv = open_node.client(token=open_node.user(USER, f"read,write,lock {KEY}*"))
    admin = open_node.admin
    admin.access.set_mode("dry-run")
    leave_failed_work(admin)
    kv.put(KEY, "v" * 300, ttl=600)
    kv.get(f"other/{KEY}")
    with suppress(Conflict):
        kv.cas(KEY, "1", expect=None)
    tables = {
        f"get {KEY}": [KEY],
        f"put {KEY} 1": [KEY],
        f"cas {KEY} 2 --expect-value 1": [KEY],
        f"update {KEY} 'value += 1'": [KEY],
        "list": [KEY],
        f"history {KEY}": [USER],
        "locks": [KEY, OWNER],
        "contention": [KEY, OWNER],
        "lease list": [USER],
        "runs list": [KEY],
        "dead-letters list": [KEY],
        "invariant list": [f"{KEY}/n"],
        "guard list": [f"{KEY}/g", KEY],
        "quota list": [KEY, USER],
        "user list": [USER],
        "role list": [USER, KEY],
        "token list": [USER],
        "access refused": [USER, f"other/{KEY}"],
    }
    refusals = [
        f"cas {KEY} 9 --expect-absent",
        f"put {KEY} 9 --if 'value = 0' --idempotency-key refused",
        "outcome --idempotency-key refused",
    ]
    kv.leases.grant(600)
    for line in (
        f"invariant set {KEY}/n --min 0",
        f"guard set {KEY}/g --lock {KEY}",
        f"quota set {KEY} --keys 100",
        f"quota set --owner {USER} --leases 100",
    ):
        run(line, KVRAFT_TOKEN=open_node.admin_token)

    with kv.lock(KEY, owner=OWNER):
        with suppress(LockTimeout):
            admin.lock(KEY, wait=0).acquire()
        for line, names in (tables | dict.fromkeys(refusals, (KEY,))).items():
            status = 2 if line in refusals else 0
            shown = run(line, status, KVRAFT_TOKEN=open_node.admin_token).stdout
            assert "─" in shown, line
            for name in names:
                assert captured(["grep", "-F", name], input=shown).returncode == 0, (line, shown)


def as_doubles(line):
    """Return a command's JSON as jq 1.6 and JavaScript read it."""
    return json.loads(run(f"{line} -o json").stdout, parse_int=float)


def test_lease_ids_survive_a_reader_of_doubles(open_node):
    kv, exact = open_node.admin, str(LEASE)
    kv.leases.grant(600, lease_id=LEASE)

    assert as_doubles(f"put k v --lease {LEASE}")["lease_id"] == exact
    assert as_doubles("get k")["lease_id"] == exact
    assert as_doubles("list")["entries"][0]["lease_id"] == exact
    assert as_doubles("txn --then 'get k'")["results"][0]["entry"]["lease_id"] == exact
    assert as_doubles(f"lease show {LEASE}")["lease_id"] == exact
    assert as_doubles("lease list")["leases"][0]["lease_id"] == exact
    with kv.lock("l", lease=LEASE):
        (holder,) = as_doubles("locks")["locks"][0]["holders"]
    assert (holder["lease_id"], type(holder["token"])) == (exact, float)
    assert as_doubles(f"lease revoke {LEASE}")["lease_id"] == exact


def test_granted_and_orphaned_leases_are_strings_too(open_node):
    granted = as_doubles("lease grant 600 --idempotency-key once")["lease_id"]
    assert isinstance(granted, str)
    assert as_doubles("outcome --idempotency-key once")["result"]["lease_id"] == granted

    token = open_node.user("shop", "write shop/")
    open_node.admin.access.set_mode("on")
    left = open_node.client(token=token).leases.grant(600).lease_id
    told = run("user remove shop -o json", KVRAFT_TOKEN=open_node.admin_token)
    assert json.loads(told.stdout)["lease_ids"] == [str(left)]


@pytest.mark.usefixtures("open_node")
def test_no_lease_and_revisions_stay_numbers():
    entry = json.loads(run("put k v -o json").stdout)

    assert (entry["lease_id"], type(entry["mod_revision"])) == (0, int)


@pytest.mark.parametrize("lease_id", [LEASE, str(LEASE)], ids=["release 1.0", "today"])
def test_import_recognizes_a_leased_key_in_both_forms(open_node, tmp_path, lease_id):
    listing = tmp_path / "keys.json"
    listing.write_text(json.dumps({"entries": [{"key": "k", "value": "v", "lease_id": lease_id}]}))

    assert "lease" in run(f"import {listing}").stderr
    assert open_node.admin.get("k") is None


def test_contention_does_not_count_the_replays_of_an_idempotent_call(open_node):
    @idempotent("charge", key="order")
    def charge(order):
        return order

    assert [charge("17") for _ in range(3)] == ["17"] * 3
    run("cas k v --expect-value other", 2)

    assert [each["key"] for each in as_doubles("contention")["keys"]] == ["k"]
    assert as_doubles("status")["nodes"][0]["counters"]["conflicts"] == 1
