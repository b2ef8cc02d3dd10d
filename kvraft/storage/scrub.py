"""The scrubber, which incrementally verifies a running node's files, bypassing the page cache."""

from collections.abc import Iterator
from enum import Enum
from typing import NamedTuple, Protocol

from kvraft.storage.directory import DataDirectory
from kvraft.storage.disk import Disk
from kvraft.storage.errors import DamagedLog, StorageError
from kvraft.storage.record import FRAME_BYTES, claimed_bytes, decode
from kvraft.storage.segment import MARK, salt_of, segment_path
from kvraft.storage.snapshot_file import BLOCK_BYTES, SnapshotFile, verifying
from kvraft.storage.snapshots import SnapshotStore
from kvraft.storage.wal import WriteAheadLog

STEP_BYTES = BLOCK_BYTES
"""Bytes of the log verified per step. Parsing them holds up the event loop for at most 1 ms."""


class Part(Enum):
    """The kind of file that is damaged."""

    SMALL_FILE = "it is written again already"
    SNAPSHOT = "it needs a new snapshot"
    LOG = "it needs a new segment"


class Damage(NamedTuple):
    part: Part
    error: StorageError
    snapshot: SnapshotFile | None = None


class Progress(Enum):
    """Whether the background check of the node's files is still running or finished cleanly."""

    GOES_ON = "the pass is not over"
    ALL_WHOLE = "the pass is over"


class Restorable(Protocol):
    """A file that can be rewritten from a copy in memory."""

    def check(self) -> None:
        """Raise StorageError if the file on disk differs from the copy in memory."""

    def restore(self) -> None:
        """Rewrite the file from memory."""


class _Uncached:
    """A `Reader` that bypasses the page cache, which may hold an intact copy of a damaged file."""

    def __init__(self, disk: Disk) -> None:
        self.size = disk.size
        self._disk = disk

    def read(self, path: str, offset: int = 0, size: int = -1) -> bytes:
        return self._disk.read_uncached(path, offset, self.size(path) if size < 0 else size)


class Scrubber:
    """Verifies a node's files. It runs on the thread that deletes files, to avoid races."""

    def __init__(self, directory: DataDirectory, wal: WriteAheadLog, store: SnapshotStore) -> None:
        self._disk = store.disk
        self._directory = directory
        self._wal = wal
        self._store = store
        self._salt = salt_of(directory.identity.disk_id)
        self._steps = self._pass()

    def step(self, *, restart: bool) -> Damage | Progress:
        """Verify the next piece of the node's files (blocking). With `restart`, start a new scan.

        The scan also restarts after finding damage. Raises WrongDirectory if the directory is gone.
        """
        if restart:
            self._steps = self._pass()
        found = next(self._steps, Progress.ALL_WHOLE)
        if found is not Progress.GOES_ON:
            self._steps = self._pass()
        return found

    def _pass(self) -> Iterator[Damage | Progress]:
        if facts := [*self._restore_small_files()]:
            yield Damage(Part.SMALL_FILE, StorageError("; ".join(facts)))
        snapshot = self._store.current
        for part, steps in (Part.SNAPSHOT, self._snapshot(snapshot)), (Part.LOG, self._log()):
            try:
                for _ in steps:
                    yield Progress.GOES_ON
            except StorageError as error:
                self._directory.require_in_place()
                yield Damage(part, error, snapshot)

    def _restore_small_files(self) -> Iterator[str]:
        files: list[Restorable] = [*self._directory.small_files, self._store.pointer]
        for file in files:
            try:
                file.check()
            except StorageError as error:
                self._directory.require_in_place()
                file.restore()
                yield error.fact

    def _snapshot(self, snapshot: SnapshotFile | None) -> Iterator[None]:
        if snapshot is not None:
            for _ in verifying(_Uncached(self._disk), snapshot.path):
                yield
                if self._store.current is not snapshot:
                    return

    def _log(self) -> Iterator[None]:
        # Read the durable sequence number before listing the segments, so that none is missed.
        durable, firsts = self._wal.durable, self._wal.segments()
        for first, following in zip(firsts, [*firsts[1:], None], strict=False):
            if following is None:
                yield from self._segment(first, durable)
            else:
                yield from self._segment(first, following - 1, is_closed=True)

    def _segment(self, first: int, last: int, *, is_closed: bool = False) -> Iterator[None]:
        """Verify a log segment's records. A closed segment must also have no trailing bytes."""
        path, offset, sequence = segment_path(self._directory.wal_path, first), 0, first - 1
        while first in self._wal.segments():
            if sequence >= last and (not is_closed or offset == self._disk.size(path)):
                return
            data, at = self._read(path, offset), 0
            while frame := decode(data, at, self._salt if offset + at else 0):
                if frame.sequence != sequence + (frame.kind != MARK):
                    break
                at, sequence = frame.end, frame.sequence
            if not at:
                raise DamagedLog(path, offset, f"log record {sequence + 1} is missing or corrupt")
            offset += at
            yield

    def _read(self, path: str, offset: int) -> memoryview:
        data = memoryview(self._disk.read_uncached(path, offset, STEP_BYTES))
        if len(data) >= FRAME_BYTES and (size := claimed_bytes(data)) > STEP_BYTES:
            return memoryview(self._disk.read_uncached(path, offset, size))
        return data
