"""An import compares roles and users in both directions, and checks them before it copies."""

import json
from functools import partial

import pytest

from kvraft.etcd.permission_pb2 import Permission
from kvraft.migration import imported_accounts
from tests.support.nodes.migration_stores import PATIENT, refusal
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def test_additional_rights_are_named_and_kept(run_as_root, target):
    target.api.auth("RoleAdd", name="root")  # allows everything in etcd too
    target.add_role("other", b"other/")
    target.client.access.update_role("other", grant="operate")
    target.client.access.add_user("other", roles=["other", "admin"])
    target.add_user("left", "other")
    before = target.rights()

    planned = json.loads(run_as_root("--dry-run", "-o", "json").stdout)
    assert target.rights() == before
    done = run_as_root("-o", "json")

    shown = json.loads(done.stdout)
    assert shown["extra_rights"] == [
        "the user left",
        "the role admin of the user other",
        "the role other of the user left",
        "the permission `operate` of the role other",
    ]
    for field in ("roles", "users", "extra_rights", "account_changes"):
        assert planned[field] == shown[field]
    assert all(each in done.stderr for each in shown["extra_rights"])
    assert "accounts" in shown["compared"]
    assert target.rights().items() >= before.items()


def test_an_imported_and_an_added_right_on_one_range_are_independent(run_as_root, source, target):
    source.add_user("reader", "viewer")
    run_as_root()
    target.client.access.update_role("etcd:viewer", grant="write app/")

    shown = json.loads(run_as_root("-o", "json").stdout)
    assert shown["extra_rights"] == ["the permission `write app/*` of the role viewer"]
    assert target.rights()["reader"] == {"read app/*", "write app/*"}

    source.api.auth("RoleRevokePermission", role="viewer", key=b"app/", range_end=b"app0")
    narrowed = Permission(permType=Permission.READ, key=b"a", range_end=b"b")
    source.api.auth("RoleGrantPermission", name="wide", perm=narrowed)
    assert run_as_root().exit_code == 0
    assert target.rights()["app"] == {"write app/*", "read a*"}


def test_the_rights_of_another_prefix_are_not_additional(run_as_root):
    for prefix in ("app/", "other/"):
        done = run_as_root("--prefix", prefix, "--compact", "-o", "json")
        assert (done.exit_code, json.loads(done.stdout)["extra_rights"]) == (0, [])


@pytest.mark.parametrize("limit", ["ROLES", "USERS", "ROLES_PER_USER", "ROLE_BYTES"])
def test_accounts_that_do_not_fit_stop_the_import(run_as_root, target, monkeypatch, limit):
    monkeypatch.setattr(imported_accounts, limit, 1)

    assert (run_as_root("--dry-run").exit_code, run_as_root().exit_code) == (1, 1)
    assert (target.node.store.revision, target.rights()) == (1, {})


def test_the_backup_of_a_closed_store_fills_an_open_one_only_on_request(source, target, tmp_path):
    source.put({b"app/a": b"secret"})
    (token := tmp_path / "token").write_text(source.close())
    file, closed = str(tmp_path / "backup"), ("--token-file", str(token))
    assert kvraft("snapshot", "save", file, "--endpoints", source.address, *closed).exit_code == 0
    run = partial(kvraft, "import", file, "--prefix", "app/", *PATIENT, "--endpoints")

    assert "--allow-open" in refusal(target, run, target.address, "--allow-loss")
    assert run(target.address, "--allow-open").exit_code == 0
    assert target.values() == {b"app/a": b"secret"}
    source.delete(b"app/a")
    assert (run(source.address, *closed).exit_code, source.values()) == (0, target.values())
