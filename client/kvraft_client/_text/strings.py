"""String literals in conditions and actions: UTF-8 in double quotes, with JSON's escapes and a
hexadecimal escape for raw bytes.
"""

import json
import re

_WRITTEN = {"n": b"\n", "r": b"\r", "t": b"\t", '"': b'"', "\\": b"\\"}
"""The backslash escapes that this module writes. Every kvraft release can parse these escapes."""
_NAMES = {value: name for name, value in _WRITTEN.items()}
_NAMED = {**_WRITTEN, "/": b"/", "b": b"\b", "f": b"\f"}
_DIGITS = {"x": "two", "u": "four"}
_PART = re.compile(
    r"""(?P<plain>[^\\]+)
    |\\x(?P<byte>[0-9a-fA-F]{2})
    |(?P<utf16>(?:\\u[0-9a-fA-F]{4})+)  # consecutive escapes may form surrogate pairs
    |\\(?P<name>.)""",
    re.DOTALL | re.VERBOSE,
)


class UnknownEscapeError(ValueError):
    """A string has an unknown or incomplete escape, or a lone surrogate."""


def unquote(token: str) -> bytes:
    """Return the bytes of a string literal.

    `token` includes its straight or curly quotes, and may have a `b` prefix. Raises
    UnknownEscapeError for an invalid escape.
    """
    try:
        return b"".join(map(_bytes_of, _PART.finditer(token.removeprefix("b")[1:-1])))
    except UnicodeEncodeError as error:
        raise UnknownEscapeError(
            f"\\u{ord(error.object[error.start]):04x} is a lone surrogate, which UTF-8 cannot "
            "encode: write both halves of the pair, or \\xNN for a byte"
        ) from error


def _bytes_of(part: re.Match[str]) -> bytes:
    # Python represents undecodable bytes in command-line arguments as surrogates, so convert the
    # surrogates back to bytes.
    if part["plain"]:
        return part["plain"].encode(errors="surrogateescape")
    if part["byte"]:
        return bytes.fromhex(part["byte"])
    if part["utf16"]:
        return str(json.loads(f'"{part[0]}"')).encode()
    name = part["name"]
    if name in _DIGITS:
        raise UnknownEscapeError(f"the escape \\{name} needs {_DIGITS[name]} hexadecimal digits")
    if name not in _NAMED:
        shown = name if name.isprintable() else ""
        raise UnknownEscapeError(f"unknown escape \\{shown}: write \\\\ for a backslash")
    return _NAMED[name]


def quote(data: bytes) -> str:
    """Return a string literal that `unquote` converts to `data`."""
    text = data.decode(errors="surrogateescape")
    return '"' + "".join(map(_quoted, text)) + '"'


def _quoted(char: str) -> str:
    raw = char.encode(errors="surrogateescape")
    if raw in _NAMES:
        return "\\" + _NAMES[raw]
    if len(raw) == 1 and (raw < b" " or raw >= b"\x7f"):
        return f"\\x{raw[0]:02x}"
    return char
