"""The `Disk` interface that all storage code uses, and its operating system implementation.

The simulator substitutes its own implementation, so no other storage code may access files
directly.
"""

import errno
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple, Protocol

from kvraft import platforms
from kvraft.storage.errors import AlreadyLocked, DiskFailed, DiskFull, StorageError, UnreadableFile

TEMPORARY = ".tmp"
"""Suffix of a file that is being written or removed. Such files are deleted after a crash."""
SHRINK_BYTES = 16 << 20
"""A large file is truncated in steps of this size before removal. On ext4, freeing 600 MB at once
delayed the fsyncs of other files by 60 to 80 ms. Freeing it in steps delayed them by about 10 ms.
"""
SHRINK_PAUSE_S = 0.005
"""Pause between truncation steps, which lets waiting fsyncs proceed."""
MOST_FREE_BYTES = 1 << 53
"""The free space of a file system that reports more, or no size at all (ramfs, some FUSE drivers).
This number fits into the 64-bit fields of messages, and is exact in metrics and JSON.
"""
_NO_SPACE = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
_DAMAGE = frozenset({errno.EIO, errno.EBADMSG})
_NO_FSYNC = frozenset({errno.EINVAL, errno.ENOTSUP, errno.ENOSYS})
"""The errno values with which a file system reports that it does not support directory fsync."""
CANNOT_SYNC_DIRECTORIES = (
    "this file system cannot make new files durable (typical of folders shared from Windows); "
    "use a local Linux disk, or a named volume in a container"
)


class FileId(NamedTuple):
    """Identifies a file on its file system. A copy of the file has a different ID."""

    inode: int
    generation: int | None
    """Tells apart files that have the same inode number; None if the file system has none."""


class Closeable(Protocol):
    def close(self) -> None:
        """Release the resource. Closing twice is harmless."""


class File(Closeable, Protocol):
    """An append-only file."""

    @property
    def size(self) -> int:
        """The file's current size in bytes, without its padding."""

    def write(self, data: bytes) -> None:
        """Append all of `data`. After an error, an unknown part of it may be in the file."""

    def pad(self, size: int) -> None:
        """Write `size` zeros after the data. Later writes overwrite this padding."""

    def trim(self) -> None:
        """Remove the remaining padding. The new size is durable only after `sync`."""

    def sync(self) -> None:
        """Make all written data durable (fdatasync). Never retry this after an error."""


class Reader(Protocol):
    """The read-only subset of `Disk`."""

    def size(self, path: str) -> int:
        """Size of a file in bytes."""

    def read(self, path: str, offset: int = 0, size: int = -1) -> bytes:
        """Read `size` bytes (-1: all) from `offset`. Returns fewer only at the end of the file."""


class Disk(Reader, Protocol):
    """File system operations. Every failure raises `StorageError`, and paths use `/`."""

    def makedirs(self, path: str) -> None:
        """Create any missing directories, and make the path durable even if it already existed."""

    def listdir(self, path: str) -> list[str]:
        """Names in a directory, sorted."""

    def exists(self, path: str) -> bool:
        """Return whether a file or directory exists."""

    def file_id(self, path: str) -> FileId:
        """Return the ID of a file or directory, which survives renames, remounts and reboots."""

    def read_uncached(self, path: str, offset: int, size: int) -> bytes:
        """Like `read`, but bypass the page cache if the file system supports that."""

    def create(self, path: str) -> File:
        """Create a file that must not exist yet. It is durable only after `sync` and `sync_dir`."""

    def append(self, path: str) -> File:
        """Open an existing file for appending."""

    def rewrite(self, path: str, offset: int, data: bytes, *, sync: bool = True) -> None:
        """Overwrite existing bytes of a file, and make the file durable.

        With `sync=False`, the bytes survive a process crash but not an immediate power loss.
        """

    def truncate(self, path: str, size: int) -> None:
        """Truncate a file durably."""

    def allocate(self, path: str, size: int) -> None:
        """Create a new file and allocate `size` bytes of disk space for it."""

    def rename(self, src: str, dst: str) -> None:
        """Rename atomically, replacing `dst`. The rename is durable only after `sync_dir`."""

    def remove(self, path: str) -> None:
        """Remove a file; durable only after `sync_dir`."""

    def sync_dir(self, path: str) -> None:
        """Make the creations, renames and removals in a directory durable."""

    def free_bytes(self, path: str) -> int:
        """Return the bytes available to an unprivileged process on the file system of `path`."""

    def lock(self, path: str, *, shared: bool = False) -> Closeable:
        """Lock a file until it is closed or the process exits. Raises AlreadyLocked if in use.

        A `shared` lock is for readers. It writes nothing, so the file must exist.
        """


class OsDisk:
    """The `Disk` implementation that uses the operating system's file system."""

    def makedirs(self, path: str) -> None:
        missing: list[Path] = []
        existing = Path(path).absolute()
        with _explained("stat", str(existing)):
            while not (self.exists(str(existing)) and existing.is_dir()):
                if existing.is_symlink():
                    to = (
                        f"it is a link to {existing.readlink()}, which is not a directory; check "
                        "the mount"
                    )
                    raise DiskFailed(str(existing), "mkdir", to)
                missing.append(existing)
                existing = existing.parent
        # An earlier process may have been killed between mkdir and fsync, so sync the parent of the
        # deepest directory that exists. If that parent is unreadable, kvraft did not create
        # anything in it, and the sync is skipped.
        if os.access(existing.parent, os.R_OK):
            try:
                self.sync_dir(str(existing.parent))
            except DiskFailed as error:
                if missing or not _syncs_nothing(error.__cause__):
                    # Ignore the error only if the file system does not support fsync.
                    raise
        for level in reversed(missing):
            with _explained("mkdir", str(level)):
                level.mkdir(exist_ok=True)  # nodes that start concurrently may share a parent
                _give_to_owner(str(level))
            self.sync_dir(str(level.parent))

    def listdir(self, path: str) -> list[str]:
        with _explained("listing", path):
            return sorted(entry.name for entry in Path(path).iterdir())

    def exists(self, path: str) -> bool:
        with _explained("stat", path):  # not `Path.exists`, which can hide permission errors
            try:
                Path(path).stat()
            except FileNotFoundError, NotADirectoryError:
                return False
            return True

    def file_id(self, path: str) -> FileId:
        with _explained("stat", path):
            fd = os.open(path, os.O_RDONLY)
            try:
                return FileId(os.fstat(fd).st_ino, platforms.inode_generation(fd))
            finally:
                os.close(fd)

    def size(self, path: str) -> int:
        with _explained("stat", path):
            return Path(path).stat().st_size

    def read(self, path: str, offset: int = 0, size: int = -1) -> bytes:
        with _reading(path, offset), Path(path).open("rb", buffering=0) as file:
            file.seek(offset)
            wanted = os.fstat(file.fileno()).st_size - offset if size < 0 else size
            pieces: list[bytes] = []
            while wanted > 0 and (piece := file.read(wanted)):
                pieces.append(piece)
                wanted -= len(piece)
            return b"".join(pieces)

    def read_uncached(self, path: str, offset: int, size: int) -> bytes:
        with _reading(path, offset):
            found = platforms.read_direct(path, offset, size)
        return self.read(path, offset, size) if found is None else found

    def create(self, path: str) -> OsFile:
        with _explained("create", path):
            fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            _give_to_owner(path)
            return OsFile(path, fd)

    def append(self, path: str) -> OsFile:
        with _explained("open", path):
            fd = os.open(path, os.O_WRONLY)  # with O_APPEND, writes would follow the padding
            os.lseek(fd, 0, os.SEEK_END)
            return OsFile(path, fd)

    def rewrite(self, path: str, offset: int, data: bytes, *, sync: bool = True) -> None:
        with _explained("rewrite", path), Path(path).open("r+b", buffering=0) as file:
            _write_at(file.fileno(), offset, data)
            if sync:
                platforms.sync(file.fileno())

    def truncate(self, path: str, size: int) -> None:
        with _explained("truncate", path), Path(path).open("r+b", buffering=0) as file:
            os.ftruncate(file.fileno(), size)
            platforms.sync(file.fileno())

    def allocate(self, path: str, size: int) -> None:
        with _explained("allocation", path), Path(path).open("xb", buffering=0) as file:
            _give_to_owner(path)
            platforms.allocate(file.fileno(), size)
            platforms.sync(file.fileno())

    def rename(self, src: str, dst: str) -> None:
        with _explained("rename", src):
            Path(src).rename(dst)

    def remove(self, path: str) -> None:
        """Remove a file, shrinking a large file in steps first (see SHRINK_BYTES).

        A large file is durably renamed first, so that a crash cannot leave it truncated under its
        original name. A file with another hard link is not shrunk, nor is a symbolic link's target.
        """
        with _explained("removal", path):
            size = Path(path).lstat().st_size
            if size > SHRINK_BYTES and not path.endswith(TEMPORARY):
                Path(path).rename(path + TEMPORARY)
                path += TEMPORARY
                self.sync_dir(str(Path(path).parent))
            while size > SHRINK_BYTES and Path(path).stat().st_nlink == 1:
                size -= SHRINK_BYTES
                os.truncate(path, size)
                time.sleep(SHRINK_PAUSE_S)
            Path(path).unlink()

    def sync_dir(self, path: str) -> None:
        with _explained("fsync", path):
            platforms.require_unix()
            fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
            try:
                platforms.sync(fd)
            except OSError as error:
                if error.errno in _NO_FSYNC:
                    raise DiskFailed(path, "fsync", CANNOT_SYNC_DIRECTORIES) from error
                raise
            finally:
                os.close(fd)

    def free_bytes(self, path: str) -> int:
        with _explained("statvfs", path):
            return _free_bytes(path, unknown=MOST_FREE_BYTES)

    def lock(self, path: str, *, shared: bool = False) -> OsFile:
        with _explained("lock", path):
            platforms.require_unix()
            fd = os.open(path, os.O_RDONLY if shared else os.O_RDWR | os.O_CREAT, 0o600)
            try:
                platforms.lock_file(fd, wait=False, shared=shared)
            except BlockingIOError:
                holder = _lock_holder(fd)
                os.close(fd)
                raise AlreadyLocked(f"{path} is locked by another process ({holder})") from None
            if not shared:
                _give_to_owner(path)
                # the PID is informational, and locking must work on a full disk
                with suppress(OSError):
                    os.ftruncate(fd, 0)
                    os.pwrite(fd, b"%d\n" % os.getpid(), 0)
            return OsFile(path, fd)


class OsFile:
    def __init__(self, path: str, fd: int) -> None:
        self._path = path
        self._fd = fd
        self._size = os.fstat(fd).st_size

    @property
    def size(self) -> int:
        return self._size

    def write(self, data: bytes) -> None:
        rest = memoryview(data)
        try:  # `_explained` would add five calls to every write of the log
            while rest:
                written = os.write(self._fd, rest)
                self._size += written
                rest = rest[written:]
        except OSError as error:
            raise _storage_error(error, "write", self._path) from error

    def pad(self, size: int) -> None:
        # With fallocate, the first write to each block would still need a journal commit.
        with _explained("write", self._path):
            _write_at(self._fd, self._size, bytes(size))

    def trim(self) -> None:
        with _explained("truncate", self._path):
            os.ftruncate(self._fd, self._size)

    def sync(self) -> None:
        try:
            platforms.sync(self._fd, data_only=True)
        except OSError as error:
            raise _storage_error(error, "fdatasync", self._path) from error

    def close(self) -> None:
        if self._fd >= 0:
            fd, self._fd = self._fd, -1
            os.close(fd)


def _write_at(fd: int, offset: int, data: bytes) -> None:
    platforms.require_unix()
    rest = memoryview(data)
    while rest:
        written = os.pwrite(fd, rest, offset)
        rest, offset = rest[written:], offset + written


def _lock_holder(fd: int) -> str:
    """Describe the holder of a lock file. The PID in the file is stale if the lock is shared."""
    platforms.require_unix()
    try:
        platforms.lock_file(fd, wait=False, shared=True)
    except BlockingIOError:
        return "pid " + (os.pread(fd, 32, 0).decode("ascii", "replace").strip() or "unknown")
    return "a command that reads the directory"


def _syncs_nothing(error: BaseException | None) -> bool:
    return isinstance(error, OSError) and error.errno in (*_NO_FSYNC, errno.EROFS)


def _give_to_owner(path: str) -> None:
    """When running as root, chown a new file to the directory's owner, so the node can read it."""
    platforms.require_unix()
    if os.geteuid() == 0:
        owner = Path(path).parent.stat()
        if owner.st_uid:
            with suppress(OSError):  # an NFS server with root_squash may forbid chown
                os.chown(path, owner.st_uid, owner.st_gid)


@contextmanager
def _explained(operation: str, path: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise _storage_error(error, operation, path) from error


@contextmanager
def _reading(path: str, offset: int) -> Iterator[None]:
    """Convert read errors to `StorageError`, reporting device errors as file damage."""
    with _explained("read", path):
        try:
            yield
        except OSError as error:
            if error.errno in _DAMAGE:
                raise UnreadableFile(path, offset, error.strerror or str(error)) from error
            raise


def _storage_error(error: OSError, operation: str, path: str) -> StorageError:
    if error.errno in _NO_SPACE:
        return DiskFull(path, _free_bytes(str(Path(path).parent), unknown=0), operation)
    if error.errno == errno.ESPIPE:
        return DiskFailed(path, operation, "the path is a pipe; save its content to a file first")
    return DiskFailed(path, operation, error.strerror or str(error))


def _free_bytes(path: str, *, unknown: int) -> int:
    """Return the free space, or `unknown` if the file system reports no size."""
    platforms.require_unix()
    found = os.statvfs(path)
    if found.f_blocks <= 0 and found.f_bavail <= 0:  # Python makes counts from 2**63 negative
        return unknown
    return min(max(found.f_bavail, 0) * found.f_frsize, MOST_FREE_BYTES)
