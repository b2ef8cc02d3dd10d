"""Recovers the write-ahead log after a crash, and tells a torn tail from corruption.

Between fsyncs, the kernel writes pages in any order. After a power loss, the last segment may hold
any subset of the sectors of its last, unsynced batch, so a valid record after a gap does not prove
corruption. What matters is whether the missing record, with sequence E, was ever durable. Every
frame therefore carries `durable`, the highest sequence known to be on disk when the frame was
written. After the first bad frame, recovery scans the rest of the segment:

- If a valid frame has durable >= E, record E was on disk and has been lost. A crash cannot undo an
  fsync, so the log is corrupt and the node must stop.
- Otherwise, all data after the gap belongs to E's batch, because only one batch is in flight at a
  time. That batch's fsync never returned and none of it was acknowledged, so the tail is truncated.
  A power loss alone therefore never prevents a restart.

Corruption in the very last synced batch is indistinguishable from a torn write, in any log without
a second copy (Alagappan et al., Protocol-Aware Recovery, FAST '18, section 3.2). The durability
markers that `WriteAheadLog.mark` writes to an idle log limit this to the data after the last
marker.

The last segment can end with zeros (`wal.PADDING_BYTES`), which are truncated like a torn tail.
Unsynced sectors that were to overwrite them read as zeros, as lost sectors of an append do.

Recovery assumes that 512-byte sectors are written atomically. A garbage sector would have to match
a salted CRC-32 to pass as a frame, and stale frames of the same log have a lower `durable`.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from kvraft.storage.disk import TEMPORARY, Disk
from kvraft.storage.errors import DamagedLog, LogGap
from kvraft.storage.offsets import Offsets
from kvraft.storage.record import FRAME_BYTES, Record, claimed, claimed_bytes, decode
from kvraft.storage.segment import (
    LAST_FREE_KIND,
    READ_BYTES,
    Segment,
    frames,
    read_segment,
    salt_of,
    segment_names,
    segment_path,
)


@dataclass(slots=True)
class Recovered:
    """The log as found at startup, complete and synced up to its last sequence number."""

    offsets: Offsets
    segments: deque[int] = field(default_factory=deque)
    sequence: int = 0
    tail_bytes: int = 0
    """Size of the log's last segment file."""


def recover(disk: Disk, directory: str, disk_id: int) -> Recovered:
    """Verify the log, truncate a torn tail, and make the rest durable. Raises DamagedLog."""
    disk.makedirs(directory)
    log = Recovered(Offsets(disk, directory, disk_id))
    names = disk.listdir(directory)
    for name in names:
        if name.endswith(TEMPORARY):  # a crash interrupted the removal of this segment
            disk.remove(f"{directory}/{name}")
    firsts = segment_names(names)
    for first in firsts:
        path = segment_path(directory, first)
        if log.segments and first != log.sequence + 1:
            raise DamagedLog(
                path,
                0,
                f"the segment should start at sequence {log.sequence + 1}: a segment is missing, "
                "or the previous segment is truncated",
            )
        size = disk.size(path)
        segment = read_segment(disk, path, first, disk_id)
        if first != firsts[-1]:
            _check_whole(segment, path, size)
        else:
            _check_torn(disk, segment, path, size, salt_of(disk_id))
            if not segment.complete:
                _forget(disk, directory, segment, only=len(firsts) == 1)
                break
            _settle(disk, path, segment, size)
        log.segments.append(first)
        log.offsets.note(first, segment.starts)
        log.sequence, log.tail_bytes = segment.sequence, segment.end
    # Sync the directory, in case the previous process was killed before syncing new files in it.
    disk.sync_dir(directory)
    return log


def stream_records(
    disk: Disk, directory: str, disk_id: int, firsts: Sequence[int], last: int
) -> Iterator[Record]:
    """Read the recovered segments `firsts` again, and yield their records up to sequence `last`.

    Raises DamagedLog if the disk no longer returns a record that `recover` has verified.
    """
    for first, following in zip(firsts, [*firsts[1:], last + 1], strict=False):
        path, end, missing = segment_path(directory, first), 0, first
        for offset, frame, payload in frames(disk, path, salt_of(disk_id)):
            if frame.kind <= LAST_FREE_KIND:
                yield Record(frame.sequence, frame.kind, frame.version, bytes(payload))
            end, missing = offset + FRAME_BYTES + len(payload), frame.sequence + 1
            if missing == following:
                break
        else:
            raise DamagedLog(path, end, f"log record {missing} is corrupt")


def _check_whole(segment: Segment, path: str, size: int) -> None:
    """Reject any defect in an older segment, which was fully synced before the next was created."""
    if segment.end != size or not segment.complete:
        raise DamagedLog(
            path,
            segment.end,
            f"log record {segment.sequence + 1} is missing or corrupt, but a later segment exists",
        )


def _check_torn(disk: Disk, segment: Segment, path: str, size: int, salt: int) -> None:
    """Raise DamagedLog if the last segment's first bad record is known to have been synced."""
    missing = segment.sequence + 1
    highest = missing + size // FRAME_BYTES
    for offset, header in _possible_headers(disk, path, segment.end, size):
        # Test the cheap header fields first, or crafted data could make this scan quadratic.
        sequence, durable = claimed(header, 0)
        if not missing <= durable <= sequence <= highest:
            continue
        if decode(memoryview(disk.read(path, offset, claimed_bytes(header))), 0, salt):
            raise LogGap(
                path,
                segment.end,
                f"log record {missing} is corrupt. This is not a torn write: a later record, at "
                f"offset {offset}, shows that record {missing} had already been synced to disk",
            )


def _possible_headers(
    disk: Disk, path: str, start: int, end: int
) -> Iterator[tuple[int, memoryview]]:
    """Yield each offset at which a frame could begin, with the bytes of its header."""
    for offset in range(start, end, READ_BYTES):
        data = disk.read(path, offset, READ_BYTES + FRAME_BYTES - 1)
        # Skip trailing zeros, which cannot hold a frame because its length field is non-zero. There
        # can be many, because the segment is preallocated.
        for at in range(min(len(data.rstrip(b"\0")), len(data) - FRAME_BYTES + 1)):
            if not data[at]:  # every record starts with a zero byte, the high byte of its length
                yield offset + at, memoryview(data)[at : at + FRAME_BYTES]


def _forget(disk: Disk, directory: str, segment: Segment, *, only: bool) -> None:
    """Remove a last segment whose creation was interrupted by a crash; none of it was durable."""
    path = segment_path(directory, segment.first)
    if only and segment.first != 1:
        raise DamagedLog(
            path, segment.end, "the first records are corrupt, and no older segment remains"
        )
    disk.remove(path)


def _settle(disk: Disk, path: str, segment: Segment, size: int) -> None:
    """Rewrite and sync the records that are not proven durable, and truncate the torn tail.

    An fsync alone is not enough: after a failed fsync, the kernel may mark the pages clean and
    report success from then on (Rebello et al., Can Applications Recover from fsync Failures?, ATC
    '20). Rewriting the same bytes makes the pages dirty again, and is safe to interrupt.
    """
    for offset in range(segment.proven_bytes, segment.end, READ_BYTES):
        end = min(offset + READ_BYTES, segment.end)
        disk.rewrite(path, offset, disk.read(path, offset, end - offset), sync=end == segment.end)
    if segment.end != size:
        disk.truncate(path, segment.end)
