"""Measures the disk's free space in the background, so that the event loop can read it."""

from contextlib import suppress
from typing import NamedTuple

from kvraft.storage.directory import BALLAST_BYTES, DataDirectory
from kvraft.storage.errors import StorageError
from kvraft.storage.segment import segment_path
from kvraft.storage.snapshots import SnapshotStore
from kvraft.storage.wal import WriteAheadLog

RELEASE_BYTES = BALLAST_BYTES // 4
"""Free space below which the reserve file is deleted, so that votes and metadata still fit."""
RESTORE_BYTES = 16 * BALLAST_BYTES
"""Free space above which a missing reserve file is created."""


class DiskUsage(NamedTuple):
    """The space on a node's disk. Log records count as written as soon as they are appended."""

    free_bytes: int
    file_bytes: int = 0
    """Total size of the log, the current snapshot and the unfinished snapshots."""
    unfinished_bytes: int = 0
    """Size of the snapshots that are being written or received."""


class DiskGauge:
    """The latest measurement of the disk, corrected for the node's own writes since then."""

    def __init__(self, directory: DataDirectory, wal: WriteAheadLog, store: SnapshotStore) -> None:
        """Create the gauge, and take the first measurement (blocking)."""
        self._directory, self._wal, self._store = directory, wal, store
        self._closed: dict[int, int] = {}  # the size of each segment that no longer grows
        self._owes_ballast = directory.lacks_ballast
        self.measure()

    def usage(self) -> DiskUsage:
        """Return the present usage, without touching the disk."""
        (free, files, unfinished), log_before, snapshots_before = self._measured
        snapshots = self._store.bytes_written - snapshots_before
        growth = self._wal.bytes_appended - log_before + snapshots
        return DiskUsage(max(free - growth, 0), files + growth, unfinished + snapshots)

    def measure(self) -> None:
        """Measure the disk (blocking). Must run on the thread that writes the snapshots."""
        store, written = self._store, self._wal.bytes_written
        files = self._log_bytes() + (store.current.file_bytes if store.current else 0)
        unfinished = store.unfinished_bytes
        usage = DiskUsage(self._free_bytes(), files + unfinished, unfinished)
        self._measured = usage, written, store.bytes_written  # one atomic assignment

    def _free_bytes(self) -> int:
        """Return the free space, after deleting or restoring the reserve file if that is due."""
        directory, disk = self._directory, self._store.disk
        free = disk.free_bytes(directory.path)
        if free < RELEASE_BYTES and directory.release_after_enospc():
            self._owes_ballast = True
        elif free > RESTORE_BYTES and self._owes_ballast:
            self._owes_ballast = False
            directory.ensure_ballast()
        else:
            return free
        return disk.free_bytes(directory.path)

    def _log_bytes(self) -> int:
        segments = self._wal.segments()
        self._closed = {it: self._closed.get(it) or self._size(it) for it in segments[:-1]}
        return sum(self._closed.values()) + sum(map(self._size, segments[-1:]))

    def _size(self, segment: int) -> int:
        with suppress(StorageError):  # the scrubber reports and repairs a lost segment
            return self._store.disk.size(segment_path(self._directory.wal_path, segment))
        return 0
