"""The Raft log: SyncObj's journal, kept in a write-ahead log with records of its own."""

import gzip
import pickle
from array import array
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from operator import attrgetter
from struct import Struct
from struct import error as struct_error
from typing import Final, NamedTuple, Protocol, TypeVar
from zlib import crc32

from kvraft.consensus.interface import Committed, TermStart
from kvraft.consensus.settings import Flow
from kvraft.storage.directory import DataDirectory
from kvraft.storage.errors import AdvisedError
from kvraft.storage.record import Record
from kvraft.storage.scrub import Damage, Progress, Scrubber
from kvraft.storage.snapshot_file import SnapshotFile
from kvraft.storage.snapshots import SnapshotStore, SnapshotWriter
from kvraft.storage.wal import WriteAheadLog

# -- SyncObj's form of a log command
#
# SyncObj unpickles the commands that it applies, so bytes from the network or the disk never reach
# it. Only payloads are sent and stored. The pickle around a payload is written here, opcode by
# opcode, so that taking the payload out is a slice. `test_pysyncobj_contract.py` checks it against
# `pickle`.


NO_OP = b"\x01"
"""The command that SyncObj appends as a new leader: `_COMMAND_TYPE.NO_OP` without a body."""

# _COMMAND_TYPE.REGULAR; PROTO 5; BININT1 0 (the method's id); BINBYTES <length>
_HEAD = b"\x00\x80\x05K\x00B"
_LENGTH = Struct("<I")
# TUPLE1; TUPLE2; STOP
_TAIL = b"\x85\x86."
PAYLOAD_AT = len(_HEAD) + _LENGTH.size
OVERHEAD = PAYLOAD_AT + len(_TAIL)


def wrap(payload: bytes | memoryview) -> bytes:
    """Return the command that makes SyncObj call method 0 with `payload`."""
    return b"".join((_HEAD, _LENGTH.pack(len(payload)), payload, _TAIL))


def payload_of(command: bytes) -> memoryview:
    """Return the payload of a command that `wrap` made; empty for a no-op, which is shorter."""
    return memoryview(command)[PAYLOAD_AT : -len(_TAIL)]


def snapshot_notice(index: int, term: int) -> bytes:
    """Return what SyncObj reads in place of its own snapshot: last index and term, no state."""
    last, before = (NO_OP, index, term), (NO_OP, index - 1, term)
    return gzip.compress(pickle.dumps((None, last, before, ())), mtime=0)


# -- Records in the write-ahead log, and their replay
#
# ADD appends one entry; CUT removes all from an index on; TERM holds term and vote; RESET starts
# again behind a snapshot; MEMBERS holds the member table. TERM and MEMBERS do not depend on earlier
# records, so each new segment begins with them, and older segments can be deleted.


VERSION: Final = 1
ADD, CUT, TERM, RESET, MEMBERS = 1, 2, 3, 4, 5
FIRST_INDEX: Final = 1
"""Index of the first entry: SyncObj's no-op of term 0, the same on all nodes."""

_ADD: Final = Struct("<QQB")  # index, term, is a no-op
_CUT: Final = Struct("<Q")
_TERM: Final = Struct("<QBB")  # term, spent vote, finished rejoin; then the vote's name
_RESET: Final = Struct("<QQ")
_MEMBERS: Final = Struct("<QQB")  # cluster id, index of the change, members
_MEMBER: Final = Struct("<QB")  # disk id, bytes of the name that follows


class RecordError(ValueError):
    """A record with a valid checksum that makes no sense: damage, or a newer version's log."""


class Entry(NamedTuple):
    """A log entry; SyncObj takes it for a plain tuple."""

    command: bytes
    log_index: int
    term: int


@dataclass(frozen=True, slots=True)
class Vote:
    """Term and vote, as they are kept on disk."""

    term: int = 0
    voted_for: str | None = None
    spent: bool = False
    """Whether no vote may be given in this term, although none is recorded: this node's former disk
    may have given it."""
    rejoined: bool = False
    """Whether the node is a voter again after a rejoin with this disk."""


@dataclass(frozen=True, slots=True)
class Members:
    """The member table as last applied here, which tells after a restart whose vote counts."""

    cluster_id: int = 0
    index: int = 0
    disks: Mapping[str, int] = field(default_factory=dict)


def pack_add(entry: Entry) -> bytes:
    """Return the payload of ADD, with the command's own payload in place of its pickle."""
    head = _ADD.pack(entry.log_index, entry.term, entry.command == NO_OP)
    return b"".join((head, payload_of(entry.command)))


def unpack_add(data: bytes) -> Entry:
    """Return the entry of an ADD."""
    index, term, is_no_op = _ADD.unpack_from(data)
    command = NO_OP if is_no_op else wrap(memoryview(data)[_ADD.size :])
    return Entry(command, index, term)


def pack_vote(vote: Vote) -> bytes:
    """Return the payload of TERM."""
    return _TERM.pack(vote.term, vote.spent, vote.rejoined) + (vote.voted_for or "").encode()


def pack_members(members: Members) -> bytes:
    """Return the payload of MEMBERS."""
    parts = [_MEMBERS.pack(members.cluster_id, members.index, len(members.disks))]
    for name, disk_id in sorted(members.disks.items()):
        parts.append(_MEMBER.pack(disk_id, len(name.encode())) + name.encode())
    return b"".join(parts)


@dataclass(slots=True)
class Replay:
    """The log that is rebuilt from the records; entries below the first one are in a snapshot."""

    entries: list[Entry] = field(default_factory=list)
    sequences: list[int] = field(default_factory=list)
    vote: Vote = field(default_factory=Vote)
    members: Members = field(default_factory=Members)

    def feed(self, record: Record) -> None:
        """Apply one record; RecordError if it contradicts those before."""
        if record.version != VERSION:
            raise RecordError(
                f"log record {record.sequence} has version {record.version}, "
                f"this node knows {VERSION}: run the version that wrote it, or a newer one"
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
            (index,) = _CUT.unpack(data)
            self._cut(index)
        elif record.kind == TERM:
            term, spent, rejoined = _TERM.unpack_from(data)
            name = data[_TERM.size :].decode()
            self.vote = Vote(term, name or None, bool(spent), bool(rejoined))
        elif record.kind == RESET:
            index, term = _RESET.unpack(data)
            self.entries = [Entry(NO_OP, index, term)]
            self.sequences = [record.sequence]
        elif record.kind == MEMBERS:
            self.members = _members(data)
        else:
            raise RecordError(f"log record {record.sequence} has the unknown kind {record.kind}")

    def _add(self, entry: Entry, sequence: int) -> None:
        if not self.entries and entry.log_index == FIRST_INDEX + 1:
            self.entries = [Entry(NO_OP, FIRST_INDEX, 0)]
            self.sequences = [0]
        if self.entries and entry.log_index != self.entries[-1].log_index + 1:
            raise RecordError(
                f"log record {sequence} adds entry {entry.log_index} "
                f"behind entry {self.entries[-1].log_index}"
            )
        self.entries.append(entry)
        self.sequences.append(sequence)

    def _cut(self, index: int) -> None:
        if not self.entries:
            return
        keep = max(index - self.entries[0].log_index, 0)
        del self.entries[keep:], self.sequences[keep:]


def replay(records: Iterable[Record]) -> Replay:
    """Return the log that `records` describe; RecordError at the first contradiction."""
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
        raise RecordError(f"a member table with {len(data) - at} bytes behind it")
    return Members(cluster_id, index, disks)


# -- Where each term began: this tells two histories apart, even once their entries are gone
#
# All entries of a term come from one leader, so two logs in which a term began alike are equal as
# far as both have that term. Clusters that continue from copies of one disk can elect leaders of
# the same term at the same index. They differ in the second entry of the term; the first one is
# always the same no-op.


STARTS_KEPT: Final = 40
"""Newest term starts kept: as many as fit into a HELLO."""
DIGESTED_BYTES: Final = 4_096
"""Bytes of an entry that are digested, so that a HELLO stays cheap."""


def term_starts(
    entries: Sequence[Entry], older: Sequence[TermStart], last_index: int
) -> tuple[TermStart, ...]:
    """Return the newest term starts up to a committed entry, oldest first and without a gap.

    `entries` is the log as kept in memory, `older` what was known of the part before it.
    """
    first = entries[0]
    known = [start for start in older if start.log_index <= first.log_index]
    # The beginning of the first entry's term is unknown.
    if not known or known[-1].term != first.term:
        known = [TermStart(FIRST_INDEX, 0, 0)] if first.log_index == FIRST_INDEX else []
    at = 0
    while True:
        at = bisect_right(entries, entries[at].term, at, key=attrgetter("term"))
        if at >= len(entries) or entries[at].log_index > last_index:
            return tuple(one for one in known if one.log_index <= last_index)[-STARTS_KEPT:]
        digest = _digest(entries, at, last_index)
        known.append(TermStart(entries[at].log_index, entries[at].term, digest))


def first_difference(
    mine: Sequence[TermStart], theirs: Sequence[TermStart], last_index: int
) -> int | None:
    """Return where two committed logs begin to differ, or None if no difference is known."""
    if not mine or not theirs:
        return None
    begin = max(mine[0].log_index, theirs[0].log_index)
    ours, other = (
        {(index, term): digest for index, term, digest in starts if begin <= index <= last_index}
        for starts in (mine, theirs)
    )
    parted = {index for index, _ in ours.keys() ^ other.keys()}
    for start in ours.keys() & other.keys():
        if ours[start] and other[start] and ours[start] != other[start]:
            parted.add(start[0] + 1)
    return min(parted, default=None)


def _digest(entries: Sequence[Entry], at: int, last_index: int) -> int:
    """Return a checksum of a term's second entry; 0 if that is missing or may be replaced."""
    if at + 1 >= len(entries):
        return 0
    behind = entries[at + 1]
    if behind.log_index > last_index or behind.term != entries[at].term:
        return 0
    return crc32(behind.command[:DIGESTED_BYTES], len(behind.command)) or 1


# -- SyncObj's journal
#
# SyncObj's own journal has no fsync and no checksum, and is rewritten in place. This one keeps the
# log in memory and appends each change to the write-ahead log, which numbers it. It never waits for
# that: `on_durable` tells later what is on disk.
#
# Commands that are applied and far from the log's end leave the memory. Only a slow follower
# needs them, and for it they are read from disk. Index and term of every entry stay.


_RECENT_SHARE: Final = 16
"""The newest commands stay in memory: this part (one in 16) of `Flow.log_tail_bytes`. In normal
operation no follower is that far behind."""
_STEPS: Final = 16
"""The age of commands is measured in so many steps."""
_EVICT_MAX: Final = 1_000
"""Most commands dropped from memory at once, which takes half a millisecond."""
_REWRITE_MAX: Final = 10_000
"""Most entries that are copied from a damaged part of the log, which takes 10 ms."""


class JournalError(AdvisedError):
    """The log contradicts the snapshot, or SyncObj asks for something that it must never do."""

    needs_rejoin = True


class Journal:
    """The log, with every change recorded on disk, and its newest commands also in memory.

    Methods that SyncObj calls have its names and use list positions; ours use log indexes.
    """

    def __init__(
        self,
        log: WriteAheadLog,
        flow: Flow | None = None,
        *,
        older_starts: Sequence[TermStart] = (),
        applied: Callable[[], int] = lambda: 0,
        on_add: Callable[[Entry], None] = lambda _: None,
        distrust_stored_commit: bool = True,
    ) -> None:
        state = replay(log.recovered)
        self._log = log
        self._flow = flow or Flow()
        recent_bytes = self._flow.log_tail_bytes // _RECENT_SHARE
        self._distrust_stored_commit = distrust_stored_commit
        self.entries = state.entries or [Entry(NO_OP, FIRST_INDEX, 0)]
        """The commands of old ones are empty: they are on disk only."""
        self._sequences = state.sequences or [0]
        self._sizes = array("I")  # of the commands up to the newest old one
        self._checksums = array("I")  # of the same commands
        self._recent = 0  # list position from which on all commands are in memory
        self._old_index = self.first_index + self._back_from(len(self.entries) - 1, recent_bytes)
        self._steps: deque[int] = deque()  # last index after each step
        self._step_bytes = recent_bytes // _STEPS
        self._next_step = 0
        self.vote = state.vote
        self.members = state.members
        self.sequence = log.sequence
        """Sequence of the newest change; durable once `durable_sequence` has reached it."""
        self.durable_sequence = log.sequence
        self.durable_index = self.entries[-1].log_index
        self.commit = self.getRaftCommitIndex()
        """SyncObj's commit index; never stored, as it could outlive the entries that it covers."""
        self._applied = applied  # returns the applied index
        self._on_add = on_add
        self.on_cut: Callable[[int], None] | None = None
        self.older_starts = older_starts
        """Starts of the terms that are older than the entries kept here."""
        self._adopting = False
        log.preamble = self._preamble

    # -- what SyncObj calls
    def add(self, command: bytes, index: int, term: int) -> None:
        """Append an entry."""
        if self._adopting:
            return
        entry = Entry(command, index, term)
        if index != self.entries[-1].log_index + 1:
            raise JournalError(f"entry {index} behind entry {self.entries[-1].log_index}")
        self._sequences.append(self._append(ADD, pack_add(entry)))
        self.entries.append(entry)
        self._on_add(entry)

    def clear(self) -> None:
        """Fail, except while a snapshot is adopted: `reset` has emptied the log then."""
        if not self._adopting:
            raise JournalError("SyncObj cleared the log on its own")

    def deleteEntriesFrom(self, at: int) -> None:  # noqa: N802 (SyncObj's name)
        """Remove all entries from list position `at` on, which conflict with a newer leader's."""
        index = self.entries[0].log_index + at
        if self.on_cut is not None:
            self.on_cut(index)
        self._append(CUT, _CUT.pack(index))
        del self.entries[at:], self._sequences[at:], self._sizes[at:], self._checksums[at:]
        self._recent = len(self._sizes)
        self.durable_index = min(self.durable_index, self.entries[-1].log_index)

    def deleteEntriesTo(self, at: int) -> None:  # noqa: N802 (SyncObj's name)
        """Fail: SyncObj's compaction is turned off."""
        raise JournalError(f"SyncObj compacted its log at {at}")

    def __getitem__(self, key: int | slice) -> Entry | list[Entry]:
        """Return an entry, or a bounded part of a slice.

        SyncObj slices the whole tail to send, and all that is committed to apply. It continues
        where a part ended, so a bounded one will do. To see whether to truncate, it slices from an
        entry on, and needs to find at least two.

        Old entries come without their commands, which SyncObj does not look at: `with_commands`
        gets them before they are sent.
        """
        if key.__class__ is int:  # the hot path: a dozen calls for each entry
            return self.entries[key]
        assert isinstance(key, slice)
        stop = key.start + self._flow.apply_batch
        if key.stop is not None and key.stop < stop:
            stop = key.stop
        found = self.entries[key.start : stop]
        if len(found) < 2:  # the hot path: a single entry is never too much
            return found
        taken: list[Entry] = []
        size, least = 0, 2 if key.stop is None else 1
        for at, entry in enumerate(found, key.start):
            size += len(entry.command) or self._sizes[at]
            if len(taken) >= least and size > self._flow.apply_bytes:
                break
            taken.append(entry)
        return taken

    def __len__(self) -> int:
        return len(self.entries)

    def setRaftCommitIndex(self, index: int) -> None:  # noqa: N802 (SyncObj's name)
        """Keep the commit index in memory."""
        self.commit = index

    def getRaftCommitIndex(self) -> int:  # noqa: N802 (SyncObj's name)
        """Return the first index: after a restart the commit index is learned from the leader."""
        return FIRST_INDEX if self._distrust_stored_commit else self.last_index

    def setCurrentTerm(self, term: int, voted_for: str | None) -> None:  # noqa: N802
        """Record term and vote."""
        if term < self.vote.term:
            raise JournalError(f"term {term} after term {self.vote.term}")
        spent = self.vote.spent and term == self.vote.term
        self._set_vote(Vote(term, voted_for, spent, self.vote.rejoined))

    def getCurrentTerm(self) -> int:  # noqa: N802 (SyncObj's name)
        """Return the current term."""
        return self.vote.term

    def getVotedForNodeId(self) -> str | None:  # noqa: N802 (SyncObj's name)
        """Return whom this node voted for in the current term."""
        return self.vote.voted_for

    def onOneSecondTimer(self) -> None:  # noqa: N802 (SyncObj's name)
        """Do nothing: this journal needs no timer."""

    def _destroy(self) -> None:
        """Do nothing: whoever opened the write-ahead log closes it."""

    # -- what the guards call
    @property
    def first_index(self) -> int:
        return self.entries[0].log_index

    @property
    def last_index(self) -> int:
        return self.entries[-1].log_index

    @property
    def last_term(self) -> int:
        return self.entries[-1].term

    @property
    def durable(self) -> bool:
        """Whether all changes are on disk."""
        return self.durable_sequence >= self.sequence

    def term_at(self, index: int) -> int | None:
        """Return the term of entry `index`; None outside the log kept here."""
        at = index - self.entries[0].log_index
        return self.entries[at].term if 0 <= at < len(self.entries) else None

    def holds(self, index: int, command: bytes) -> bool:
        """Return whether entry `index`, which `term_at` knows, has this command."""
        at = index - self.entries[0].log_index
        ours = self.entries[at].command
        if ours:
            return ours == command
        return (self._sizes[at], self._checksums[at]) == (len(command), crc32(command))

    def term_starts(self, last_index: int) -> tuple[TermStart, ...]:
        """Return where the newest terms began, up to a committed entry."""
        return term_starts(self.entries, self.older_starts, last_index)

    def on_durable(self, sequence: int) -> None:
        """Note that everything up to `sequence` is on disk."""
        self.durable_sequence = max(self.durable_sequence, sequence)
        at = max(self.durable_index - self.entries[0].log_index, -1) + 1
        while at < len(self.entries) and self._sequences[at] <= self.durable_sequence:
            at += 1
        self.durable_index = self.entries[0].log_index + at - 1
        if self._log.bytes_appended >= self._next_step:
            self._next_step = self._log.bytes_appended + self._step_bytes
            self._steps.append(self.last_index)
            if len(self._steps) > _STEPS:
                self._old_index = self._steps.popleft()
        if self.entries[0].log_index + self._recent <= self._old_index:
            self._forget_commands()

    def spend_vote(self) -> int:
        """Make a rejoined node a voter whose vote in this term is spent; return the sequence."""
        return self._set_vote(replace(self.vote, spent=True, rejoined=True))

    def set_members(self, members: Members) -> None:
        """Record the member table."""
        self._append(MEMBERS, pack_members(members))
        self.members = members

    def align(self, index: int, term: int, *, keep_suffix: bool = True) -> None:
        """Make the log continue a snapshot that ends at (index, term); JournalError on a gap.

        Entries behind the snapshot are kept. A log that ends before the snapshot, or differs at its
        end, has nothing committed behind it, and starts again from there.
        """
        if keep_suffix and self.term_at(index) == term:
            return
        if self.first_index > index and self.first_index > FIRST_INDEX:
            raise JournalError(
                f"the log begins at entry {self.first_index}, the snapshot ends at {index}: "
                "entries between are missing",
                "restore the directory, or start with --rejoin",
            )
        if term > self.vote.term:
            # The record of this term was lost in a crash, the snapshot was not. No vote of this
            # term was durable, so none was sent.
            self._set_vote(Vote(term, None, spent=False, rejoined=self.vote.rejoined))
        self.reset(index, term)

    def reset(self, index: int, term: int) -> None:
        """Replace the log by an empty one behind a snapshot that ends at (index, term)."""
        sequence = self._append(RESET, _RESET.pack(index, term))
        self.entries = [Entry(NO_OP, index, term)]
        self._sequences = [sequence]
        self._sizes, self._checksums, self._recent = array("I"), array("I"), 0
        self.durable_index = 0  # set again once the record is durable

    @contextmanager
    def adopting(self) -> Iterator[None]:
        """Ignore SyncObj's changes while it loads a snapshot, as `reset` has made them already."""
        self._adopting = True
        try:
            yield
        finally:
            self._adopting = False

    def trim(self, index: int, keep_bytes: int) -> int:
        """Drop entries that the snapshot at `index` covers, but keep `keep_bytes` of them.

        Returns the sequence from which on the log on disk is still needed.
        """
        at = self._back_from(min(index, self.last_index) - self.first_index, keep_bytes)
        if at > 0:
            self.older_starts = self.term_starts(index)
            del self.entries[:at], self._sequences[:at], self._sizes[:at], self._checksums[:at]
            self._recent = len(self._sizes)
        # Until the records of `detach` are durable, the old ones count.
        return self._sequences[0] if self._sequences[0] <= self.durable_sequence else 0

    def bytes_behind(self, index: int) -> int:
        """Return the size of the commands that the log has behind entry `index`."""
        at = max(index + 1 - self.first_index, 0)
        recent = self.entries[max(at, self._recent) :]
        return sum(self._sizes[at:]) + sum([len(entry.command) for entry in recent])

    def _back_from(self, at: int, size: int) -> int:
        """Return the list position of the last entry before `size` bytes of commands."""
        while at > 0:
            size -= len(self.entries[at].command) or self._sizes[at]
            if size < 0:
                break
            at -= 1
        return at

    # -- commands that are not in memory
    def _forget_commands(self) -> None:
        """Drop some old commands from memory that are applied, and on disk."""
        entries = self.entries
        written = bisect_right(self._sequences, self.durable_sequence)
        end = min(min(self._old_index, self._applied()) + 1 - entries[0].log_index, written)
        for at in range(self._recent, min(end, self._recent + _EVICT_MAX)):
            command, index, term = entries[at]
            self._sizes.append(len(command))
            self._checksums.append(crc32(command))
            # The first entry has no record of its own, and the second one of each term tells
            # histories apart.
            if at and entries[at - 1].term == entries[max(at - 2, 0)].term:
                entries[at] = Entry(b"", index, term)
        self._recent = len(self._sizes)

    def with_commands(self, entries: Sequence[Entry]) -> Sequence[Entry]:
        """Return these successive entries with their commands; StorageError if one is damaged."""
        at = entries[0].log_index - self.entries[0].log_index
        return entries if at >= self._recent else list(self.whole(at, at + len(entries)))

    def begin_segment(self, records: Sequence[tuple[int, int, bytes]] = ()) -> int:
        """Begin a segment; return its first sequence."""
        first = self._log.begin_segment(records)
        self.sequence = self._log.sequence
        return first

    def detach(self, index: int, sequence: int) -> bool:
        """Trim the log to a snapshot at `index`, so that it needs no record below `sequence`.

        Later entries that have such records are written again. False, and nothing is changed, if
        they are too many or not in memory: that needs a newer snapshot.
        """
        at = index - self.first_index
        if self._sequences[at] >= sequence:
            self.trim(index, 0)
            return True
        tail = self.entries[at + 1 :]
        if len(tail) > _REWRITE_MAX or not all(entry.command for entry in tail):
            return False
        self.trim(index, 0)
        term = self.entries[0].term
        records = [(RESET, VERSION, _RESET.pack(index, term))]
        records += [(ADD, VERSION, pack_add(entry)) for entry in tail]
        self.begin_segment(records)
        self.entries[0] = Entry(NO_OP, index, term)
        self._sequences = [*range(self.sequence - len(tail), self.sequence + 1)]
        return True

    def whole(self, at: int, stop: int) -> Iterator[Entry]:
        """Yield the entries of a slice with their commands, wherever those are."""
        stop = min(stop, len(self.entries))
        while at < stop:
            if self.entries[at].command:
                yield self.entries[at]
                at += 1
                continue
            for record in self._log.read(self._sequences[at]):
                if at < stop and record.sequence == self._sequences[at]:
                    yield unpack_add(record.payload)
                    at += 1

    def _set_vote(self, vote: Vote) -> int:
        self._append(TERM, pack_vote(vote))
        self.vote = vote
        return self.sequence

    def _append(self, kind: int, payload: bytes) -> int:
        self.sequence = self._log.append(kind, VERSION, payload)
        return self.sequence

    def _preamble(self) -> list[tuple[int, int, bytes]]:
        return [
            (TERM, VERSION, pack_vote(self.vote)),
            (MEMBERS, VERSION, pack_members(self.members)),
        ]


# -- The disk: log writer and snapshot store, without blocking


T = TypeVar("T")


class Writer(Protocol):
    """What writes to disk for the node: `storage.writer.LogWriter`, or the simulator's writer."""

    def kick(self) -> None:
        """Write and fsync what the log has buffered."""
        ...

    def submit(self, fn: Callable[[], T], done: Callable[[T], None]) -> None:
        """Run `fn` off the loop, in order of submission, then `done(result)` on it."""
        ...


class QueuedSnapshot:
    """A `SnapshotSink` whose blocks are written in order by the writer, while the node goes on."""

    def __init__(self, store: SnapshotStore, writer: Writer, index: int, term: int) -> None:
        self._writer = writer
        self._file: SnapshotWriter | None = None
        self._backlog = 0
        writer.submit(lambda: self._create(store, index, term), lambda _: None)

    def _create(self, store: SnapshotStore, index: int, term: int) -> None:
        # Set on the writer's thread, like the blocks: they need not wait for the loop to hear of
        # it.
        self._file = store.create(index, term, b"")

    def write(self, block: bytes) -> None:
        """Queue one block."""
        self._backlog += len(block)

        def written(_: None) -> None:
            self._backlog -= len(block)

        self._writer.submit(lambda: self._opened().write(block), written)

    def backlog_bytes(self) -> int:
        """Bytes queued and not yet written."""
        return self._backlog

    def commit(self, done: Callable[[], None]) -> None:
        """Make the snapshot durable and the newest one, then call `done`."""
        self._writer.submit(lambda: self._opened().commit(), lambda _: done())

    def abort(self) -> None:
        """Drop what was written."""
        self._writer.submit(lambda: self._opened().abort(), lambda _: None)

    def _opened(self) -> SnapshotWriter:
        assert self._file is not None, "the writer created it first"
        return self._file


class NodeDisk:
    """The node's disk, apart from the log's buffer; only `kick` may block, on a fast disk."""

    def __init__(
        self, wal: WriteAheadLog, store: SnapshotStore, directory: DataDirectory, writer: Writer
    ) -> None:
        self._wal = wal
        self._store = store
        self._metadata = directory.facts
        self._scrubber = Scrubber(directory, wal, store)
        self._writer = writer

    @property
    def current(self) -> SnapshotFile | None:
        """The newest durable snapshot; readable until a newer one is committed."""
        return self._store.current

    def pin(self) -> SnapshotFile | None:
        """Return the newest durable snapshot, kept readable until `unpin`."""
        return self._store.pin()

    def unpin(self, snapshot: SnapshotFile) -> None:
        """Release a pinned snapshot."""
        self._store.unpin(snapshot)

    def kick(self) -> None:
        """Write and fsync what the log has buffered.

        `on_durable` follows; on a fast disk it is called before this returns.
        """
        self._writer.kick()

    def create(self, index: int, term: int) -> QueuedSnapshot:
        """Begin a snapshot file."""
        return QueuedSnapshot(self._store, self._writer, index, term)

    def drop_before(self, sequence: int) -> None:
        """Delete log segments below this sequence."""
        self._writer.submit(lambda: self._wal.drop_before(sequence), lambda _: None)

    def scrub(self, done: Callable[[Damage | Progress], None], *, anew: bool) -> None:
        """Check the next piece of the node's files, or `anew` the first."""
        self._writer.submit(lambda: self._scrubber.step(anew=anew), done)

    def keep_committed(self, committed: Committed) -> None:
        """Record an entry that is committed and durable."""
        self._writer.submit(lambda: self._metadata.remember(committed), lambda _: None)

    def keep_term_starts(self, starts: Sequence[TermStart]) -> None:
        """Record where terms began, before the entries that show it are dropped."""
        self._writer.submit(lambda: self._metadata.save_term_starts(starts), lambda _: None)
