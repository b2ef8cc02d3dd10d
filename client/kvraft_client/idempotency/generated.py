"""Finds the fields of a call's models whose values come from a default factory.

A time or an ID that a factory generates differs in each retry, although the caller has sent the
same request. A factory can have side effects, such as taking a sequence number, so it is called
only for a retry that would otherwise be refused.
"""

import re
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import MISSING, dataclass, fields, is_dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from functools import lru_cache
from time import time as wall_time
from typing import Any

from kvraft_client.idempotency.fingerprints import ModelReader, is_model, is_same_value
from kvraft_client.idempotency.typed_json import parts_of, walk

_CONSTANT = (list, dict, set, tuple, frozenset, frozendict, str, bytes, bool, int, float, Decimal)
"""Factories that always give the same value."""
_DAY_S = 86_400
_ISO_TIME = re.compile(r"\d{4}-\d\d-\d\d([T ]\d\d[\d:.+Z-]*)?")
_PROBES = 3
"""Number of values that a factory must repeat to count as constant."""


@dataclass(frozen=True, slots=True)
class FactoryField:
    """A field with a default factory, in one model of a call."""

    model: Any
    name: str
    factory: Callable[..., object]
    is_derived: bool
    """Whether the factory computes the value from the model's other fields."""

    @property
    def label(self) -> str:
        """The field's name in records and messages."""
        return f"{self.model.__class__.__name__}.{self.name}"

    @property
    def value(self) -> object:
        """The field's current value."""
        return getattr(self.model, self.name, None)

    @property
    def is_untouched(self) -> bool:
        """Whether the value is certainly the factory's. A dataclass does not record which fields
        were passed, and a mutable value may have been changed in place.
        """
        return is_model(self.model) and _is_immutable(self.value)

    def varies(self) -> bool:
        """Return whether the factory gives differing values."""
        if self.is_untouched and _is_time(self.value):
            return True
        siblings = [dict(self.model)] if self.is_derived else []
        try:
            first, *others = (self.factory(*siblings) for _ in range(_PROBES))
            return _is_time(first) or not all(is_same_value(first, it) for it in others)
        except Exception:  # noqa: BLE001 - a default factory can raise anything
            return False

    def follows_from(self, others: Collection[FactoryField]) -> bool:
        """Return whether the factory computes the value from one of the other fields."""
        if not self.is_derived:
            return False
        names = {each.name for each in others if each.model is self.model}
        models = {id(each.model) for each in others}
        rest = {
            name: value
            for name, value in self.model
            if name not in names and models.isdisjoint(map(id, walk(value)))
        }
        try:
            return not is_same_value(self.factory(rest), self.factory(dict(self.model)))
        except Exception as error:  # noqa: BLE001 - as above
            return isinstance(error, KeyError)


class StateReader(ModelReader):
    """Also reads the private attributes that a computed field or a serializer prints. The usual
    hash covers them through the model's JSON, but that JSON may also print a generated value.
    """

    def read(self, model: Any, *, only_compared: bool = False) -> dict[str, Any]:
        """Return a model's fields, and the private attributes on which its JSON depends."""
        found = super().read(model, only_compared=only_compared)
        private = is_model(model) and model.__pydantic_private__
        return found | {name: it for name, it in (private or {}).items() if _prints(model, name)}


def _prints(model: Any, private_name: str) -> bool:
    """Return whether a model's JSON depends on a private attribute."""
    without = model.model_copy()
    del without.__pydantic_private__[private_name]
    for name in model.__class__.model_computed_fields:
        vars(without).pop(name, None)  # a cached value
    with suppress(Exception):  # a serializer can raise anything if the attribute is missing
        return bool(without.model_dump(mode="json") != model.model_dump(mode="json"))
    return True


def factory_fields(models: Iterable[Any]) -> Iterator[FactoryField]:
    """Yield the fields with a default factory, except those that pydantic reports as set."""
    for model in models:
        for name, factory, is_derived in _factories(model.__class__):
            if not (is_model(model) and name in model.model_fields_set):
                yield FactoryField(model, name, factory, is_derived)


@lru_cache(maxsize=1024)
def _factories(kind: Any) -> list[tuple[str, Callable[..., object], bool]]:
    declared = getattr(kind, "model_fields", None)
    if declared is None:
        # The default of a field in a pydantic dataclass can be a `Field` with a factory.
        declared = {
            each.name: each.default if each.default_factory is MISSING else each
            for each in fields(kind)
        }
    return [
        (name, factory, bool(getattr(each, "default_factory_takes_validated_data", False)))
        for name, each in declared.items()
        if (factory := getattr(each, "default_factory", None)) and _can_vary(factory)
    ]


def _can_vary(factory: object) -> bool:
    # A model that is its own factory has the values of its fields, which are examined separately.
    is_model_class = isinstance(factory, type) and (
        is_dataclass(factory) or hasattr(factory, "model_fields")
    )
    return not is_model_class and factory not in _CONSTANT


def _is_immutable(value: Any) -> bool:
    """Apply Python's convention that only immutable objects are hashed by their content."""
    if value is None:
        return True
    hasher: object = type(value).__hash__
    if hasher in (None, object.__hash__):
        return False
    if is_model(value) and not value.model_config.get("frozen"):
        return False
    if is_dataclass(value) and type(value).__setattr__ is object.__setattr__:  # not frozen
        return False
    return all(map(_is_immutable, (parts_of(value) or {}).values()))


def _is_time(value: object) -> bool:
    """Return whether a value is a time. Repeated calls cannot reveal a coarse clock, such as
    `date.today` or `int(time.time())`, so its values are recognized by their form.
    """
    if isinstance(value, str):
        # An ID can contain digits that look like a date, so such a date must be today's.
        today = date.fromtimestamp(wall_time())  # noqa: DTZ012 - the range covers all time zones
        days = [today + timedelta(each) for each in (-1, 0, 1)]
        return _ISO_TIME.fullmatch(value) is not None or any(
            f"{day:%Y%m%d}" in value or day.isoformat() in value for day in days
        )
    if isinstance(value, int | float):
        now = wall_time()
        return any((now - _DAY_S) * unit < value < (now + _DAY_S) * unit for unit in (1, 1_000))
    return any(isinstance(each, date | time) for each in walk(value))
