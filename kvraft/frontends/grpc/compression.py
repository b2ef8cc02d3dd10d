"""Unpacks requests that are compressed with gzip, for both gRPC servers."""

import zlib
from typing import Final

from kvraft.api.common.errors import Status
from kvraft.frontends.grpc.status import INVALID_GZIP, too_large_unpacked

GZIP_MAGIC: Final = b"\x1f\x8b"
"""No protobuf message starts with these bytes, because the wire type 7 does not exist."""
_GZIP_FORMAT: Final = 16 + zlib.MAX_WBITS


def unpacked(packed: bytes, limit: int) -> bytes | Status:
    """Return the message, or the status that rejects it. Unpacking stops after `limit` bytes."""
    unpacker = zlib.decompressobj(_GZIP_FORMAT)
    try:
        message = unpacker.decompress(packed, limit + 1)
    except zlib.error:
        return INVALID_GZIP
    if len(message) > limit:
        return too_large_unpacked(limit)
    return message if unpacker.eof and not unpacker.unused_data else INVALID_GZIP
