"""Reads text files with a byte-order mark or in UTF-16."""

import json
from io import TextIOWrapper
from pathlib import Path
from typing import TextIO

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


def opened(path: Path) -> TextIO:
    """Open a text file for reading, detecting its Unicode encoding from the first bytes."""
    file = open(0, "rb", closefd=False) if path is STDIN else path.open("rb")  # noqa: SIM115
    return TextIOWrapper(file, json.detect_encoding(file.peek(4)[:4]))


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
