"""The format of an archive's log files. Every later release must read it.

    prefix  magic, version u8, crc32
    header  cluster ID u64, index of the preceding entry u64, time of the last gap i64,
            index at which that gap begins if it ends here u64, crc32
    batch   head: entries u32, size of the body u32, time i64, revision i64, crc32 of the body,
            crc32; body: the size u32 of each entry, then the entries

Numbers are big-endian. The prefix is the same in all versions, so that a newer format is told from
damage. The checksum of each head is seeded with the one before it, which ties a batch to its file
and position. A head has a checksum of its own, so that a damaged size cannot make the rest of a
file look like the incomplete batch that a crash or a copy leaves at the end.
"""

import zlib
from collections.abc import Iterator, Sequence
from itertools import accumulate, pairwise
from struct import Struct
from typing import Final, NamedTuple

from kvraft.storage.errors import DamagedFile, StorageError

MAGIC: Final = b"kvraft archive\n"
VERSION: Final = 1
ANOTHER_COPY: Final = "replace the file from another copy of the archive"
_PREFIX: Final = Struct(f">{len(MAGIC)}sB")
_HEADER: Final = Struct(">QQqQ")
_HEAD: Final = Struct(">IIqqI")
_U32: Final = Struct(">I")


class Header(NamedTuple):
    cluster_id: int
    after: int
    """The index of the entry that precedes the file's first entry."""
    gap_ms: int = 0
    """The time at which the archiver last found a gap in this timeline, or 0."""
    gap_after: int = 0
    """In the first file after a gap: the index of the last entry before the gap. Otherwise 0."""


class Batch(NamedTuple):
    """Consecutive log entries. In an idle cluster, a batch has none, and only advances the time."""

    after: int
    entries: Sequence[bytes]
    unix_ms: int
    """The log up to here has every write that was acknowledged before this time. 0 if unknown."""
    revision: int
    """The store's revision after the last entry. 0 if unknown."""

    @property
    def last(self) -> int:
        return self.after + len(self.entries)


class LogEncoder:
    """Encodes one file: first `start`, then any number of batches."""

    def __init__(self, header: Header) -> None:
        self._checksum = 0
        self.start = self._sealed(_PREFIX.pack(MAGIC, VERSION)) + self._sealed(
            _HEADER.pack(*header)
        )

    def encode(self, batch: Batch) -> bytes:
        entries = batch.entries
        body = b"".join((*map(_U32.pack, map(len, entries)), *entries))
        head = _HEAD.pack(len(entries), len(body), batch.unix_ms, batch.revision, zlib.crc32(body))
        return self._sealed(head) + body

    def _sealed(self, data: bytes) -> bytes:
        self._checksum = zlib.crc32(data, self._checksum)
        return data + _U32.pack(self._checksum)


class LogDecoder:
    """Decodes one file. Raises DamagedFile at the first damage, or StorageError if it is newer."""

    def __init__(self, path: str, data: bytes) -> None:
        self._path, self._data = path, data
        self._offset = self._checksum = 0
        self.is_cut_off = False
        """Whether the file ends within a batch or its header."""
        self.header = self._read_header()
        """None if the file is cut off within its header."""

    def batches(self, after: int = 0) -> Iterator[Batch]:
        """Yield the batches from the index `after` on, without the entries up to that index."""
        if self.header is None:
            return
        data, index = self._data, self.header.after
        while self._offset < len(data) and (head := self._unsealed(_HEAD)) is not None:
            count, size, unix_ms, revision, checksum = _HEAD.unpack(head)
            start, self._offset = self._offset, self._offset + size
            if self._offset > len(data):
                self.is_cut_off = True
                return
            first, index = index, index + count
            if index < after:
                continue
            if zlib.crc32(memoryview(data)[start : self._offset]) != checksum:
                raise self._damage(start, f"the entries after index {first} fail their checksum")
            sizes_end = start + count * _U32.size
            sizes = (size for (size,) in _U32.iter_unpack(data[start:sizes_end]))
            entries = [data[a:b] for a, b in pairwise(accumulate(sizes, initial=sizes_end))]
            skipped = max(after - first, 0)
            yield Batch(first + skipped, entries[skipped:], unix_ms, revision)

    def _read_header(self) -> Header | None:
        if (prefix := self._unsealed(_PREFIX)) is None:
            return None
        magic, version = _PREFIX.unpack(prefix)
        if magic != MAGIC:
            raise self._damage(0, "the file is not a log file of an archive")
        if version != VERSION:
            raise StorageError(
                f"{self._path} has format version {version}, but this kvraft reads version "
                f"{VERSION}",
                "use the release of kvraft that wrote it, or a newer one",
            )
        header = self._unsealed(_HEADER)
        return None if header is None else Header(*_HEADER.unpack(header))

    def _unsealed(self, layout: Struct) -> bytes | None:
        """Return the next fields if they are complete, after verifying their checksum."""
        data, start = self._data, self._offset
        end = start + layout.size
        if end + _U32.size <= len(data):
            self._checksum = zlib.crc32(data[start:end], self._checksum)
            if _U32.unpack_from(data, end)[0] == self._checksum:
                self._offset = end + _U32.size
                return data[start:end]
            if data.count(0, start) < len(data) - start:  # a power loss can leave zeros at the end
                raise self._damage(start, "a header fails its checksum")
        self.is_cut_off = True
        return None

    def _damage(self, offset: int, problem: str) -> DamagedFile:
        return DamagedFile(self._path, offset, problem, ANOTHER_COPY)
