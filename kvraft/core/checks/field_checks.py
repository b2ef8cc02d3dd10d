"""Validates single fields of commands and reads. Each error states the allowed and actual value.

The state machine also calls `invalid` and `shown`. Their texts become part of the replicated state,
so they must not change.
"""

from dataclasses import replace

from kvraft.core.format.commands import Reason
from kvraft.core.format.layouts import INT64_MAX, INT64_MIN
from kvraft.core.format.limits import RequestLimits
from kvraft.core.format.results import Malformed, Refused

_SHOWN_BYTES = 64  # keys in errors are cut to this length, as gRPC limits metadata to 8 KiB


def invalid(message: str) -> Refused:
    return Refused(Reason.INVALID, message)


def too_large(field: str, actual: int, limit: int) -> Refused | None:
    """Return an error if a size in bytes exceeds its limit."""
    if actual <= limit:
        return None
    message = f"{field}: must be at most {limit} bytes, got {actual}"
    return Malformed(Reason.TOO_LARGE, message, limit, actual)


def too_many(what: str, actual: int, limit: int) -> Refused | None:
    """Return an error if a count exceeds its limit. `actual` may be only a lower bound."""
    if actual <= limit:
        return None
    message = f"at most {limit} {what} are allowed, got {actual} or more"
    return Malformed(Reason.INVALID, message, limit, actual)


def not_within(field: str, actual: int, limit: int, unit: str = "") -> Refused | None:
    """Return an error unless 1 <= actual <= limit."""
    if 0 < actual <= limit:
        return None
    message = f"{field}: must be 1 to {limit}{unit}, got {actual}"
    return Malformed(Reason.INVALID, message, limit, actual)


def below(least: int, field: str, actual: int | None) -> Refused | None:
    """Return an error if `actual` is below `least` or is not an int64. None is accepted."""
    if actual is None or least <= actual <= INT64_MAX:
        return None
    allowed = f"{least} or more" if actual < least else f"at most {INT64_MAX}"
    return invalid(f"{field}: must be {allowed}, got {actual}")


def not_int64(field: str, number: int | None) -> Refused | None:
    if number is None or INT64_MIN <= number <= INT64_MAX:
        return None
    return invalid(f"{field}: must be an int64, got {number}")


def name_refusal(field: str, name: bytes, limit: int) -> Refused | None:
    """Return an error unless a key or lock name has 1 to `limit` bytes."""
    if 0 < len(name) <= limit:
        return None
    return too_large(field, len(name), limit) or invalid(
        f"{field}: must be 1 to {limit} bytes, got 0"
    )


def range_refusal(start: bytes, end: bytes | None, limits: RequestLimits) -> Refused | None:
    """Return an error if a range is reversed or one of its bounds is too long.

    The end may be one byte longer than a key, so that a range can select just the longest key.
    """
    if end is not None and start > end:
        return invalid(f"range: start must not be after end, got {shown(start)} and {shown(end)}")
    return too_large("range.start", len(start), limits.key_bytes) or too_large(
        "range.end", len(end or b""), limits.key_bytes + 1
    )


def lease_id_refusal(lease_id: int | None, limits: RequestLimits) -> Refused | None:
    if lease_id is None or 0 < lease_id <= limits.lease_id_max:
        return None
    return invalid(f"lease_id: must be 1 to {limits.lease_id_max}, got {lease_id}")


def shown(key: bytes) -> str:
    """Format user-supplied bytes for an error message: quoted, and truncated if long."""
    text = repr(key[:_SHOWN_BYTES])[1:]  # drop the `b` prefix of the bytes literal
    return text if len(key) <= _SHOWN_BYTES else f"{text}..."


def at(location: str, refused: Refused) -> Refused:
    """Prefix an error message with its location in the request."""
    return replace(refused, message=f"{location}: {refused.message}")
