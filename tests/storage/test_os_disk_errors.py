"""The real disk: what each operation does, and that every failure is explained."""

import errno
import os
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvraft.storage.disk import MOST_FREE_BYTES, SHRINK_BYTES, OsDisk
from kvraft.storage.errors import AlreadyLocked, DiskFailed, DiskFull
from kvraft.v1.cluster_pb2 import StatusResponse

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


@pytest.fixture
def disk():
    return OsDisk()


def test_files_are_created_appended_read_and_truncated(disk, tmp_path):
    path = str(tmp_path / "file")
    file = disk.create(path)
    file.write(b"abc")
    file.sync()
    file.close()
    file.close()
    again = disk.append(path)
    again.write(b"def")
    assert again.size == disk.size(path) == 6
    again.close()

    assert disk.read(path) == b"abcdef"
    assert disk.read(path, 4) == b"ef"
    assert disk.read(path, 1, 2) == b"bc"
    assert disk.read(path, 5, 100) == b"f"
    disk.rewrite(path, 1, b"BC")
    disk.truncate(path, 4)
    assert disk.read(path) == b"aBCd"
    disk.rename(path, path + "2")
    disk.sync_dir(str(tmp_path))
    assert disk.listdir(str(tmp_path)) == ["file2"]
    disk.remove(path + "2")
    assert not disk.exists(path + "2")


def test_directories_are_made_with_their_parents(disk, tmp_path):
    path = str(tmp_path / "a" / "b" / "c")

    disk.makedirs(path)
    disk.makedirs(path)

    assert disk.listdir(path) == []


def test_the_parent_of_a_directory_is_synced_even_if_it_was_there(disk, tmp_path, monkeypatch):
    """A process may have been killed between mkdir and fsync."""
    synced = []
    monkeypatch.setattr(OsDisk, "sync_dir", lambda _self, path: synced.append(path))
    (tmp_path / "a").mkdir()

    disk.makedirs(str(tmp_path / "a"))
    disk.makedirs(str(tmp_path / "a" / "b"))

    assert synced == [str(tmp_path), str(tmp_path), str(tmp_path / "a")]


@pytest.mark.parametrize("number", [errno.EINVAL, errno.EROFS])
def test_a_volume_may_stand_in_a_directory_that_cannot_be_synced(
    disk, tmp_path, monkeypatch, number
):
    """The root of an image is read-only, or of a file system without fsync."""

    def refuse(_fd):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(os, "fsync", refuse)
    disk.makedirs(str(tmp_path))
    with pytest.raises(DiskFailed) as refused:
        disk.makedirs(f"{tmp_path}/new")
    is_shared = "shared from Windows" in str(refused.value) and "named volume" in str(refused.value)
    assert is_shared is (number == errno.EINVAL)


def test_a_parent_without_permission_is_not_synced(disk, tmp_path, monkeypatch):
    synced = []
    monkeypatch.setattr(OsDisk, "sync_dir", lambda _self, path: synced.append(path))
    monkeypatch.setattr(os, "access", lambda _path, _mode: False)

    disk.makedirs(str(tmp_path / "a"))

    assert synced == [str(tmp_path)]


def test_nodes_that_start_together_may_make_the_same_parent(disk, tmp_path, monkeypatch):
    mkdir, raced = Path.mkdir, []

    def second(path, *arguments, **options):
        if not path.exists():
            mkdir(path)
            raced.append(path.name)
        mkdir(path, *arguments, **options)

    monkeypatch.setattr(Path, "mkdir", second)
    disk.makedirs(str(tmp_path / "nodes" / "n1"))

    assert raced == ["nodes", "n1"]


def test_a_file_in_a_folder_that_may_not_be_searched_neither_exists_nor_is_absent(
    disk, tmp_path, monkeypatch
):
    assert not disk.exists(str(tmp_path / "file"))
    denied = PermissionError(errno.EACCES, os.strerror(errno.EACCES))
    monkeypatch.setattr(Path, "stat", Mock(side_effect=denied))
    with pytest.raises(DiskFailed, match=r"stat of .*file failed: Permission denied"):
        disk.exists(str(tmp_path / "file"))


def test_a_path_that_may_not_be_looked_at_is_named(disk, tmp_path):
    with pytest.raises(DiskFailed, match=r"stat of .*xxx failed: File name too long"):
        disk.makedirs(str(tmp_path / ("x" * 300)))


def test_a_relative_path_works(disk, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    disk.makedirs("data/wal")
    disk.create("data/wal/file").close()

    assert disk.listdir("data/wal") == ["file"]


def test_a_file_is_never_created_over_another(disk, tmp_path):
    path = str(tmp_path / "file")
    disk.create(path).close()

    with pytest.raises(DiskFailed, match=r"create of .*file failed: File exists"):
        disk.create(path)
    with pytest.raises(DiskFailed, match="File exists"):
        disk.allocate(path, 10)


@pytest.mark.parametrize(
    ("operation", "arguments"),
    [
        ("listdir", ()),
        ("size", ()),
        ("read", ()),
        ("append", ()),
        ("rewrite", (0, b"x")),
        ("truncate", (0,)),
        ("remove", ()),
        ("sync_dir", ()),
        ("rename", ("elsewhere",)),
        ("free_bytes", ()),
    ],
)
def test_a_missing_file_is_named(disk, tmp_path, operation, arguments):
    path = str(tmp_path / "absent")

    with pytest.raises(DiskFailed, match=r"absent failed: No such file"):
        getattr(disk, operation)(path, *arguments)


def test_a_file_in_place_of_a_directory_is_named(disk, tmp_path):
    (tmp_path / "file").write_bytes(b"")

    with pytest.raises(DiskFailed, match=r"mkdir of .*file"):
        disk.makedirs(str(tmp_path / "file"))


def test_a_link_to_a_volume_that_is_not_mounted_is_named(disk, tmp_path):
    (tmp_path / "data").symlink_to("/srv/not-mounted")

    with pytest.raises(DiskFailed, match=r"data failed: it is a link to /srv/not-mounted"):
        disk.makedirs(str(tmp_path / "data/n1"))


def test_allocated_bytes_are_reserved_on_the_disk(disk, tmp_path):
    path = tmp_path / "ballast"

    disk.allocate(str(path), 1 << 20)

    assert path.stat().st_size == 1 << 20
    assert path.stat().st_blocks * 512 >= 1 << 20


def test_a_full_disk_names_the_path_and_the_free_bytes(disk):
    file = disk.append("/dev/full")

    with pytest.raises(DiskFull, match=r"disk full: write of /dev/full failed with \d+ bytes free"):
        file.write(b"x")
    file.close()


@pytest.mark.parametrize(("free_bytes", "expected"), [(4096, False), (1 << 30, True)])
def test_a_file_system_without_free_inodes_is_full(free_bytes, expected):
    assert ("df -i" in str(DiskFull("x", free_bytes, "create"))) is expected


def test_a_failed_fsync_is_explained(disk):
    file = disk.append(os.devnull)

    with pytest.raises(DiskFailed, match=r"fdatasync of .* failed: Invalid argument"):
        file.sync()
    file.close()


def test_free_bytes_are_those_of_the_file_system(disk, tmp_path):
    found = os.statvfs(tmp_path)

    assert disk.free_bytes(str(tmp_path)) == pytest.approx(
        found.f_bavail * found.f_frsize, abs=1 << 30
    )


def report_blocks(monkeypatch, total, free):
    monkeypatch.setattr(os, "statvfs", lambda _: Mock(f_blocks=total, f_bavail=free, f_frsize=4096))


@pytest.mark.parametrize(
    ("total", "free", "expected"),
    [
        pytest.param(100, 0, 0, id="full"),
        pytest.param(0, 0, MOST_FREE_BYTES, id="no size"),
        pytest.param(0, 2, 8192, id="only the free space"),
        pytest.param(1 << 60, 1 << 60, MOST_FREE_BYTES, id="more than 64 bits"),
        pytest.param(100, -1, 0, id="full beyond the reserve"),
        pytest.param(-1, -1, MOST_FREE_BYTES, id="the largest unsigned count"),
    ],
)
def test_the_free_bytes_of_any_file_system_fit_into_a_status(
    disk, monkeypatch, total, free, expected
):
    report_blocks(monkeypatch, total, free)

    assert StatusResponse(disk_free_bytes=disk.free_bytes("/")).disk_free_bytes == expected


def test_a_full_file_system_without_a_size_reports_no_free_bytes(disk, monkeypatch):
    report_blocks(monkeypatch, 0, 0)
    file = disk.append("/dev/full")

    with pytest.raises(DiskFull) as raised:
        file.write(b"x")
    file.close()
    assert raised.value.free_bytes == 0


def test_a_lock_is_exclusive_until_closed_and_names_its_holder(disk, tmp_path):
    path = str(tmp_path / "LOCK")
    lock = disk.lock(path)

    with pytest.raises(AlreadyLocked, match=rf"LOCK is locked by .* \(pid {os.getpid()}\)"):
        disk.lock(path)
    lock.close()
    disk.lock(path).close()


def test_a_lock_ends_with_its_process(disk, tmp_path):
    path = str(tmp_path / "LOCK")
    script = (
        "import sys\nfrom kvraft.storage.disk import OsDisk\n"
        "lock = OsDisk().lock(sys.argv[1])\nprint('locked', flush=True)\nsys.stdin.read()\n"
    )
    other = subprocess.Popen(
        [sys.executable, "-c", script, path], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    with other:
        assert other.stdout.readline() == b"locked\n"
        with pytest.raises(AlreadyLocked, match=f"pid {other.pid}"):
            disk.lock(path)
        other.kill()
        other.wait()

    disk.lock(path).close()


def test_a_large_file_is_freed_in_steps(tmp_path, monkeypatch):
    steps = []
    truncate = os.truncate
    monkeypatch.setattr(
        os, "truncate", lambda path, size: steps.append(size) or truncate(path, size)
    )
    path = tmp_path / "large"
    with path.open("wb") as file:
        file.truncate(3 * SHRINK_BYTES + 1)
    OsDisk().remove(str(path))

    assert steps == [2 * SHRINK_BYTES + 1, SHRINK_BYTES + 1, 1]
    assert not path.exists()


def test_files_created_by_root_belong_to_the_owner_of_the_directory(disk, tmp_path):
    """`kvraft resume` by an administrator, on the directory of a service."""
    if os.geteuid() == 0:
        os.chown(tmp_path, 12_345, 12_346)
    owner = tmp_path.stat()
    disk.create(f"{tmp_path}/file").close()
    disk.lock(f"{tmp_path}/LOCK").close()
    disk.allocate(f"{tmp_path}/ballast", 10)
    disk.makedirs(f"{tmp_path}/wal")
    made = [each.stat() for each in tmp_path.iterdir()]
    assert [(each.st_uid, each.st_gid) for each in made] == [(owner.st_uid, owner.st_gid)] * 4
