"""Converts a value to JSON data, and rebuilds it from that data and a type annotation.

Only classes named in the annotation are instantiated, so stored data cannot execute arbitrary code.
pydantic models are converted with their own methods, without importing pydantic.
"""

import json
from base64 import b64decode, b64encode
from collections import abc
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import fields, is_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from pathlib import PurePath
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Literal,
    TypeAliasType,
    TypeVar,
    get_args,
    get_origin,
    get_type_hints,
)
from uuid import UUID

from kvraft_client._arguments.conversions import plain_json
from kvraft_client.idempotency.fingerprints import is_model

_MICROSECOND = timedelta(microseconds=1)
_AS_TEXT: dict[Any, tuple[Callable[[Any], str], Callable[[Any, str], object]]] = {
    Decimal | UUID | PurePath: (str, lambda kind, text: kind(text)),
    date | time: (lambda value: value.isoformat(), lambda kind, text: kind.fromisoformat(text)),
    timedelta: (
        lambda value: f"{value // _MICROSECOND}us",
        lambda kind, text: kind(microseconds=int(text.removesuffix("us"))),
    ),
    bytes | bytearray: (
        lambda value: b64encode(value).decode(),
        lambda kind, text: kind(b64decode(text, validate=True)),
    ),
}
"""The types that are stored as text, each with its encoder and decoder."""
_CONCRETE: dict[Any, type] = {
    **dict.fromkeys((abc.Iterable, abc.Collection, abc.Sequence, abc.MutableSequence), list),
    **dict.fromkeys((abc.Set, abc.MutableSet), set),
    **dict.fromkeys((abc.Mapping, abc.MutableMapping), dict),
}
_CONTAINERS: dict[str, type] = {each.__name__: each for each in (set, frozenset, frozendict)}
"""The further classes that can stand behind an abstract annotation, by name."""
_MISMATCH = (TypeError, ValueError, LookupError, ArithmeticError)
"""Exceptions that indicate that some data does not fit a type."""


def dump(value: Any) -> Any:
    """Return a value as JSON data. Raises TypeError if the value cannot be converted."""
    if is_model(value):
        return value.model_dump(mode="json", by_alias=True)
    if isinstance(value, (list, tuple, set, frozenset)):
        return [dump(each) for each in value]
    if isinstance(value, abc.Mapping):
        return {_as_key(dump(key)): dump(each) for key, each in value.items()}
    if is_dataclass(value):
        data = {}
        for each in fields(value):
            with _naming(type(value), each.name):
                data[each.name] = dump(getattr(value, each.name))
        return data
    return _dump_scalar(value)


@contextmanager
def _naming(kind: type, field: str) -> Iterator[None]:
    """Add the name of a dataclass's field to an error."""
    try:
        yield
    except Exception as error:
        error.add_note(f"in the field {kind.__name__}.{field}")
        raise


def _dump_scalar(value: Any) -> Any:
    if isinstance(value, Enum):
        return dump(value.value)
    if value is None or isinstance(value, (str, int, float)):
        return value
    for kinds, (write, _) in _AS_TEXT.items():
        if isinstance(value, kinds):
            return write(value)
    return plain_json(value)


def _as_key(data: object) -> str:
    return data if isinstance(data, str) else json.dumps(data)


def load(annotation: Any, data: Any, class_name: str = "") -> Any:
    """Rebuild a value of the annotated type from its JSON `data`.

    If the annotation is a union or an abstract container, `class_name` selects among the types
    that match the data. If no type matches, this raises TypeError or the constructor's exception.
    """
    annotation = unwrapped(annotation)
    kind, arguments = get_origin(annotation) or annotation, get_args(annotation)
    if kind in (Any, object) or isinstance(kind, TypeVar):
        return data
    if kind is UnionType:
        return _load_first(arguments, data, class_name)
    if kind is Literal:
        return _load_choice(arguments, data)
    if not isinstance(kind, type):
        raise TypeError(f"{annotation} cannot be rebuilt from JSON")
    if kind in _CONCRETE:
        if class_name == "tuple" and issubclass(tuple, kind):
            return tuple(_load_instance(list, arguments, data))
        named = _CONTAINERS.get(class_name, object)
        kind = named if issubclass(named, kind) else _CONCRETE[kind]
    return _load_instance(kind, arguments, data)


def unwrapped(annotation: Any) -> Any:
    """Return the type behind `Annotated`, `NewType` and the `type` statement."""
    if get_origin(annotation) is Annotated:
        return unwrapped(get_args(annotation)[0])
    if hasattr(annotation, "__supertype__"):
        return unwrapped(annotation.__supertype__)
    if isinstance(annotation, TypeAliasType):
        return unwrapped(annotation.__value__)
    return NoneType if annotation is None else annotation


def _load_first(members: tuple[Any, ...], data: Any, class_name: str) -> Any:
    """Deserialize data as one of the types in a union.

    If several types match, the type named `class_name` is preferred. The second choice is a type
    that serializes back to the same data.
    """
    found = []
    for each in members:
        with suppress(*_MISMATCH):
            found.append(load(each, data))
    if not found:
        raise TypeError(f"the stored JSON value fits none of the types {members}")
    return max(found, key=lambda each: (type(each).__name__ == class_name, dump(each) == data))


def _load_choice(choices: abc.Iterable[object], data: Any) -> Any:
    for each in choices:
        if dump(each) == data:
            return each
    raise ValueError(f"the stored JSON value matches none of the allowed values {choices}")


def _load_instance(kind: Any, arguments: tuple[Any, ...], data: Any) -> Any:
    if hasattr(kind, "model_validate"):
        return _load_model(kind, data)
    if issubclass(kind, Enum):
        return kind(data) if issubclass(kind, Flag) else _load_choice(kind, data)
    if isinstance(data, dict) and is_dataclass(kind):
        return _load_dataclass(kind, arguments, data)
    if isinstance(data, dict) and issubclass(kind, dict | frozendict):
        return _load_mapping(kind, arguments, data)
    if isinstance(data, list) and issubclass(kind, list | tuple | set | frozenset):
        return _load_items(kind, arguments, data)
    return _load_scalar(kind, data)


def _load_scalar(kind: Any, data: Any) -> Any:
    for kinds, (_, read) in _AS_TEXT.items():
        if isinstance(data, str) and issubclass(kind, kinds):
            return read(kind, data)
    # Accept an int for the other numbers, because `sum([])`, for example, returns 0.
    if isinstance(data, kind) or (kind in (float, Decimal) and isinstance(data, int)):
        return data
    if type(data) in (str, int, float) and issubclass(kind, type(data)) and kind is not bool:
        return kind(data)
    raise TypeError(
        f"cannot convert a stored {type(data).__name__} to the annotated type {kind.__name__}"
    )


def _load_model(kind: Any, data: Any) -> Any:
    text = json.dumps(data)
    try:
        # Pass a copy of the data, because the model's validators may modify their input.
        return kind.model_validate(json.loads(text))
    except ValueError:
        # A strict pydantic model converts strings to types such as dates only when it parses JSON.
        return kind.model_validate_json(text)


def _load_dataclass(kind: Any, arguments: tuple[Any, ...], data: dict[str, Any]) -> Any:
    hints = get_type_hints(kind, localns={kind.__name__: kind})
    variables = dict(zip(getattr(kind, "__parameters__", ()), arguments, strict=False))
    present = [each for each in fields(kind) if each.name in data]
    values = {}
    for each in present:
        with _naming(kind, each.name):
            values[each.name] = load(_substituted(hints[each.name], variables), data[each.name])
    made = kind(**{each.name: values.pop(each.name) for each in present if each.init})
    for name, value in values.items():
        object.__setattr__(made, name, value)  # unlike `setattr`, works on frozen dataclasses
    return made


def _substituted(hint: Any, variables: dict[Any, Any]) -> Any:
    """Replace the type variables in a field's type hint with their concrete types."""
    if isinstance(hint, TypeVar):
        return variables.get(hint, Any)
    parameters = getattr(hint, "__parameters__", ()) if get_origin(hint) else ()
    return hint[tuple(variables.get(each, Any) for each in parameters)] if parameters else hint


def _load_mapping(kind: Any, arguments: tuple[Any, ...], data: dict[str, Any]) -> Any:
    hints = get_type_hints(kind)
    keys, values = arguments if arguments[1:] else (Any, Any)
    return kind(
        {_load_key(keys, key): load(hints.get(key, values), each) for key, each in data.items()}
    )


def _load_key(annotation: Any, text: str) -> Any:
    try:
        return load(annotation, text)
    except _MISMATCH:
        return load(annotation, json.loads(text))


def _load_items(kind: Any, arguments: tuple[Any, ...], data: list[Any]) -> Any:
    if hasattr(kind, "_fields"):  # a named tuple
        hints = get_type_hints(kind)
        names = zip(kind._fields, data, strict=True)
        return kind(*(load(hints.get(name, Any), each) for name, each in names))
    if kind is tuple and arguments and arguments[-1] is not ...:
        return tuple(load(*each) for each in zip(arguments, data, strict=True))
    return kind(load(arguments[0] if arguments else Any, each) for each in data)


# -- Comparing a rebuilt value with its original


def parts_of(value: Any) -> dict[Any, Any] | None:
    """Return the items or fields of a container, dataclass or model; None for any other value."""
    if is_model(value):
        # An extra can have the name of a declared field that is read under an alias.
        declared = {name: getattr(value, name, None) for name in type(value).model_fields}
        extras = {f"{name} (extra)": each for name, each in (value.model_extra or {}).items()}
        return declared | extras | (value.__pydantic_private__ or {})
    if is_dataclass(type(value)):
        return {each.name: getattr(value, each.name) for each in fields(value)}
    if isinstance(value, (list, tuple)):
        return dict(enumerate(value))
    if isinstance(value, (set, frozenset)):
        return {each: each for each in value}
    return dict(value) if isinstance(value, abc.Mapping) else None


def walk(value: Any) -> Iterator[Any]:
    """Yield a value and, recursively, its items and fields."""
    yield value
    for each in (parts_of(value) or {}).values():
        yield from walk(each)


def is_same(original: Any, rebuilt: Any) -> bool:
    """Compare two values and their types recursively, including fields that `__eq__` ignores."""
    return first_difference(original, rebuilt) is None


def first_difference(original: Any, rebuilt: Any, *, is_field: bool = False) -> list[Any] | None:
    """Return the path of the first part in which two values or their types differ, or None.

    `is_field` says that the values are inside a pydantic model, whose `float` field may hold an int
    as its default, because pydantic does not convert defaults.
    """
    kinds = {_class_of(original), _class_of(rebuilt)}
    if len(kinds) > 1 and not (is_field and kinds <= {int, float, Decimal}):
        return []
    parts, others = parts_of(original), parts_of(rebuilt)
    if parts is None or others is None:
        return None if _is_equal(original, rebuilt) else []
    is_field, names = is_field or is_model(original), {each: each for each in others}
    for name, each in parts.items():
        if name not in names or first_difference(name, names[name], is_field=is_field) is not None:
            return [name]
        if (path := first_difference(each, others[name], is_field=is_field)) is not None:
            return [name, *path]
    return None if len(parts) == len(others) else []


def _is_equal(original: Any, rebuilt: Any) -> bool:
    # In the repeated hour at the end of daylight saving time, Python treats datetimes in different
    # time zones as unequal even if they are the same instant.
    return bool(original == rebuilt) or (
        isinstance(original, datetime) and original.isoformat() == rebuilt.isoformat()
    )


def _class_of(value: object) -> type:
    """Return a value's class, ignoring pydantic's type arguments: `Page` for a `Page[Order]`."""
    generic = getattr(value, "__pydantic_generic_metadata__", {})
    return generic.get("origin") or type(value)
