"""The name and format of one segment file of the write-ahead log.

A segment starts with a header, followed by a preamble of records that repeat state from older
segments. The header stores the preamble's length, so an incomplete preamble can be detected.
"""

import re
import struct
from collections.abc import Sequence
from dataclasses import dataclass, field

from kvraft.storage.errors import NEWER_ADVICE, DamagedLog
from kvraft.storage.record import Record, decode

SEGMENT = 255
MARK = 254
"""Reserved record types: the segment header, and a marker that is written after an fsync."""
LAST_FREE_KIND = 253
FORMAT = 1
_SEGMENT_PAYLOAD = struct.Struct(">HQ")
_NAME = re.compile(r"(\d{20})\.log")


def segment_path(directory: str, first: int) -> str:
    """Return a segment's path. It is named by its first sequence number, so it sorts in order."""
    return f"{directory}/{first:020d}.log"


def segment_names(names: Sequence[str]) -> list[int]:
    """Return the sorted first sequence numbers of the segment files among `names`."""
    return sorted(int(match[1]) for name in names if (match := _NAME.fullmatch(name)))


def salt_of(disk_id: int) -> int:
    """Derive the 32-bit checksum seed for log records from the data directory's ID."""
    return (disk_id ^ (disk_id >> 32)) & 0xFFFFFFFF


def segment_payload(preamble_records: int, disk_id: int) -> bytes:
    return _SEGMENT_PAYLOAD.pack(preamble_records, disk_id)


def owner_of(data: memoryview) -> int:
    """Return the ID of the data directory that wrote a segment, or 0 if the header is damaged."""
    frame = decode(data, 0, 0)
    if frame is None or (frame.kind, frame.version) != (SEGMENT, FORMAT):
        return 0
    owner: int = _SEGMENT_PAYLOAD.unpack_from(data, frame.start)[1]
    return owner


@dataclass(slots=True)
class Segment:
    """The part of a log segment file that precedes the first damaged record."""

    first: int
    sequence: int
    """Sequence number of the last intact record, or `first - 1` if no record is intact."""
    end: int = 0
    """File offset just after the last intact record."""
    durable: int = 0
    """The highest sequence number that is known, from the intact records, to have been synced."""
    preamble: int | None = None
    """Number of initial records that repeat state from older segments; None without a header."""
    records: list[Record] = field(default_factory=list)
    starts: list[tuple[int, int]] = field(default_factory=list)
    """(sequence number, file offset) of each intact record. A marker that confirms an fsync is
    listed under the next record's sequence number.
    """

    @property
    def complete(self) -> bool:
        """Whether the segment's header and the state records that follow it are all intact."""
        return self.preamble is not None and len(self.records) >= self.preamble


def read_segment(data: memoryview, path: str, first: int, disk_id: int) -> Segment:
    """Read the records before the first bad one. Raises DamagedLog if the segment was written by
    another node or a newer kvraft.
    """
    segment = Segment(first, first - 1)
    _read_first(data, path, segment, disk_id)
    if segment.preamble is not None:
        _read_records(data, segment, salt_of(disk_id))
    return segment


def _read_first(data: memoryview, path: str, segment: Segment, disk_id: int) -> None:
    # The header's checksum is not seeded with the data directory's ID. A segment from another node
    # can therefore be recognised as such, instead of being reported as corrupt.
    frame = decode(data, 0, 0)
    if frame is None or frame.kind != SEGMENT or frame.sequence != segment.first:
        return
    if frame.version != FORMAT:
        raise DamagedLog(
            path,
            0,
            f"the segment has format version {frame.version}, but this kvraft reads version "
            f"{FORMAT}",
            NEWER_ADVICE,
        )
    segment.preamble, owner = _SEGMENT_PAYLOAD.unpack_from(data, frame.start)
    if owner != disk_id:
        raise DamagedLog(
            path, 0, f"the segment was written for disk {owner}, but this is disk {disk_id}"
        )
    segment.sequence, segment.end, segment.durable = segment.first, frame.end, frame.durable
    segment.starts.append((frame.sequence, 0))


def _read_records(data: memoryview, segment: Segment, salt: int) -> None:
    while frame := decode(data, segment.end, salt):
        if frame.kind == MARK and frame.sequence == segment.sequence:
            # An fsync marker has no sequence number of its own. Index it under the number of the
            # next record, because the two are synced together.
            segment.starts.append((frame.sequence + 1, segment.end))
        elif frame.kind <= LAST_FREE_KIND and frame.sequence == segment.sequence + 1:
            payload = bytes(data[frame.start : frame.end])
            record = Record(frame.sequence, frame.kind, frame.version, payload)
            segment.records.append(record)
            segment.starts.append((frame.sequence, segment.end))
            segment.sequence = frame.sequence
        else:
            return
        segment.durable = max(segment.durable, frame.durable)
        segment.end = frame.end
