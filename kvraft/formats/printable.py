"""Formats values for messages. User-supplied text is escaped, so that it cannot control a terminal
or forge a log line.
"""

from datetime import UTC, datetime, timedelta


def printable(given: bytes | str) -> str:
    text = given.decode("utf-8", "backslashreplace") if isinstance(given, bytes) else given
    if text.isprintable():
        return text
    return "".join(
        each if each.isprintable() else each.encode("unicode_escape").decode() for each in text
    )


def printable_time(unix_ms: int) -> str:
    """Return a wall-clock time to the second, in the same text on every node."""
    return f"{datetime.fromtimestamp(unix_ms // 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"


def time_text(unix_ms: int) -> str:
    """Return a wall-clock time to the millisecond, in a form that `--at` accepts."""
    time = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=unix_ms)
    return time.isoformat("T", "milliseconds")


def count_of_keys(number: int) -> str:
    return f"{number} {'key' if number == 1 else 'keys'}"
