"""The data directory: whose it is, one process at a time, and its reserve."""

import errno
from dataclasses import replace
from pathlib import Path

import pytest

from kvraft.storage.directory import DataDirectory, DirectoryIdentity
from kvraft.storage.disk import OsDisk
from kvraft.storage.errors import AlreadyLocked, DamagedFile, WrongDirectory
from kvraft.storage.record import Record, encode, replace_file
from kvraft_sim.runtime.disk import SimulatedDisk


@pytest.fixture
def path(tmp_path):
    return str(tmp_path / "n1")


def opened(path, name="n1", *, rejoin=False, disk_id=5, disk=None):
    return DataDirectory.open(disk or OsDisk(), path, name, rejoin=rejoin, new_disk_id=disk_id)


def test_a_new_directory_gets_a_disk_id_that_persists(path):
    first = opened(path)
    assert first.identity == DirectoryIdentity("n1", 0, 5, rejoining=False, origin=0)
    saved = replace(first.identity, cluster_id=7, origin=9)
    first.save_identity(saved)
    assert first.identity == saved
    first.close()

    again = opened(path, disk_id=6)

    assert again.identity == saved
    assert (again.wal_path, again.snapshot_path) == (f"{path}/wal", f"{path}/snapshots")
    again.close()


def test_the_directory_of_another_node_is_refused(path):
    opened(path, "n2").close()

    with pytest.raises(WrongDirectory, match="this directory belongs to n2, not to n1; check"):
        opened(path, "n1")
    opened(path, "n2").close()  # and it was not left locked


def test_a_parent_or_child_of_the_data_directory_is_refused(path):
    """Beside its data, a node would start as an empty one."""
    opened(path).close()
    with pytest.raises(WrongDirectory, match=f"the data of node n1 is in {path}; check --data-dir"):
        opened(f"{path}/data")
    with pytest.raises(WrongDirectory, match=f"the data of node n1 is in {path}; check --data-dir"):
        opened(path.rpartition("/")[0])


def test_a_second_opening_is_refused(path):
    first = opened(path)

    with pytest.raises(AlreadyLocked, match="locked by another process"):
        opened(path)
    first.close()


def test_rejoin_starts_an_empty_directory_and_survives_restarts(path):
    opened(path, rejoin=True).close()

    without_flag = opened(path)
    assert without_flag.identity.rejoining
    without_flag.close()
    with_flag = opened(path, rejoin=True, disk_id=6)
    assert with_flag.identity.rejoining
    assert with_flag.identity.disk_id == 5
    with_flag.close()


def test_rejoin_changes_nothing_where_there_is_data(path):
    directory = opened(path)
    saved = replace(directory.identity, cluster_id=7)
    directory.save_identity(saved)
    directory.close()

    again = opened(path, rejoin=True)
    assert again.identity == saved
    again.close()


@pytest.mark.parametrize("rejoin", [False, True])
def test_a_directory_without_an_identity_file_is_refused(path, rejoin):
    OsDisk().makedirs(path + "/wal")

    with pytest.raises(WrongDirectory, match=r"no identity file.*\(it holds wal\).* --rejoin"):
        opened(path, rejoin=rejoin)


@pytest.mark.parametrize("leftover", ["LOCK", "identity.tmp", "lost+found"])
def test_an_incomplete_new_directory_counts_as_empty(path, leftover):
    OsDisk().makedirs(path)
    (Path(path) / leftover).write_bytes(b"half")

    assert opened(path, rejoin=True).identity.disk_id == 5


def test_a_folder_that_may_not_be_searched_is_somebody_elses(path, monkeypatch):
    """A volume of its own has a `lost+found` that only root may enter."""
    OsDisk().makedirs(f"{path}/lost+found")
    look = Path.stat

    def stat(file, **options):
        if file.parent.name == "lost+found":
            raise PermissionError(errno.EACCES, "Permission denied")
        return look(file, **options)

    monkeypatch.setattr(Path, "stat", stat)
    assert opened(path).identity.disk_id == 5


def test_every_flipped_byte_of_the_identity_file_is_noticed(path):
    opened(path).close()
    file = Path(path) / "identity"
    whole = file.read_bytes()
    for position in range(len(whole)):
        damaged = bytearray(whole)
        damaged[position] ^= 1
        file.write_bytes(damaged)
        with pytest.raises(DamagedFile, match=r"identity is damaged at offset 0"):
            opened(path)
    file.write_bytes(whole + b"x")
    with pytest.raises(DamagedFile, match=r"checksum mismatch in a file of \d+ bytes"):
        opened(path)


def test_an_identity_file_with_other_fields_is_refused(path):
    OsDisk().makedirs(path)
    replace_file(OsDisk(), path, "identity", kind=0x49, payload=b'{"node_name": "n1", "x": 1}')

    with pytest.raises(DamagedFile, match="identity file has unexpected fields"):
        opened(path)


def test_an_identity_file_of_a_newer_version_names_that_version(path):
    OsDisk().makedirs(path)
    frame = encode(Record(0, 0x49, 2, b"{}"), durable=0, salt=0)
    (Path(path) / "identity").write_bytes(frame)

    with pytest.raises(
        DamagedFile, match="version 2, but this kvraft reads version 1; start the version"
    ):
        opened(path)


def test_the_identity_file_is_human_readable(path):
    opened(path).close()

    assert b'"node_name": "n1"' in (Path(path) / "identity").read_bytes()


def test_the_reserve_file_is_allocated_once_and_can_be_released(path):
    directory = opened(path)
    assert not directory.release_after_enospc()

    assert directory.ensure_ballast()
    assert directory.ensure_ballast()
    assert OsDisk().size(directory.ballast_path) == 16 << 20

    assert directory.release_after_enospc()
    assert not OsDisk().exists(directory.ballast_path)
    directory.close()


def test_a_truncated_reserve_file_is_recreated(path):
    directory = opened(path)
    OsDisk().allocate(directory.ballast_path, 100)

    assert directory.ensure_ballast()

    assert OsDisk().size(directory.ballast_path) == 16 << 20
    directory.close()


def test_a_nearly_full_disk_has_no_reserve_file():
    disk = SimulatedDisk(capacity_bytes=1_000_000)
    directory = opened("n1", disk=disk)

    assert not directory.ensure_ballast()

    assert not disk.exists(directory.ballast_path)
    assert directory.ensure_ballast(400_000)


def test_a_released_reserve_file_is_not_recreated_on_a_full_disk():
    disk = SimulatedDisk(capacity_bytes=1_000_000)
    directory = opened("n1", disk=disk)
    assert directory.ensure_ballast(400_000)
    disk.allocate("n1/log", disk.free_bytes("n1"))

    assert directory.release_after_enospc()

    assert not directory.ensure_ballast(400_000)
    assert disk.free_bytes("n1") >= 400_000
