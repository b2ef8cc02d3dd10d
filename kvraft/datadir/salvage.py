"""Reconstructs one log from several data directories that may each be partly damaged.

An index and a term identify an entry and all its predecessors (Raft's Log Matching property), so
fragments from different logs can be combined. The result ends at the entry with the highest term
and index. That is the log which would win an election among these nodes, so it contains every entry
that a majority of them had committed.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from posixpath import normpath
from typing import NamedTuple

from kvraft.consensus.log.records import ADD, FIRST_INDEX, MEMBERS, RESET, Entry, replay
from kvraft.storage.directory import DamagedDirectory
from kvraft.storage.disk import Disk
from kvraft.storage.errors import StorageError, WrongDirectory
from kvraft.storage.read_only import ReadOnlyDisk
from kvraft.storage.record import Record
from kvraft.storage.remains import good_records, whole_snapshots
from kvraft.storage.segment import MARK
from kvraft.storage.set_aside import folders_set_aside
from kvraft.storage.snapshot_file import SnapshotFile

_MORE_DATA = "add another node's data directory, or restore a backup"


class _Id(NamedTuple):
    """Identifies a log entry. IDs sort in the order that Raft uses to compare candidates' logs."""

    term: int
    log_index: int


@dataclass(frozen=True, slots=True)
class Salvaged:
    """The newest intact snapshot, and the log entries that follow it."""

    snapshot: SnapshotFile | None
    entries: Sequence[Entry]
    doubts: Sequence[str]
    """Warnings for the operator about writes that may be missing from the end of the log."""


@dataclass(slots=True)
class _Log:
    cluster_id: int = 0
    committed_index: int = 0
    last_index: int = FIRST_INDEX
    lost_behind: int = 0
    """Number of synced log records that are missing from the end of the recovered log."""


class _Pieces:
    """The intact Raft entries collected from damaged logs, each linked to its predecessor."""

    def __init__(self) -> None:
        self._entries: dict[_Id, Entry] = {}
        self._previous: dict[_Id, int] = {}

    def add(self, records: Iterable[Record]) -> _Log:
        terms: dict[int, int] = {}  # index -> term, for the entries since the last gap
        log, sequence = _Log(), None
        for record in records:
            before = record.sequence if record.kind == MARK else record.sequence - 1
            if sequence is not None and before > sequence:
                terms = {}
                log.lost_behind += before - sequence
            sequence = record.sequence
            if record.kind == MEMBERS:
                log.cluster_id = replay([record]).members.cluster_id or log.cluster_id
            elif record.kind in (ADD, RESET):
                entry = replay([record]).entries[-1]
                if record.kind == ADD:
                    self._add(entry, terms.get(entry.log_index - 1))
                else:
                    terms, log.committed_index = {}, entry.log_index
                terms[entry.log_index] = entry.term
                log.last_index, log.lost_behind = entry.log_index, 0
        return log

    def _add(self, entry: Entry, previous_term: int | None) -> None:
        name = _Id(entry.term, entry.log_index)
        if self._entries.setdefault(name, entry) != entry:
            raise _parted(entry.log_index)
        if previous_term is not None:
            self._previous[name] = previous_term

    def behind(self, base: _Id) -> list[Entry]:
        """Return the log entries that follow the snapshot whose last included entry is `base`."""
        at, found = max(self._entries, default=base), []
        if at <= base:
            return []
        while at.log_index > base.log_index:
            if at not in self._entries:
                raise StorageError(
                    f"entry {at.log_index} is damaged or missing in all of these directories, and "
                    "no intact snapshot contains it",
                    _MORE_DATA,
                )
            found.append(self._entries[at])
            # If the preceding entry's term was not recorded, look for it under this entry's term.
            guess = base.term if at.log_index - 1 == base.log_index else at.term
            at = _Id(self._previous.get(at, guess), at.log_index - 1)
        if at != base:
            raise _parted(base.log_index)
        return found[::-1]


def _parted(index: int) -> WrongDirectory:
    return WrongDirectory(
        f"these directories differ in entry {index}: one of them is from a copy of the cluster "
        "that has diverged"
    )


def salvage(disk: Disk, paths: Sequence[str]) -> Salvaged:
    """Merge the logs of stopped nodes' data directories, including their quarantined data.

    Raises StorageError if the fragments do not form a complete log.
    """
    pieces, logs = _Pieces(), {}
    snapshots: list[SnapshotFile] = []
    inside = [
        folder for path in paths if disk.exists(path) for folder in folders_set_aside(disk, path)
    ]
    with ExitStack() as stack:
        locked = [
            stack.enter_context(closing(DamagedDirectory(ReadOnlyDisk(disk), path)))
            for path in dict.fromkeys(map(normpath, (*paths, *inside)))
        ]
        _require_one_cluster(each.cluster_id for each in locked)
        for each in locked:
            log = logs[each.path] = pieces.add(good_records(disk, each.wal_path, each.disk_id))
            if not (each.disk_id or log.cluster_id):
                raise WrongDirectory(f"{each.path} is too damaged to identify its cluster")
            log.cluster_id = log.cluster_id or each.cluster_id
            log.committed_index = max(log.committed_index, each.committed_index)
            snapshots += whole_snapshots(disk, each.snapshot_path)
    _require_one_cluster(log.cluster_id for log in logs.values())
    newest = max(snapshots, key=lambda each: each.index, default=None)
    base = _Id(0, FIRST_INDEX) if newest is None else _Id(newest.term, newest.index)
    entries = pieces.behind(base)
    return Salvaged(newest, entries, _doubts(logs, base.log_index + len(entries)))


def members_with_data(disk: Disk, path: str) -> set[str]:
    """Return the members that have registered a disk ID, according to a log's intact records."""
    with closing(DamagedDirectory(disk, path)) as directory:
        records = good_records(disk, directory.wal_path, directory.disk_id)
        tables = [each for each in records if each.kind == MEMBERS]
    return {*replay(tables[-1:]).members.disks}


def _require_one_cluster(ids: Iterable[int]) -> None:
    if len(set(ids) - {0}) > 1:
        raise WrongDirectory("these directories belong to different clusters")


def _doubts(logs: Mapping[str, _Log], last_index: int) -> list[str]:
    """Warn about possibly lost entries; raise StorageError if a committed entry is missing."""
    committed = max(log.committed_index for log in logs.values())
    if last_index < committed:
        raise StorageError(
            f"entry {committed} was committed, but none of these directories has an intact copy",
            _MORE_DATA,
        )
    return [
        f"the end of the log in {path} is damaged: writes after entry {last_index} are missing, "
        "and may have been acknowledged"
        for path, log in logs.items()
        if log.last_index + log.lost_behind > last_index
    ]
