"""A node's disk: the log writer and the snapshot store, without blocking."""

from collections.abc import Callable, Sequence

from kvraft.consensus.interface import Committed, TermStart
from kvraft.consensus.log.disk_queue import DiskQueue, Writer
from kvraft.storage.directory import DataDirectory
from kvraft.storage.errors import DiskFull
from kvraft.storage.gauge import DiskGauge
from kvraft.storage.scrub import Damage, Progress, Scrubber
from kvraft.storage.snapshot_file import SnapshotFile
from kvraft.storage.snapshots import SnapshotStore, SnapshotWriter
from kvraft.storage.wal import WriteAheadLog


class QueuedSnapshot:
    """A snapshot file whose blocks are queued, and written in order by a background thread."""

    has_failed = False
    """Whether the disk was full. The file has then been deleted, and further blocks are dropped."""

    def __init__(self, store: SnapshotStore, writer: Writer, index: int, term: int) -> None:
        self._writer = writer
        self._file: SnapshotWriter | None = None
        self._queued_bytes = 0
        self._submit(lambda: self._create(store, index, term), lambda _: None)

    def _submit(self, step: Callable[[], None], done: Callable[[None], None]) -> None:
        self._writer.submit(lambda: self._attempt(step), done)

    def _attempt(self, step: Callable[[], None]) -> None:
        try:
            if not self.has_failed:
                step()
        except DiskFull:
            self.has_failed = True

    def _create(self, store: SnapshotStore, index: int, term: int) -> None:
        # This runs on the writer thread, so that the file is set before the first queued write.
        self._file = store.create(index, term, b"")

    def write(self, block: bytes) -> None:
        self._queued_bytes += len(block)

        def written(_: None) -> None:
            self._queued_bytes -= len(block)

        self._submit(lambda: self._opened().write(block), written)

    def backlog_bytes(self) -> int:
        return self._queued_bytes

    def commit(self, done: Callable[[], None]) -> None:
        self._writer.submit(self._commit, lambda _: done())

    def _commit(self) -> None:
        self._attempt(lambda: self._opened().finish())
        if not self.has_failed:
            self._opened().install()

    def abort(self) -> None:
        self._submit(lambda: self._opened().abort(), lambda _: None)

    def _opened(self) -> SnapshotWriter:
        assert self._file is not None, "the writer thread creates the file first"
        return self._file


class NodeDisk:
    """Disk operations for consensus. None of them blocks the caller without a limit."""

    def __init__(
        self, wal: WriteAheadLog, store: SnapshotStore, directory: DataDirectory, writer: Writer
    ) -> None:
        self.wal = wal
        self._store = store
        self.directory = directory
        self._scrubber = Scrubber(directory, wal, store)
        self._writer = self.queue = DiskQueue(wal, writer)
        self.gauge = DiskGauge(directory, wal, store)
        self._is_measuring = False

    @property
    def current(self) -> SnapshotFile | None:
        """The newest durable snapshot; it is readable until a newer snapshot is committed."""
        return self._store.current

    def pin(self) -> SnapshotFile | None:
        """Return the newest durable snapshot, and keep its file readable until `unpin`."""
        return self._store.pin()

    def unpin(self, snapshot: SnapshotFile) -> None:
        """Stop protecting a snapshot, and delete its file if a newer snapshot exists."""
        self._store.unpin(snapshot)
        if snapshot is not self._store.current:
            self._writer.submit(self._store.remove_superseded, lambda _: None)

    def measure(self) -> None:
        """Update `gauge` in the background, unless a measurement is still pending."""

        def measured(_: None) -> None:
            self._is_measuring = False

        if not self._is_measuring:
            self._is_measuring = True
            self._writer.submit(self.gauge.measure, measured)

    def has_segment_before(self, sequence: int) -> bool:
        """Return whether `drop_before` would delete a segment."""
        return any(first <= sequence for first in self.wal.segments()[1:2])

    def save(self, write: Callable[[], None]) -> None:
        """Run a write of the node's metadata before all later writes; see `DiskQueue.save`."""
        self.queue.save(write)

    def kick(self) -> None:
        """Write and fsync the buffered log records. A fast disk is done when this returns."""
        self._writer.kick()

    def create(self, index: int, term: int) -> QueuedSnapshot:
        return QueuedSnapshot(self._store, self._writer, index, term)

    def drop_before(self, sequence: int) -> None:
        """Delete the log segments whose records are all below this sequence number."""
        self._writer.submit(lambda: self.wal.drop_before(sequence), lambda _: None)

    def scrub(self, done: Callable[[Damage | Progress], None], *, restart: bool) -> None:
        """Verify the checksums of the next chunk on disk, or of the first if `restart` is set."""
        self._writer.submit(lambda: self._scrubber.step(restart=restart), done)

    def keep_committed(self, committed: Committed) -> None:
        """Save the position of the newest committed entry in the commit index file."""
        self._writer.submit(lambda: self.directory.facts.remember(committed), lambda _: None)

    def keep_term_starts(self, starts: Sequence[TermStart]) -> None:
        """Store the first entry of each term, before those entries are trimmed from the log."""
        self._writer.submit(lambda: self.directory.facts.save_term_starts(starts), lambda _: None)
