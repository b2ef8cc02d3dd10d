"""Rewrites the request headers that grpc-go's server accepts, but libnghttp2 rejects.

The library resets a stream whose authority is not a host name, as that of etcd's Go clients 3.4 and
3.5.0, or that has a header of HTTP/1.1 connections, or spaces around a value. The binding cannot
switch these checks off, so such fields are replaced in the compressed input (RFC 7541).

Only literal fields need a look, because an indexed field refers to an earlier literal. No stored
field gets longer, so the library's dynamic table keeps every entry that the client's table has.
"""

import re
from collections import deque
from functools import lru_cache
from struct import Struct
from typing import Final

_PREFACE_BYTES: Final = 24
_FRAME: Final = Struct(">IBI")
"""A frame's header: its length and type, its flags, and its stream."""
_HEADERS, _CONTINUATION = 1, 9
_END_STREAM, _END_HEADERS, _PADDED, _PRIORITY = 1, 4, 8, 32
_FRAME_BYTES: Final = 16 << 10
"""The largest frame that the node accepts."""
_CONTINUATIONS: Final = 8
"""The library's limit on the frames that continue a header block."""

_EMPTY_AUTHORITY: Final = 0x81
"""The first entry of the static table, as an indexed field."""
_INDEXES: Final = rb"[\x82-\xfe]*(?:\xff[\x00-\x7f][\x82-\xfe]*)*"
"""Other indexed fields, whose indexes take one or two bytes."""
_INDEXED: Final = re.compile(_INDEXES)
_SHORT_VALUE: Final = b"|".join(rb"[\x%02x\x%02x].{%d}" % (n, n | 0x80, n) for n in range(2, 10))
_NEW_TIMEOUT: Final = re.compile(rb"%s~(?:%s)%s" % (_INDEXES, _SHORT_VALUE, _INDEXES), re.DOTALL)
"""Indexed fields, and one short value that is stored under the name of the table's newest entry.
Most requests of grpc-go look like this, because only their timeout differs from the last request.
"""
_TIMEOUT: Final = b"grpc-timeout"
"""The value of this field needs no repair: grpc-go does not accept spaces around it either."""
_STATIC_NAMES: Final = {1: b":authority", 38: b"host", 57: b"transfer-encoding"}
_STATIC_ENTRIES: Final = 61
_DYNAMIC_ENTRIES: Final = 128
"""The table has 4,096 bytes, and each entry takes at least 32."""
_HOST: Final = re.compile(rb"[\w!$%&'()*+,.:;=@\[\]~-]+")
_HOST_NAMES: Final = (b":authority", b"host")
_CONNECTION_NAMES: Final = (b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade")
_NAMES: Final = frozenset((*_HOST_NAMES, *_CONNECTION_NAMES, b"te", _TIMEOUT))


class HeaderRepair:
    """Filters the input of one connection."""

    __slots__ = ("_held", "_limit", "_names", "_skip")

    def __init__(self, limit: int) -> None:
        """`limit` is the maximum size of a header block."""
        self._limit = limit
        self._skip = _PREFACE_BYTES
        """The number of bytes before the next frame."""
        self._held = b""
        """The start of a frame header or of a header block, which waits for the rest."""
        self._names: deque[bytes] = deque(maxlen=_DYNAMIC_ENTRIES)
        """The field names in the client's HPACK dynamic table, newest first. A name that is not in
        `_NAMES` is stored as an empty string.
        """

    def filter(self, data: bytes | memoryview) -> bytes | memoryview:
        """Return the input for the library. Raises ValueError for a malformed header block."""
        if self._held:
            data, self._held = self._held + data, b""
        at, size, passed, repaired = self._skip, len(data), 0, b""
        while at + 9 <= size:
            head, flags, stream_id = _FRAME.unpack_from(data, at)
            end = at + 9 + (head >> 8)
            if head & 0xFF == _HEADERS:
                if flags == _END_HEADERS and end <= size:  # nearly all requests
                    block = bytes(data[at + 9 : end])
                elif (whole := self._assemble(data, at)) is None:
                    break
                else:
                    block, end = whole
                if (fields := self._repair(block)) is not block:
                    repaired += bytes(data[passed:at]) + _frames(fields, flags, stream_id)
                    passed = end
            at = end
        self._skip = at - size
        if at < size:
            data, self._held, self._skip = data[:at], bytes(data[at:]), 0
        return repaired + data[passed:] if passed else data

    def _assemble(self, data: bytes | memoryview, at: int) -> tuple[bytes, int] | None:
        """Return the header block that starts at a frame, and its end; None if it is incomplete."""
        block, start = b"", at
        for kind in (_HEADERS, *(_CONTINUATION,) * _CONTINUATIONS):
            if at + 9 > len(data):
                return None
            head, flags, _ = _FRAME.unpack_from(data, at)
            first, at = at + 9, at + 9 + (head >> 8)
            is_same_stream = data[first - 4 : first] == data[start + 5 : start + 9]
            if head & 0xFF != kind or not is_same_stream or at - start > self._limit:
                break
            if at > len(data):
                return None
            last = at
            if kind == _HEADERS and flags & _PADDED and first < last:
                first, last = first + 1, last - data[first]
            if kind == _HEADERS and flags & _PRIORITY:
                first += 5
            if first > last:
                break
            block += data[first:last]
            if flags & _END_HEADERS:
                return block, at
        raise ValueError("a header block is too large, or its frames are malformed")

    def _repair(self, block: bytes) -> bytes:
        """Return the header block with its unacceptable fields replaced, or the same object if no
        field needs repair.
        """
        names = self._names
        if names and names[0] == _TIMEOUT and _NEW_TIMEOUT.fullmatch(block):
            names.appendleft(_TIMEOUT)
            return block
        at, passed, parts = 0, 0, []
        try:
            while (at := _INDEXED.match(block, at).end()) < len(block):  # type: ignore[union-attr]
                start, (field, at) = at, self._field(block, at)
                if field is not None:
                    parts += [block[passed:start], field]
                    passed = at
        except IndexError:
            raise ValueError("a header block is not valid HPACK") from None
        return b"".join((*parts, block[passed:])) if parts else block

    def _field(self, block: bytes, start: int) -> tuple[bytes | None, int]:
        """Return the replacement for the field at `start`, if it needs one, and the field's end."""
        first = block[start]
        if first == _EMPTY_AUTHORITY:
            return b"\x01" + _literal(b"-"), start + 1
        is_stored = first & 0xC0 == 0x40
        if first >= 0x20 and not is_stored:  # a large index, or the size of the table
            return None, _integer(block, start, 0x7F if first >= 0x80 else 0x1F)[1]
        index, at = _integer(block, start, 0x3F if is_stored else 0x0F)
        if index > _STATIC_ENTRIES:
            name = self._names[index - _STATIC_ENTRIES - 1]
        elif index:
            name = _STATIC_NAMES.get(index, b"")
        else:
            raw, is_huffman, at = _string(block, at)
            name = _short_text(raw) if is_huffman and len(raw) <= _SHORT_BYTES else raw
            name = name if name in _NAMES else b""
        if is_stored:
            self._names.appendleft(name)
        raw, is_huffman, end = _string(block, at)
        if name == _TIMEOUT or not (name or _may_be_padded(raw, is_huffman=is_huffman)):
            return None, end
        value = (_short_text if len(raw) <= _SHORT_BYTES else _text)(raw) if is_huffman else raw
        if name in _HOST_NAMES:
            wanted = value if _HOST.fullmatch(value) or (is_stored and not raw) else b"-"
            return None if wanted is value else block[start:at] + _literal(wanted), end
        if name and (name, value) != (b"te", b"trailers"):
            return bytes((first & 0x40,)) + _literal(b"x") + _literal(b""), end
        wanted = value.strip(b" ")
        return None if wanted == value else block[start:at] + _literal(wanted), end


def _frames(block: bytes, flags: int, stream_id: int) -> bytes:
    """Return the frames of a header block."""
    frames, kind, flags = b"", _HEADERS, flags & _END_STREAM
    while block:
        part, block = block[:_FRAME_BYTES], block[_FRAME_BYTES:]
        frames += _FRAME.pack(len(part) << 8 | kind, flags | _END_HEADERS * (not block), stream_id)
        frames, kind, flags = frames + part, _CONTINUATION, 0
    return frames


# -- Integers and strings (RFC 7541, section 5)


def _integer(block: bytes, at: int, mask: int) -> tuple[int, int]:
    """Decode the HPACK integer at `at`, whose prefix bits are `mask`. Return it and the offset
    after it.
    """
    if (number := block[at] & mask) < mask:
        return number, at + 1
    for count in range(1, 6):
        number += (block[at + count] & 0x7F) << 7 * (count - 1)
        if block[at + count] < 0x80:
            return number, at + count + 1
    raise IndexError(at)


def _string(block: bytes, at: int) -> tuple[bytes, bool, int]:
    """Return the raw bytes of the HPACK string at `at`, whether they are Huffman-coded, and the
    offset after them.
    """
    size, start = block[at] & 0x7F, at + 1
    if size == 0x7F:
        size, start = _integer(block, at, 0x7F)
    if start + size > len(block):
        raise IndexError(at)
    return block[start : start + size], block[at] >= 0x80, start + size


def _literal(text: bytes) -> bytes:
    """Encode a string without the Huffman code."""
    if len(text) < 0x7F:
        return bytes((len(text),)) + text
    prefix, rest = [0x7F], len(text) - 0x7F
    while rest >= 0x80:
        prefix.append(rest & 0x7F | 0x80)
        rest >>= 7
    return bytes((*prefix, rest)) + text


# -- The Huffman code (RFC 7541, appendix B), for printable ASCII


_BY_LENGTH: Final = {
    5: b"012aceiost",
    6: b" %-./3456789=A_bdfghlmnpru",
    7: b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    8: b"&*,;XZ",
    10: b'!"()?',
    11: b"'+|",
    12: b"#>",
    13: b"\0$@[]~",
    14: b"^}",
    15: b"<`{",
    19: b"\\",
}
"""Characters by the bit length of their HPACK Huffman code. The code is canonical, so the lengths
determine the codes.
"""
_SPACE: Final = 0b010100
_SHORT_BYTES: Final = 64
"""Strings up to this size are cached, because nginx sends all fields as literals."""


def _characters() -> dict[str, int]:
    """Return a map from each Huffman code, as a string of binary digits, to its character."""
    characters, code = {}, 0
    for length in range(1, max(_BY_LENGTH) + 1):
        code <<= 1
        for character in _BY_LENGTH.get(length, b""):
            characters[f"{code:0{length}b}"], code = character, code + 1
    return characters


_CHARACTERS: Final = _characters()
_CODE: Final = re.compile("|".join((*_CHARACTERS, ".+")))


def _text(raw: bytes) -> bytes:
    """Decode a Huffman-coded string. The result is empty if the string has a character that is not
    in `_BY_LENGTH`.
    """
    codes = _CODE.findall(f"{int.from_bytes(raw):0{8 * len(raw)}b}")
    if len(codes[-1]) < 8 and "0" not in codes[-1]:  # padding
        codes.pop()
    return bytes(map(_CHARACTERS.__getitem__, codes)) if codes and codes[-1] in _CHARACTERS else b""


_short_text: Final = lru_cache(maxsize=256)(_text)


def _may_be_padded(raw: bytes, *, is_huffman: bool) -> bool:
    """Return whether a value may start or end with a space, without decoding the value."""
    if not (is_huffman and raw):
        return raw[:1] == b" " or raw[-1:] == b" "
    tail = int.from_bytes(raw[-2:])
    padding_bits = (~tail & (tail + 1)).bit_length() - 1
    return _SPACE in (raw[0] >> 2, tail >> padding_bits & 0x3F)
