"""A small checksummed file that is replaced atomically and cached in memory."""

import threading

from kvraft.storage.disk import Disk
from kvraft.storage.errors import DamagedFile
from kvraft.storage.record import framed, read_file, replace_file


class SmallFile:
    """A cached metadata file. Its methods block, and are safe to call from several threads."""

    def __init__(self, disk: Disk, directory: str, name: str, kind: int) -> None:
        """Read the file if it exists. Raises DamagedFile."""
        self._disk = disk
        self._directory = directory
        self._name = name
        self._kind = kind
        self._lock = threading.RLock()
        self.path = f"{directory}/{name}"
        self.payload = read_file(disk, self.path, kind=kind) if disk.exists(self.path) else None
        """The file's content, or None if the file does not exist."""

    def replace(self, payload: bytes) -> None:
        """Replace the file, atomically and durably."""
        with self._lock:
            replace_file(self._disk, self._directory, self._name, kind=self._kind, payload=payload)
            self.payload = payload

    def remove(self) -> None:
        """Remove the file durably, if it is known to exist."""
        with self._lock:
            if self.payload is not None:
                if self._disk.exists(self.path):
                    self._disk.remove(self.path)
                self._disk.sync_dir(self._directory)
                self.payload = None

    def check(self) -> None:
        """Raise StorageError if the file on disk differs from the copy in memory."""
        with self._lock:
            if self.payload is not None:
                require_content(self._disk, self.path, framed(self._kind, self.payload))

    def restore(self) -> None:
        """Rewrite the file from memory."""
        with self._lock:
            if self.payload is not None:
                self.replace(self.payload)


def require_content(disk: Disk, path: str, content: bytes) -> None:
    """Raise StorageError unless the file, read without the page cache, equals `content`."""
    if disk.read_uncached(path, 0, len(content) + 1) != content:
        raise DamagedFile(path, 0, "the content differs from what this node wrote")
