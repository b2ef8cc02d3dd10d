"""A data directory notices that it is a copy."""

import shutil
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from kvraft.storage.directory import DataDirectory
from kvraft.storage.disk import FileId, OsDisk
from kvraft.storage.node_metadata import Move


class Renumbered(OsDisk):
    def __init__(self, file_id):
        self._file_id = file_id

    def file_id(self, path):
        return self._file_id


def start(path, disk=None, *, is_disposable=False):
    """Open a cluster member's directory as a node does, and return the state of its move."""
    disk = disk or OsDisk()
    with closing(DataDirectory.open(disk, str(path), "n1", rejoin=False, new_disk_id=5)) as opened:
        disk.makedirs(opened.wal_path)
        disk.makedirs(opened.snapshot_path)
        opened.save_identity(replace(opened.identity, cluster_id=7))
        opened.detect_copy(is_disposable=is_disposable)
        return opened.facts.metadata.move


def test_a_copy_is_detected_and_remembered_and_its_source_is_unaffected(tmp_path):
    start(tmp_path / "source")
    copy = shutil.copytree(tmp_path / "source", tmp_path / "copy")

    assert [start(copy), start(copy)] == [Move.UNCONFIRMED] * 2
    assert start(tmp_path / "source") == Move.NONE


@pytest.mark.parametrize(("has_lost", "move"), [(False, Move.CONFIRMED), (True, Move.UNCONFIRMED)])
def test_a_waiting_copy_that_is_declared_disposable_stops_waiting(tmp_path, has_lost, move):
    start(tmp_path / "source")
    copy = shutil.copytree(tmp_path / "source", tmp_path / "copy")
    start(copy)
    with closing(DataDirectory.open(OsDisk(), str(copy), "n1", rejoin=False, new_disk_id=5)) as it:
        it.facts.save(replace(it.facts.metadata, has_lost_entries=has_lost))

    assert start(copy, is_disposable=True) == move


def replace_like_tar(file):
    """Write the same content to a new file, which cannot get the old file's inode number."""
    Path(shutil.copy(file, f"{file}.new")).replace(file)


def test_files_that_are_replaced_in_their_directory_are_a_copy(tmp_path):
    assert [start(tmp_path), start(tmp_path)] == [Move.NONE] * 2
    replace_like_tar(tmp_path / "committed")

    assert start(tmp_path) == Move.UNCONFIRMED


def test_an_upgrade_is_no_copy_and_detects_an_archive_from_before_it(tmp_path):
    start(tmp_path)
    (tmp_path / "snapshots/file-location").unlink()

    assert start(tmp_path) == Move.NONE
    replace_like_tar(tmp_path / "committed")
    assert start(tmp_path) == Move.UNCONFIRMED


def test_a_move_that_release_2_0_has_handled_is_not_detected_again(tmp_path):
    start(tmp_path / "source")
    moved = shutil.copytree(tmp_path / "source", tmp_path / "moved")
    outdated = (moved / "snapshots/file-location").read_bytes()
    start(moved, is_disposable=True)
    (moved / "snapshots/file-location").write_bytes(outdated)

    assert start(moved) == Move.NONE


def test_a_renamed_directory_with_new_permissions_is_no_copy(tmp_path):
    start(tmp_path / "old")
    new = (tmp_path / "old").rename(tmp_path / "new")
    for each in new.iterdir():
        each.chmod(0o770)

    assert start(new) == Move.NONE


def test_a_directory_of_an_earlier_release_is_adopted_where_it_is(tmp_path):
    start(tmp_path / "source")
    for name in ("location", "file-location"):
        (tmp_path / "source/snapshots" / name).unlink()
    old = shutil.copytree(tmp_path / "source", tmp_path / "old")

    assert start(old) == Move.NONE
    assert start(shutil.copytree(old, tmp_path / "copy")) == Move.UNCONFIRMED


@pytest.mark.parametrize(
    ("stored", "found", "move"),
    [
        (FileId(12, 1), FileId(12, 2), Move.UNCONFIRMED),  # two new file systems of one kind
        (FileId(12, None), FileId(13, None), Move.UNCONFIRMED),
        (FileId(12, 1), FileId(12, None), Move.NONE),  # a sandbox forbids reading the generation
        (FileId(12, None), FileId(12, 1), Move.NONE),
    ],
)
def test_generations_are_compared_if_both_are_known(tmp_path, stored, found, move):
    start(tmp_path, Renumbered(stored))

    assert start(tmp_path, Renumbered(found)) == move
