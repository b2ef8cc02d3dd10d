"""One log from several data directories, each of which may be damaged in other places.

An index and a term name one entry, and with it all before it (Raft's Log Matching). So the pieces
of all logs fit together. The entry with the highest term and index ends the log that an election
among these nodes would choose, and that log has all that a majority of them had committed.
"""

from collections.abc import Iterable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from typing import NamedTuple

from kvraft.consensus.log import ADD, FIRST_INDEX, RESET, Entry, replay
from kvraft.storage.directory import DamagedDirectory
from kvraft.storage.disk import Disk
from kvraft.storage.errors import StorageError, WrongDirectory
from kvraft.storage.record import Record
from kvraft.storage.remains import good_records, whole_snapshots
from kvraft.storage.snapshot_file import SnapshotFile


class _Id(NamedTuple):
    """Names an entry; the order is that of elections."""

    term: int
    log_index: int


@dataclass(frozen=True, slots=True)
class Salvaged:
    """The newest whole snapshot, and the log behind it."""

    snapshot: SnapshotFile | None
    entries: Sequence[Entry]


class _Pieces:
    """All entries that were found, each with the term of the one before it where that is known."""

    def __init__(self) -> None:
        self._entries: dict[_Id, Entry] = {}
        self._previous: dict[_Id, int] = {}

    def add(self, records: Iterable[Record]) -> None:
        """Take in the records of one log."""
        terms: dict[int, int] = {}  # of its entries since the last hole
        sequence = 0
        for record in records:
            if record.sequence != sequence + 1:
                terms = {}
            sequence = record.sequence
            if record.kind == RESET:
                (start,) = replay([record]).entries
                terms = {start.log_index: start.term}
            elif record.kind == ADD:
                entry = replay([record]).entries[-1]
                name = _Id(entry.term, entry.log_index)
                if self._entries.setdefault(name, entry) != entry:
                    raise _parted(entry.log_index)
                if entry.log_index - 1 in terms:
                    self._previous[name] = terms[entry.log_index - 1]
                terms[entry.log_index] = entry.term

    def behind(self, base: _Id) -> list[Entry]:
        """Return the log from behind a committed entry to the newest one."""
        at, found = max(self._entries, default=base), []
        if at <= base:
            return []
        while at.log_index > base.log_index:
            if at not in self._entries:
                raise StorageError(
                    f"entry {at.log_index} is damaged or gone in all of these directories, and no "
                    "snapshot that has it is whole: add another node's, or restore a backup"
                )
            found.append(self._entries[at])
            # Without a link, only an entry of the same term is certain to be the one before it.
            guess = base.term if at.log_index - 1 == base.log_index else at.term
            at = _Id(self._previous.get(at, guess), at.log_index - 1)
        if at != base:
            raise _parted(base.log_index)
        return found[::-1]


def _parted(index: int) -> WrongDirectory:
    return WrongDirectory(
        f"these directories differ in entry {index}: one is of a copy that has gone on by itself"
    )


def salvage(disk: Disk, paths: Sequence[str]) -> Salvaged:
    """Read directories of stopped nodes; a StorageError says why they make no whole log."""
    with ExitStack() as stack:
        directories = [stack.enter_context(closing(DamagedDirectory(disk, each))) for each in paths]
        if len({each.cluster_id for each in directories} - {0}) > 1:
            raise WrongDirectory("these directories are of different clusters")
        pieces = _Pieces()
        snapshots: list[SnapshotFile] = []
        for each in directories:
            pieces.add(good_records(disk, each.wal_path, each.disk_id))
            snapshots += whole_snapshots(disk, each.snapshot_path)
    newest = max(snapshots, key=lambda each: each.index, default=None)
    base = _Id(0, FIRST_INDEX) if newest is None else _Id(newest.term, newest.index)
    entries = pieces.behind(base)
    committed = max(each.committed_index for each in directories)
    if base.log_index + len(entries) < committed:
        raise StorageError(
            f"entry {committed} was committed, and none of these directories has it whole: add "
            "another node's, or restore a backup"
        )
    return Salvaged(newest, entries)
