"""The name and format of one segment file of the write-ahead log.

A segment starts with a header, followed by a preamble of records that repeat state from older
segments. The header stores the preamble's length, so an incomplete preamble can be detected.
"""

import re
import struct
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from kvraft.storage.disk import Reader
from kvraft.storage.errors import NEWER_ADVICE, DamagedLog
from kvraft.storage.record import FRAME_BYTES, Frame, claimed_bytes, decode

SEGMENT = 255
MARK = 254
"""Reserved record types: the segment header, and a marker that is written after an fsync."""
LAST_FREE_KIND = 253
FORMAT = 1
READ_BYTES = 256 << 10
"""A segment is read in pieces of this size, or of one larger record."""
STEP_BYTES = 64 << 10
"""Bytes between indexed log records. Other records are found by scanning from an indexed one."""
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
    starts: list[tuple[int, int]] = field(default_factory=list)
    """(sequence number, file offset) of one intact record in every STEP_BYTES."""
    unproven: deque[tuple[int, int]] = field(default_factory=deque)
    """The same for each intact record after `durable`. A marker that confirms an fsync is listed
    under the next record's sequence number, because the two are synced together.
    """

    @property
    def proven_bytes(self) -> int:
        """Size of the part of the file that is known to have been synced."""
        return self.unproven[0][1] if self.unproven else 0

    @property
    def complete(self) -> bool:
        """Whether the segment's header and the state records that follow it are all intact."""
        return self.preamble is not None and self.sequence - self.first >= self.preamble


def frames(disk: Reader, path: str, salt: int) -> Iterator[tuple[int, Frame, memoryview]]:
    """Yield the file offset, header and payload of each frame before the first damaged one."""
    offset, size = 0, READ_BYTES
    while True:
        data, at = memoryview(disk.read(path, offset, size)), 0
        # The header's checksum is not seeded with the data directory's ID. A segment from another
        # node can therefore be recognised as such, instead of being reported as corrupt.
        while frame := decode(data, at, salt if offset + at else 0):
            yield offset + at, frame, data[frame.start : frame.end]
            at = frame.end
        rest = data[at:]
        needed = claimed_bytes(rest) if len(rest) >= FRAME_BYTES else FRAME_BYTES
        if len(data) < size or needed <= len(rest):
            return
        # With the following header, the size of the next read is known.
        offset, size = offset + at, max(needed + FRAME_BYTES, READ_BYTES)


def read_segment(disk: Reader, path: str, first: int, disk_id: int) -> Segment:
    """Verify the records before the first bad one. Raises DamagedLog if the segment was written by
    another node or a newer kvraft.
    """
    segment = Segment(first, first - 1)
    unproven, next_start = segment.unproven, 0
    for offset, frame, payload in frames(disk, path, salt_of(disk_id)):
        following = segment.sequence + 1
        is_mark = frame.kind == MARK  # a marker has no sequence number of its own
        if frame.sequence != following - is_mark or (frame.kind == SEGMENT) != (offset == 0):
            break
        if not offset:
            segment.preamble = _preamble_length(frame, payload, path, disk_id)
        if offset >= next_start and not is_mark:
            segment.starts.append((following, offset))
            next_start = offset + STEP_BYTES
        unproven.append((following, offset))
        if frame.durable > segment.durable:
            segment.durable = frame.durable
            while unproven and unproven[0][0] <= frame.durable:
                unproven.popleft()
        segment.sequence, segment.end = frame.sequence, offset + FRAME_BYTES + len(payload)
    return segment


def _preamble_length(frame: Frame, payload: memoryview, path: str, disk_id: int) -> int:
    if frame.version != FORMAT:
        raise DamagedLog(
            path,
            0,
            f"the segment has format version {frame.version}, but this kvraft reads version "
            f"{FORMAT}",
            NEWER_ADVICE,
        )
    preamble, owner = _SEGMENT_PAYLOAD.unpack_from(payload)
    if owner != disk_id:
        raise DamagedLog(
            path, 0, f"the segment was written for disk {owner}, but this is disk {disk_id}"
        )
    return int(preamble)
