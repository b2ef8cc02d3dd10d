"""Durable node state outside the log: node metadata, commit index and term history.

These are three separate files.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from struct import Struct
from typing import Final

from kvraft.storage.disk import TEMPORARY, Disk
from kvraft.storage.errors import NEWER_ADVICE, DamagedFile
from kvraft.storage.location import Location
from kvraft.storage.record import decode, framed, write_new
from kvraft.storage.small_file import SmallFile, require_content

_METADATA: Final = "standing"
_METADATA_KIND: Final = 0x53
_OLD: Final = ("members", "origin", "stopped")
"""The fields that are always written. The others are omitted when empty."""
COMMITTED: Final = "committed"
_COMMITTED_KIND: Final = 0x43
_COMMIT_RECORD: Final = Struct(">QQQQ")  # disk ID, entry index, entry term, node's current term
_TERM_STARTS: Final = "terms"
_TERM_STARTS_KIND: Final = 0x54
METADATA_FILES: Final = (_METADATA, COMMITTED, _TERM_STARTS)
_SLOT_BYTES: Final = 512
"""The commit index is stored twice, in separate sectors, so a torn write leaves one copy intact."""

CommitRecord = tuple[int, int, int]
"""A committed entry's index and term, and the node's current term when it saw the commit."""
Start = tuple[int, int, int]
"""The start of a term: the index and term of its first entry, and a hash of the second entry."""


class Move(StrEnum):
    """The state of a node on a copied data directory, until its new disk ID is registered."""

    NONE = ""
    UNCONFIRMED = "unconfirmed"  # a copy whose source may still exist, or one that lost entries
    CONFIRMED = "confirmed"  # the node may vote while it waits


@dataclass(frozen=True, slots=True)
class NodeMetadata:
    """The membership state that determines whether this node may run and vote."""

    members: Mapping[str, int] = field(default_factory=dict)
    """Maps each member's name to the ID of its data directory (0 if unknown). The mapping is saved
    before this node first votes. While it is empty, the node does not vote.
    """
    origin: int = 0
    """A hash that identifies the backup from which another member restored this cluster, or 0."""
    stopped: str = ""
    """Why the node halted to protect its data; empty if it did not, or was resumed."""
    disk_ids: Sequence[int] = ()
    """The successive IDs that were assigned to this data directory; the last one is current."""
    next_disk_id: int = 0
    """The ID that this data directory will use once the cluster has recorded it, or 0."""
    successors: Sequence[tuple[int, int]] = ()
    """(old ID, new ID) pairs that record how other members' data directory IDs have changed. They
    are used to detect a peer that was started on an outdated copy of its data.
    """
    members_index: int = 0
    """Index of the log entry that registered the current ID of this data directory with the
    cluster. `members` reflects that entry, even if this node has not received the entry yet.
    """
    addresses: Mapping[str, str] = field(default_factory=dict)
    """Member addresses cached from the log, for use before the log is read or if it is damaged.
    This cache is never used to count a quorum.
    """
    given: Mapping[str, str] = field(default_factory=dict)
    """The values of `--peers` and `--join` saved at an earlier start. They are saved again only if
    the node's own address matches its address in the cluster's member list.
    """
    is_removed: bool = False
    move: str = Move.NONE
    """A `Move` value. During a move, `next_disk_id` is the ID that this node wants to register."""
    shares_next_disk_id: bool = False
    """Whether `next_disk_id` was copied from the source directory, so that the move needs yet
    another ID. The copied ID cannot be discarded, because the log may already contain it.
    """
    has_lost_entries: bool = False
    """Whether a leader has found that the directory lacks acknowledged entries, so that nobody may
    confirm its move. Releases before 2.0, which would accept that, refuse to open the file.
    """

    def as_copy(self, move: Move) -> NodeMetadata:
        """Return the metadata of a directory that must register a disk ID of its own."""
        return replace(self, move=move, shares_next_disk_id=bool(self.next_disk_id))


def may_have_voted(disk: Disk, path: str) -> bool:
    """Return whether the node might have voted, which it never does without a metadata file."""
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

    def __init__(self, disk: Disk, path: str, disk_id: int, location: Location) -> None:
        self._metadata = SmallFile(disk, path, _METADATA, _METADATA_KIND)
        self.metadata = _parsed(self._metadata)
        self._commit_index = CommitIndexFile(disk, path, disk_id, location)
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
        """Save the commit index. The committed entry must already be stored on this node."""
        self._commit_index.write(committed)

    def save_term_starts(self, starts: Sequence[Start]) -> None:
        """Save the first log entry of each past term, so that it is known after log compaction."""
        if list(starts) != self.term_starts:
            self.term_starts = [*starts]
            self._terms.replace(json.dumps(self.term_starts).encode())


class CommitIndexFile:
    """The file that stores the commit index, in two slots that are overwritten alternately.

    The file thus keeps its file ID, which `location` stores, while its content changes often.
    """

    def __init__(self, disk: Disk, directory: str, disk_id: int, location: Location) -> None:
        self._disk = disk
        self._location = location
        self._directory = directory
        self._path = f"{directory}/{COMMITTED}"
        self._disk_id = disk_id
        self._content = bytearray(2 * _SLOT_BYTES)
        if disk.exists(self._path) and disk.size(self._path) == len(self._content):
            self._content[:] = disk.read(self._path)
        else:
            location.forget_file()
            write_new(disk, self._path, bytes(self._content))
            disk.sync_dir(directory)
        newest, self._slot = max(_commit_records(bytes(self._content), disk_id), default=(None, 0))
        self.newest: CommitRecord | None = newest
        """The most recent commit index found at startup, with its terms."""

    def write(self, committed: CommitRecord) -> None:
        """Overwrite the older of the file's two slots with a new commit index.

        The write is not synced, which saves an fsync per commit. Losing the write in a power
        failure only makes it harder to detect a damaged log.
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
        self._location.forget_file()
        self._disk.rename(self._path + TEMPORARY, self._path)
        self._disk.sync_dir(self._directory)
        self._location.save()


def committed_index(disk: Disk, path: str, disk_id: int | None) -> int:
    """Return the highest commit index recorded in a data directory, or 0. Writes nothing."""
    file = f"{path}/{COMMITTED}"
    records = _commit_records(disk.read(file), disk_id) if disk.exists(file) else ()
    return max((record[0] for record, _ in records), default=0)


def _commit_records(content: bytes, disk_id: int | None) -> Iterator[tuple[CommitRecord, int]]:
    for slot in (0, 1):
        frame = decode(memoryview(content), slot * _SLOT_BYTES, 0)
        if frame is not None and frame.kind == _COMMITTED_KIND:
            owner, index, term, known_in = _COMMIT_RECORD.unpack(content[frame.start : frame.end])
            if disk_id in (None, owner):
                yield (index, term, known_in), slot
