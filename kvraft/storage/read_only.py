"""A view of a disk that never writes, for commands that read a stopped node's files.

These commands run a node's crash recovery, so they find the same data as the node would. The view
hides the files and the torn tail that recovery removes, and discards what recovery writes.
"""

from contextlib import ExitStack

from kvraft.storage.disk import Closeable, Disk, File, FileId
from kvraft.storage.errors import DiskFailed


class ReadOnlyDisk:
    """A `Disk` that accepts the repairs of crash recovery, but leaves the real files unchanged."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._new_directories: set[str] = set()
        self._removed: set[str] = set()
        self._truncated: dict[str, int] = {}

    def listdir(self, path: str) -> list[str]:
        names = [] if path in self._new_directories else self._disk.listdir(path)
        return [name for name in names if f"{path}/{name}" not in self._removed]

    def exists(self, path: str) -> bool:
        return path in self._new_directories or (
            path not in self._removed and self._disk.exists(path)
        )

    def file_id(self, path: str) -> FileId:
        return self._disk.file_id(path)

    def size(self, path: str) -> int:
        return self._truncated[path] if path in self._truncated else self._disk.size(path)

    def read(self, path: str, offset: int = 0, size: int = -1) -> bytes:
        return self._disk.read(path, offset, self._visible(path, offset, size))

    def read_uncached(self, path: str, offset: int, size: int) -> bytes:
        return self._disk.read_uncached(path, offset, self._visible(path, offset, size))

    def _visible(self, path: str, offset: int, size: int) -> int:
        if path not in self._truncated:
            return size
        left = max(self._truncated[path] - offset, 0)
        return left if size < 0 else min(size, left)

    def free_bytes(self, path: str) -> int:
        return self._disk.free_bytes(path)

    def lock(self, path: str, *, shared: bool = True) -> Closeable:
        """Take a shared lock. No node runs on a directory that lacks its lock file."""
        del shared
        return self._disk.lock(path, shared=True) if self._disk.exists(path) else ExitStack()

    # -- The repairs of crash recovery

    def makedirs(self, path: str) -> None:
        if not self._disk.exists(path):
            self._new_directories.add(path)

    def remove(self, path: str) -> None:
        self._removed.add(path)

    def truncate(self, path: str, size: int) -> None:
        self._truncated[path] = size

    def create(self, path: str) -> File:
        """Discard the file. Recovery creates only a commit index file without any record."""
        del path
        return _DiscardedFile()

    def rewrite(self, path: str, offset: int, data: bytes, *, sync: bool = True) -> None:
        """Do nothing. Recovery rewrites only the bytes that it has read, to make them durable."""

    def sync_dir(self, path: str) -> None:
        """Do nothing, because no directory has changed."""

    # -- Writes that only a running node needs

    def append(self, path: str) -> File:
        raise _refused(path, "open")

    def allocate(self, path: str, size: int) -> None:
        del size
        raise _refused(path, "allocation")

    def rename(self, src: str, dst: str) -> None:
        del dst
        raise _refused(src, "rename")


class _DiscardedFile:
    size = 0

    def write(self, data: bytes) -> None:
        self.size += len(data)

    def pad(self, size: int) -> None:
        """Do nothing."""

    def trim(self) -> None:
        """Do nothing."""

    def sync(self) -> None:
        """Do nothing."""

    def close(self) -> None:
        """Do nothing."""


def _refused(path: str, operation: str) -> DiskFailed:
    return DiskFailed(path, operation, "the directory is open only for reading")
