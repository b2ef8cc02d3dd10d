"""Reads text files with a byte-order mark or in UTF-16."""

import json
from io import TextIOWrapper
from pathlib import Path
from typing import TextIO

COMPRESSED = {
    b"\x1f\x8b": "gzip",
    b"\x28\xb5\x2f\xfd": "zstd",
    b"\xfd7zXZ": "xz",
    b"BZh": "bzip2",
    b"PK\x03\x04": "zip",
}
"""Compression programs, by the magic bytes of their files."""


def opened(path: Path) -> TextIO:
    """Open a file for reading, in the Unicode encoding that its first bytes show."""
    file = path.open("rb")
    return TextIOWrapper(file, json.detect_encoding(file.peek(4)[:4]))


def is_compressed(file: TextIO) -> bool:
    """Whether a file that was just opened must be unpacked first."""
    return bool(file.buffer.peek(8).startswith((*COMPRESSED,)))  # type: ignore[attr-defined]


def text_of(path: Path) -> str:
    """Return the whole text; UnicodeDecodeError if it is not Unicode."""
    with opened(path) as file:
        return file.read()
