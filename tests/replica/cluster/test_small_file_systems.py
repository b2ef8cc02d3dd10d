"""Three real nodes fill small file systems. The test needs the right to mount."""

import os
import shutil
import subprocess
from contextlib import ExitStack, suppress

import pytest

from kvraft_client import LockLost, NoSpace
from tests.harness.cluster import Cluster
from tests.harness.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timeout(900), pytest.mark.usefixtures("forked_nodes")]

MIB = 1 << 20
DISK_BYTES, VALUE = 320 * MIB, os.urandom(MIB)


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path)
    with ExitStack() as stack:
        for node in cluster:
            disk = node.folder / "disk"
            disk.mkdir()
            mount = ["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", disk]
            if subprocess.run(mount, capture_output=True, check=False).returncode:
                pytest.skip("no right to mount a tmpfs here")
            stack.callback(subprocess.run, ["umount", disk], check=True)
            node.data = disk / "data"
        yield stack.enter_context(cluster).start()


def all_warn(kv, *codes):
    return all({*codes} & {each.code for each in node.warnings} for node in kv.status())


def accepts(kv, number):
    with suppress(NoSpace):
        kv.put(f"big/{number:04}", VALUE)
        return True
    return False


def take_space(node):
    """Grow another file towards leaving 12 MiB free, and return by how many bytes it grew."""
    more = min(max(shutil.disk_usage(node.data).free - 12 * MIB, 0), 8 * MIB)
    with (node.data.parent / "other").open("ab") as file:
        return file.write(bytes(more))


def snapshot_bytes(node):
    with suppress(FileNotFoundError):  # the node is deleting a snapshot
        return sum(path.stat().st_size for path in node.data.glob("snapshots/*"))
    return DISK_BYTES


def fill(kv):
    """Write until a refusal. Return the numbers of keys at the first warning and at the end."""
    keys, warned_at = 0, None
    while accepts(kv, keys):
        keys += 1
        if warned_at is None and keys % 10 == 0 and all_warn(kv, "DISK_FILLING"):
            warned_at = keys
    return warned_at, keys


def test_nodes_survive_full_disks_and_resume_after_a_delete(cluster, tmp_path):
    with cluster.client() as kv:
        assert not all_warn(kv, "DISK_FILLING")
        kv.set_limits({"history_bytes": 16 * MIB})
        lock = kv.lock("held", ttl=10).acquire()
        warned_at, keys = fill(kv)
        assert warned_at < keys * 2 // 3
        assert keys * len(VALUE) > 50 * MIB

        # Just below the limit, the overwrites need several snapshots.
        kv.delete_prefix("big/000")
        for number in range(2 * keys):
            until(lambda number=number: accepts(kv, 10 + number % 40))
        while accepts(kv, keys):
            keys += 1
        kv.snapshot(tmp_path / "backup")
        assert (tmp_path / "backup").stat().st_size > 50 * MIB
        (tmp_path / "backup").unlink()
        kv.delete("absent", fence=lock)
        assert not lock.lost.is_set()
        assert cluster.running == cluster.nodes

        cluster.kill()
        cluster.start()
        assert kv.get("big/0010").value == VALUE
        with suppress(LockLost):
            lock.release()

        until(lambda: not sum(map(take_space, cluster)) and all_warn(kv, "DISK_FULL"))
        assert kv.get("big/0010").value == VALUE
        with pytest.raises(NoSpace):
            kv.delete("big/0010")
        for node in cluster:
            (node.data.parent / "other").unlink()

        kv.delete_prefix("big/")
        until(lambda: accepts(kv, 0))
        until(lambda: max(map(snapshot_bytes, cluster)) < 20 * MIB)
        assert kv.state_hash().is_equal
        assert cluster.running == cluster.nodes
