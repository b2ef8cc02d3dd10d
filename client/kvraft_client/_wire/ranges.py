"""Checks and encodes the ranges and prefixes of reads and deletes."""

from kvraft.v1 import kv_pb2
from kvraft_client._wire.requests import Data, as_bytes, as_prefix, as_range
from kvraft_client.errors import InvalidRequest

_ON_PURPOSE = r'to do that on purpose, call delete_range(b"\0", None)'


def key_range(prefix: Data, start: Data | None, end: Data | None) -> kv_pb2.KeyRange:
    """Build the range `start <= key < end`.

    Args:
        prefix: The caller's prefix argument, which must be empty.
        start: The inclusive lower bound, or None.
        end: The exclusive upper bound, or None.
    """
    if as_bytes("prefix", prefix):
        raise InvalidRequest(
            "pass either a prefix, or start= and end=, not both. To continue a listing within a "
            "prefix, pass its last key to kv.list as after="
        )
    return as_range(start, end)


def some_prefix(prefix: Data) -> bytes:
    """Encode the prefix of a delete.

    Args:
        prefix: The prefix. An empty prefix is rejected, because it would delete all keys.
    """
    encoded = as_prefix(prefix)
    if not encoded:
        raise InvalidRequest(f"the prefix is empty, which would delete everything; {_ON_PURPOSE}")
    return encoded


def some_range(start: Data | None, end: Data | None) -> kv_pb2.KeyRange:
    """Encode the range of a delete, and reject a range without bounds.

    Args:
        start: The inclusive lower bound, or None.
        end: The exclusive upper bound, or None.
    """
    span = as_range(start, end)
    if not span.start and not span.HasField("end"):
        raise InvalidRequest(
            "the range needs a start or an end, because a range with no bound would delete "
            f"everything; {_ON_PURPOSE}"
        )
    return span
