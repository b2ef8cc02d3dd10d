"""Reads the state of stopped nodes, for example to make a backup when there is no quorum.

A log does not show which of its last entries were committed, so all entries are applied. The state
then includes every acknowledged write, and possibly some unacknowledged writes.

Nothing here writes to a data directory, so the disk may be read-only or full.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from itertools import islice

from kvraft.consensus.interface import ApplyError
from kvraft.consensus.log.journal import Journal, JournalError
from kvraft.consensus.log.pickles import NO_OP, payload_of
from kvraft.consensus.log.records import FIRST_INDEX, Entry, RecordError
from kvraft.core.format.encoding import decode_entry
from kvraft.core.format.layouts import CodecError
from kvraft.core.machine import StateMachine
from kvraft.datadir.open_disk import load_state, open_contents, open_idle
from kvraft.datadir.salvage import salvage
from kvraft.storage.backup_label import Label
from kvraft.storage.directory import identity_of
from kvraft.storage.disk import Disk
from kvraft.storage.errors import DamagedFile, LogGap, StorageError, WrongDirectory
from kvraft.storage.node_metadata import may_have_voted, read_metadata
from kvraft.storage.read_only import ReadOnlyDisk
from kvraft.storage.set_aside import folders_set_aside
from kvraft.storage.snapshot_file import SnapshotEncoder, SnapshotFile
from kvraft.v1.cluster_pb2 import SnapshotResponse

ASK_IT = "omit --data-dir to use the running node, or stop the node first"
READ_ANOTHER = (
    "read another node's directory, or combine several directories in a backup: kvraft snapshot "
    "save --data-dir A --data-dir B FILE"
)
CANNOT_READ = (StorageError, JournalError, RecordError, CodecError)
"""The exceptions which mean that a stopped node's data directory could not be read."""


@dataclass(frozen=True, slots=True)
class StoredState:
    """The state rebuilt from a stopped node's data directory."""

    node: str
    machine: StateMachine
    unix_ms: int
    """Time of the last applied entry, or 0 if the state is that of a snapshot."""
    left_out: int | None
    """Number of entries at the end of the log that were skipped at the caller's request, or None if
    a gap in the log hides that number.
    """
    doubts: Sequence[str] = ()
    """Warnings for the operator about writes that may have been lost to corruption."""


def stored_state(disk: Disk, path: str, before: int | None = None) -> StoredState:
    """Replay a stopped node's log onto its snapshot, optionally stopping before index `before`."""
    disk = ReadOnlyDisk(disk)
    with closing(open_idle(disk, path, ASK_IT)) as directory:
        node, opened = directory.identity.node_name, open_contents(disk, directory)
        current, journal = opened.snapshots.current, Journal(opened.wal)
        index, term = _end_of(current)
        journal.align(index, term)
        behind = journal.read_range(index + 1 - journal.first_index, len(journal))
        stored = _applied(node, current, behind, journal.last_index - index, before)
    if not stored.machine.store.cluster_id:
        raise WrongDirectory(f"{path}: {node} had not joined its cluster yet")
    return stored


def _combined_state(disk: Disk, paths: Sequence[str], before: int | None = None) -> StoredState:
    found = salvage(disk, paths)
    stored = _applied("the cluster", found.snapshot, found.entries, len(found.entries), before)
    if not stored.machine.store.cluster_id:
        raise WrongDirectory("none of these nodes had joined a cluster yet")
    return replace(stored, doubts=found.doubts)


def salvaged_state(disk: Disk, paths: Sequence[str], before: int | None = None) -> StoredState:
    """Recover as much state as possible from data directories, which may be damaged."""
    if len(paths) > 1 or (disk.exists(paths[0]) and folders_set_aside(disk, paths[0])):
        return _combined_state(disk, paths, before)
    try:
        return stored_state(disk, paths[0], before)
    except DamagedFile as damage:
        if not damage.needs_rejoin:
            raise
        try:
            stored = _combined_state(disk, paths, before)
        except StorageError:
            if not isinstance(damage, LogGap):
                raise damage from None
            stored = _state_before_gap(disk, paths[0], damage, before)
        return replace(stored, doubts=(damage.fact, *stored.doubts))


def _state_before_gap(disk: Disk, path: str, gap: LogGap, before: int | None) -> StoredState:
    """Read a log up to its gap. That can lose acknowledged writes, so `before` must ask for it."""
    view = ReadOnlyDisk(disk)
    view.truncate(gap.file, gap.offset)
    try:
        stored = stored_state(view, path, before)
    except DamagedFile:
        raise gap from None
    if before is None:
        raise StorageError(
            gap.fact,
            f"{READ_ANOTHER}. If this directory was copied from a running node, "
            f"--before {stored.machine.store.index + 1} saves the writes that precede the gap",
        )
    return replace(stored, left_out=None)


def outdated(disk: Disk, paths: Sequence[str]) -> list[str]:
    """Return why each directory lacks its cluster's newest writes, or [] if any one is up to date.

    Outdated directories do no harm if an up-to-date one is also given, because the newest log is
    used.
    """
    reasons = {path: _why_outdated(disk, path) for path in paths}
    if any(why is None and _has_joined(disk, path) for path, why in reasons.items()):
        return []
    return [f"{path}: {why}" for path, why in reasons.items() if why]


def _why_outdated(disk: Disk, path: str) -> str | None:
    if not disk.exists(path):
        return None
    with suppress(StorageError):  # damage is reported when the data is read
        metadata = read_metadata(disk, path)
        if metadata.is_removed:
            return "its node was removed from the cluster, and has received no writes since"
        if metadata.has_lost_entries:
            return "its node had lost entries that it acknowledged"
    with suppress(StorageError):
        identity = identity_of(disk, path)
        if identity.rejoining and identity.cluster_id and not folders_set_aside(disk, path):
            return "its node had not finished copying the cluster's data"
    return None


def _has_joined(disk: Disk, path: str) -> bool:
    """Return whether a directory has a cluster's data, or had it before it was damaged."""
    try:
        return bool(identity_of(disk, path).cluster_id or folders_set_aside(disk, path))
    except StorageError:
        return disk.exists(path) and may_have_voted(disk, path)


def _end_of(snapshot: SnapshotFile | None) -> tuple[int, int]:
    return (FIRST_INDEX, 0) if snapshot is None else (snapshot.index, snapshot.term)


def _applied(
    node: str,
    snapshot: SnapshotFile | None,
    behind: Iterable[Entry],
    count: int,
    before: int | None,
) -> StoredState:
    machine = StateMachine() if snapshot is None else load_state(snapshot)
    index, _ = _end_of(snapshot)
    end = index + count + 1
    if before is None:
        before = end
    elif not index < before <= end:
        raise StorageError(
            f"--before must be between {index + 1} and {end} for the log of {node}, got {before}"
        )
    for entry in islice(behind, before - index - 1):
        if entry.command != NO_OP:
            _apply(machine, entry)
    return StoredState(node, machine, machine.store.entry_unix_ms, end - before)


def _apply(machine: StateMachine, entry: Entry) -> None:
    try:
        machine.apply_whole(entry.log_index, decode_entry(bytes(payload_of(entry.command))))
    except Exception as error:
        raise ApplyError(entry.log_index, entry.term, error) from error


def as_backup(machine: StateMachine, unix_ms: int) -> Iterator[SnapshotResponse]:
    """Yield a backup of the state at `unix_ms` in the same messages that the snapshot RPC sends."""
    store = machine.store
    label = Label(unix_ms, store.cluster_id, store.revision)
    encoder = SnapshotEncoder(store.index, 0, label.encode())  # a restore ignores the term
    yield SnapshotResponse(index=store.index, revision=store.revision, chunk=encoder.header())
    for block in machine.freeze_for_backup().blocks():
        yield SnapshotResponse(chunk=encoder.feed(block))
    yield SnapshotResponse(chunk=encoder.finish())
