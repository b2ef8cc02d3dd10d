"""`kvraft export --to-etcd`, with a second store in memory in the place of etcd."""

import json
from itertools import count

import pytest

from kvraft.migration import copying
from kvraft.migration.journal import JOURNALS
from kvraft.migration.reading import count_of
from tests.support.nodes.migration_stores import PATIENT, killed_after, running_store
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

ABC = {b"a": b"1", b"b": b"2", b"c": b"3"}


def export(source, target, *words):
    stores = ("--endpoints", source.address, "--to-etcd", target.address)
    return kvraft("export", *stores, *PATIENT, *words)


def test_keys_leases_and_queues_arrive_and_no_journal_does(source, target):
    source.put(ABC | {b"kvraft/last/job": b"", JOURNALS + b"1/2/keys": b"of an import"})
    source.client.put("short", "", ttl=700)
    source.join(b"lock", 9, 7, 8)

    assert export(source, target, "--dry-run").stdout.startswith("would load 8 keys")
    assert target.values() == {}
    shown = json.loads(export(source, target, "-o", "json").stdout)

    assert (target.values(), count_of(target.api, JOURNALS)[1]) == (source.values(), 0)
    assert target.queue(b"lock") == [9, 7, 8]
    assert target.lease(target.entries()[-1].lease).grantedTTL == 700
    assert shown["bump_revision"] > source.node.store.revision
    assert f"--bump-revision {shown['bump_revision']} " in export(source, target).stdout


def test_a_revision_that_was_raised_after_a_dry_run_needs_no_second_bump(source, target):
    source.put(ABC)
    bump = json.loads(export(source, target, "--dry-run", "-o", "json").stdout)["bump_revision"]
    target.client.raise_revision(bump)
    assert "--bump-revision" in export(source, target, "--dry-run").stdout
    target.compact()
    source.put({b"a": b"later"})

    done = export(source, target)

    assert (done.exit_code, "--bump-revision" in done.output) == (0, False)


@pytest.mark.parametrize("compacts", [False, True])
def test_a_kept_journal_lets_the_next_export_copy_only_the_changes(source, target, compacts):
    source.put(ABC)
    source.join(b"lock", 9, 7, 8)
    source.add_user("leaves")
    assert "again without --keep-journal" in export(source, target, "--keep-journal").stderr
    assert target.values() == source.values()
    source.put({b"a": b"changed", b"d": b"new"})
    source.delete(b"b")
    source.api.auth("UserDelete", name="leaves")
    target.revoke(7)  # nobody renews leases in etcd between the two exports
    if compacts:
        source.compact()

    done = export(source, target, "-o", "json")

    shown = json.loads(done.stdout)
    assert (shown["loaded"], shown["deleted"], "LACKS" in done.stderr) == (4, 1, False)
    assert (target.values(), count_of(target.api, JOURNALS)[1]) == (source.values(), 0)
    assert (target.queue(b"lock"), target.rights()) == ([9, 7, 8], source.rights())


@pytest.mark.parametrize("values", [{b"other": b""}, {b"a": b"other"}, {b"a": b"1"}])
def test_an_etcd_with_keys_is_refused(source, target, values):
    source.put(ABC)
    target.put(values)

    assert (export(source, target).exit_code, target.values()) == (2, values)


def test_an_interrupted_export_that_somebody_has_changed_is_refused(source, target, monkeypatch):
    source.put(ABC)
    with killed_after(monkeypatch, 1):
        export(source, target)
    target.put({b"a": b"other"})

    assert (export(source, target).exit_code, target.values()[b"a"]) == (2, b"other")


def test_a_closed_store_goes_into_an_open_etcd_only_on_request(source, target, tmp_path):
    source.put(ABC)
    (token := tmp_path / "token").write_text(source.close())
    words = ("--token-file", str(token))

    assert (export(source, target, *words).exit_code, target.values()) == (2, {})
    done = export(source, target, *words, "--allow-open")
    assert (done.exit_code, target.values()) == (0, ABC)


def test_the_export_lists_the_objects_that_etcd_cannot_store(source, target):
    kv, access = source.client, source.client.access
    kv.guard("jobs/", lock="jobs")
    kv.set_invariant("stock", minimum=0)
    access.set_quota("app/", max_keys=9)
    access.set_role("app", ["read,write app/", "write log", "lock jobs"])
    source.add_role("viewer", b"public/")
    access.add_user("app", roles=["app", "etcd:viewer"], certificate_names="app.test")
    access.add_user("alice", roles="admin")
    access.add_user("audit", roles="viewer")
    access.add_user("gone", roles="admin")
    access.update_user("gone", enabled=False)
    access.create_token("alice")
    with kv.lock("jobs", ttl=600):
        shown = json.loads(export(source, target, "-o", "json").stdout)

    assert shown["not_copied"] == {
        "locks": ["jobs"],
        "guards": ["jobs/"],
        "invariants": ["stock"],
        "quotas": ["app/"],
        "disabled_users": ["gone"],
        "grants": ["lock jobs of app", "see * of viewer"],
        "certificate_names": ["app.test of app"],
        "tokens_of_users": ["alice"],
    }
    rights = target.rights()
    assert rights.keys() == {"app", "alice", "audit"}
    assert rights["app"] == source.rights()["app"] - {"lock jobs"}
    assert (rights["audit"], target.api.auth("UserGet", name="alice").roles) == (
        {"read *"},
        ["root"],
    )


@pytest.mark.tier("release")
def test_an_export_that_is_killed_after_any_write_is_finished_later(monkeypatch):
    monkeypatch.setattr(copying, "OPERATIONS", 2)
    monkeypatch.setattr("kvraft.migration.accounts.token_urlsafe", str)  # saves the hash
    for writes in count(1):
        with running_store() as source, running_store() as target:
            source.put(ABC)
            source.join(b"lock", 9, 7)
            source.add_role("app", b"app/")
            source.add_user("app", "app")
            with killed_after(monkeypatch, writes):
                status = export(source, target).exit_code
            if status == 0:
                break
            is_finished = target.values() and not count_of(target.api, JOURNALS)[1]
            if not is_finished:
                source.put({b"b": b"new"})
                source.delete(b"a")
            if target.lease(9).grantedTTL:
                target.revoke(9)

            done = export(source, target)

            assert (status, done.exit_code) == (137, 0), done.output
            assert (target.values(), target.rights()) == (source.values(), source.rights())
            assert (target.queue(b"lock"), count_of(target.api, JOURNALS)[1]) == ([9, 7], 0)
    assert writes > 10
