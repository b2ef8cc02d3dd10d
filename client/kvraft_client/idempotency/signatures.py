"""Recognizes the retry of a call after a deployment has added parameters or model fields.

A run record holds hashes of all arguments together, and the names of the parameters and fields that
these hashes cover. If a retry has additional names, and each of them has its default value, the
retry is hashed again without them. Every other value is still compared, including the defaults that
both deployments have.
"""

import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import MISSING, fields, is_dataclass
from functools import partial
from inspect import Parameter
from itertools import combinations, product, zip_longest
from time import thread_time
from typing import Any

from kvraft_client.arguments import warn
from kvraft_client.idempotency.fingerprints import (
    ModelReader,
    digests_of,
    is_model,
    is_same_value,
)
from kvraft_client.marks import PARAMETERS, Digests, Names

SEARCH_S = 1.0
"""Processor time for comparing a call with a record that has no names, such as one of release
0.4.0. After this time, the call is refused.
"""

_Name = tuple[str, str]
"""A model's class name or `PARAMETERS`, and the name of a field or parameter."""


class Call:
    """The arguments of one call of an idempotent function.

    Attributes:
        digests: The hashes of the call.
        names: The parameters and model fields that the hashes cover.
    """

    def __init__(
        self, key: list[Any], arguments: dict[str, Any], parameters: Mapping[str, Parameter]
    ) -> None:
        """Hash the parts of the idempotency key, and the arguments that are compared."""
        self._key, self._arguments, self._parameters = key, arguments, parameters
        reader = ModelReader()
        self.digests = digests_of(key, arguments, reader)
        self._models = list(reader.models.values())
        self.names: Names = {PARAMETERS: list(arguments)}
        for kind in dict.fromkeys(each.__class__ for each in self._models):
            known = self.names.setdefault(kind.__name__, [])
            known += [each for each in _field_names(kind) if each not in known]

    def check_key(self, text: str, others: Iterable[Any]) -> None:
        """Warn if the text of the idempotency key lists the fields of a model.

        Args:
            text: The key's text.
            others: Further values from which the key may have been built.
        """
        if not any(each in text for each in ("=", '":', "':")):
            return
        for value in (*_flattened(self._key), *others, *self._models):
            if _lists_fields(text, value):
                warn(
                    f"the call will run twice if {value.__class__.__name__} gains a field between "
                    "a call and its retry, because the text of the idempotency key lists that "
                    "model's fields. Build the key from an ID. A new key does not find the earlier "
                    "calls, so deploy that change while none of them can be retried"
                )
                return

    def final_fingerprint(self) -> str:
        """Hash the idempotency key's objects again after the idempotent function has run.

        The function may have modified these objects, and a retry that passes the modified objects
        must still match. Return "" if the hash has not changed.
        """
        if not self.digests.fingerprint:
            return ""
        try:
            final = digests_of(self._key, self._arguments, ModelReader()).fingerprint
        except Exception:  # noqa: BLE001 - an unreadable object must not fail a completed run
            return ""
        return "" if final == self.digests.fingerprint else final

    def earlier_digests(self, recorded: Names | None) -> Iterator[Digests]:
        """Yield the hashes that this call may have had in the deployment that stored a record.

        Args:
            recorded: The names in the record. None if the record has no names, so that any
                parameter or field with its default value may be new.
        """
        names = [(owner, name) for owner, each in self.names.items() for name in each]
        if recorded is not None:
            # A model of another class is a different value, even if it only has more fields.
            names = [each for each in names if each[1] not in recorded.get(each[0], [each[1]])]
        defaults = {each: found for each in names if (found := self._with_default(*each))}
        choices = _likely_additions(list(defaults)) if recorded is None else [tuple(defaults)]
        until = thread_time() + SEARCH_S
        for added in filter(None, choices):
            omitted: dict[int, list[str]] = {}
            for owner, name in added:
                for holder in defaults[owner, name]:
                    omitted.setdefault(id(holder), []).append(name)
            arguments = {
                name: value
                for name, value in self._arguments.items()
                if (PARAMETERS, name) not in added
            }
            digests = digests_of(self._key, arguments, ModelReader(omitted))
            # An empty fingerprint matches every record, so omitting a secret must not produce one.
            yield digests._replace(fingerprint=digests.fingerprint or self.digests.fingerprint)
            if thread_time() > until:
                return

    def _with_default(self, owner: str, name: str) -> list[object]:
        """Return the objects in which a parameter or a field has its default value."""
        if owner == PARAMETERS:
            is_default = partial(_is_default_argument, self._parameters[name])
            return [self._arguments] if _holds(is_default, self._arguments[name]) else []
        models = (each for each in self._models if each.__class__.__name__ == owner)
        return [each for each in models if _holds(partial(_has_default_field, name), each)]


def _likely_additions(names: list[_Name]) -> Iterator[tuple[_Name, ...]]:
    """Yield every subset of the names. A deployment usually adds few names, or adds them at the end
    of a declaration, so such subsets come first.
    """
    groups: dict[str, list[_Name]] = {}
    for each in names:
        groups.setdefault(each[0], []).append(each)
    ends = ([group[start:] for start in range(len(group), -1, -1)] for group in groups.values())
    appended = (tuple(name for end in chosen for name in end) for chosen in product(*ends))
    by_size = (each for size in range(len(names)) for each in combinations(names, size + 1))
    for pair in zip_longest(by_size, appended):
        yield from filter(None, pair)


def _field_names(kind: Any) -> list[str]:
    if is_dataclass(kind):
        return [each.name for each in fields(kind)]
    return [*kind.model_fields, *_computed_fields(kind)]


def _computed_fields(kind: Any) -> list[str]:
    found = getattr(kind, "model_computed_fields", None)  # early pydantic 2 has it only on objects
    return list(found) if isinstance(found, dict) else []


def _holds(is_default: Callable[[Any], bool], value: object) -> bool:
    try:
        return is_default(value)
    except Exception:  # noqa: BLE001 - a default factory can raise anything
        return False


def _is_default_argument(parameter: Parameter, value: Any) -> bool:
    if parameter.kind in (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD):
        return not value
    return parameter.default is not Parameter.empty and _is_default(value, parameter.default, {})


def _has_default_field(name: str, model: Any) -> bool:
    kind = model.__class__
    if is_model(model):
        if name in _computed_fields(kind):  # its value follows from the other fields
            return True
        return _is_default(getattr(model, name), kind.model_fields[name], dict(model))
    (field,) = (each for each in fields(model) if each.name == name)
    if field.default_factory is not MISSING:
        default = field.default_factory()
    elif field.default is MISSING:
        return False
    else:
        default = _column_default(kind, name, field.default)
    return _is_default(getattr(model, name), default, {})


def _column_default(kind: type, name: str, declared: object) -> object:
    """Return a dataclass field's default, which SQLAlchemy 2.1 moves to the mapped column."""
    sqlalchemy = sys.modules.get("sqlalchemy")
    mapper = sqlalchemy and sqlalchemy.inspect(kind, raiseerr=False)
    if mapper is None or name not in mapper.columns:
        return declared
    default = mapper.columns[name].default
    return default.arg if default is not None and default.is_scalar else None


def _is_default(value: object, default: Any, siblings: dict[str, Any]) -> bool:
    """Compare a value with a default, which pydantic's `Field` or FastAPI's `Query` may wrap.

    A default factory of pydantic can take the model's other fields, `siblings`.
    """
    if hasattr(default.__class__, "get_default") and hasattr(default.__class__, "is_required"):
        if default.is_required():
            return False
        takes_siblings = getattr(default, "default_factory_takes_validated_data", False)
        options = {"validated_data": siblings} if takes_siblings else {}
        default = default.get_default(call_default_factory=True, **options)
        # pydantic converts a given value to the field's type, but does not convert the default.
        if type(value) is float and type(default) is int:
            return value == default
    return is_same_value(value, default)


def _flattened(values: Iterable[Any]) -> Iterator[Any]:
    for each in values:
        yield from _flattened(each) if type(each) in (tuple, list) else [each]


def _lists_fields(key: str, value: Any) -> bool:
    kind = value.__class__
    if is_model(value):
        shown = [name for name, each in kind.model_fields.items() if each.repr]
    elif is_dataclass(kind):
        shown = [each.name for each in fields(kind) if each.repr]
    else:
        shown = list(getattr(kind, "_fields", ())) if isinstance(value, tuple) else []
    if shown and all(f'"{name}":' in key or f"'{name}':" in key for name in shown):
        return True
    if shown and all(f"{name}=" in key for name in shown):
        return str(value) in key or repr(value) in key
    return False
