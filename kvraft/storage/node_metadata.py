"""What a disk must not forget besides its log: its cluster's members, what was committed, a stop.

Three files beside the identity. Version 0.1 ignores them, so a node can go back to it.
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
"""What version 0.2 reads. It refuses other fields, which are not written before it is gone."""
_COMMITTED: Final = "committed"
_COMMITTED_KIND: Final = 0x43
_COMMIT_RECORD: Final = Struct(
    ">QQQQ"
)  # disk id, index and term of the entry, term in which it was learned
_TERM_STARTS: Final = "terms"
_TERM_STARTS_KIND: Final = 0x54
METADATA_FILES: Final = (_METADATA, _COMMITTED, _TERM_STARTS)
_SLOT_BYTES: Final = 512
"""A sector: a crash while one mark is written leaves the other whole."""

CommitRecord = tuple[int, int, int]
"""A committed entry: its index, its term, and the term in which this was learned."""
Start = tuple[int, int, int]
"""The first entry of a term: its index, its term, and a digest of the entry behind it."""


@dataclass(frozen=True, slots=True)
class NodeMetadata:
    """What this disk may do."""

    members: Mapping[str, int] = field(default_factory=dict)
    """The names of its cluster, each with the disk heard before this one's first vote (0: none).
    Empty: it belongs to no cluster yet, and votes for nobody."""
    origin: int = 0
    """Digest of the backup that this cluster begins with, where another member has it; else 0."""
    stopped: str = ""
    """Why the node must not run before an operator has decided."""
    disk_ids: Sequence[int] = ()
    """The identities that the member table has known this disk by since its own id; the last one
    counts."""
    next_disk_id: int = 0
    """The identity that it takes once the table has it; 0: none."""
    successors: Sequence[tuple[int, int]] = ()
    """Identities of the other disks, each with the one that it takes next: who shows only the first
    runs on a copy."""
    members_index: int = 0
    """Log index of the member table that gave it its newest identity; `members` are those of that
    table then. The log on this disk may not reach so far."""
    addresses: Mapping[str, str] = field(default_factory=dict)
    """The members with their addresses, once the log has them. For a start that has not read the
    log yet, or cannot; majorities are never counted by it."""
    given: Mapping[str, str] = field(default_factory=dict)
    """The addresses in `--peers` and `--join` when the node last ran at its recorded one."""
    is_removed: bool = False
    """Whether its node was removed from the cluster."""


def may_have_voted(disk: Disk, path: str) -> bool:
    """Whether the node with this data directory had recorded the members it begins with."""
    return disk.exists(f"{path}/{_METADATA}")


def read_metadata(disk: Disk, path: str) -> NodeMetadata:
    """The standing of a data directory; raises DamagedFile."""
    return _parsed(SmallFile(disk, path, _METADATA, _METADATA_KIND))


def _parsed(file: SmallFile) -> NodeMetadata:
    try:
        return NodeMetadata(**json.loads(file.payload or b"{}"))
    except TypeError as error:
        problem = f"its fields are unknown here ({error})"
        raise DamagedFile(file.path, 0, problem, NEWER_ADVICE) from error


class MetadataFiles:
    """Reads and writes the standing, the mark and the term starts of one data directory."""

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
        """Replace the standing, atomically and durably (blocking)."""
        fields = {name: value for name, value in asdict(metadata).items() if value or name in _OLD}
        self._metadata.replace((json.dumps(fields, sort_keys=True, indent=1) + "\n").encode())
        self.metadata = metadata

    def remember(self, committed: CommitRecord) -> None:
        """Note an entry that is committed and on this disk."""
        self._commit_index.write(committed)

    def save_term_starts(self, starts: Sequence[Start]) -> None:
        """Replace what is known of terms that began before the log does."""
        if list(starts) != self.term_starts:
            self.term_starts = [*starts]
            self._terms.replace(json.dumps(self.term_starts).encode())


class CommitIndexFile:
    """The file `committed`: two marks, written in turn. It belongs to the snapshot thread."""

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
        """What was noted last before the start."""

    def write(self, committed: CommitRecord) -> None:
        """Write a mark over the older one.

        Not synced: a mark that a power loss takes back protects less, and costs no commit an fsync.
        """
        record = framed(_COMMITTED_KIND, _COMMIT_RECORD.pack(self._disk_id, *committed))
        self._slot = 1 - self._slot
        offset = self._slot * _SLOT_BYTES
        self._disk.rewrite(self._path, offset, record, sync=False)
        self._content[offset : offset + len(record)] = record

    def check(self) -> None:
        """Raise a StorageError unless the disk has what was written."""
        require_content(self._disk, self._path, bytes(self._content))

    def restore(self) -> None:
        """Write the file again, from memory."""
        write_new(self._disk, self._path + TEMPORARY, bytes(self._content))
        self._disk.rename(self._path + TEMPORARY, self._path)
        self._disk.sync_dir(self._directory)


def committed_index(disk: Disk, path: str, disk_id: int | None) -> int:
    """The newest entry that a data directory has noted as committed, or 0; only reads."""
    file = f"{path}/{_COMMITTED}"
    records = _commit_records(disk.read(file), disk_id) if disk.exists(file) else ()
    return max((record[0] for record, _ in records), default=0)


def _commit_records(content: bytes, disk_id: int | None) -> Iterator[tuple[CommitRecord, int]]:
    """Yield each mark of this disk (None: of any) with its slot; one that a crash tore is none."""
    for slot in (0, 1):
        frame = decode(memoryview(content), slot * _SLOT_BYTES, 0)
        if frame is not None and frame.kind == _COMMITTED_KIND:
            owner, index, term, known_in = _COMMIT_RECORD.unpack(content[frame.start : frame.end])
            if disk_id in (None, owner):
                yield (index, term, known_in), slot
