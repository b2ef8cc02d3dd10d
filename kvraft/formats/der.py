"""Reads the DER elements (X.690) of certificates and revocation lists."""

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final

BOOLEAN: Final = 0x01
INTEGER: Final = 0x02
UTC_TIME: Final = 0x17
SEQUENCE: Final = 0x30


def elements(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and content of each element. Raises ValueError if the data is truncated."""
    end = 0
    while end < len(data):
        tag, start, end = _header(data, end)
        yield tag, data[start:end]


def concatenated(data: bytes) -> Iterator[bytes]:
    """Yield the whole sequences of a file, in which white space may follow each of them."""
    while data := data.lstrip():
        _, _, end = _header(data, 0)
        yield data[:end]
        data = data[end:]


def _header(data: bytes, offset: int) -> tuple[int, int, int]:
    """Return the tag of the element at an offset, and the start and end of its content."""
    tag, size = data[offset : offset + 2]
    start = offset + 2
    if size & 0x80:  # long form: the low bits give the size of the length field
        start += size & 0x7F
        size = int.from_bytes(data[offset + 2 : start])
    if start + size > len(data):
        raise ValueError("a DER element is truncated")
    return tag, start, start + size


def time_of(tag: int, text: bytes) -> datetime:
    form = "%y%m%d%H%M%SZ" if tag == UTC_TIME else "%Y%m%d%H%M%SZ"
    return datetime.strptime(text.decode("ascii"), form).replace(tzinfo=UTC)


def extensions(data: bytes) -> Iterator[tuple[bytes, bool, bytes]]:
    """Yield the object identifier, criticality and value of each extension in a sequence."""
    for _, extension in elements(data):
        (_, name), *flag, (_, value) = elements(extension)
        yield name, any(dict(flag).get(BOOLEAN, b"")), value


def content(data: bytes) -> bytes:
    """Return the content of the first element, or nothing if there is no element."""
    return next(elements(data), (0, b""))[1]
