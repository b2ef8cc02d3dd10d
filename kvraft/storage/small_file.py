"""A file of one frame that is replaced as a whole, and whose content the process keeps."""

import threading

from kvraft.storage.disk import Disk
from kvraft.storage.errors import DamagedFile
from kvraft.storage.record import framed, read_file, replace_file


class SmallFile:
    """Every method blocks. The scrubber calls `check` and `restore` on another thread."""

    def __init__(self, disk: Disk, directory: str, name: str, kind: int) -> None:
        """Read the file if it is there; raises DamagedFile."""
        self._disk = disk
        self._directory = directory
        self._name = name
        self._kind = kind
        self._lock = threading.RLock()
        self.path = f"{directory}/{name}"
        self.payload = read_file(disk, self.path, kind=kind) if disk.exists(self.path) else None
        """What it holds; None: there is no such file."""

    def replace(self, payload: bytes) -> None:
        """Replace the file, atomically and durably."""
        with self._lock:
            replace_file(self._disk, self._directory, self._name, kind=self._kind, payload=payload)
            self.payload = payload

    def check(self) -> None:
        """Raise a StorageError unless the disk has what was written."""
        with self._lock:
            if self.payload is not None:
                require_content(self._disk, self.path, framed(self._kind, self.payload))

    def restore(self) -> None:
        """Write the file again, from memory."""
        with self._lock:
            if self.payload is not None:
                self.replace(self.payload)


def require_content(disk: Disk, path: str, content: bytes) -> None:
    """Raise a StorageError unless the disk itself has these bytes in a file, and no more."""
    if disk.read_uncached(path, 0, len(content) + 1) != content:
        raise DamagedFile(path, 0, "it is not what this node wrote")
