"""The frame of everything small that is written: log records, and files that are replaced whole.

    length u32 | crc32 u32 | sequence u64 | durable u64 | version u8 | kind u8 | payload

`length` counts what follows the checksum; the checksum covers the length too, and starts from a
`salt`, so that bytes of another directory, or a payload that imitates a frame, do not pass.
"""

import struct
import zlib
from typing import NamedTuple

from kvraft.storage.disk import TEMPORARY, Disk
from kvraft.storage.errors import NEWER_ADVICE, DamagedFile

_FRAME = struct.Struct(">IIQQBB")
_CHECKED = struct.Struct(">IQQBB")  # the same without the checksum
_CLAIM = struct.Struct(">QQ")
FRAME_BYTES = _FRAME.size
_UNCOUNTED = 8  # length and checksum
MAX_RECORD_BYTES = (16 << 20) - FRAME_BYTES
"""Largest payload: well above the largest message between nodes, small enough for one buffer; so
the first byte of a frame is zero, and a length beyond it is damage, never an allocation."""


class Record(NamedTuple):
    """One record of the log, as it was appended."""

    sequence: int
    kind: int
    version: int
    payload: bytes


class Frame(NamedTuple):
    """A frame whose checksum holds: its fields, and where its payload lies."""

    sequence: int
    durable: int
    version: int
    kind: int
    start: int
    end: int


def encode(record: Record, *, durable: int, salt: int) -> bytes:
    """The frame of one record; `durable` is a sequence known to be on disk when this is written."""
    sequence, kind, version, payload = record
    length = FRAME_BYTES - _UNCOUNTED + len(payload)
    head = _CHECKED.pack(length, sequence, durable, version, kind)
    checksum = zlib.crc32(payload, zlib.crc32(head, salt))
    return _FRAME.pack(length, checksum, sequence, durable, version, kind) + payload


def claimed(data: memoryview, offset: int) -> tuple[int, int]:
    """Sequence and durable sequence of what may be a frame, unchecked: cheap, to reject most."""
    sequence, durable = _CLAIM.unpack_from(data, offset + _UNCOUNTED)
    return sequence, durable


def claimed_bytes(data: memoryview) -> int:
    """Size of what may be a frame at the beginning, unchecked; at most that of the largest."""
    length: int = _FRAME.unpack_from(data)[0]
    return min(_UNCOUNTED + length, FRAME_BYTES + MAX_RECORD_BYTES)


def decode(data: memoryview, offset: int, salt: int) -> Frame | None:
    """The frame at `offset`, or None if no whole, undamaged frame starts there."""
    if offset + FRAME_BYTES > len(data):
        return None
    length, checksum, sequence, durable, version, kind = _FRAME.unpack_from(data, offset)
    end = offset + _UNCOUNTED + length
    payload_bytes = length + _UNCOUNTED - FRAME_BYTES
    if not 0 <= payload_bytes <= MAX_RECORD_BYTES or end > len(data):
        return None
    seed = zlib.crc32(data[offset : offset + 4], salt)
    if zlib.crc32(data[offset + _UNCOUNTED : end], seed) != checksum:
        return None
    return Frame(sequence, durable, version, kind, offset + FRAME_BYTES, end)


# -- Files of one frame, replaced as a whole: CURRENT, the identity and the standing


def framed(kind: int, payload: bytes) -> bytes:
    """The content of such a file."""
    return encode(Record(0, kind, 1, payload), durable=0, salt=0)


def replace_file(disk: Disk, directory: str, name: str, *, kind: int, payload: bytes) -> None:
    """Write a framed file and put it in the place of `name`, durably (blocking).

    Content first, then the name: a rename that became durable before its content would show an
    empty or torn file. The last fsync is what makes the replacement survive.
    """
    path = f"{directory}/{name}"
    write_new(disk, path + TEMPORARY, framed(kind, payload))
    disk.rename(path + TEMPORARY, path)
    disk.sync_dir(directory)


def write_new(disk: Disk, path: str, data: bytes) -> None:
    """Write and fsync a temporary file, over a leftover of an earlier attempt."""
    if disk.exists(path):
        disk.remove(path)
    file = disk.create(path)
    try:
        file.write(data)
        file.sync()
    finally:
        file.close()


def read_file(disk: Disk, path: str, *, kind: int) -> bytes:
    """The payload of a file that `replace_file` wrote; raises DamagedFile."""
    data = disk.read(path)
    frame = decode(memoryview(data), 0, 0)
    if frame is None or frame.end != len(data) or frame.kind != kind:
        raise DamagedFile(path, 0, f"its {len(data)} bytes fail their checksum")
    if frame.version != 1:
        raise DamagedFile(
            path,
            0,
            f"it is of version {frame.version}, this version reads 1",
            NEWER_ADVICE,
        )
    return data[frame.start : frame.end]
