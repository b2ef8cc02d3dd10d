"""Imports and exports keep versions and the order of keys, or say what they do not keep."""

import json
from itertools import islice

import pytest

from kvraft.cli.etcd.to_etcd import VERSIONS_LOST
from kvraft.etcd import kv_pb2
from kvraft.migration import batching, copying, leases, revision_map, to_etcd
from kvraft.migration.connection import Connection
from tests.support.nodes.migration_stores import PATIENT, ranks, refusal, visible
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

JOBS = dict.fromkeys((b"j/reserve", b"j/charge", b"j/ship", b"j/bill"), b"")
ORDERS = ["creation_order", "modification_order"]


def shown(done):
    assert done.exit_code == 0, done.output
    return json.loads(done.stdout)


def put_together(store, keys):
    store.api.txn(kv_pb2.TxnRequest(success=[{"request_put": {"key": it}} for it in keys]), ())


@pytest.fixture(autouse=True)
def jobs(source):
    source.grant(7, 500)
    source.put({b"j/worker": b""}, 7)
    source.put(JOBS)
    put_together(source, [b"j/reserve", b"j/x", b"j/y"])


@pytest.fixture
def export(source, target):
    stores = ("--endpoints", source.address, "--to-etcd", target.address)
    return lambda *words: kvraft("export", *stores, *PATIENT, "-o", "json", *words)


def test_a_pass_writes_only_changed_and_expired_keys(run, source, target):
    first = shown(run("-o", "json"))
    assert first["compared"] == ["values", "leases", "versions", *ORDERS, "lock_queues"]
    before = target.entries()
    source.delete(b"j/ship")
    source.put({b"j/charge": b"", b"j/ship": b""})  # the same values
    target.revoke(7)

    assert shown(run("-o", "json"))["loaded"] == 3

    assert visible(target.entries()) == visible(source.entries())
    changed = [it for it in target.entries() if it not in before]
    assert [it.key for it in changed] == [b"j/charge", b"j/ship"]
    assert min(it.mod_revision for it in changed) > first["kvraft_revision"]


@pytest.mark.parametrize("segments", [revision_map.SEGMENTS, 2])
def test_a_store_in_use_keeps_its_history_and_gets_the_order(
    run, source, target, monkeypatch, segments
):
    import_keys = Connection.import_keys

    def after_another_write(*given):
        target.put({b"other": b""})
        return import_keys(*given)

    monkeypatch.setattr(Connection, "import_keys", after_another_write)
    monkeypatch.setattr(copying, "IMPORTED_AT_ONCE", 1)
    monkeypatch.setattr(revision_map, "SEGMENTS", segments)
    loaded = [
        shown(run("--prefix", "j/", "--allow-loss", "-o", "json"))["loaded"] for _ in range(2)
    ]
    assert loaded == [7, 5 if segments == 2 else 0]
    target.revoke(7)
    seen = target.node.store.revision

    assert shown(run("--prefix", "j/", "--allow-loss", "-o", "json"))["not_kept"] == []

    copies = target.entries()[:-1]
    assert visible(copies) == visible(source.entries())
    history = target.node.store.history.after(seen, 99)
    events = {(event.key, it.revision) for it in history for event in it.events}
    assert events >= {(it.key, it.mod_revision) for it in copies}
    assert not target.is_compacted(2)


def test_a_lost_response_does_not_repeat_writes_in_a_store_in_use(run, source, target, monkeypatch):
    import_keys, written = Connection.import_keys, []

    def sent_twice(connection, request, metadata):
        target.put({b"other": b""})
        written.extend(each.key for each in request.keys if each.key.startswith(b"j/"))
        import_keys(connection, request, metadata)
        return import_keys(connection, request, metadata)

    monkeypatch.setattr(Connection, "import_keys", sent_twice)
    monkeypatch.setattr(copying, "IMPORTED_AT_ONCE", 1)
    monkeypatch.setattr(revision_map, "SEGMENTS", 2)

    assert (run("--prefix", "j/", "--allow-loss").exit_code, len(written)) == (0, 7)
    assert visible(target.entries()[:-1]) == visible(source.entries())


def test_a_running_watch_gets_a_restored_key(run, target):
    run()
    with target.client.watch("j/worker") as watch:
        target.revoke(7)
        run()
        target.put({b"j/worker": b"later"})

        assert [each.entry.version for each in islice(watch, 3)] == [0, 1, 2]


def test_a_counter_that_advanced_in_kvraft_is_set_back_only_on_request(run, source, target):
    run()
    target.put({b"j/ship": b""})
    before = target.entries()

    assert (run().exit_code, run("--skip-existing").exit_code, target.entries()) == (2, 0, before)
    assert "higher version in kvraft than in etcd (j/ship)" in refusal(target, run, "--overwrite")
    assert run("--overwrite", "--allow-loss").exit_code == 0
    assert visible(target.entries()) == visible(source.entries())


def test_a_version_that_has_fallen_in_etcd_falls_in_its_copy(run, source, target):
    run()
    source.delete(b"j/reserve")
    source.put({b"j/reserve": b""})

    assert run().exit_code == 0
    assert visible(target.entries()) == visible(source.entries())


def test_an_equal_key_of_another_client_keeps_its_position_only_on_request(run, target):
    run()
    target.delete(b"j/ship")
    target.put({b"j/ship": b""})

    assert "(j/ship)" in refusal(target, run)
    for option in ("--allow-loss", "--skip-existing"):
        assert shown(run("-o", "json", option))["not_kept"] == ORDERS
    assert shown(run("-o", "json", "--overwrite"))["not_kept"] == []


def test_a_revision_that_exceeds_a_request_loses_its_tie_on_request(
    run, source, target, monkeypatch
):
    monkeypatch.setattr(batching, "TIED_KEYS", 2)
    source.put({b"j/last": b""})

    assert "(j/y)" in refusal(target, run)
    for words, loaded in ((["--allow-loss", "--dry-run"], 0), (["--allow-loss"], 8), ([], 0)):
        result = shown(run("-o", "json", *words))
        assert (result["loaded"], result["not_kept"]) == (loaded, ["modification_order"])

    assert ranks(target.entries(), "create_revision") == ranks(source.entries(), "create_revision")
    assert ranks(target.entries(), "mod_revision")[-3:] == [
        [b"j/reserve", b"j/x"],
        [b"j/y"],
        [b"j/last"],
    ]


def test_only_an_administrator_keeps_versions(run, source, target, tmp_path):
    source.join(b"lock", 9, 6, 8)
    (admin := tmp_path / "admin").write_text(target.close())
    target.client.access.set_role("all", "read,write *")
    target.client.access.add_user("mover", roles=["all", "operator"])
    (mover := tmp_path / "mover").write_text(target.client.access.create_token("mover").secret)

    assert "--allow-loss" in refusal(target, run, "--token-file", str(mover))
    for _ in range(2):
        done = run("-o", "json", "--token-file", str(mover), "--allow-loss")
        assert shown(done)["not_kept"] == ["versions", *ORDERS]
        assert target.queue(b"lock") == [9, 6, 8]
        target.revoke(6)

    assert run("--token-file", str(admin)).exit_code == 0
    assert visible(target.entries()) == visible(source.entries())


@pytest.mark.parametrize("compacts", [False, True])
@pytest.mark.parametrize("is_export", [False, True])
def test_a_key_that_has_lost_its_lease_is_restored(
    run, export, source, target, is_export, compacts
):
    copy = (lambda: export("--keep-journal")) if is_export else run
    copy()
    source.put({b"j/worker": b""})
    target.revoke(7)
    if compacts:
        source.compact()

    assert copy().exit_code == 0

    assert ranks(target.entries(), "create_revision") == ranks(source.entries(), "create_revision")
    assert {each.lease for each in target.entries()} == {0}


def test_a_repeated_pass_renews_leases_without_a_call_for_each(run, target, monkeypatch):
    run()
    expiry_ms = target.node.store.leases.first_expiry_ms([7])
    monkeypatch.delattr(Connection, "grant")
    monkeypatch.setattr(Connection, "lease", lambda *_, **__: pytest.fail("a call for one lease"))

    assert run().exit_code == 0
    assert target.node.store.leases.first_expiry_ms([7]) > expiry_ms


@pytest.mark.parametrize("side", ["source", "target"])
def test_a_lease_that_was_granted_again_with_another_ttl_is_refused(run, request, side):
    run()
    store = request.getfixturevalue(side)
    store.revoke(7)
    store.grant(7, 900)
    store.put({b"j/worker": b""}, 7)

    assert run().exit_code == 1


def test_an_export_keeps_the_order_of_creation_with_its_ties(export, source, target):
    put_together(source, [b"tie/%d" % number for number in range(128)])

    assert VERSIONS_LOST in export("--dry-run").stderr.splitlines()[0]
    assert shown(export())["not_kept"] == ["versions", "modification_order"]
    assert ranks(target.entries(), "create_revision") == ranks(source.entries(), "create_revision")


def test_an_old_key_gets_its_short_lease_in_the_final_export(export, source, target, monkeypatch):
    monkeypatch.setattr(to_etcd, "RECREATED_REVISIONS", 3)
    assert "leases" in shown(export("--keep-journal"))["not_kept"]
    target.revoke(7)

    assert shown(export())["loaded"] == 1

    assert [it.lease for it in target.entries()] == [it.lease for it in source.entries()]
    assert ranks(target.entries(), "create_revision") == ranks(source.entries(), "create_revision")


@pytest.mark.parametrize(("ample_s", "renewals"), [(30, [7]), (501, [7, 7])])
def test_an_export_renews_early_only_if_little_time_is_left(export, monkeypatch, ample_s, renewals):
    export("--keep-journal")
    renewed, keep_alive = [], Connection.keep_alive
    monkeypatch.setattr(leases, "SAMPLED_LEASES", 1)
    monkeypatch.setattr(leases, "AMPLE_S", ample_s)
    monkeypatch.setattr(
        Connection, "keep_alive", lambda it, ids: renewed.extend(ids) or keep_alive(it, ids)
    )

    assert (export().exit_code, renewed) == (0, renewals)
