"""Follows the manual through restores, a mistaken delete, and a crash in an expiry."""

import re
import shutil
from functools import partial

import pytest

from kvraft_client import Client
from tests.harness.cluster import Cluster
from tests.harness.waiting import LIMIT_S, until
from tests.support.manual.guide import Page, Shell

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

PAGE, BACKUP = Page("recovery.md"), Page("backup.md")
BUG = """
from kvraft.core.tables.leases import Leases

def fails(leases, lease_id, works=Leases.end):
    return 1 // 0 if b"bad" in leases.attached(lease_id) else works(leases, lease_id)

Leases.end = fails
"""


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        yield cluster


@pytest.fixture
def shell(cluster):
    shell = Shell(cluster.folder, {"/var/lib/kvraft": cluster[0].data})
    shell.variables["KVRAFT_ENDPOINTS"] = cluster.endpoints
    return shell


def has_logged(node, value):
    """A node can apply an entry before its own log file has it."""
    return any(value in path.read_bytes() for path in (node.data / "wal").iterdir())


def values_of(kv):
    return {each.key: each.value for each in kv.list("")}


@pytest.mark.tier("release")
def test_a_local_cluster_is_started_backed_up_and_restored(dev_cluster, tmp_path):
    start, status, stop = Page("install.md").take("Local cluster")[0].splitlines()
    port = dev_cluster.nodes[0].endpoint.rpartition(":")[2]
    shell = Shell(tmp_path, {"cluster start": f"cluster start --base-port {port}"})
    shell.variables["KVRAFT_ENDPOINTS"] = dev_cluster.endpoints

    assert "leader" in shell.run(start, status)[1]
    shell.run(*BACKUP.take("Backup and restore"))

    with Client(dev_cluster.endpoints, timeout=LIMIT_S) as kv:
        assert kv.put("new", "v").mod_revision > 2**32, "only a restore raises the revision so far"
    shell.run(stop)
    assert [node.pid() for node in dev_cluster.nodes] == [None] * 3


@pytest.mark.tier("release")
def test_volume_snapshots_of_different_ages_are_combined_and_restored(tmp_path):
    volumes = tmp_path / "volumes"
    with Cluster(tmp_path, 3) as cluster:
        cluster.start()
        for node in cluster.of("n1 n3 n2"):
            with node.client() as kv:
                kv.put(node.name, f"before the snapshot of {node.name}")
                saved = values_of(kv)
            until(partial(has_logged, node, saved[node.name.encode()]))
            node.pause()
            shutil.copytree(node.data, volumes / node.name)
            node.resume()
        with cluster.client() as kv, kv.lock("lock") as held:
            token, revision = held.token, kv.put("after the snapshots", "v").mod_revision
        cluster.kill()

        Shell(volumes, {}).run(*BACKUP.take("Restoring from volume snapshots"))
        for node in cluster:
            shutil.rmtree(node.data)
        cluster.start("--restore", str(volumes / "backup.kvraft"))

        for node in cluster:
            with node.client() as kv:
                assert values_of(kv) == saved
        with cluster.client() as kv, kv.lock("lock") as held:
            assert held.token > token
            assert kv.put("new", "v").mod_revision > revision


def test_a_mistaken_delete_is_undone_without_losing_newer_writes(cluster, shell):
    report, apply = BACKUP.take("From the history")
    (from_backup,) = BACKUP.take("From a backup")
    old = {
        b"app/config": "Käse\n".encode(),
        b"app/\xff": b"\xff",
        b"app/price": b"1",
        b"other": b"1",
    }
    newer = {b"app/price": b"2", b"app/new": b"2", b"other": b"2"}
    with cluster.start().client() as kv:
        kv.access.add_user("deploy", roles=["admin"])
        for key, value in old.items():
            kv.put(key, value)
        kv.put("app/leader", "a", ttl=600)
        kv.snapshot(cluster.folder / "backup.kvraft")

        def delete_and_write():
            with cluster.client(token=kv.access.create_token("deploy").secret) as deploy:
                deploy.delete_prefix("app/")
            for key, value in newer.items():
                kv.put(key, value)

        delete_and_write()
        find, ask = report.splitlines()
        assert "deploy" in shell.run(find)[0]
        command = shell.execute(ask)[1].splitlines()[-1]
        assert re.sub(r" --endpoints \S+|\d+", "", command) == re.sub(r"\d+", "", apply).strip()
        status, output = shell.execute(command)
        assert (status, values_of(kv), "app/leader" in output) == (2, old | newer, True), output

        delete_and_write()
        status, output = shell.execute(from_backup)
        assert (status, values_of(kv), "app/leader" in output) == (0, old | newer, True), output


def test_a_program_undoes_changes_by_its_own_rule(cluster, monkeypatch):
    (program,) = Page("reference/undo.md").take("Choosing changes in a program", {"python"})
    monkeypatch.setenv("KVRAFT_ENDPOINTS", cluster.endpoints)
    with cluster.start().client() as kv:
        for value in ("1", "null"):
            kv.put("app/price", value)
        exec(program, {})
        assert values_of(kv) == {b"app/price": b"1"}


@pytest.mark.tier("release")
def test_a_lease_whose_expiry_crashes_the_node_is_left_out_of_the_backup(cluster, shell):
    (save,), node = PAGE.take("A crash in an expiry"), cluster[0]
    (cluster.folder / "sitecustomize.py").write_text(BUG)
    node.environment, cluster.allows_tracebacks = {"PYTHONPATH": str(cluster.folder)}, True
    with cluster.start().client() as kv:
        kv.put("permanent", "v")
        kv.put("leased", "v", ttl=600)
        kv.put("bad", "v", ttl=2)
    assert node.exit_status() == 1
    index, lease = re.search(r"entry (\d+) .* lease (\d+)", node.log.splitlines()[-1]).groups()
    save = save.replace("1234", index)
    status, output = shell.execute(shell.here(save))
    assert (status, "no lease 77" in output) == (1, True)

    assert "lacks 1 key" in shell.run(save.replace("lease 77", f"lease {lease}"))[0]
    node.wipe()
    with cluster.start("--restore", str(cluster.folder / "backup.kvraft")).client() as kv:
        assert values_of(kv) == {b"permanent": b"v", b"leased": b"v"}
