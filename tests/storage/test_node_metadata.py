"""What a data directory stores besides the log."""

import json

import pytest

from kvraft.storage.errors import DamagedFile
from kvraft.storage.location import Location
from kvraft.storage.node_metadata import MetadataFiles, NodeMetadata
from kvraft.storage.record import read_file
from kvraft_sim.runtime.disk import Crash, Loss, SimulatedDisk
from kvraft_sim.runtime.randomness import RandomStream


@pytest.fixture
def disk():
    disk = SimulatedDisk()
    disk.makedirs("d")
    return disk


def opened(disk, disk_id=5):
    return MetadataFiles(disk, "d", disk_id, Location(disk, "d", "d", "d/committed"))


def test_everything_lasts(disk):
    first = opened(disk)
    assert (first.metadata, first.committed, first.term_starts) == (NodeMetadata(), None, [])
    metadata = NodeMetadata(members={"a": 1, "b": 0}, origin=7, stopped="of a reason")
    first.save(metadata)
    first.remember((9, 2, 3))
    first.save_term_starts([(1, 0, 0), (2, 1, 77)])

    again = opened(disk)

    assert again.metadata == metadata
    assert again.committed == (9, 2, 3)
    assert again.term_starts == [(1, 0, 0), (2, 1, 77)]


def test_the_disk_ids_of_other_members_persist(disk):
    opened(disk).save(NodeMetadata(members={"a": 1, "b": 2}, successors=[(1, 3), (2, 4)]))
    assert dict(opened(disk).metadata.successors) == {1: 3, 2: 4}


def test_version_02_can_read_it_until_members_rotate_their_disk_ids(disk):
    """It refuses fields that it does not know."""
    opened(disk).save(NodeMetadata(members={"a": 1}))
    stored = json.loads(read_file(disk, "d/standing", kind=0x53))
    assert set(stored) == {"members", "origin", "stopped"}


def test_the_newest_commit_index_counts_and_a_torn_slot_leaves_the_other(disk):
    files = opened(disk)
    for index in range(1, 6):
        files.remember((index, 1, 1))

    def tear(step):
        if step.operation == "rewrite":
            raise Crash(written=20)

    disk.on_step = tear
    with pytest.raises(Crash):
        files.remember((6, 1, 1))
    disk.on_step = None
    assert opened(disk).committed == (5, 1, 1)
    opened(disk).remember((7, 1, 1))
    assert opened(disk).committed == (7, 1, 1)


def test_a_power_loss_reverts_only_the_commit_index_file(disk):
    files = opened(disk)
    files.save(NodeMetadata(members={"a": 1}))
    files.remember((9, 2, 3))
    disk.power_loss(RandomStream(1, "power"), Loss.EVERYTHING)
    assert opened(disk).committed is None
    assert opened(disk).metadata.members == {"a": 1}


def test_the_commit_index_file_of_another_disk_is_ignored(disk):
    """A directory that was set aside, and whose file was copied to the new one."""
    opened(disk).remember((9, 2, 3))
    assert opened(disk, disk_id=6).committed is None


def test_damage_is_named(disk):
    opened(disk).save(NodeMetadata(members={"a": 1}))
    disk.flip_bit("d/standing", 30, 1)
    with pytest.raises(DamagedFile, match="d/standing"):
        opened(disk)
