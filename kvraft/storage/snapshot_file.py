"""The self-contained file format of snapshots and backups.

    header  magic, version u8, index u64, term u64, length of meta u32, meta, crc32
    block   length u32, crc32 (seeded with the block's number) u32, bytes
    footer  length 0 u32, size of the state u64, BLAKE2b-256 digest, crc32

Every block except the last holds exactly BLOCK_BYTES, so block offsets can be computed. The digest
covers the version, index, term, meta and state, and is the same on every node.
"""

import hashlib
import struct
import zlib
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field

from kvraft.formats import etcd_snapshot
from kvraft.formats.text_file import BACKUP_MAGIC
from kvraft.storage.backup_label import Label, label_of
from kvraft.storage.disk import Reader
from kvraft.storage.errors import DamagedSnapshot

BLOCK_BYTES = 64 << 10
"""Size of a snapshot block: quick to verify and send, yet large relative to its header."""
READ_BLOCKS = 6
"""Blocks per read when a whole file is verified at once. Each read opens the file, and larger reads
would cause page faults.
"""
META_BYTES = 64 << 10
"""Maximum size of the caller's metadata in the snapshot header."""
_VERSION = 1
_HEADER = struct.Struct(">4sBQQI")
_BLOCK = struct.Struct(">II")
_FOOTER = struct.Struct(">IQ32s")
_CHECKSUM = struct.Struct(">I")
_FOOTER_BYTES = _FOOTER.size + _CHECKSUM.size


def file_bytes(state_bytes: int, meta: bytes) -> int:
    """Return the size of the file for an encoded state of the given size."""
    blocks = -(-state_bytes // BLOCK_BYTES)
    return _header_bytes(meta) + blocks * _BLOCK.size + state_bytes + _FOOTER_BYTES


def _header_bytes(meta: bytes) -> int:
    return _HEADER.size + len(meta) + _CHECKSUM.size


@dataclass(frozen=True, slots=True)
class SnapshotFile:
    """A complete snapshot on disk. The file is kept while it is the newest or has a reader."""

    disk: Reader = field(repr=False, compare=False)
    path: str
    index: int
    term: int
    meta: bytes
    state_bytes: int
    digest: bytes
    """BLAKE2b-256 digest of the header fields and the state."""

    @property
    def label(self) -> Label:
        return label_of(self.meta)

    @property
    def file_bytes(self) -> int:
        return file_bytes(self.state_bytes, self.meta)

    def read(self, offset: int, size: int) -> bytes:
        """Read part of the encoded state, verifying the checksum of each block that is read."""
        end = min(offset + size, self.state_bytes)
        if offset >= end:
            return b""
        first, last = offset // BLOCK_BYTES, (end - 1) // BLOCK_BYTES
        stride = _BLOCK.size + BLOCK_BYTES
        start = _header_bytes(self.meta) + first * stride
        raw = memoryview(self.disk.read(self.path, start, (last - first + 1) * stride))
        pieces = [
            self._block(raw, start, number, (number - first) * stride)
            for number in range(first, last + 1)
        ]
        skipped = offset - first * BLOCK_BYTES
        return b"".join(pieces)[skipped : skipped + end - offset]

    def blocks(self, count: int = 1) -> Iterator[bytes]:
        """Yield the encoded state, `count` blocks at a time."""
        for offset in range(0, self.state_bytes, count * BLOCK_BYTES):
            yield self.read(offset, count * BLOCK_BYTES)

    def _block(self, raw: memoryview, start: int, number: int, at: int) -> memoryview:
        expected = min(BLOCK_BYTES, self.state_bytes - number * BLOCK_BYTES)
        body = raw[at + _BLOCK.size : at + _BLOCK.size + expected]
        if len(body) == expected:
            length, checksum = _BLOCK.unpack_from(raw, at)
            if length == expected and zlib.crc32(body, number) == checksum:
                return body
        raise DamagedSnapshot(self.path, start + at, f"block {number} fails its checksum")


class SnapshotEncoder:
    """Encodes the state, piece by piece, as the checksummed blocks of a snapshot file."""

    def __init__(self, index: int, term: int, meta: bytes) -> None:
        if len(meta) > META_BYTES:
            raise ValueError(
                f"snapshot metadata of {len(meta)} bytes exceeds the limit {META_BYTES}"
            )
        self._index, self._term, self._meta = index, term, meta
        self._pending = bytearray()
        self._blocks = 0
        self._state_bytes = 0
        self._hash = _hash_of(index, term, meta)

    @property
    def name(self) -> str:
        """A file name that is unique to the snapshot's content; valid only after `finish`."""
        return f"{self._index:020d}-{self._term:020d}-{self.digest.hex()[:16]}.snapshot"

    @property
    def digest(self) -> bytes:
        return self._hash.digest()

    def header(self) -> bytes:
        head = _HEADER.pack(BACKUP_MAGIC, _VERSION, self._index, self._term, len(self._meta))
        return _checksummed(head + self._meta)

    def feed(self, data: bytes) -> bytes:
        """Add a piece of the state, and return the file bytes of any blocks that are now full."""
        self.hash(data)
        return self.frame(data)

    def hash(self, data: bytes) -> None:
        """Do the part of `feed` that updates the digest. It may run on another thread."""
        self._hash.update(data)

    def frame(self, data: bytes) -> bytes:
        """Do the rest of `feed`."""
        self._state_bytes += len(data)
        self._pending += data
        framed: list[bytes] = []
        while len(self._pending) >= BLOCK_BYTES:
            framed += self._frame(bytes(memoryview(self._pending)[:BLOCK_BYTES]))
            del self._pending[:BLOCK_BYTES]
        return b"".join(framed)

    def finish(self) -> bytes:
        """Return the last block and the footer."""
        last = self._frame(bytes(self._pending)) if self._pending else ()
        footer = _checksummed(_FOOTER.pack(0, self._state_bytes, self.digest))
        return b"".join((*last, footer))

    def described(self, disk: Reader, path: str) -> SnapshotFile:
        return SnapshotFile(
            disk, path, self._index, self._term, self._meta, self._state_bytes, self.digest
        )

    def _frame(self, block: bytes) -> tuple[bytes, bytes]:
        head = _BLOCK.pack(len(block), zlib.crc32(block, self._blocks))
        self._blocks += 1
        return head, block


def verify_backup(disk: Reader, path: str) -> SnapshotFile:
    """Verify a whole snapshot or backup file. Raises DamagedSnapshot with the bad offset."""
    return deque(verifying(disk, path, READ_BLOCKS), maxlen=1)[0]


def verifying(disk: Reader, path: str, step_blocks: int = 1) -> Iterator[SnapshotFile]:
    """Verify a file incrementally, yielding after the header and footer and after each step."""
    found = described(disk, path)
    yield found
    digest = _hash_of(found.index, found.term, found.meta)
    for block in found.blocks(step_blocks):
        digest.update(block)
        yield found
    if digest.digest() != found.digest:
        raise DamagedSnapshot(path, 0, "the content does not match the digest in the footer")


def described(disk: Reader, path: str) -> SnapshotFile:
    """Read and verify only a file's header and footer. Raises DamagedSnapshot."""
    size, tail = disk.size(path), etcd_snapshot.TAIL_BYTES
    size = etcd_snapshot.backup_size(size, disk.read(path, max(size - tail, 0), tail))
    head = disk.read(path, 0, _HEADER.size + META_BYTES + _CHECKSUM.size)
    index, term, meta = _read_header(path, head)
    at = size - _FOOTER_BYTES
    footer = disk.read(path, max(at, 0), _FOOTER_BYTES)
    if at < 0 or not _has_checksum(footer):
        raise DamagedSnapshot(path, max(at, 0), "the footer is corrupt or cut off")
    _, state_bytes, digest = _FOOTER.unpack_from(footer)
    found = SnapshotFile(disk, path, index, term, meta, state_bytes, digest)
    if found.file_bytes != size:
        raise DamagedSnapshot(path, size, f"the file has {size} bytes; expected {found.file_bytes}")
    return found


def _read_header(path: str, head: bytes) -> tuple[int, int, bytes]:
    if len(head) < _HEADER.size or head[:4] != BACKUP_MAGIC:
        raise DamagedSnapshot(path, 0, "the file is not a kvraft snapshot")
    _, version, index, term, meta_bytes = _HEADER.unpack_from(head)
    end = _HEADER.size + meta_bytes
    as_ours = BACKUP_MAGIC + bytes([_VERSION]) + head[len(BACKUP_MAGIC) + 1 : end + _CHECKSUM.size]
    if version != _VERSION and not _has_checksum(as_ours):  # a new format, not corruption
        raise DamagedSnapshot(
            path,
            4,
            f"the file has format version {version}, but this kvraft reads version {_VERSION}",
            "use the version of kvraft that wrote it",
        )
    if not _has_checksum(head[: end + _CHECKSUM.size]):
        raise DamagedSnapshot(path, 0, "the snapshot header fails its checksum")
    return index, term, head[_HEADER.size : end]


def _hash_of(index: int, term: int, meta: bytes) -> hashlib.blake2b:
    head = _HEADER.pack(BACKUP_MAGIC, _VERSION, index, term, len(meta))
    return hashlib.blake2b(head + meta, digest_size=32)


def _checksummed(data: bytes) -> bytes:
    return data + _CHECKSUM.pack(zlib.crc32(data))


def _has_checksum(data: bytes) -> bool:
    body, checksum = data[: -_CHECKSUM.size], data[-_CHECKSUM.size :]
    return checksum == _CHECKSUM.pack(zlib.crc32(body))
