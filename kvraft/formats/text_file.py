"""Turns users' files into text, and recognizes files that are not text."""

from io import BufferedReader, BytesIO, TextIOWrapper
from pathlib import Path
from typing import BinaryIO, TextIO
lazy import json

from kvraft.formats.etcd_snapshot import HEAD_BYTES, is_etcd_database

COMPRESSED = {
    b"\x1f\x8b": "gzip",
    b"\x28\xb5\x2f\xfd": "zstd",
    b"\xfd7zXZ": "xz",
    b"BZh": "bzip2",
    b"PK\x03\x04": "zip",
}
"""Compression programs, by the magic bytes of their files."""
BACKUP_MAGIC = b"KVRS"
"""The first bytes of a snapshot or backup of kvraft."""
STDIN = Path("/dev/stdin")
"""Pass this exact object to `opened` to read standard input, also on Windows, which lacks it."""


def as_text(file: BinaryIO, errors: str = "strict", newline: str | None = None) -> TextIOWrapper:
    """Read a binary file as text in UTF-8, UTF-16 or UTF-32, with or without a byte order mark."""
    buffered = file if isinstance(file, BufferedReader) else BufferedReader(file)  # type: ignore[type-var]
    return TextIOWrapper(buffered, json.detect_encoding(buffered.peek(4)[:4]), errors, newline)


def text_in(data: bytes) -> str:
    """Return a file's content with its own line ends, and with U+FFFD for each invalid byte."""
    return as_text(BytesIO(data), "replace", "").read()


def opened(path: Path) -> TextIO:
    return as_text(open(0, "rb", closefd=False) if path is STDIN else path.open("rb"))


def is_compressed(file: TextIO) -> bool:
    """Return whether a newly opened file starts with the magic bytes of a compression format."""
    return bool(file.buffer.peek(8).startswith((*COMPRESSED,)))  # type: ignore[attr-defined]


def is_etcd_snapshot(file: TextIO) -> bool:
    """Return whether a newly opened file is a snapshot or a database of etcd."""
    return is_etcd_database(file.buffer.peek(HEAD_BYTES))  # type: ignore[attr-defined]


def is_backup(file: TextIO) -> bool:
    """Return whether a newly opened file is a backup of kvraft."""
    return bool(file.buffer.peek(len(BACKUP_MAGIC)).startswith(BACKUP_MAGIC))  # type: ignore[attr-defined]


def text_of(path: Path) -> str:
    """Return a file's text. Raises UnicodeDecodeError if it is not valid Unicode."""
    with opened(path) as file:
        return file.read()
