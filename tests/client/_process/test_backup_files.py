"""Where a backup is written to: whole, under its name, or not at all."""

import errno
import os
import stat
from io import BytesIO
from pathlib import Path

import pytest

from kvraft.v1 import cluster_pb2
from kvraft_client._process.backup_files import SnapshotFile, SnapshotStream
from kvraft_client.errors import InvalidRequest, Unavailable


def part(chunk: bytes, total: int) -> cluster_pb2.SnapshotResponse:
    return cluster_pb2.SnapshotResponse(index=1, revision=1, total_bytes=total, chunk=chunk)


def names(directory: Path) -> list[str]:
    return sorted(each.name for each in directory.iterdir())


def test_two_backups_to_one_name_do_not_mix(tmp_path: Path) -> None:
    first, second = SnapshotFile(tmp_path / "b"), SnapshotFile(tmp_path / "b")
    first.write(part(b"first", 5))
    second.write(part(b"2nd", 3))
    first.commit()
    assert (tmp_path / "b").read_bytes() == b"first"
    second.commit()
    assert (tmp_path / "b").read_bytes() == b"2nd"
    first.abort()
    assert names(tmp_path) == ["b"]


@pytest.mark.parametrize("kind", ["folder", "pipe", "."])
def test_a_target_that_is_no_regular_file_is_not_replaced(
    tmp_path: Path, monkeypatch, kind: str
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "folder").mkdir()
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(InvalidRequest, match="not an ordinary file"):
        SnapshotFile(kind)
    assert (tmp_path / "pipe").is_fifo()
    assert names(tmp_path) == ["folder", "pipe"]


def write(file: SnapshotFile) -> None:
    file.write(part(b"x", 1))
    file.commit()


@pytest.mark.parametrize("buffering", [0, -1], ids=["at once", "at the end"])
def test_a_full_disk_is_named_and_nothing_is_left(tmp_path: Path, buffering: int) -> None:
    target = SnapshotFile(tmp_path / "b")
    target._file.close()
    target._file = Path("/dev/full").open("wb", buffering)  # noqa: SIM115 - `abort` closes it
    with pytest.raises(OSError, match=r"No space left on device: .*b\..*partial"):
        write(target)
    target.abort()
    assert names(tmp_path) == []


def test_a_folder_that_is_not_there_is_named(tmp_path: Path) -> None:
    with pytest.raises(InvalidRequest, match=r"directory .*/backups does not exist"):
        SnapshotFile(tmp_path / "backups" / "b")


def test_only_its_owner_can_read_a_backup(tmp_path: Path) -> None:
    path = tmp_path / "b"
    path.touch(0o644)
    file = SnapshotFile(path)
    file.write(part(b"secret", 6))
    file.commit()
    assert path.stat().st_mode & 0o777 == 0o600


def test_a_file_system_that_cannot_sync_directories_takes_it(tmp_path: Path, monkeypatch) -> None:
    def fsync(fd: int, plain=os.fsync) -> None:
        if stat.S_ISDIR(os.fstat(fd).st_mode):
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
        plain(fd)

    monkeypatch.setattr(os, "fsync", fsync)
    file = SnapshotFile(tmp_path / "b")
    file.write(part(b"all", 3))
    assert file.commit().size_bytes == 3


def test_a_stream_gets_one_snapshot_whole_or_an_error() -> None:
    stream = BytesIO()
    target = SnapshotStream(stream)
    target.restart()  # nothing was sent yet
    target.write(part(b"ha", 4))
    with pytest.raises(Unavailable, match="incomplete: the connection was lost after 2 of 4 bytes"):
        target.restart()
    with pytest.raises(Unavailable, match="incomplete"):
        target.commit()
    target.write(part(b"lf", 4))
    assert target.commit().size_bytes == 4
    assert stream.getvalue() == b"half"
