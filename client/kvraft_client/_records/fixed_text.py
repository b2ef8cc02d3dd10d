"""Keeps the text of a value independent of the Python version.

Stored keys, hashes and job names are built from `str` and `repr`. Python 3.12 and 3.13 changed
these for IPv4-mapped IPv6 addresses, `OrderedDict` and four members of `HTTPStatus`. The client
stores the text of Python 3.11, because a retry with another key would run its function again.
"""

import gc
import re
from collections import OrderedDict
from collections.abc import Callable, Iterator
from enum import Enum
from itertools import islice
from types import FunctionType, ModuleType
from typing import Any
lazy from http import HTTPStatus
lazy from ipaddress import IPv4Address, IPv6Address, IPv6Network

OBJECTS_MAX = 10_000
"""Maximum number of nested objects that are searched, because attributes can lead to the whole
program.
"""
_MAPPED = re.compile(r"::ffff:(\d+\.\d+\.\d+\.\d+)")
_MAY_HAVE_CHANGED = re.compile(rf"{_MAPPED.pattern}|<HTTPStatus\.|\w\(\{{")
_STATUS_NAMES = frozendict(
    CONTENT_TOO_LARGE="REQUEST_ENTITY_TOO_LARGE",
    URI_TOO_LONG="REQUEST_URI_TOO_LONG",
    RANGE_NOT_SATISFIABLE="REQUESTED_RANGE_NOT_SATISFIABLE",
    UNPROCESSABLE_CONTENT="UNPROCESSABLE_ENTITY",
)
_LEAVES = str, bytes, type, ModuleType, FunctionType, Enum
"""Types that print none of the objects to which they refer."""


def fixed_name(member: Enum) -> str:
    """Return the name of an enum's member."""
    name = str(member.name)
    is_renamed = name in _STATUS_NAMES and isinstance(member, HTTPStatus)
    return _STATUS_NAMES[name] if is_renamed else name


def fixed_text(text: str, value: object) -> str:
    """Rewrite the result of `str(value)` or `repr(value)`."""
    if isinstance(value, (str, bytes)) or not _MAY_HAVE_CHANGED.search(text):
        return text
    if isinstance(value, (IPv6Address, IPv6Network)):
        return _hexadecimal(text)
    for each in islice(_nested(value), OBJECTS_MAX):
        if (fixed := _fixed_repr(each)) is not None:
            text = text.replace(repr(each), fixed)
    return text


def fixed_json(text: str, value: object) -> str:
    """Rewrite the JSON of a value, in which pydantic has written addresses as strings."""
    if _MAPPED.search(text):
        for each in islice(_nested(value), OBJECTS_MAX):
            if issubclass(type(each), IPv6Address | IPv6Network):
                text = text.replace(f'"{each}"', f'"{_hexadecimal(str(each))}"')
    return text


def _fixed_repr(value: Any) -> str | None:
    """Return the former `repr` of an object without rewriting its parts, or None for a type whose
    `repr` is the same.
    """
    kind = type(value)  # `isinstance` would evaluate a lazy proxy
    if issubclass(kind, IPv6Address | IPv6Network):
        return _hexadecimal(repr(value))
    if kind is HTTPStatus:
        return f"<HTTPStatus.{fixed_name(value)}: {value.value}>"
    printer: Callable[..., str] = kind.__repr__
    if printer is OrderedDict.__repr__ and value:
        return f"{kind.__name__}({list(value.items())})"
    return None


def _hexadecimal(text: str) -> str:
    def groups(found: re.Match[str]) -> str:
        high, low = divmod(int(IPv4Address(found[1])), 1 << 16)
        return f"::ffff:{high:x}:{low:x}"

    return _MAPPED.sub(groups, text)


def _nested(value: object) -> Iterator[object]:
    """Yield a value and the objects to which it leads, each after an object that contains it."""
    found, seen = [value], {id(value)}
    for each in found:
        yield each
        if not issubclass(type(each), _LEAVES):
            new = {id(it): it for it in gc.get_referents(each) if id(it) not in seen}
            seen |= new.keys()
            found += new.values()
