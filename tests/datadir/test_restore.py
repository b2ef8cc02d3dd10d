"""A new cluster starts from a backup, however often the start is interrupted."""

import pytest

from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.local_cluster import ClusterError
from kvraft.core.format.commands import Put
from kvraft.storage.directory import DataDirectory
from kvraft.storage.disk import OsDisk
from kvraft.storage.snapshot_file import SnapshotEncoder
from kvraft.storage.snapshots import SnapshotStore
from kvraft_client import Client
from tests.support.core.states import MEMBERS, bootstrapped
from tests.support.core.states import apply as applied
from tests.support.processes.command_line import kvraft
from tests.support.processes.dev_clusters import kill, start

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

KEYS = 50


@pytest.fixture
def backup(tmp_path):
    """As `kvraft snapshot save` makes it."""
    machine = bootstrapped()
    applied(machine, *(Put(b"k/%d" % number, b"v") for number in range(KEYS)))
    encoder, file = SnapshotEncoder(machine.store.index, 1, b""), tmp_path / "backup.kvraft"
    frozen = machine.freeze()
    parts = [encoder.header(), *map(encoder.feed, frozen.blocks()), encoder.finish()]
    frozen.release()
    file.write_bytes(b"".join(parts))
    return file


def count(cluster):
    with Client(cluster.endpoints, timeout=10.0) as client:
        return len(list(client.list("k/")))


def command(cluster, *words):
    where = "--dir", str(cluster.directory), "--base-port", str(cluster.nodes[0].client_port)
    return kvraft("cluster", "start", *where, *words)


def test_an_interrupted_restore_is_finished_by_the_next_start(dev_cluster, backup):
    kill(local_cluster.restore(dev_cluster, backup))  # long before they have read it
    begun = command(dev_cluster)

    assert f"resuming the unfinished restore from {backup}" in begun.stderr
    assert begun.exit_code == 0, begun.stderr
    assert count(dev_cluster) == KEYS
    local_cluster.stop(list(dev_cluster.nodes))
    backup.unlink()
    start(dev_cluster)
    assert count(dev_cluster) == KEYS


def test_a_missing_backup_is_named_and_no_empty_store_is_bootstrapped(dev_cluster, backup):
    dev_cluster.directory.mkdir()
    local_cluster.remember_restore(
        dev_cluster.directory, backup
    )  # as if all had been killed at once
    backup.unlink()
    with pytest.raises(ClusterError, match=f"restore, because {backup} is missing"):
        local_cluster.start(dev_cluster)
    assert [node.pid() for node in dev_cluster.nodes] == [None] * len(MEMBERS)


def test_a_node_killed_between_its_snapshot_and_its_identity_file_is_restored(dev_cluster, backup):
    node = dev_cluster.nodes[0]
    data = str(node.data)
    directory = DataDirectory.open(OsDisk(), data, node.name, rejoin=False, new_disk_id=5)
    writer = SnapshotStore.open(OsDisk(), directory.snapshot_path).create(2, 0, b"")
    writer.write(b"what was copied")
    writer.commit()
    directory.close()
    local_cluster.remember_restore(dev_cluster.directory, backup)
    start(dev_cluster)

    assert count(dev_cluster) == KEYS


def test_a_good_backup_is_accepted_after_an_unreadable_one(dev_cluster, backup, tmp_path):
    rubbish = tmp_path / "rubbish"
    rubbish.write_bytes(b"no backup")
    refused = command(dev_cluster, "--restore", str(rubbish))
    begun = command(dev_cluster, "--restore", str(backup))

    assert (refused.exit_code, "use another backup" in refused.stderr) == (1, True)
    assert begun.exit_code == 0, begun.stderr
    assert count(dev_cluster) == KEYS
    again = command(dev_cluster, "--restore", str(backup))
    assert "already exists" in again.stderr
