"""Reads a simulated node's Raft log for the invariant checks, from its process or from its disk."""

from collections.abc import Callable

from kvraft.consensus.log.journal import Journal
from kvraft.consensus.log.records import Entry
from kvraft.storage.directory import DataDirectory
from kvraft.storage.errors import StorageError
from kvraft.storage.snapshots import SnapshotStore
from kvraft.storage.wal import WriteAheadLog
from kvraft_sim.runtime.disk import SimulatedDisk

DATA = "data"
"""The path of the data directory on every simulated disk."""


class LiveLog:
    """The log of a running process."""

    def __init__(self, journal: Journal, stored_index: Callable[[], int] = lambda: 0) -> None:
        """Wrap a node's Raft log. `stored_index` is a function that reads the last durable log
        index directly from the disk.
        """
        self._journal = journal
        self._stored_index = stored_index

    @property
    def first_index(self) -> int:
        return self._journal.first_index

    @property
    def last_index(self) -> int:
        return self._journal.last_index

    @property
    def durable_index(self) -> int:
        """Index up to which the log would survive a power loss."""
        journal = self._journal
        # While the node repairs corruption by writing its log entries again, it reports only the
        # new copies as durable. The old copies would survive a power loss too, so in that case
        # compute the index from the disk's contents.
        is_rewritten = journal._sequences[0] > journal.durable_sequence  # noqa: SLF001 - a check
        return max(journal.durable_index, self._stored_index() if is_rewritten else 0)

    def entry(self, index: int) -> tuple[int, bytes] | None:
        """Return the term and command of an entry, or None if the entry is missing or corrupt."""
        entries = self._journal.entries
        at = index - entries[0].log_index
        if not 0 <= at < len(entries):
            return None
        command, _, term = entries[at]
        if not command:
            found = self.between(index, index)
            if not found:
                return None
            command = found[0].command
        return term, command

    def between(self, first: int, last: int) -> list[Entry]:
        """Return the entries from `first` to `last`, or an empty list if any of them is corrupt."""
        below = self._journal.first_index
        try:
            return list(self._journal.read_range(first - below, last + 1 - below))
        except StorageError:
            return []


def stored_log(disk: SimulatedDisk, name: str) -> LiveLog:
    """Return the log that a restart would find, by running recovery on a copy of the disk."""
    twin = disk.clone()
    try:
        directory = DataDirectory.open(twin, DATA, name, rejoin=False, new_disk_id=1)
        log = WriteAheadLog.open(twin, directory.wal_path, disk_id=directory.identity.disk_id)
        journal = Journal(log)
        snapshot = SnapshotStore.open(twin, directory.snapshot_path).current
    except StorageError:
        return stored_log(SimulatedDisk(), name)  # Recovery failed, so treat the log as empty.
    if snapshot is not None:
        journal.align(snapshot.index, snapshot.term)
        journal.on_durable(log.sequence)
    return LiveLog(journal)
