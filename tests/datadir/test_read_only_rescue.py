"""Offline commands read a crashed node's directory without a single write."""

from contextlib import closing

import pytest

from kvraft.datadir.offline import salvaged_state, stored_state
from kvraft.storage.directory import identity_of
from kvraft.storage.record import write_new
from kvraft.storage.segment import segment_path
from kvraft.storage.wal import WriteAheadLog
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.node_log import DATA
from kvraft_sim.cluster.world import World
from tests.support.core.states import digest

WAL = f"{DATA}/wal"


@pytest.fixture(scope="module")
def stopped():
    """Return the disk of a node with a snapshot and a log, and the hash of its state."""
    with World(settings=Settings(replica=True)) as world:
        world.boot("A")
        node = world["A"]
        node.post(node.ledger.snapshot)
        world.until(lambda: node.engine().status().snapshot_index)
        write = world.write("A")
        world.until(lambda: write.acknowledged and world.converged())
        return node.disk.clone(), digest(node.ledger.machine)


def torn_tail(disk):
    with closing(disk.append(f"{WAL}/{disk.listdir(WAL)[-1]}")) as file:
        file.write(b"\0\0\1torn")


def torn_segment(disk):
    log = WriteAheadLog.open(disk, WAL, disk_id=identity_of(disk, DATA).disk_id)
    write_new(disk, segment_path(WAL, log.sequence + 1), b"\0")


def temporary_files(disk):
    for name in ("wal/1.tmp", "snapshots/1.tmp", "snapshots/old.snapshot"):
        write_new(disk, f"{DATA}/{name}", b"left behind")


def missing_files(disk):
    for name in ("LOCK", "committed"):
        disk.remove(f"{DATA}/{name}")


def damaged_metadata(disk):
    disk.remove(f"{DATA}/LOCK")
    disk.flip_bit(f"{DATA}/standing", 30, 1)


@pytest.mark.parametrize(
    ("fault", "read"),
    [
        *((it, stored_state) for it in (torn_tail, torn_segment, temporary_files, missing_files)),
        (damaged_metadata, lambda disk, path: salvaged_state(disk, [path])),
    ],
)
def test_the_state_is_read_without_a_write(stopped, fault, read):
    original, expected = stopped
    fault(disk := original.clone())
    writes = []
    disk.on_step = writes.append
    assert (digest(read(disk, DATA).machine), writes) == (expected, [])
