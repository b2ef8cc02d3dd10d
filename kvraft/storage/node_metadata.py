"""Durable node state outside the log: node metadata, commit index and term history.

These are three separate files. kvraft 0.1 ignores them, so a node can be downgraded to it.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from struct import Struct
from typing import Final

from kvraft.storage.disk import TEMPORARY, Disk
from kvraft.storage.errors import NEWER_ADVICE, DamagedFile
from kvraft.storage.record import decode, framed, write_new
from kvraft.storage.small_file import SmallFile, require_content

_METADATA: Final = "standing"
_METADATA_KIND: Final = 0x53
_OLD: Final = ("members", "origin", "stopped")
"""The fields that kvraft 0.2 reads. It rejects others, so those are written only once set."""
_COMMITTED: Final = "committed"
_COMMITTED_KIND: Final = 0x43
_COMMIT_RECORD: Final = Struct(">QQQQ")  # disk ID, followed by a CommitRecord
_TERM_STARTS: Final = "terms"
_TERM_STARTS_KIND: Final = 0x54
METADATA_FILES: Final = (_METADATA, _COMMITTED, _TERM_STARTS)
_SLOT_BYTES: Final = 512
"""Each commit record has its own sector, so a torn write leaves the other record intact."""

CommitRecord = tuple[int, int, int]
"""A committed entry's index and term, and the term in which the node learned of the commit."""
Start = tuple[int, int, int]
"""The index and term of a term's first entry, and a digest of the entry that follows it."""


@dataclass(frozen=True, slots=True)
class NodeMetadata:
    """The membership state that determines whether this node may run and vote."""

    members: Mapping[str, int] = field(default_factory=dict)
    """The cluster's members, each with the disk ID seen before this node's first vote (0 if none).
    If empty, the node belongs to no cluster yet and does not vote.
    """
    origin: int = 0
    """Fingerprint of the backup from which another member restored this cluster, or 0."""
    stopped: str = ""
    """The reason for a safety stop that an operator must clear; empty if there is none."""
    disk_ids: Sequence[int] = ()
    """The disk IDs that this disk has adopted through rotation; the last one is current."""
    next_disk_id: int = 0
    """The disk ID that this disk adopts once the member table records it, or 0."""
    successors: Sequence[tuple[int, int]] = ()
    """Pairs of another member's disk ID and its next disk ID. A peer that presents only the older
    ID is running on a stale copy of its disk.
    """
    members_index: int = 0
    """Log index of the member table that assigned the current disk ID; `members` then comes from
    that table. The local log may not have reached this index.
    """
    addresses: Mapping[str, str] = field(default_factory=dict)
    """Member addresses cached from the log, for use before the log is read or if it is damaged.
    This cache is never used to count a quorum.
    """
    given: Mapping[str, str] = field(default_factory=dict)
    """The `--peers` and `--join` addresses from the node's last run at its recorded address."""
    is_removed: bool = False


def may_have_voted(disk: Disk, path: str) -> bool:
    """Return whether the node has saved its initial members, which it does before it votes."""
    return disk.exists(f"{path}/{_METADATA}")


def read_metadata(disk: Disk, path: str) -> NodeMetadata:
    """Read a data directory's node metadata. Raises DamagedFile."""
    return _parsed(SmallFile(disk, path, _METADATA, _METADATA_KIND))


def _parsed(file: SmallFile) -> NodeMetadata:
    try:
        return NodeMetadata(**json.loads(file.payload or b"{}"))
    except TypeError as error:
        problem = f"the file has fields that this kvraft does not know ({error})"
        raise DamagedFile(file.path, 0, problem, NEWER_ADVICE) from error


class MetadataFiles:
    """Reads and writes a data directory's node metadata, commit index and term history files."""

    def __init__(self, disk: Disk, path: str, disk_id: int) -> None:
        self._metadata = SmallFile(disk, path, _METADATA, _METADATA_KIND)
        self.metadata = _parsed(self._metadata)
        self._commit_index = CommitIndexFile(disk, path, disk_id)
        self.committed = self._commit_index.newest
        self._terms = SmallFile(disk, path, _TERM_STARTS, _TERM_STARTS_KIND)
        self.term_starts = [(a, b, c) for a, b, c in json.loads(self._terms.payload or b"[]")]
        self.files: Sequence[SmallFile | CommitIndexFile] = (
            self._metadata,
            self._commit_index,
            self._terms,
        )

    def save(self, metadata: NodeMetadata) -> None:
        """Replace the node metadata atomically and durably (blocking)."""
        fields = {name: value for name, value in asdict(metadata).items() if value or name in _OLD}
        self._metadata.replace((json.dumps(fields, sort_keys=True, indent=1) + "\n").encode())
        self.metadata = metadata

    def remember(self, committed: CommitRecord) -> None:
        """Record an entry that is committed and stored on this disk."""
        self._commit_index.write(committed)

    def save_term_starts(self, starts: Sequence[Start]) -> None:
        """Save the first entries of past terms, which may precede the start of the log."""
        if list(starts) != self.term_starts:
            self.term_starts = [*starts]
            self._terms.replace(json.dumps(self.term_starts).encode())


class CommitIndexFile:
    """The file `committed`, with two slots that the snapshot thread writes alternately."""

    def __init__(self, disk: Disk, directory: str, disk_id: int) -> None:
        self._disk = disk
        self._directory = directory
        self._path = f"{directory}/{_COMMITTED}"
        self._disk_id = disk_id
        self._content = bytearray(2 * _SLOT_BYTES)
        if disk.exists(self._path) and disk.size(self._path) == len(self._content):
            self._content[:] = disk.read(self._path)
        else:
            write_new(disk, self._path, bytes(self._content))
            disk.sync_dir(directory)
        newest, self._slot = max(_commit_records(bytes(self._content), disk_id), default=(None, 0))
        self.newest: CommitRecord | None = newest
        """The newest commit record found at startup."""

    def write(self, committed: CommitRecord) -> None:
        """Overwrite the older slot with a new commit record.

        The write is not synced. Losing it in a power failure only weakens damage detection, and
        commits are spared an fsync.
        """
        record = framed(_COMMITTED_KIND, _COMMIT_RECORD.pack(self._disk_id, *committed))
        self._slot = 1 - self._slot
        offset = self._slot * _SLOT_BYTES
        self._disk.rewrite(self._path, offset, record, sync=False)
        self._content[offset : offset + len(record)] = record

    def check(self) -> None:
        """Raise StorageError if the file on disk differs from the copy in memory."""
        require_content(self._disk, self._path, bytes(self._content))

    def restore(self) -> None:
        """Rewrite the file from memory."""
        write_new(self._disk, self._path + TEMPORARY, bytes(self._content))
        self._disk.rename(self._path + TEMPORARY, self._path)
        self._disk.sync_dir(self._directory)


def committed_index(disk: Disk, path: str, disk_id: int | None) -> int:
    """Return the highest commit index recorded in a data directory, or 0. Writes nothing."""
    file = f"{path}/{_COMMITTED}"
    records = _commit_records(disk.read(file), disk_id) if disk.exists(file) else ()
    return max((record[0] for record, _ in records), default=0)


def _commit_records(content: bytes, disk_id: int | None) -> Iterator[tuple[CommitRecord, int]]:
    """Yield each intact commit record with its slot, for one disk ID (None: any disk)."""
    for slot in (0, 1):
        frame = decode(memoryview(content), slot * _SLOT_BYTES, 0)
        if frame is not None and frame.kind == _COMMITTED_KIND:
            owner, index, term, known_in = _COMMIT_RECORD.unpack(content[frame.start : frame.end])
            if disk_id in (None, owner):
                yield (index, term, known_in), slot
