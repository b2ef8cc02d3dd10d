"""The write-ahead log, which stores a node's log entries and votes in order.

Rules for threads:
- Only the event loop's thread may call `append` and `take`.
- Any thread may call `write` and `mark`, but only one thread at a time.
- One other thread may call `drop_before`, and any thread may call `read`.
- Crash recovery requires that each batch is fully written before `take` is called again.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from typing import NamedTuple

from kvraft.storage.disk import Disk, File
from kvraft.storage.errors import DiskFailed, DiskFull
from kvraft.storage.record import FRAME_BYTES, MAX_RECORD_BYTES, Record, encode
from kvraft.storage.recovery import recover, stream_records
from kvraft.storage.segment import (
    FORMAT,
    LAST_FREE_KIND,
    MARK,
    SEGMENT,
    STEP_BYTES,
    salt_of,
    segment_path,
    segment_payload,
)

SEGMENT_BYTES = 64 << 20
"""Maximum size of a log file. Larger files mean fewer files, but more to replay at startup."""
WRITE_BYTES = 1 << 20
"""A batch is written in pieces of about this size, because encoding makes two copies of a piece."""
PADDING_BYTES = 64 << 10
"""The newest segment is preallocated with zeros, in steps of this size. An fsync that changes a
file's size must also commit the file system's journal, which costs a second disk flush.
"""
SMALL_BATCH_BYTES = PADDING_BYTES // 4
"""Larger batches add no padding, because it would double their traffic and save few flushes."""


@dataclass(slots=True)
class _Chunk:
    opens_segment: bool
    records: list[Record] = field(default_factory=list)
    size: int = 0


class Batch(NamedTuple):
    """The records that one `write` call makes durable."""

    first: int
    last: int
    bytes: int
    """Total size of the batch's frames."""
    chunks: tuple[_Chunk, ...]


def _no_preamble() -> Sequence[tuple[int, int, bytes]]:
    return ()


class WriteAheadLog:
    """An append-only log of checksummed records in segment files, synced one batch at a time."""

    def __init__(self, disk: Disk, directory: str, segment_bytes: int, disk_id: int) -> None:
        found = recover(disk, directory, disk_id)
        self.recovered: Iterator[Record] = stream_records(
            disk, directory, disk_id, [*found.segments], found.sequence
        )
        """Streams the records found at startup from disk, oldest first, and only once."""
        self.sequence = found.sequence
        """Sequence number of the last appended record."""
        self.preamble: Callable[[], Sequence[tuple[int, int, bytes]]] = _no_preamble
        """Callback that returns the (kind, version, payload) records that start each new segment.
        They repeat any state that is still needed from older segments, so that those can be
        deleted. The callback runs on the event loop, before the next record is appended.
        """
        self.is_held = False
        """Whether the buffered records must wait for the write of another file."""
        self.fsyncs = 0
        self.bytes_written = 0
        self.bytes_appended = 0
        """Total size of the frames appended since startup, including those not yet written."""
        # Only the event loop's thread uses the following fields.
        self._planned_bytes = found.tail_bytes
        self._plans_segment = bool(found.segments)
        self._segment_bytes = segment_bytes
        self._chunks: list[_Chunk] = []
        self._bytes_taken = 0
        self._taken = found.sequence
        # Only the thread that is writing a batch modifies the following fields.
        self._disk = disk
        self._directory = directory
        self._disk_id = disk_id
        self._salt = salt_of(disk_id)
        self._segments = found.segments
        self._offsets = found.offsets
        self._begun_at = -found.tail_bytes  # `bytes_written` at the current segment's start
        self._note_at = 0  # `bytes_written` at which the next offset index entry is due
        self._pad_at = 0  # `bytes_written` at which the current segment's padding is used up
        self._file: File | None = None
        self._new_segment: int | None = None  # a new segment that still needs a directory fsync
        self._written = self._durable = self._marked = found.sequence
        self._failed = False

    @classmethod
    def open(
        cls, disk: Disk, directory: str, *, segment_bytes: int = SEGMENT_BYTES, disk_id: int = 0
    ) -> WriteAheadLog:
        """Create or recover the log; all recovered records are durable. Raises DamagedLog."""
        return cls(disk, directory, segment_bytes, disk_id)

    @property
    def durable(self) -> int:
        """The sequence number up to which all records survive a power loss."""
        return self._durable

    def append(self, kind: int, version: int, payload: bytes) -> int:
        """Buffer a record and return its sequence number. Raises ValueError if it is invalid."""
        if not 0 <= kind <= LAST_FREE_KIND:
            raise ValueError(f"the kind of a log record must be 0 to {LAST_FREE_KIND}, not {kind}")
        if len(payload) > MAX_RECORD_BYTES:
            raise ValueError(
                f"a log record of {len(payload)} bytes exceeds the limit of {MAX_RECORD_BYTES}"
            )
        planned = self._planned_bytes + FRAME_BYTES + len(payload)
        if not self._plans_segment or planned > self._segment_bytes:
            self.begin_segment()
        return self._buffer(kind, version, payload)

    def begin_segment(self, records: Sequence[tuple[int, int, bytes]] = ()) -> int:
        """Start a new segment in the write buffer, and return its first sequence number.

        The segment begins with the records from `self.preamble`, followed by `records` (at most
        65,535 in total). If a crash leaves any of them missing, recovery discards the segment.
        """
        preamble, first = [*self.preamble(), *records], self.sequence + 1
        self._chunks.append(_Chunk(opens_segment=True))
        self._planned_bytes, self._plans_segment = 0, True
        self._buffer(SEGMENT, FORMAT, segment_payload(len(preamble), self._disk_id))
        for kind, version, payload in preamble:
            self._buffer(kind, version, payload)
        return first

    def take(self) -> Batch | None:
        """Remove and return the buffered records as a batch, or None if none can be written."""
        if not self._chunks or self.is_held:
            return None
        size, self._bytes_taken = self.bytes_appended - self._bytes_taken, self.bytes_appended
        batch = Batch(self._taken + 1, self.sequence, size, tuple(self._chunks))
        self._taken = self.sequence
        self._chunks = []
        return batch

    def write(self, batch: Batch) -> int:
        """Write and fsync a batch (blocking), and return the new durable sequence number.

        After a StorageError, the batch's outcome is unknown and every later write is rejected.
        """
        if self._failed:
            raise DiskFailed(self._directory, "write", "an earlier write to this log failed")
        assert batch.first == self._written + 1, "batches must be written in the order taken"
        self._failed = True  # reset below only if the whole write succeeds
        for chunk in batch.chunks:
            if chunk.opens_segment:
                self._start_segment(chunk.records[0].sequence)
            self._write_records(chunk.records)
        if self.bytes_written > self._pad_at and batch.bytes <= SMALL_BATCH_BYTES:
            self._pad()
        self._sync()
        self._failed = False
        return self._durable

    def mark(self) -> None:
        """Append a marker saying that all earlier records are synced.

        Recovery can then tell corruption of those records from a torn write.
        """
        if self._failed or self._file is None or self._marked == self._durable:
            return
        self._failed = True
        note = Record(self._durable, MARK, FORMAT, b"")
        self._put(encode(note, durable=self._durable, salt=self._salt))
        self._marked = self._durable
        self._failed = False

    def read(self, sequence: int) -> list[Record]:
        """Read a batch of records that starts at the synced record `sequence` (blocking)."""
        return self._offsets.read(sequence)

    def segments(self) -> list[int]:
        """Return the first sequence number of every durable segment, oldest first."""
        return list(self._segments)

    def drop_before(self, sequence: int) -> int:
        """Remove the segments that lie entirely below `sequence` (blocking); return their number.

        The newest segment is always kept. Each removal is synced before the next, so that a crash
        cannot leave a gap between segments.
        """
        dropped = 0
        while len(self._segments) > 1 and self._segments[1] <= sequence:
            path = segment_path(self._directory, self._segments[0])
            if self._disk.exists(path):  # the file may have been lost from the disk
                self._disk.remove(path)
            self._disk.sync_dir(self._directory)
            self._offsets.forget(self._segments.popleft())
            dropped += 1
        return dropped

    def close(self) -> None:
        """Close the log. Buffered records are dropped; they were never acknowledged.

        The padding is removed, so that tools such as rsync see by its size that a file has changed.
        """
        if self._file is not None:
            self.mark()
            if not self._failed:
                self._file.trim()
            self._file.close()
            self._file = None
        self._failed = True

    def _buffer(self, kind: int, version: int, payload: bytes) -> int:
        if not self._chunks or self._chunks[-1].size >= WRITE_BYTES:
            self._chunks.append(_Chunk(opens_segment=False))
        self.sequence += 1
        size = FRAME_BYTES + len(payload)
        self._planned_bytes += size
        self.bytes_appended += size
        self._chunks[-1].size += size
        self._chunks[-1].records.append(Record(self.sequence, kind, version, payload))
        return self.sequence

    def _start_segment(self, first: int) -> None:
        if self._file is not None:
            # Finish a segment before creating the next, so only the last can be padded or torn.
            self._file.trim()
            self._sync()
            self._file.close()
        self._file = self._disk.create(segment_path(self._directory, first))
        self._new_segment = first
        self._begun_at = self._note_at = self._pad_at = self.bytes_written

    def _pad(self) -> None:
        assert self._file is not None
        size = min(PADDING_BYTES, self._segment_bytes // 2)
        self._pad_at = self.bytes_written + size
        try:
            self._file.pad(size)
        except DiskFull:
            self._file.trim()  # the log works without padding, and other files may need the space

    def _write_records(self, records: list[Record]) -> None:
        durable = self._durable
        frames = [
            encode(record, durable=durable, salt=0 if record.kind == SEGMENT else self._salt)
            for record in records
        ]
        self._put(b"".join(frames))
        if self.bytes_written >= self._note_at:
            self._note(records, frames)
        self._written = records[-1].sequence

    def _note(self, records: list[Record], frames: list[bytes]) -> None:
        segment = self._segments[-1] if self._new_segment is None else self._new_segment
        sizes = [len(frame) for frame in frames]
        begin = self.bytes_written - self._begun_at - sum(sizes)
        offsets = accumulate(sizes, initial=begin)
        sequences = (record.sequence for record in records)
        self._offsets.note(segment, zip(sequences, offsets, strict=False))
        self._note_at = self.bytes_written + STEP_BYTES

    def _put(self, data: bytes) -> None:
        if self._file is None:
            self._file = self._disk.append(segment_path(self._directory, self._segments[-1]))
        self._file.write(data)
        self.bytes_written += len(data)

    def _sync(self) -> None:
        assert self._file is not None
        self._file.sync()
        self.fsyncs += 1
        if self._new_segment is not None:
            self._disk.sync_dir(self._directory)
            self.fsyncs += 1
            self._segments.append(self._new_segment)
            self._new_segment = None
        self._durable = self._written
