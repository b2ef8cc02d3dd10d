"""Reads protobuf's JSON encoding, with both alphabets of base64, and rounds no integer."""

import re
from base64 import b64encode
from contextlib import suppress
from decimal import Context, Decimal
from typing import Any, Final

from google.protobuf import json_format
from google.protobuf.message import Message

BASE64: Final = re.compile(r"[A-Za-z0-9+/_\r\n-]*+(?:=[\r\n]*+){0,2}")
"""Base64 with optional line breaks. The possessive `*+` prevents catastrophic backtracking."""


class _Rounded(float):
    """A float that is an integer only because it was rounded."""


def parse_float(text: str) -> float:
    """Parse a JSON number for `json.loads`, so that `filled` can refuse a rounded integer."""
    number = float(text)
    is_rounded = number.is_integer() and Decimal(text, Context(traps=[])) != int(number)
    return _Rounded(number) if is_rounded else number


def filled[T: Message](message: T, content: dict[str, Any], **options: Any) -> T:
    """Fill a message as `json_format.ParseDict` does. Raises ValueError or ParseError."""
    return json_format.ParseDict(_checked_object(message.DESCRIPTOR, content), message, **options)


def _checked_object(kind: Any, content: dict[str, Any]) -> dict[str, Any]:
    found = dict(content)
    for name, given in content.items():
        if field := kind.fields_by_camelcase_name.get(name) or kind.fields_by_name.get(name):
            if isinstance(given, list):
                found[name] = [_checked(field, name, each) for each in given]
            else:
                found[name] = _checked(field, name, given)
    return found


def _checked(field: Any, name: str, given: object) -> object:
    """Return a value that protobuf reads correctly.

    protobuf takes a Boolean for a number, and decodes invalid base64 as garbage. It also uses
    Python's decoder of URL-safe base64, which is going to discard `+` and `/`.
    """
    if field.message_type is not None and isinstance(given, dict):
        return _checked_object(field.message_type, given)
    if isinstance(given, bool) and field.type in (field.TYPE_ENUM, field.TYPE_DOUBLE):
        raise ValueError(f"{name} cannot be true or false")
    if field.cpp_type <= field.CPPTYPE_UINT64 and _is_rounded(given):  # the integer types
        raise ValueError(f"{name} must be an integer; write it without a fraction or an exponent")
    if field.type != field.TYPE_BYTES or given is None:
        return given
    if not (isinstance(given, str) and BASE64.fullmatch(given)):
        meant = b64encode(str(given).encode()).decode()
        raise ValueError(f"{name} must be base64; send {meant:.99} instead of {given!r:.99}")
    return given.replace("+", "-").replace("/", "_")


def _is_rounded(given: object) -> bool:
    """Return whether protobuf would round a value. It reads a string as a float if `int` fails."""
    if isinstance(given, str) and not given.lstrip("+-").isdecimal():
        with suppress(ValueError):
            given = parse_float(given)
    return isinstance(given, _Rounded)
