"""The records in the write-ahead log, and their replay.

There are five record types. ADD appends an entry, CUT truncates the log, TERM stores the term and
vote, RESET empties the log after a snapshot, and MEMBERS stores the members' disk IDs. Each
segment starts with a TERM and a MEMBERS record, so that older segments can be deleted.
"""

from array import array
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from struct import Struct
from struct import error as struct_error
from typing import Final, NamedTuple
from zlib import crc32

from kvraft.consensus.log.pickles import NO_OP, payload_of, wrap
from kvraft.storage.record import Record

VERSION: Final = 1
ADD, CUT, TERM, RESET, MEMBERS = 1, 2, 3, 4, 5
FIRST_INDEX: Final = 1
"""Index of the first log entry, a no-op of term 0 that is the same on all nodes."""

_ADD: Final = Struct("<QQB")  # log index, term, whether the entry is a no-op
CUT_BODY: Final = Struct("<Q")
_TERM: Final = Struct("<QBB")  # term and two vote flags, followed by the chosen candidate's name
RESET_BODY: Final = Struct("<QQ")
_MEMBERS: Final = Struct("<QQB")  # cluster ID, log index of the last change, number of members
_MEMBER: Final = Struct("<QB")  # a member's disk ID and the length of its name, which follows


class RecordError(ValueError):
    """A log record has a valid checksum but invalid content: it is damaged or too new."""


class Entry(NamedTuple):
    """A log entry; SyncObj treats it as a plain tuple."""

    command: bytes
    log_index: int
    term: int


ENTRY_MEMORY_BYTES: Final = 200
"""Memory of a log entry in addition to its command."""


def memory_bytes(entries: Iterable[Entry]) -> int:
    """Return the size with which entries count toward `Flow.backlog_bytes`."""
    size = 0
    for entry in entries:
        size += len(entry.command) + ENTRY_MEMORY_BYTES
    return size


@dataclass(frozen=True, slots=True)
class Vote:
    """The current term and vote, as stored on disk."""

    term: int = 0
    voted_for: str | None = None
    spent: bool = False
    """Whether this node must not vote in this term, as it may have voted with its old disk."""
    rejoined: bool = False
    """Whether the node has finished rejoining the cluster with this disk."""


@dataclass(frozen=True, slots=True)
class Members:
    """The registered ID of each member's data directory. Votes from other IDs are ignored."""

    cluster_id: int = 0
    index: int = 0
    disks: Mapping[str, int] = field(default_factory=dict)


def pack_add(entry: Entry) -> bytes:
    """Encode a log entry for the write-ahead log, without PySyncObj's pickle wrapper."""
    head = _ADD.pack(entry.log_index, entry.term, entry.command == NO_OP)
    return b"".join((head, payload_of(entry.command)))


def unpack_add(data: bytes) -> Entry:
    index, term, is_no_op = _ADD.unpack_from(data)
    command = NO_OP if is_no_op else wrap(memoryview(data)[_ADD.size :])
    return Entry(command, index, term)


def pack_vote(vote: Vote) -> bytes:
    return _TERM.pack(vote.term, vote.spent, vote.rejoined) + (vote.voted_for or "").encode()


def pack_members(members: Members) -> bytes:
    parts = [_MEMBERS.pack(members.cluster_id, members.index, len(members.disks))]
    for name, disk_id in sorted(members.disks.items()):
        parts.append(_MEMBER.pack(disk_id, len(name.encode())) + name.encode())
    return b"".join(parts)


@dataclass(slots=True)
class Replay:
    """The Raft log, term, vote and disk IDs, as recovered from the write-ahead log at startup."""

    entries: list[Entry] = field(default_factory=list)
    sequences: list[int] = field(default_factory=list)
    vote: Vote = field(default_factory=Vote)
    members: Members = field(default_factory=Members)
    sizes: array[int] = field(default_factory=lambda: array("I"))
    checksums: array[int] = field(default_factory=lambda: array("I"))
    """The sizes and checksums of the oldest commands, which `evict` has passed."""
    recent_bytes: int = 0
    """Total size of the other commands."""

    def evict(self, limit_bytes: int, is_needed: Callable[[memoryview], bool]) -> None:
        """Drop all commands from memory but the newest, and those whose payload `is_needed`."""
        while self.recent_bytes > limit_bytes:
            at = len(self.sizes)
            command, index, term = self.entries[at]
            self.recent_bytes -= len(command)
            self.sizes.append(len(command))
            self.checksums.append(crc32(command))
            if (
                command != NO_OP
                and may_evict(self.entries, at)
                and not is_needed(payload_of(command))
            ):
                self.entries[at] = Entry(b"", index, term)

    def feed(self, record: Record) -> None:
        """Apply one record; raise RecordError if it contradicts the earlier records."""
        if record.version != VERSION:
            raise RecordError(
                f"log record {record.sequence} has version {record.version}, "
                f"but this node supports {VERSION}: run the release that wrote it, or a newer one"
            )
        try:
            self._apply(record)
        except (struct_error, UnicodeDecodeError, IndexError) as error:
            raise RecordError(f"log record {record.sequence} is malformed: {error}") from error

    def _apply(self, record: Record) -> None:
        data = record.payload
        if record.kind == ADD:
            self._add(unpack_add(data), record.sequence)
        elif record.kind == CUT:
            (index,) = CUT_BODY.unpack(data)
            self._cut(index)
        elif record.kind == TERM:
            term, spent, rejoined = _TERM.unpack_from(data)
            name = data[_TERM.size :].decode()
            self.vote = Vote(term, name or None, bool(spent), bool(rejoined))
        elif record.kind == RESET:
            index, term = RESET_BODY.unpack(data)
            self._cut(0)
            self._push(Entry(NO_OP, index, term), record.sequence)
        elif record.kind == MEMBERS:
            self.members = _members(data)
        else:
            raise RecordError(f"log record {record.sequence} has the unknown kind {record.kind}")

    def _add(self, entry: Entry, sequence: int) -> None:
        if not self.entries and entry.log_index == FIRST_INDEX + 1:
            self._push(Entry(NO_OP, FIRST_INDEX, 0), 0)
        if self.entries and entry.log_index != self.entries[-1].log_index + 1:
            raise RecordError(
                f"the log is out of sequence: record {sequence} adds entry {entry.log_index} "
                f"after entry {self.entries[-1].log_index}"
            )
        self._push(entry, sequence)

    def _push(self, entry: Entry, sequence: int) -> None:
        self.entries.append(entry)
        self.sequences.append(sequence)
        self.recent_bytes += len(entry.command)

    def _cut(self, index: int) -> None:
        if not self.entries:
            return
        keep = max(index - self.entries[0].log_index, 0)
        recent = self.entries[max(keep, len(self.sizes)) :]
        self.recent_bytes -= sum(len(entry.command) for entry in recent)
        del self.entries[keep:], self.sequences[keep:], self.sizes[keep:], self.checksums[keep:]


def may_evict(entries: Sequence[Entry], at: int) -> bool:
    # Never evict the log's first entry, because it has no record on disk. Also keep the second
    # entry of each term, because its checksum is needed to detect diverged logs.
    return at > 0 and entries[at - 1].term == entries[max(at - 2, 0)].term


def replay(records: Iterable[Record]) -> Replay:
    """Rebuild the log from `records`; raise RecordError at the first inconsistent record."""
    state = Replay()
    for record in records:
        state.feed(record)
    return state


def _members(data: bytes) -> Members:
    cluster_id, index, count = _MEMBERS.unpack_from(data)
    at, disks = _MEMBERS.size, {}
    for _ in range(count):
        disk_id, size = _MEMBER.unpack_from(data, at)
        at += _MEMBER.size
        disks[data[at : at + size].decode()] = disk_id
        at += size
    if at != len(data):
        raise RecordError(f"the log record of disk IDs has {len(data) - at} trailing bytes")
    return Members(cluster_id, index, disks)
