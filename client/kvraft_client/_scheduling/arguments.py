"""Prints the arguments of a job, with sets in an order that is the same in every process.

The order of a set follows the hashes of its elements, and Python salts some hashes in each process.
Only such sets are sorted. The text is a part of stored job names, so the others keep their order.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import fields, is_dataclass
from datetime import date, time
from enum import Enum
from ipaddress import IPv4Address, IPv6Address
from pathlib import PurePath
from typing import Any

_SETS = set, frozenset
_SALTED = str, bytes, PurePath, IPv4Address, IPv6Address
"""Types whose hash is that of a string."""


def stable_repr(value: object) -> str:
    """Return `repr(value)`, with the elements of each set sorted if their order would vary."""
    text = repr(value)
    found = {_braces(map(repr, each)): each for each in _sets_in(value) if _is_salted(each)}
    for printed in sorted(found, key=len, reverse=True):  # outer sets first
        text = text.replace(printed, _braces(sorted(map(stable_repr, found[printed]))))
    return text


def _braces(elements: Iterable[str]) -> str:
    return "{" + ", ".join(elements) + "}"


def _sets_in(value: object) -> list[Any]:
    """Return the sets in a value's containers and dataclasses, and in its objects' attributes."""
    seen: dict[int, object] = {}
    # Attributes of attributes are not searched, because they can lead to the whole program.
    pending = [(value, True)]
    while pending:
        each, is_printed = pending.pop()
        if id(each) in seen:
            continue
        seen[id(each)] = each
        if (parts := _parts(each)) is not None:
            pending += [(part, is_printed) for part in parts]
        elif is_printed and hasattr(each, "__dict__") and "{" in repr(each):
            pending += [(part, False) for part in list(vars(each).values())]
    return [each for each in seen.values() if isinstance(each, _SETS)]


def _parts(value: Any) -> list[object] | None:
    """Return the parts that a container or a dataclass prints, or None for any other value."""
    if isinstance(value, dict):
        return [*value, *value.values()]
    if isinstance(value, (list, tuple, deque, *_SETS)):
        return list(value)
    if is_dataclass(type(value)):
        return [getattr(value, each.name, None) for each in fields(value) if each.repr]
    return None


def _is_salted(value: Any) -> bool:
    """Return whether a value's hash, or that of an element, is known to vary between processes."""
    if isinstance(value, date | time):
        return getattr(value, "tzinfo", None) is None
    hasher: object = type(value).__hash__
    if isinstance(value, _SALTED) or hasher in (object.__hash__, Enum.__hash__):
        return True
    if is_dataclass(type(value)):
        compared = tuple(getattr(value, each.name) for each in fields(value) if each.compare)
        return hash(value) == hash(compared) and _is_salted(compared)
    return isinstance(value, (tuple, *_SETS)) and any(map(_is_salted, value))
