"""Prints the arguments of a job, with sets in an order that is the same in every process.

The order of a set follows the hashes of its elements, and Python salts some hashes in each process.
Only such sets are sorted. The text is a part of stored job names, so the others keep their order.
"""

import gc
import re
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import fields, is_dataclass
from datetime import date, time, timedelta
from enum import Enum
from ipaddress import IPv4Address, IPv6Address
from numbers import Number
from pathlib import PurePath
from types import FunctionType, ModuleType, NoneType
from typing import Any
from uuid import UUID

from kvraft_client._records.fixed_text import OBJECTS_MAX

_SETS = set, frozenset
_SALTED = str, bytes, PurePath, IPv4Address, IPv6Address
"""Types whose hash is that of a string."""
_LEAVES = str, bytes, int, float, NoneType, type, ModuleType, FunctionType
"""Types that print no attributes."""
_TOKEN = re.compile(r"""(?<!\w)b?(?:'(?:\\.|[^'\\])*'|"(?:\\.|[^"\\])*")|[][(){}<>,:]""")
"""A quoted string, a bracket or a separator."""


def stable_repr(value: object) -> str:
    """Return `repr(value)`, with the elements of each set sorted if their order would vary."""
    text = repr(value)
    found = _printed_sets(value, text)
    for printed in sorted(found, key=len, reverse=True):  # outer sets first
        if _is_salted(found[printed]):
            text = text.replace(printed, _braces(sorted(map(stable_repr, found[printed]))))
    return text


def may_vary(value: object) -> bool:
    """Return whether a value prints a set that `stable_repr` cannot find, or whose elements have
    hashes of an unknown kind.
    """
    text = repr(value)
    found = _printed_sets(value, text)
    return any(it not in found or _is_salted(found[it]) is None for it in _set_displays(text))


def _braces(elements: Iterable[str]) -> str:
    return "{" + ", ".join(elements) + "}"


def _set_displays(text: str) -> Iterator[str]:
    """Yield the parts of a text that look like a set of several elements."""
    opened: list[tuple[int, set[str]]] = []
    for token in _TOKEN.finditer(text):
        if token[0] in "([{<":
            opened.append((token.start(), set()))
        elif opened and token[0] in ",:":
            opened[-1][1].add(token[0])
        elif opened and text[opened[-1][0]] + token[0] in ("()", "[]", "{}", "<>"):
            start, separators = opened.pop()
            if token[0] == "}" and separators == {","}:
                yield text[start : token.end()]


def _printed_sets(value: object, text: str) -> dict[str, Any]:
    """Return the sets that a value may print, by their text."""
    near = _near_objects(value)
    found = {_braces(map(repr, each)): each for each in near if isinstance(each, _SETS)}
    missing = set(_set_displays(text)) - found.keys()
    for each in _nested_objects(near, text) if missing else ():
        if issubclass(type(each), _SETS) and len(each) < len(text):
            with suppress(Exception):  # A set that the value does not print may be unprintable.
                if (printed := _braces(map(repr, each))) in missing:
                    found[printed] = each
                    missing.remove(printed)
        if not missing:
            break
    return found


def _near_objects(value: object) -> list[object]:
    """Return the contents of a value's containers and dataclasses, and of its objects' own
    attributes.
    """
    seen: dict[int, object] = {}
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
    return list(seen.values())


def _nested_objects(roots: Iterable[object], text: str) -> Iterator[Any]:
    """Yield the objects to which the roots lead, first through the attributes that a text names.
    The search calls none of their methods, because even a `repr` can query a database.
    """
    names = set(re.findall(r"\b(\w+)=", text))
    pending = deque((each, False) for each in roots)
    seen: dict[int, object] = {}
    while pending and len(seen) < OBJECTS_MAX:
        each, is_named = pending.popleft()
        if id(each) in seen or issubclass(type(each), _LEAVES):
            continue
        seen[id(each)] = each
        yield each
        named = [part for name, part in _attributes(each).items() if name in names]
        referents = gc.get_referents(each)[:OBJECTS_MAX]  # These include slots.
        if is_named and type(each) in (dict, list, tuple, deque, *_SETS):
            named = referents
        elif len(pending) < OBJECTS_MAX:
            pending.extend((part, False) for part in referents)
        pending.extendleft((part, True) for part in named)


def _attributes(value: object) -> dict[str, object]:
    with suppress(Exception):  # A proxy can compute its `__dict__`.
        return dict(object.__getattribute__(value, "__dict__"))
    return {}


def _parts(value: Any) -> list[object] | None:
    """Return the parts that a container or a dataclass prints, or None for any other value."""
    if isinstance(value, dict | frozendict):
        return [*value, *value.values()]
    if isinstance(value, (list, tuple, deque, *_SETS)):
        return list(value)
    if is_dataclass(type(value)):
        return [getattr(value, each.name, None) for each in fields(value) if each.repr]
    return None


def _is_salted(value: Any) -> bool | None:
    """Return whether a value's hash, or that of an element, varies between processes. Return None
    if that is unknown.
    """
    if isinstance(value, date | time):
        return getattr(value, "tzinfo", None) is None
    hasher: object = type(value).__hash__
    if isinstance(value, _SALTED) or hasher in (object.__hash__, Enum.__hash__):
        return True
    if isinstance(value, (Number, NoneType, UUID, timedelta)):
        return False
    if isinstance(value, (tuple, *_SETS)):
        answers = set(map(_is_salted, value))
        return True in answers or (None if None in answers else False)
    parts = tuple(_attributes(value).values())
    if is_dataclass(type(value)):
        parts = tuple(getattr(value, each.name) for each in fields(value) if each.compare)
    for hashed in (parts, *parts):  # A record usually hashes all its fields, or one of them.
        with suppress(Exception):  # A field may be unhashable.
            if hashed is not value and hash(hashed) == hash(value):
                return _is_salted(hashed)
    return None
