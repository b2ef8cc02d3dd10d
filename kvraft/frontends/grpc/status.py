"""The statuses with which the gRPC server itself fails calls.

They have the texts of grpcio's server, so that clients see no difference between the two servers.
Released clients recognize `TOO_MANY_CALLS` by its text.
"""

from typing import Final

from kvraft.api.common.errors import Status, StatusCode

SHOWN_CHARACTERS: Final = 100
"""Maximum length of a client's text in a status message."""

METHOD_NOT_FOUND: Final = Status(StatusCode.UNIMPLEMENTED, "Method not found!")
TOO_MANY_CALLS: Final = Status(StatusCode.RESOURCE_EXHAUSTED, "Concurrent RPC limit exceeded!")
DEADLINE_EXCEEDED: Final = Status(StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")
NO_MESSAGE: Final = Status(StatusCode.INTERNAL, "the call has no request message")
ENDS_INSIDE_MESSAGE: Final = Status(StatusCode.INTERNAL, "the last request message is incomplete")
UNEXPECTED_COMPRESSION: Final = Status(
    StatusCode.INTERNAL, "a message is compressed, but the call has no grpc-encoding"
)
INVALID_GZIP: Final = Status(StatusCode.INTERNAL, "a compressed message is not valid gzip")
NOT_GRPC: Final = Status(
    StatusCode.INVALID_ARGUMENT,
    "this port serves only gRPC; to enable HTTP, start the node with --http-listen",
)


def unexpected(error: Exception) -> Status:
    """Return the status for a bug in a handler."""
    return Status(StatusCode.UNKNOWN, f"Unexpected {type(error)}: {str(error)[:SHOWN_CHARACTERS]}")


def too_large_unpacked(limit: int) -> Status:
    """Return the status for a message that is too large once unpacked, with grpc-go's text."""
    text = f"grpc: received message after decompression larger than max {limit}"
    return Status(StatusCode.RESOURCE_EXHAUSTED, text)


def compression_disabled(algorithm: str) -> Status:
    text = f"Compression algorithm '{algorithm[:SHOWN_CHARACTERS]}' is disabled."
    return Status(StatusCode.UNIMPLEMENTED, text)
