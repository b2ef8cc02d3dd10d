"""`kvraft import --from-etcd`, with a second store in memory in the place of etcd."""

import json
import subprocess
import sys
from dataclasses import replace
from functools import partial
from itertools import count
from unittest.mock import Mock

import pytest

from kvraft.cli.etcd.access import etcd_access
from kvraft.cli.etcd.options import EtcdOptions
from kvraft.cli.ui import progress
from kvraft.cli.ui.options import Settings
from kvraft.core.format.limits import REVISION_LEAP, RequestLimits
from kvraft.migration import connection, copying, from_etcd, journal, reading
from kvraft.migration.access import Access, Login
from kvraft.migration.connection import Connection, Rejected, Unanswered
from kvraft_client import Client
from kvraft_client._config import credential
from tests.support.core.states import alter
from tests.support.nodes.migration_stores import (
    PATIENT,
    killed_after,
    refusal,
    running_store,
    visible,
)
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

LEASE = 0x694D77AA9E38260F


@pytest.fixture
def after_write(monkeypatch):
    """Copy one key per transaction, and call a function once, after the first transaction."""
    monkeypatch.setattr(copying, "IMPORTED_AT_ONCE", 1)
    actions, write = [], Connection.import_keys

    def observed(connection, request, metadata):
        response = write(connection, request, metadata)
        while actions and request.keys:
            actions.pop()()
        return response

    monkeypatch.setattr(Connection, "import_keys", observed)
    return actions.append


def raising(error):
    def fail():
        raise error

    return fail


ABC = {b"a": b"1", b"b": b"2", b"c": b"3"}


def test_a_closed_cluster_gets_the_credential(source, target, run, tmp_path):
    source.put(ABC)
    target.client.access.add_user("root", roles="admin")
    (token := tmp_path / "token").write_text(target.client.access.create_token("root").secret)
    with Client(target.address, token_file=token, timeout=60) as kv:
        kv.access.set_mode("on")

        assert run().exit_code == 1
        assert run("--token-file", str(token)).exit_code == 0
        assert {key: kv.get(key).value for key in ABC} == ABC


def test_an_import_replaces_a_token_that_kvraft_no_longer_accepts(target):
    target.client.access.add_user("root", roles="admin")
    token = target.client.access.create_token("root").secret
    with Client(target.address, token=token, timeout=60) as kv:
        kv.access.set_mode("on")

    def read(renewed):
        access = Access("kvraft", [target.address], token="ended", renew_token=lambda: renewed)
        with Connection(access, 60) as connection:
            return connection.lease_ids()

    assert read(token) == []
    with pytest.raises(Rejected, match="invalid auth token"):
        read("also-ended")


def test_all_keys_arrive_and_a_second_run_writes_nothing(run, source, target):
    limits = RequestLimits()
    values = {b"key/%03d" % number: b"%d" % number for number in range(150)}
    values |= {
        b"\0": b"",
        b"\xff\xff": b"\0\xff",
        b"l" * limits.key_bytes: bytes(limits.value_bytes),
    }
    source.put(values)

    done = run()

    assert done.exit_code == 0, done.output
    assert target.values() == values
    assert done.stdout == (
        "loaded 153 keys; verified 153 keys against etcd's revision 154: values, leases, versions, "
        "creation order, modification order, lock queues\n"
    )
    assert f"etcd was at 154, and kvraft is at {target.node.store.revision}." in done.stderr
    assert "WARNING" not in done.stderr
    revision = target.node.store.revision
    assert run().stdout.startswith("loaded 0 keys, 153 already present; verified 153 keys")
    assert target.node.store.revision == revision


def test_a_prefix_limits_both_stores(run, source, target):
    source.put({b"a": b"", b"a/1": b"1", b"a0": b""})
    target.put({b"b": b"2"})

    shown = json.loads(run("--prefix", "a/", "--delete-extra", "--compact", "-o", "json").stdout)

    assert target.values() == {b"a/1": b"1", b"b": b"2"}
    assert (shown["loaded"], shown["verified"], shown["etcd_revision"]) == (1, True, 4)
    assert shown["etcd_changes"] == {"revision": 4, "written": 0, "deleted": 0}
    assert [reading.range_of(each).range_end for each in (b"a\xff", b"\xff")] == [b"b", b"\0"]


def test_a_dry_run_writes_no_key_and_no_lease(run, source, target):
    source.grant(LEASE)
    source.put(ABC, LEASE)

    assert run("--dry-run").stdout == "would load 3 keys; etcd has 3 keys at revision 4\n"
    assert (target.values(), target.lease(LEASE).TTL) == ({}, -1)


def test_keys_in_the_target_need_a_decision(run, source, target):
    source.put(ABC)
    before = {b"a": b"1", b"b": b"other", b"d": b"4", b"kvraft/once/job": b"record"}
    target.put(before)

    for words, advice in [(["--keep-extra"], "--overwrite"), (["--overwrite"], "--delete-extra")]:
        refused = run(*words)
        assert (refused.exit_code, target.values()) == (2, before)
        assert advice in refused.stderr
    shown = json.loads(run("-o", "json").stdout)
    assert (shown["different"], shown["extra"]) == ([{"key": "b"}], [{"key": "d"}])

    assert run("--skip-existing", "--keep-extra").exit_code == 0
    assert target.values() == ABC | before
    assert "1 deleted from kvraft (d)" in run("--overwrite", "--delete-extra").stdout
    assert target.values() == ABC | {b"kvraft/once/job": b"record"}


def test_an_empty_source_does_not_empty_the_target(run, target):
    target.put(ABC)

    refused = run("--delete-extra")

    assert (refused.exit_code, target.values()) == (1, ABC)
    assert "etcd has no keys to copy" in refused.stderr


def test_keys_under_the_prefix_of_kvraft_are_copied_with_a_note(run, source, target):
    source.put({b"kvraft/last/job": b"1"})

    assert "etcd has 1 key under kvraft/ (kvraft/last/job)" in run().stderr
    assert target.values() == source.values()


def test_a_store_is_not_imported_into_itself(source):
    other_name = source.address.replace("127.0.0.1", "http://localhost")
    refused = kvraft("import", "--endpoints", source.address, "--from-etcd", other_name, *PATIENT)

    assert refused.exit_code == 1
    assert "name the same cluster" in refused.stderr


def test_leases_keep_their_ids_and_ttls(run, source, target):
    source.grant(LEASE, 700)
    source.grant(LEASE + 1, 800)
    source.put({b"a": b"1"}, LEASE)
    target.put({b"a": b"1"})  # permanent, as after the import of a file

    assert run().exit_code == 2
    done = run("--overwrite")

    assert [each.lease for each in target.entries()] == [LEASE]
    assert [target.lease(each).grantedTTL for each in (LEASE, LEASE + 1)] == [700, 800]
    assert "the first expires in 700 s" in done.stderr
    assert run().exit_code == 0


@pytest.mark.parametrize(("ttl_s", "keys"), [(601, {}), (600, {b"other": b""})])
def test_a_lease_id_of_another_holder_is_refused(run, source, target, ttl_s, keys):
    source.grant(7, 600)
    source.put(ABC, 7)
    target.grant(7, ttl_s)
    target.put(keys, 7)

    refused = run("--keep-extra")

    assert (refused.exit_code, target.values()) == (1, keys)
    assert "a different lease with the ID 7" in refused.stderr


def test_a_key_whose_lease_has_ended_is_left_out(run, source, target, monkeypatch):
    source.grant(LEASE)
    source.put({b"a": b"1"}, LEASE)
    source.put({b"b": b"2"})
    list_leases = Connection.lease_ids

    def after_expiry(etcd):
        source.revoke(LEASE)
        return list_leases(etcd)

    monkeypatch.setattr(Connection, "lease_ids", after_expiry)

    assert "1 left out because the lease has ended; verified 1 key" in run().stdout
    assert target.values() == {b"b": b"2"}


def test_a_key_with_a_ttl_of_its_own_is_not_made_permanent(run, source, target):
    source.client.put("a", "1", ttl=600)

    done = run()

    assert done.exit_code == 0, done.output
    (entry,) = target.entries()
    assert target.lease(entry.lease).grantedTTL == 600


def test_later_writes_are_reported_and_not_copied(run, source, target, after_write):
    source.put(ABC)
    after_write(lambda: (source.put({b"c": b"new", b"d": b"4"}), source.delete(b"b")))

    done = run()

    assert (done.exit_code, target.values()) == (0, ABC)
    warning = done.stderr.splitlines()[-1]
    assert "WARNING: etcd has changed since revision 4 (2 keys written, 1 deleted)" in warning
    assert "WARNING" not in run().stderr
    assert target.values() == source.values()


def test_a_compaction_matters_only_if_the_keys_have_changed(run, source, target, after_write):
    source.put({b"a/1": b"1", b"a/2": b"2", b"b/1": b"1", b"b/2": b"2"})
    after_write(lambda: (source.put({b"z": b""}), source.compact()))
    done = run("--prefix", "a/")
    assert (done.exit_code, len(target.values())) == (0, 2)
    assert "WARNING" not in done.stderr

    after_write(lambda: (source.delete(b"b/2"), source.compact()))
    stopped = run("--prefix", "b/", "--compact")
    assert stopped.exit_code == 1
    assert "is not verified: etcd has compacted revision 6" in stopped.stderr


@pytest.mark.parametrize("key", [b"a", b"c"])
def test_the_verification_finds_a_write_to_the_target(run, source, target, after_write, key):
    source.put(ABC)
    after_write(lambda: target.put({key: b"other"}))

    stopped = run()

    assert (stopped.exit_code, stopped.stdout, target.values()[key]) == (1, "", b"other")
    assert f"found a difference in 1 key ({key.decode()})" in stopped.stderr


@pytest.mark.parametrize(("error", "status"), [(KeyboardInterrupt(), 130), (Unanswered("..."), 3)])
def test_an_interrupted_import_is_finished_later(run, source, target, after_write, error, status):
    source.grant(LEASE)
    source.put(ABC, LEASE)
    after_write(raising(error))

    stopped = run()

    assert (stopped.exit_code, len(target.values())) == (status, 1)
    assert "run the command again" in stopped.stderr
    assert run().stdout.startswith("loaded 2 keys, 1 already present; verified 3 keys")


@pytest.mark.parametrize("is_repeated", [pytest.param(False, marks=pytest.mark.long), True])
@pytest.mark.tier("release")
def test_an_import_that_is_killed_after_any_write_is_finished_later(monkeypatch, is_repeated):
    monkeypatch.setattr(copying, "IMPORTED_AT_ONCE", 2)
    monkeypatch.setattr(Connection, "requires_logins", lambda _: True)
    for writes in count(1):
        with running_store() as source, running_store() as target:
            words = ("import", "--endpoints", target.address, "--from-etcd", source.address)
            source.put(ABC)
            source.join(b"lock", 9, 7, 8)
            source.add_role("app", b"app/")
            source.add_user("app", "app")
            if is_repeated:
                assert kvraft(*words, *PATIENT).exit_code == 0
                source.put({b"a": b"new", b"d": b"4"})
                source.api.auth("UserRevokeRole", name="app", role="app")
                target.revoke(9)
            with killed_after(monkeypatch, writes):
                status = kvraft(*words, *PATIENT).exit_code
            if status == 0:
                break
            source.put({b"b": b"newer"})
            source.delete(b"a")

            done = kvraft(*words, *PATIENT)

            assert (status, done.exit_code) == (137, 0), done.output
            assert (target.values(), target.rights()) == (source.values(), source.rights())
            assert visible(target.entries()) == visible(source.entries())
            assert target.is_compacted(source.node.store.revision + 1)
    assert writes > 7


# -- Revisions


def test_no_revision_of_etcd_is_used_again(run, source, target):
    for values in (ABC, {b"a": b"new"}):
        for _ in range(20):
            source.put(values)
        last = source.node.store.revision

        shown = json.loads(run("-o", "json").stdout)

        assert (shown["loaded"], shown["revision_raised"]) == (len(values), True)
        assert min(each.create_revision for each in target.entries()) > last
        assert (shown["compacted"], target.is_compacted(last + 1)) == (True, True)


def test_equal_keys_with_revisions_of_etcd_are_written_again(run, source, target):
    for store in (source, source, target):  # as after an import by release 0.4
        store.put(ABC)

    assert run().exit_code == 0
    assert min(each.mod_revision for each in target.entries()) > source.node.store.revision


def test_a_prefix_in_a_store_in_use_is_compacted_only_on_request(run, source, target):
    source.put({b"a/1": b"1", b"b/1": b"1"})
    target.put({b"other": b""})

    def compacts(*words):
        shown = json.loads(run("--prefix", "a/", "-o", "json", *words).stdout)
        assert shown["kvraft_revision"] > REVISION_LEAP
        assert shown["compacted"] == target.is_compacted(2)
        return shown["compacted"]

    assert "--compact" in refusal(target, run, "--prefix", "a/")
    assert [compacts("--allow-loss"), compacts("--compact"), compacts()] == [False, True, True]


def test_a_prefix_in_an_unused_store_is_compacted(run, source, target):
    source.put({b"a/1": b"1"})

    assert run("--prefix", "a/").exit_code == 0
    assert target.is_compacted(source.node.store.revision + 1)


def test_a_user_of_one_prefix_imports_it_only_on_request(run, source, target, tmp_path):
    source.put({b"a/1": b"1"})
    target.close()
    target.add_role("a", b"a/")
    target.add_user("a", "a")
    (token := tmp_path / "token").write_text(target.client.access.create_token("a").secret)
    words = ("--prefix", "a/", "--token-file", str(token), "-o", "json")

    assert "--allow-loss" in refusal(target, run, *words)
    done = run(*words, "--allow-loss")

    assert (done.exit_code, target.values()) == (0, {b"a/1": b"1"})
    assert not json.loads(done.stdout)["revision_raised"]


# -- Repeated imports


def test_a_second_pass_copies_changes_and_deletions(run, source, target):
    source.put(ABC | {b"kvraft/last/job": b""})
    run()
    unchanged = target.entries()[2]
    source.put({b"a": b"new", b"d": b"4"})
    source.delete(b"b")
    source.delete(b"kvraft/last/job")

    shown = json.loads(run("-o", "json").stdout)

    assert (shown["loaded"], shown["deleted"], shown["same"]) == (2, 2, 1)
    assert (target.values(), target.entries()[1]) == (source.values(), unchanged)


@pytest.mark.parametrize(
    ("change", "flag"),
    [
        (lambda store: store.put({b"a": b"mine"}), "--overwrite"),
        (lambda store: store.put({b"b": b"2"}), "--delete-extra"),
        (lambda store: store.put({b"z": b""}), "--delete-extra"),
        (lambda store: store.delete(b"c"), "--overwrite"),
        (lambda store: store.delete(b"a"), "--overwrite"),
    ],
)
def test_a_change_in_kvraft_since_the_import_needs_a_flag(run, source, target, change, flag):
    source.put(ABC)
    run()
    source.put({b"a": b"new"})
    source.delete(b"b")
    change(target)
    before = target.entries()

    refused = run()

    assert (refused.exit_code, target.entries(), flag in refused.stderr) == (2, before, True)
    assert (run(flag).exit_code, target.values()) == (0, source.values())


def test_the_flags_that_keep_keys_also_keep_imported_keys(run, source, target):
    source.put(ABC)
    run()
    source.put({b"a": b"new"})
    source.delete(b"b")

    assert (run("--skip-existing", "--keep-extra").exit_code, target.values()) == (0, ABC)


def test_a_deleted_copy_is_imported_again(run, source, target):
    source.put(ABC)
    run()
    for key in ABC:
        target.delete(key)

    assert (run().exit_code, target.values()) == (0, ABC)


@pytest.mark.parametrize("has_same_id", [False, True])
def test_another_etcd_does_not_replace_an_import(run, source, target, has_same_id):
    source.put(ABC)
    run()
    with running_store() as other:
        if has_same_id:  # as have all etcds with the default settings
            alter(other.node.machine, cluster_id=source.node.store.cluster_id)
        other.put({b"a": b"other"})
        for _ in range(5):
            other.put({b"z": b""})
        words = ("import", "--endpoints", target.address, "--from-etcd", other.address, *PATIENT)

        assert (kvraft(*words).exit_code, target.values()) == (2, ABC)


@pytest.mark.parametrize(("shared", "compacts"), [({}, False), ({}, True), ({b"a": b"1"}, False)])
def test_a_younger_etcd_with_the_same_id_deletes_nothing(run, source, target, shared, compacts):
    source.put(ABC)
    run()
    with running_store() as other:
        alter(other.node.machine, cluster_id=source.node.store.cluster_id)
        other.put(shared | {b"%d" % number: b"" for number in range(4)})
        for number in range(4):
            other.delete(b"%d" % number)
        other.put({b"z": b""})
        if compacts:
            other.compact()
        words = ("import", "--endpoints", target.address, "--from-etcd", other.address, *PATIENT)

        assert (kvraft(*words).exit_code, target.values()) == (2, ABC)


def test_an_unchanged_key_identifies_a_compacted_etcd(run, source, target):
    source.put(ABC)
    run()
    source.delete(b"a")
    source.compact()

    assert (run().exit_code, target.values()) == (0, source.values())


def test_the_journal_tells_its_writes_from_those_between_them(run, source, target, monkeypatch):
    monkeypatch.setattr(copying, "IMPORTED_AT_ONCE", 1)
    write = Connection.import_keys

    def with_lost_response(connection, *given):
        write(connection, *given)
        target.put({b"a/other": b""})
        return write(connection, *given)

    source.put({b"a/%d" % number: b"" for number in range(3)})
    with monkeypatch.context() as patch:
        patch.setattr(Connection, "import_keys", with_lost_response)
        patch.setattr(journal.Journal, "mark_verified", lambda _: None)
        assert run("--prefix", "a/", "--keep-extra", "--allow-loss").exit_code == 0
    for key in source.values():
        source.delete(key)

    shown = json.loads(run("-o", "json").stdout)

    assert (shown["extra_count"], shown["refused_count"]) == (4, 1)


def test_leases_that_expired_in_kvraft_return_in_their_order(run, source, target):
    source.join(b"lock", 9, 7)
    source.join(b"lock/inner", 6)
    source.join(b"lock", 8)
    source.join(b"other", 5, 4)
    source.grant(3)
    run()
    for lease_id in (7, 3):
        target.revoke(lease_id)

    shown = json.loads(run("-o", "json").stdout)

    assert (target.queue(b"lock"), target.queue(b"other")) == ([9, 7, 6, 8], [5, 4])
    assert (shown["loaded"], target.lease(3).grantedTTL) == (1, 600)


def test_a_holder_that_queued_again_moves_to_the_end(run, source, target):
    source.join(b"lock", 9, 7)
    run()
    source.delete(b"lock/9")
    source.put({b"lock/9": b""}, 9)

    assert (run().exit_code, target.queue(b"lock")) == (0, [7, 9])


def test_a_lease_whose_keys_have_all_changed_is_still_the_same(run, source, target):
    source.grant(LEASE)
    source.put({b"a": b""}, LEASE)
    run()
    source.delete(b"a")
    source.put({b"b": b""}, LEASE)

    assert (run().exit_code, target.values()) == (0, {b"b": b""})


def test_a_lease_that_expires_after_the_check_is_restored(run, source, target, monkeypatch):
    source.grant(LEASE)
    source.put(ABC, LEASE)
    run()
    monkeypatch.setattr(Client, "raise_revision", lambda *_: target.revoke(LEASE))

    assert (run().exit_code, target.values()) == (0, ABC)


# -- Roles and users


def test_roles_and_users_follow_the_source(run_as_root, source, target):
    shown = json.loads(run_as_root("-o", "json").stdout)

    assert shown["users"] == shown["users_without_password"] == ["app", "boss", "other", "root"]
    assert target.rights()["app"] == source.rights()["app"] == {"read app/*", "read a*", "write a*"}

    target.client.access.set_password("app", "secret")
    target.client.access.update_role("wide", grant="lock a/")
    source.api.auth("RoleRevokePermission", role="wide", key=b"a", range_end=b"b")
    source.api.auth("UserDelete", name="other")
    shown = json.loads(run_as_root("-o", "json").stdout)

    assert shown["users_without_password"] == ["boss", "root"]
    assert target.rights()["app"] == {"read app/*", "lock a/*"}
    assert "other" not in target.rights()


def test_roles_and_users_of_kvraft_are_neither_changed_nor_granted(run_as_root, target):
    target.add_role("wide", b"secret/")
    target.add_user("other")

    shown = json.loads(run_as_root("-o", "json").stdout)

    assert (target.rights()["app"], target.rights()["other"]) == ({"read app/*"}, set())
    assert len(shown["account_problems"]) == 2
    assert shown["not_kept"] == ["accounts"]


def test_a_prefix_limits_the_rights(run_as_root, target):
    assert run_as_root("--prefix", "app/").exit_code == 0
    assert target.rights() == {"app": {"read app/*", "write app/*"}}


def test_an_open_target_is_filled_only_on_request(run, run_as_root, target, tmp_path):
    assert "--allow-open" in refusal(target, run)
    assert "--allow-open" in refusal(target, run, "--allow-loss")

    (token := tmp_path / "token").write_text(target.close("alice"))
    assert (run("--token-file", str(token)).exit_code, target.values()) == (0, {b"app/a": b"1"})


@pytest.mark.parametrize("is_open", [True, False])
def test_only_an_open_target_gets_the_administrators_password(
    run, source, target, tmp_path, is_open
):
    source.add_user("app")
    source.close()
    source.client.access.set_password("root", "secret")
    (password := tmp_path / "password").write_text("secret")
    words = ["--etcd-user", "root", "--etcd-password-file", str(password), "-o", "json"]
    words += ["--allow-open"] * is_open
    if not is_open:
        (token := tmp_path / "token").write_text(target.close("alice"))
        words += ["--token-file", str(token)]

    shown = json.loads(run(*words).stdout)

    assert shown["users_without_password"] == (["app"] if is_open else ["app", "root"])
    if is_open:
        target.api.auth("AuthEnable")
        access = Access("kvraft", [target.address], login=Login("root", "secret"))
        with Connection(access, 60) as root:
            assert root.auth("UserList").users == ["app", "root"]


@pytest.fixture
def remote(monkeypatch):
    """Return a function that makes a store's address count as that of another machine."""
    addresses = set()
    monkeypatch.setattr(credential, "_is_loopback", lambda endpoint: endpoint not in addresses)
    return lambda store: addresses.add(store.address)


@pytest.mark.parametrize(
    ("command", "side", "remedy"),
    [
        ("import", "etcd", "--etcd-ca"),
        ("import", "kvraft", "--ca"),
        ("export", "etcd", "--etcd-ca"),
    ],
)
@pytest.mark.parametrize("by_variable", [False, True])
def test_the_password_travels_in_clear_text_only_on_request(
    source, target, remote, command, side, remedy, by_variable
):
    source.close()
    source.client.access.set_password("root", "secret")
    remote(source if side == "etcd" else target)
    option = "--from-etcd" if command == "import" else "--to-etcd"
    words = [command, option, source.address, "--endpoints", target.address, "--allow-open"]
    run = partial(kvraft, *words, *PATIENT, ETCDCTL_USER="root:secret")
    indexes = [each.node.store.index for each in (source, target)]

    refused = run()

    assert (refused.exit_code, remedy in refused.stderr) == (1, True), refused.output
    assert [each.node.store.index for each in (source, target)] == indexes  # not even a login
    done = run(KVRAFT_ALLOW_CLEARTEXT="true") if by_variable else run("--allow-cleartext")
    assert done.exit_code == 0, done.output


# -- Limits and options


def test_limits_are_checked_before_the_first_write(run, source, target):
    for lease_id in (1, 2):
        source.grant(lease_id)
    source.put({b"a": bytes(1 << 19), b"b": bytes(1 << 19), b"guarded/c": b""})
    target.client.set_limits({"state_bytes": 1 << 20, "leases": 1})
    target.client.guard("guarded/", lock="jobs")

    refused = run()

    assert (refused.exit_code, target.values(), target.lease(1).TTL) == (1, {}, -1)
    for reason in ("limits set state_bytes=", "needs 2 more leases", "guards 1 key with a lock"):
        assert reason in refused.stderr


def test_a_fence_opens_a_guarded_prefix(run, source, target):
    source.put(ABC)
    target.client.guard("a", lock="jobs, all")
    with target.client.lock("jobs, all", ttl=600) as held:
        assert run("--fence", f"jobs, all={held.token + 1}").exit_code == 1
        assert target.values() == {}
        assert run("--fence", f"jobs, all={held.token}").exit_code == 0
    assert target.values() == ABC


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        (
            {"counters": {"memory_limit_bytes": 1 << 20, "memory_needed_bytes": 1}},
            "2 MiB of memory",
        ),
        (
            {"disk_free_bytes": 901 << 20, "counters": {"disk_needed_bytes": 900 << 20}},
            "905 MiB of free disk space",
        ),
    ],
)
def test_a_node_that_cannot_take_the_keys(run, source, target, monkeypatch, fields, reason):
    source.put({b"a": bytes(1 << 20)})
    statuses = [replace(each, **fields) for each in target.client.status(timeout=60)]
    monkeypatch.setattr(Client, "status", lambda *_, **__: statuses)

    refused = run()

    assert (refused.exit_code, target.values()) == (1, {})
    assert reason in refused.stderr


def test_pages_shrink_when_large_values_follow_small_ones(run, source, target, monkeypatch):
    values = {b"a%02d" % number: b"" for number in range(20)}
    source.put(values | {b"b%02d" % number: bytes(10_000) for number in range(20)})
    small = [("grpc.max_receive_message_length", 50_000)]
    monkeypatch.setattr(connection, "CHANNEL_OPTIONS", small)
    monkeypatch.setattr("kvraft.migration.batches.BYTES", 40_000)

    assert (run().exit_code, target.values()) == (0, source.values())


def test_a_plan_keeps_no_values_in_memory(run, source, target, monkeypatch):
    source.put(ABC)
    target.put(dict.fromkeys(ABC, b"old"))
    copier = Mock(wraps=copying.Copier)
    monkeypatch.setattr(from_etcd, "Copier", copier)

    assert run("--overwrite").exit_code == 0

    _, plan = copier.call_args.args
    assert [(it.source.value, it.target.value) for it in plan.writes] == [(b"", b"")] * len(ABC)


def test_progress_is_printed_without_a_terminal(run, source, monkeypatch):
    source.put({b"a": b""})
    monkeypatch.setattr(progress, "LINE_S", 0)

    lines = run().stderr.splitlines()[:3]

    assert lines == [f"kvraft: {each}: 1 of 1 key" for each in ("checking", "copying", "verifying")]


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ([], "either FILE or --from-etcd"),
        (["file", "--from-etcd", "h:1"], "either FILE or --from-etcd"),
        (["file", "--keep-extra"], "need --from-etcd"),
        (["file", "--compact"], "need --from-etcd"),
        (["--from-etcd", "h:1", "--keep-extra", "--delete-extra"], "not both"),
        (["--from-etcd", ""], "no endpoint"),
        (["--from-etcd", "http://h:1,https://h:2"], "either http:// or https://"),
        (["--from-etcd", "http://h:1", "--etcd-ca", "ca"], "need https://"),
        (["--from-etcd", "http://root:secret@h:1"], "takes no credentials"),
        (["--from-etcd", "h:1", "--etcd-user", "root:secret"], "takes only a name"),
        (["--from-etcd", "h:1", "--etcd-user", "root"], "needs a password"),
    ],
)
def test_mistakes_in_the_options(words, reason):
    refused = kvraft("import", *words, ETCDCTL_PASSWORD="")

    assert refused.exit_code == 1
    assert reason in refused.stderr
    assert "secret" not in refused.stderr


def test_the_password_comes_from_a_file_or_from_the_environment(tmp_path, monkeypatch):
    (tmp_path / "password").write_text("from a file\n")
    monkeypatch.setenv("ETCDCTL_USER", "root:a:b")
    monkeypatch.setenv("ETCDCTL_PASSWORD", "c")

    def login(user=None, file=None):
        options = EtcdOptions("--from-etcd", "http://localhost:1", None, None, None, user, file)
        return etcd_access(options, Settings()).login

    assert (login(), login("u")) == (Login("root", "a:b"), Login("u", "c"))
    assert login("u", str(tmp_path / "password")) == Login("u", "from a file")
    (tmp_path / "password").write_bytes("from PowerShell \r\n".encode("utf-16"))
    assert login("u", str(tmp_path / "password")) == Login("u", "from PowerShell ")


def test_other_uses_of_the_command_do_not_load_the_etcd_api():
    code = "import sys, kvraft.cli.data.importing; sys.exit('kvraft.etcd' in sys.modules)"

    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0
