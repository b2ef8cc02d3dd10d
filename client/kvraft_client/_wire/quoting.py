"""Quotes, escapes and shortens user data for error messages.

Stored values are untrusted, so messages escape every non-printable character before it can reach a
terminal or a log.
"""

from collections.abc import Iterable

from kvraft_client._results.keys import Entry

CHARACTERS_MAX = 60
"""Maximum number of characters of a value shown in an error message."""
ENTRIES_MAX = 3
"""Maximum number of entries shown in an error message. The exception object holds all entries."""
_NAMES = {"\n": "\\n", "\r": "\\r", "\t": "\\t", '"': '\\"', "\\": "\\\\"}


def shown(data: bytes) -> str:
    """Return data in double quotes, with everything but printable characters escaped."""
    text = data[: 4 * (CHARACTERS_MAX + 1)].decode(errors="surrogateescape")
    quoted = '"' + "".join(map(_escaped, text[:CHARACTERS_MAX])) + '"'
    return quoted if len(text) <= CHARACTERS_MAX else f"{quoted}... ({len(data)} bytes)"


def _escaped(char: str) -> str:
    if char.isprintable():
        return _NAMES.get(char, char)
    code = ord(char)
    if 0xDC80 <= code <= 0xDCFF:  # A surrogate escape for a byte that is not valid UTF-8.
        return f"\\x{code - 0xDC00:02x}"
    return _NAMES.get(char) or (f"\\x{code:02x}" if code < 0x80 else f"\\u{{{code:x}}}")


def current_value(entry: Entry | None) -> str:
    """Describe a key's current value for an error message."""
    if entry is None:
        return "the key is absent"
    return f"its value is {_value(entry)}"


def found(entries: Iterable[Entry]) -> str:
    """Describe the current values of several keys for an error message."""
    every = [*entries]
    parts = [f"{shown(each.key)} is {_value(each)}" for each in every[:ENTRIES_MAX]]
    if len(every) > ENTRIES_MAX:
        parts.append(f"{len(every) - ENTRIES_MAX} more")
    return ", ".join(parts)


def _value(entry: Entry) -> str:
    return "too large to be shown" if entry.value_omitted else shown(entry.value)
