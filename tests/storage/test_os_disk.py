"""Removing files that have other names, and sharing a directory's lock."""

import os
from contextlib import closing

import pytest

from kvraft.storage import disk
from kvraft.storage.disk import SHRINK_BYTES, OsDisk
from kvraft.storage.errors import AlreadyLocked

SIZE = 3 * SHRINK_BYTES


@pytest.fixture
def large(tmp_path):
    (file := tmp_path / "large.tmp").touch()
    os.truncate(file, SIZE)
    return file


@pytest.mark.parametrize("link", [os.link, os.symlink])
@pytest.mark.parametrize("name", ["1.snapshot", "1.tmp"])
def test_removing_a_link_does_not_shrink_the_file(tmp_path, large, link, name):
    link(large, tmp_path / name)
    OsDisk().remove(str(tmp_path / name))
    assert ([*tmp_path.iterdir()], large.stat().st_size) == ([large], SIZE)


def test_shrinking_stops_when_the_file_gets_another_name(tmp_path, large, monkeypatch):
    other = tmp_path / "other"
    monkeypatch.setattr(disk.time, "sleep", lambda _: other.exists() or os.link(large, other))
    OsDisk().remove(str(large))
    assert other.stat().st_size == SIZE - SHRINK_BYTES


def test_readers_share_a_lock_that_excludes_a_node(tmp_path):
    lock, path = OsDisk().lock, str(tmp_path / "LOCK")
    with closing(lock(path)), pytest.raises(AlreadyLocked, match=f"pid {os.getpid()}"):
        lock(path, shared=True)
    with (
        closing(lock(path, shared=True)),
        closing(lock(path, shared=True)),
        pytest.raises(AlreadyLocked, match="reads the directory"),
    ):
        lock(path)
