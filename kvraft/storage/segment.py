"""The naming, header record and parsing of one segment file of the write-ahead log.

A segment's first record (kind `SEGMENT`) holds the disk ID and the number of preamble records that
follow, so that a torn preamble can be detected.
"""

import re
import struct
from collections.abc import Sequence
from dataclasses import dataclass, field

from kvraft.storage.errors import NEWER_ADVICE, DamagedLog
from kvraft.storage.record import Record, decode

SEGMENT = 255
MARK = 254
"""Record kinds reserved by the log: the segment header, and the durability marker."""
LAST_FREE_KIND = 253
FORMAT = 1
_SEGMENT_PAYLOAD = struct.Struct(">HQ")
_NAME = re.compile(r"(\d{20})\.log")


def segment_path(directory: str, first: int) -> str:
    """Return a segment's path. The name is its first sequence number, so names sort in log
    order.
    """
    return f"{directory}/{first:020d}.log"


def segment_names(names: Sequence[str]) -> list[int]:
    """Return the sorted first sequence numbers of the segment files among `names`."""
    return sorted(int(match[1]) for name in names if (match := _NAME.fullmatch(name)))


def salt_of(disk_id: int) -> int:
    """Return the 32-bit checksum seed for the records of a disk."""
    return (disk_id ^ (disk_id >> 32)) & 0xFFFFFFFF


def segment_payload(preamble_records: int, disk_id: int) -> bytes:
    return _SEGMENT_PAYLOAD.pack(preamble_records, disk_id)


def owner_of(data: memoryview) -> int:
    """Return the disk ID in a segment's header, or 0 if the header is damaged."""
    frame = decode(data, 0, 0)
    if frame is None or (frame.kind, frame.version) != (SEGMENT, FORMAT):
        return 0
    owner: int = _SEGMENT_PAYLOAD.unpack_from(data, frame.start)[1]
    return owner


@dataclass(slots=True)
class Segment:
    """The intact prefix of a segment file."""

    first: int
    sequence: int
    """Sequence number of the last intact record, or `first - 1` if there is none."""
    end: int = 0
    """File offset just after the last intact record."""
    durable: int = 0
    """The highest sequence number that an intact record proves to have been durable."""
    preamble: int | None = None
    """Number of preamble records that the header announces; None if the header is damaged."""
    records: list[Record] = field(default_factory=list)
    starts: list[tuple[int, int]] = field(default_factory=list)
    """(sequence, offset) of each intact frame; the frame is durable once that sequence is."""

    @property
    def complete(self) -> bool:
        """Whether the header and the whole preamble are intact."""
        return self.preamble is not None and len(self.records) >= self.preamble


def read_segment(data: memoryview, path: str, first: int, disk_id: int) -> Segment:
    """Read records up to the first bad one. Raises DamagedLog for a foreign or newer segment."""
    segment = Segment(first, first - 1)
    _read_first(data, path, segment, disk_id)
    if segment.preamble is not None:
        _read_records(data, segment, salt_of(disk_id))
    return segment


def _read_first(data: memoryview, path: str, segment: Segment, disk_id: int) -> None:
    # The header is unsalted, so that another disk's segment can be told from a damaged segment.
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
            # A marker has no sequence number of its own; the next record's fsync makes it durable.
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
