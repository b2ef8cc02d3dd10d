"""The checksummed frame format of log records and small metadata files.

    length u32 | crc32 u32 | sequence u64 | durable u64 | version u8 | kind u8 | payload

`length` counts the bytes after the checksum, and is itself checksummed. The checksum is salted per
data directory, so another node's data, or a payload that imitates a frame, is not accepted.
"""

import struct
import zlib
from typing import NamedTuple

from kvraft.storage.disk import TEMPORARY, Disk
from kvraft.storage.errors import NEWER_ADVICE, DamagedFile

_FRAME = struct.Struct(">IIQQBB")
_CHECKED = struct.Struct(">IQQBB")  # the frame header without its checksum
_CLAIM = struct.Struct(">QQ")
FRAME_BYTES = _FRAME.size
_UNCOUNTED = 8  # size of the length and checksum fields, which `length` does not count
MAX_RECORD_BYTES = (16 << 20) - FRAME_BYTES
"""Maximum payload size of a record, well above the largest peer message. A larger length field is
treated as corruption. The limit also makes the first byte of every record zero.
"""


class Record(NamedTuple):
    sequence: int
    kind: int
    version: int
    payload: bytes


class Frame(NamedTuple):
    """The header fields and payload position of a frame with a valid checksum."""

    sequence: int
    durable: int
    version: int
    kind: int
    start: int
    end: int


def encode(record: Record, *, durable: int, salt: int) -> bytes:
    """Encode a record with its checksum and the sequence number up to which the log is synced."""
    sequence, kind, version, payload = record
    length = FRAME_BYTES - _UNCOUNTED + len(payload)
    head = _CHECKED.pack(length, sequence, durable, version, kind)
    checksum = zlib.crc32(payload, zlib.crc32(head, salt))
    return _FRAME.pack(length, checksum, sequence, durable, version, kind) + payload


def claimed(data: memoryview, offset: int) -> tuple[int, int]:
    """Read the two sequence numbers in a record header without verifying the checksum."""
    sequence, durable = _CLAIM.unpack_from(data, offset + _UNCOUNTED)
    return sequence, durable


def claimed_bytes(data: memoryview) -> int:
    """Return the unverified size of the first frame in `data`, capped at the maximum size."""
    length: int = _FRAME.unpack_from(data)[0]
    return min(_UNCOUNTED + length, FRAME_BYTES + MAX_RECORD_BYTES)


def decode(data: memoryview, offset: int, salt: int) -> Frame | None:
    """Return the frame at `offset`, or None if no complete, intact frame starts there."""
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


# -- Single-frame files that are replaced atomically, such as CURRENT and the identity file


def framed(kind: int, payload: bytes) -> bytes:
    """Wrap a payload in a checksummed record, for a file that holds only that record."""
    return encode(Record(0, kind, 1, payload), durable=0, salt=0)


def replace_file(disk: Disk, directory: str, name: str, *, kind: int, payload: bytes) -> None:
    """Atomically and durably replace a file with one checksummed record (blocking).

    The content is synced before the rename, because a crash could otherwise leave an empty or torn
    file. The final directory fsync makes the rename durable.
    """
    path = f"{directory}/{name}"
    write_new(disk, path + TEMPORARY, framed(kind, payload))
    disk.rename(path + TEMPORARY, path)
    disk.sync_dir(directory)


def write_new(disk: Disk, path: str, data: bytes) -> None:
    """Write and fsync a new file, replacing any leftover from an earlier attempt."""
    if disk.exists(path):
        disk.remove(path)
    file = disk.create(path)
    try:
        file.write(data)
        file.sync()
    finally:
        file.close()


def read_file(disk: Disk, path: str, *, kind: int) -> bytes:
    """Return the payload of a file written by `replace_file`. Raises DamagedFile."""
    data = disk.read(path)
    frame = decode(memoryview(data), 0, 0)
    if frame is None or frame.end != len(data) or frame.kind != kind:
        raise DamagedFile(path, 0, f"checksum mismatch in a file of {len(data)} bytes")
    if frame.version != 1:
        raise DamagedFile(
            path,
            0,
            f"the file has format version {frame.version}, but this kvraft reads version 1",
            NEWER_ADVICE,
        )
    return data[frame.start : frame.end]
