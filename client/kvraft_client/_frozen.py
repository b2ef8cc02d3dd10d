"""A base class for frozen dataclasses that are quick to define.

`@dataclass(frozen=True)` compiles six methods, which takes almost a millisecond. A new client loads
the classes of all its features, although most programs use few of them. A subclass of `Frozen`
therefore compiles its methods on first use, which needs no import. `dataclass` does not know that
such a class is frozen, so it refuses to derive a frozen dataclass from it.

Two kinds of classes are ordinary dataclasses instead:

- A class that nearly every call creates, such as `Entry`, because a method that was compiled on
  first use costs slightly more in each call.
- A class that a write needs before it is sent, such as a condition. `dataclasses` no longer works
  in a finalizer at the interpreter's shutdown, where the write must raise `ClientClosed`.
"""

from collections.abc import Sequence
from dataclasses import FrozenInstanceError, dataclass, field, fields, make_dataclass
from functools import cache
from typing import Any, dataclass_transform

_FIELD_OPTIONS = "default", "default_factory", "init", "repr", "hash", "compare", "kw_only"


@cache
def _compiled(kind: type[Any]) -> type:
    """Return an ordinary frozen dataclass with the same fields, whose methods also suit `kind`."""
    declared = [
        (each.name, each.type, field(**{name: getattr(each, name) for name in _FIELD_OPTIONS}))
        for each in fields(kind)
    ]
    hooks = {"__post_init__": kind.__post_init__} if hasattr(kind, "__post_init__") else {}
    return make_dataclass(kind.__name__, declared, namespace=hooks, frozen=True, module=__name__)


class _CompiledOnUse:
    """A descriptor for one of the methods that `dataclass` generates."""

    def __init__(self, kind: type, name: str) -> None:
        self._kind, self._name = kind, name

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return getattr(_compiled(self._kind), self._name).__get__(instance, owner)


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
class Frozen:
    """Base class of immutable values. Each direct subclass is a frozen dataclass."""

    def __init_subclass__(cls) -> None:
        if Frozen not in cls.__bases__:
            return  # It inherits the fields and the methods, like any subclass of a dataclass.
        dataclass(cls, init=False, repr=False, eq=False)
        for name in {"__init__", "__repr__", "__eq__", "__hash__"} - vars(cls).keys():
            setattr(cls, name, _CompiledOnUse(cls, name))

    def __setattr__(self, name: str, value: object) -> None:
        if _is_frozen(self, name):
            raise FrozenInstanceError(f"cannot assign to field {name!r}")
        super().__setattr__(name, value)

    def __delattr__(self, name: str) -> None:
        if _is_frozen(self, name):
            raise FrozenInstanceError(f"cannot delete field {name!r}")
        super().__delattr__(name)

    def __getstate__(self: Any) -> list[object]:
        """Return the state that a frozen dataclass with slots has in a pickle."""
        return [getattr(self, each.name) for each in fields(self)]

    def __setstate__(self: Any, state: Sequence[object]) -> None:
        for each, value in zip(fields(self), state, strict=False):  # Old pickles may be shorter.
            object.__setattr__(self, each.name, value)


def _is_frozen(value: Any, name: str) -> bool:
    """Return whether an attribute is read-only. In an indirect subclass, only the fields are."""
    return Frozen in type(value).__bases__ or any(each.name == name for each in fields(value))
