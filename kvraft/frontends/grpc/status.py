"""The gRPC statuses with which calls fail.

The statuses without error details have the texts of grpcio's server, so that clients see no
difference between the two servers. Released clients recognize `TOO_MANY_CALLS` by its text.
"""

from typing import Final, NamedTuple

from kvraft.api.common.errors import CallError, StatusCode
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.services import Method, Services
from kvraft.frontends.metadata import Metadata, trailer_of

SHOWN_CHARACTERS: Final = 100
"""Maximum length of a client's text in a status message."""
LARGEST_MESSAGE_BYTES: Final = (1 << 31) - 1


class Status(NamedTuple):
    code: StatusCode
    message: str
    trailer: Metadata = ()
    http_status: int = 200


class StatusError(Exception):
    """Fails a call of a standard gRPC service with a status that has no error details."""

    def __init__(self, code: StatusCode, message: str) -> None:
        super().__init__(message)
        self.status = Status(code, message)


METHOD_NOT_FOUND: Final = Status(StatusCode.UNIMPLEMENTED, "Method not found!")
TOO_MANY_CALLS: Final = Status(StatusCode.RESOURCE_EXHAUSTED, "Concurrent RPC limit exceeded!")
DEADLINE_EXCEEDED: Final = Status(StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")
NO_MESSAGE: Final = Status(StatusCode.INTERNAL, "the call has no request message")
ENDS_INSIDE_MESSAGE: Final = Status(StatusCode.INTERNAL, "the last request message is incomplete")
UNEXPECTED_COMPRESSION: Final = Status(
    StatusCode.INTERNAL, "a message is compressed, but the call has no grpc-encoding"
)
NOT_GRPC: Final = Status(
    StatusCode.INVALID_ARGUMENT,
    "HTTP/2 on this port serves only gRPC; use HTTP/1.1 for the HTTP API",
    http_status=415,
)


def status_for(services: Services, method: Method, error: CallError | StatusError) -> Status:
    """Return the status for an error that a handler has raised."""
    if isinstance(error, StatusError):
        return error.status
    wording = method.wording(error)
    trailer = trailer_of(services, error, wording) if wording.has_details else ()
    return Status(wording.code, wording.message, trailer)


def unexpected(error: Exception) -> Status:
    """Return the status for a bug in a handler."""
    return Status(StatusCode.UNKNOWN, f"Unexpected {type(error)}: {str(error)[:SHOWN_CHARACTERS]}")


class MessageLimits(NamedTuple):
    """The maximum sizes of a method's messages."""

    receive_bytes: int
    send_bytes: int
    receiver: str = "SERVER: Received"
    """The start of the text for an oversized request."""

    @classmethod
    def of(cls, limits: ServiceLimits, *, is_etcd: bool) -> "MessageLimits":
        """The etcd API limits the size of its responses itself."""
        if is_etcd:
            return cls(limits.etcd_message_bytes, LARGEST_MESSAGE_BYTES, "grpc: received")
        return cls(limits.message_bytes, limits.message_bytes)

    def request_status(self, size: int) -> Status:
        """Return the status for an oversized request."""
        return _too_large(self.receiver, size, self.receive_bytes)

    def response_status(self, size: int) -> Status:
        """Return the status for an oversized response."""
        return _too_large("SERVER: Sent", size, self.send_bytes)


def _too_large(subject: str, size: int, limit: int) -> Status:
    text = f"{subject} message larger than max ({size} vs. {limit})"
    return Status(StatusCode.RESOURCE_EXHAUSTED, text)


def compression_disabled(algorithm: str) -> Status:
    text = f"Compression algorithm '{algorithm[:SHOWN_CHARACTERS]}' is disabled."
    return Status(StatusCode.UNIMPLEMENTED, text)
