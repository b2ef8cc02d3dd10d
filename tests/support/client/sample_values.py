"""Builds a sample of every public value class and error of the client."""

import inspect
from collections.abc import Callable, Mapping
from dataclasses import is_dataclass
from datetime import UTC, date, datetime
from enum import Enum
from importlib import import_module
from itertools import count
from types import UnionType
from typing import Any, Literal, TypeVar, Union, get_args, get_origin, get_type_hints

from kvraft_client import conditions, operations

MODULES = (
    "",
    ".access",
    ".actions",
    ".conditions",
    ".errors",
    ".idempotency",
    ".operations",
    ".recipes",
    ".settings",
)
NUMBERS = count(1)
SIMPLE = {
    int: int,
    float: lambda number: number + 0.5,
    bool: lambda number: number % 2 == 0,
    str: str,
    bytes: lambda number: b"%d" % number,
    date: date.fromordinal,
    datetime: lambda number: datetime.fromtimestamp(number, UTC),
    operations.Operation: lambda number: operations.put(str(number), "value"),
    conditions.Condition: lambda number: conditions.version("key") == number,
    object: str,
    Any: str,
}


def sample(kind, outer=()):
    """Return a value of a type, with distinct scalars. `outer` has the classes that contain it."""
    origin, arguments = get_origin(kind), get_args(kind)
    if kind in SIMPLE or isinstance(kind, TypeVar):
        return SIMPLE.get(kind, str)(next(NUMBERS))
    if origin is Callable:
        return str
    if origin is Literal:
        return arguments[0]
    if origin in (Union, UnionType):
        return sample(arguments[0], outer)
    if origin is None or is_dataclass(origin):
        return instance(origin or kind, outer)
    items = [sample(each, outer) for each in arguments if each not in (..., *outer)]
    if issubclass(origin, Mapping):
        return dict([items])
    return tuple(items) if inspect.isabstract(origin) else origin(items)


def instance(kind, outer):
    if kind.__name__ == "Grant":  # it checks its arguments
        return kind("read", sample(bytes))
    if issubclass(kind, Enum):
        return next(iter(kind))
    if issubclass(kind, Exception):
        hints = get_type_hints(kind.__init__)
        names = [name for name in hints if name not in ("message", "return")]
        return kind("message", **{name: sample(hints[name]) for name in names})
    hints, names = get_type_hints(kind), inspect.signature(kind).parameters
    return kind(**{name: sample(hints[name], (*outer, kind)) for name in names})


def public_classes():
    for path in MODULES:
        module = import_module(f"kvraft_client{path}")
        for name, kind in inspect.getmembers(module, inspect.isclass):
            is_value = is_dataclass(kind) or issubclass(kind, Exception | tuple)
            is_own = kind.__module__ == module.__name__ and not name.startswith("_")
            if is_value and (name in module.__all__ if hasattr(module, "__all__") else is_own):
                yield kind
