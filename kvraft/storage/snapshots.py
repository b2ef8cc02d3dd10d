"""The snapshot directory. Snapshots are written atomically and verified before use.

Saving a snapshot is crash-safe because of its order: sync the content, rename the file, update the
CURRENT file that names the newest snapshot, and only then remove older snapshots.
"""

import json
import threading
from collections.abc import Sequence

from kvraft.storage.disk import TEMPORARY, Disk
from kvraft.storage.errors import DamagedSnapshot, DiskFull
from kvraft.storage.small_file import SmallFile
from kvraft.storage.snapshot_file import SnapshotEncoder, SnapshotFile, verify_backup

_CURRENT = "CURRENT"
_CURRENT_KIND = 0x43
_SNAPSHOT = ".snapshot"
SYNC_BYTES = 4 << 20
"""Bytes written between fsyncs of a snapshot. A single final fsync of hundreds of MiB would delay
the log's fsyncs by 0.1 to 0.2 s (measured on ext4).
"""


class SnapshotWriter:
    """A snapshot being written. All methods block and must run on the snapshot thread.

    If the disk is full, a method deletes the unfinished file before it raises DiskFull.
    """

    def __init__(self, store: SnapshotStore, path: str, encoder: SnapshotEncoder) -> None:
        self._store = store
        self._path = path
        self._encoder = encoder
        self._file = store.disk.create(path)
        self._size = self._unsynced = 0
        self._put(encoder.header())

    def write(self, data: bytes) -> None:
        """Append a piece of the encoded state, of any size."""
        if framed := self._encoder.feed(data):
            self._put(framed)

    def _put(self, data: bytes, *, is_last: bool = False) -> None:
        self._size += len(data)
        self._unsynced += len(data)
        self._store.bytes_written += len(data)
        self._store.unfinished_bytes += len(data)
        try:
            self._file.write(data)
            if is_last or self._unsynced >= SYNC_BYTES:
                self._file.sync()
                self._unsynced = 0
        except DiskFull:
            self.abort()
            raise

    def commit(self) -> SnapshotFile:
        """Durably make this snapshot current."""
        self.finish()
        return self.install()

    def finish(self) -> None:
        """Complete and sync the file, which is the first half of `commit`."""
        self._put(self._encoder.finish(), is_last=True)
        self._file.close()

    def install(self) -> SnapshotFile:
        """Make the finished file the current snapshot. After an error, either may be current."""
        self._store.unfinished_bytes -= self._size
        return self._store.install(self._path, self._encoder)

    def abort(self) -> None:
        self._store.unfinished_bytes -= self._size
        self._file.close()
        self._store.disk.remove(self._path)


class SnapshotStore:
    """The snapshot directory: the current snapshot, plus older ones that are still being read."""

    def __init__(self, disk: Disk, directory: str) -> None:
        self.disk = disk
        self.directory = directory
        self.current: SnapshotFile | None = None
        self.pointer = SmallFile(disk, directory, _CURRENT, _CURRENT_KIND)
        """The CURRENT file, which names the current snapshot."""
        self.bytes_written = 0
        self.unfinished_bytes = 0
        """Total size of the snapshots that are being written."""
        self._started = 0
        self._pins: dict[str, int] = {}
        self._lock = threading.Lock()  # protects `current` and `_pins` across threads

    @classmethod
    def open(cls, disk: Disk, directory: str) -> SnapshotStore:
        """Open or create the directory, and verify the current snapshot. Raises DamagedFile."""
        disk.makedirs(directory)
        store = cls(disk, directory)
        names = disk.listdir(directory)
        if _CURRENT in names:
            store.current = store._read_current(names)
        # The previous process may have been killed before it synced the directory. Make the current
        # snapshot durable now, before older snapshots and log segments are deleted.
        disk.sync_dir(directory)
        store._remove_strays(names)
        return store

    def create(self, index: int, term: int, meta: bytes) -> SnapshotWriter:
        """Start writing a snapshot (blocking). Raises ValueError if `meta` exceeds 64 KiB."""
        encoder = SnapshotEncoder(index, term, meta)
        self._started += 1
        return SnapshotWriter(self, f"{self.directory}/{self._started}{TEMPORARY}", encoder)

    def pin(self) -> SnapshotFile | None:
        """Return the current snapshot, and keep its file until `unpin` even if it is superseded."""
        with self._lock:
            if self.current is not None:
                self._pins[self.current.path] = self._pins.get(self.current.path, 0) + 1
            return self.current

    def unpin(self, snapshot: SnapshotFile) -> None:
        """Stop protecting a snapshot file, so that `remove_superseded` can delete it."""
        with self._lock:
            self._pins[snapshot.path] -= 1
            if not self._pins[snapshot.path]:
                del self._pins[snapshot.path]

    def install(self, written: str, encoder: SnapshotEncoder) -> SnapshotFile:
        """Make a fully written snapshot the current one, and remove unused older snapshots."""
        # The name includes the digest, so the rename can overwrite only an identical snapshot.
        path = f"{self.directory}/{encoder.name}"
        self.disk.rename(written, path)
        self.disk.sync_dir(self.directory)
        text = json.dumps({"file": encoder.name, "digest": encoder.digest.hex()}) + "\n"
        self.pointer.replace(text.encode())
        snapshot = encoder.described(self.disk, path)
        with self._lock:
            self.current = snapshot
        self.remove_superseded()
        return snapshot

    def remove_superseded(self) -> None:
        """Remove the snapshots that are neither current nor pinned (blocking)."""
        with self._lock:
            assert self.current is not None, "only a current snapshot supersedes others"
            kept = {*self._pins, self.current.path}
        for name in self.disk.listdir(self.directory):
            if name.endswith(_SNAPSHOT) and f"{self.directory}/{name}" not in kept:
                self.disk.remove(f"{self.directory}/{name}")

    def _read_current(self, names: Sequence[str]) -> SnapshotFile:
        assert self.pointer.payload is not None
        current, pointer = self.pointer.path, json.loads(self.pointer.payload)
        path = f"{self.directory}/{pointer['file']}"
        if pointer["file"] not in names:
            raise DamagedSnapshot(
                path, 0, f"the snapshot is missing, although {current} refers to it"
            )
        snapshot = verify_backup(self.disk, path)
        if snapshot.digest.hex() != pointer["digest"]:
            raise DamagedSnapshot(path, 0, f"{current} expects a snapshot with a different digest")
        return snapshot

    def _remove_strays(self, names: Sequence[str]) -> None:
        """Remove temporary files and superseded snapshots left by a crash.

        If the CURRENT file, which names the newest snapshot, is missing, all complete snapshots are
        kept, because they may be the only copy of the data.
        """
        for name in names:
            path = f"{self.directory}/{name}"
            superseded = (
                name.endswith(_SNAPSHOT) and self.current is not None and self.current.path != path
            )
            if superseded or name.endswith(TEMPORARY):
                self.disk.remove(path)


def remove_snapshots(disk: Disk, directory: str) -> None:
    """Remove all complete snapshots from a directory that no `SnapshotStore` has open."""
    names = disk.listdir(directory) if disk.exists(directory) else []
    # CURRENT goes first, so that it never refers to a missing file.
    for name in sorted(names, key=lambda name: name != _CURRENT):
        if name == _CURRENT or name.endswith(_SNAPSHOT):
            disk.remove(f"{directory}/{name}")
            disk.sync_dir(directory)
