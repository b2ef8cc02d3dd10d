"""Simulates a power failure, by discarding the part of a node's log that was not synced.

A killed process leaves its writes in the page cache, so a kill alone cannot reveal a missing fsync.
"""

import os
import stat
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path


class SyncRecords:
    """A directory that records what a process has synced.

    A record is written after its fsync and before the caller continues. A kill in between only
    discards data that the process has not acknowledged.
    """

    def __init__(self, path: Path) -> None:
        self.path = path

    def recording(self, sync: Callable[[int], None]) -> Callable[..., None]:
        """Wrap an fsync function, so that it records a file's end or a directory's names."""
        self.path.mkdir(exist_ok=True)

        def record(descriptor: int) -> None:
            before = os.fstat(descriptor)
            names = self._names_in(descriptor) if stat.S_ISDIR(before.st_mode) else []
            # The data of a preallocated file ends at the position of the descriptor that appends.
            # Other descriptors have the position 0.
            end = os.lseek(descriptor, 0, os.SEEK_CUR) or before.st_size
            sync(descriptor)
            for name in names:
                name.touch()
            # One write of a fixed width replaces the size, so a kill cannot lose an earlier record.
            file = os.open(self.path / str(before.st_ino), os.O_WRONLY | os.O_CREAT, 0o600)
            try:
                os.write(file, b"%20d" % end)
            finally:
                os.close(file)

        return record

    def durable_bytes(self, file: Path) -> int | None:
        """Return the size of a file's synced data, or None if its name was not synced."""
        found = file.stat()
        if not self._name(file.name, found).exists():
            return None
        with suppress(FileNotFoundError):
            return min(int((self.path / str(found.st_ino)).read_bytes() or 0), found.st_size)
        return 0

    def discard_unsynced(self, log_directory: Path) -> int:
        """Replace the unsynced part of a stopped node's log with zeros, as if only the files' sizes
        had reached the disk. Return the number of lost bytes, without padding.
        """
        lost = 0
        for segment in list(log_directory.glob("*.log")):
            durable = self.durable_bytes(segment)
            with segment.open("r+b") as file:
                start = file.seek(durable or 0)
                unsynced = len(file.read().rstrip(b"\0"))
                file.seek(start)
                lost += file.write(bytes(unsynced))
            if durable is None:
                segment.unlink()
        return lost

    def _names_in(self, directory: int) -> list[Path]:
        names = []
        for name in os.listdir(directory):
            with suppress(FileNotFoundError):  # another thread has removed the file
                names.append(self._name(name, os.stat(name, dir_fd=directory)))
        return names

    def _name(self, name: str, found: os.stat_result) -> Path:
        return self.path / f"{found.st_ino}-{name}"
