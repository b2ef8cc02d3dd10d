"""Stores the result of an idempotent function, and returns it to repeated calls.

Results are always stored as JSON. The first caller gets the original object. Later callers get an
object that is rebuilt with the return annotation, or else the plain JSON data. The result is stored
only if that object equals the original and has the same types.

Models that cannot read their usual JSON are stored in the form of `round_trip`.

With `typed=False`, all callers get JSON data where the result has a JSON form, such as a list for a
tuple.
"""

import sys
from annotationlib import Format
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from inspect import Signature, signature, unwrap
from types import SimpleNamespace
from typing import Any, get_type_hints

from kvraft_client._records.run_records import JsonResults, RunRecord, Unkept, answer_of, ended
from kvraft_client.idempotency.fingerprints import is_model, is_secret
from kvraft_client.idempotency.round_trip import RoundTrip, has_models
from kvraft_client.idempotency.typed_json import (
    dump,
    first_difference,
    is_same,
    load,
    parts_of,
    unwrapped,
    walk,
)

_MASK = "**********"
"""The text that pydantic serializes in place of a secret."""
_REASON_MAX = 300
"""Maximum length of the error text that is stored in place of a result that cannot be stored."""
_NEEDS_UPGRADE = "reading it needs the return annotation and a release of kvraft after 0.3.0"
"""The error text that release 0.3.0 reports when it reads a stored result that it cannot
deserialize. Newer releases store this text alongside such results.
"""
_NEEDS_2_1 = "reading it needs the return annotation and kvraft 2.1 or later"
"""The same for a result in pydantic's round-trip form."""
_PLAIN = "plain JSON"
"""The `answer_type` of a result that equals its JSON data, although the annotation differs."""
_JSON_TYPES = frozenset({"dict", "list", "str", "int", "float", "bool", "NoneType"})


class AnnotatedResults(JsonResults):
    """Stores and rebuilds the results of one idempotent function, using its return annotation."""

    def __init__(self, function: Callable[..., Any], *, typed: bool | None) -> None:
        self._function, self._typed = function, typed

    @cached_property
    def _annotation(self) -> Any:
        """The function's return annotation, or Any if there is no usable annotation.

        The annotation is resolved on first use, because it may name a class that is defined after
        the function. Parameter annotations are not resolved, because their types are often imported
        only for type checkers.
        """
        declared = signature(self._function, annotation_format=Format.FORWARDREF).return_annotation
        if declared is Signature.empty:
            if self._typed:
                raise TypeError("typed=True needs a return annotation, and the function has none")
            return Any
        try:
            only_result: Any = SimpleNamespace(__annotations__={"return": declared})
            names = getattr(unwrap(self._function), "__globals__", {})
            return unwrapped(get_type_hints(only_result, names)["return"])
        except (NameError, AttributeError, TypeError, SyntaxError) as error:
            if self._typed:
                raise TypeError(
                    f"typed=True needs a return annotation that resolves at run time: {error}"
                ) from error
            return Any

    @cached_property
    def _round_trip(self) -> RoundTrip:
        return RoundTrip(self._annotation)

    def check(self) -> None:
        """Raise TypeError if `typed=True` is set but the function has no usable return
        annotation.
        """
        _ = self._annotation

    @property
    def _is_model(self) -> bool:
        return hasattr(self._annotation, "model_validate")

    def record(self, begun: RunRecord, result: Any) -> tuple[RunRecord, Any]:
        """Return the record to store for a completed call, and the value to return to its
        caller.
        """
        try:
            done, answer = self._record(begun, result)
        except Exception as error:  # noqa: BLE001 - a validator's error must not fail a completed run
            done, answer = ended(begun, Unkept(_reason(error))), result
        try:
            if not done.is_kept and self._annotation is not Any and has_models(result):
                done = self._in_round_trip_form(begun, result)
        except Exception as error:  # noqa: BLE001 - as above
            done = ended(begun, Unkept(_reason(error)))
        return done, answer

    def _in_round_trip_form(self, begun: RunRecord, result: Any) -> RunRecord:
        """Return the record of a result whose models cannot read their usual JSON."""
        done, name = ended(begun, self._round_trip.dump(result)), type(result).__name__
        if done.lacks:
            return done
        _check_same(result, self._round_trip.load(done.answer, name))
        return replace(done, lacks=_NEEDS_2_1, round_trip_type=name)

    def _record(self, begun: RunRecord, result: Any) -> tuple[RunRecord, Any]:
        as_json = ended(begun, result)
        if as_json.lacks:
            return self._without_json_form(as_json, result), result
        if self._typed is not False:
            return self._faithful(as_json, result), result
        # If the return annotation is a pydantic model but the function returned a dict, convert the
        # dict to the model, as FastAPI does.
        if self._is_model and isinstance(result, dict):
            _check_json_form(result)
            model = load(self._annotation, as_json.answer)
            return replace(as_json, answer_type=type(model).__name__), model
        if self._is_typed(result):
            return self._verified(as_json, result), result
        _check_json_form(result)
        return as_json, as_json.answer

    def _faithful(self, as_json: RunRecord, result: Any) -> RunRecord:
        """Return the record of a result that has a JSON form. Raises TypeError if neither the
        annotation nor the plain JSON data reproduces the result.
        """
        if not is_same(result, as_json.answer):
            return self._verified(as_json, result)
        with suppress(Exception):  # Validators and constructors can raise anything.
            if self._annotation is Any or is_same(result, load(self._annotation, as_json.answer)):
                return as_json
        return replace(as_json, answer_type=_PLAIN)

    def _without_json_form(self, as_json: RunRecord, result: Any) -> RunRecord:
        """Return the record to store for a result that is not plain JSON data, such as a
        dataclass.
        """
        if self._annotation is Any:
            return as_json
        done = self._verified(ended(replace(as_json, lacks=""), dump(result)), result)
        return replace(done, lacks=done.lacks or _NEEDS_UPGRADE)

    def _is_typed(self, result: object) -> bool:
        """Return whether callers get the result as the function's return type rather than as JSON
        data.
        """
        return self._typed is not False or (self._is_model and is_model(result))

    def _verified(self, done: RunRecord, result: Any) -> RunRecord:
        """Verify that a result survives conversion to JSON and back, and add its class name to the
        record.

        Raises TypeError if the conversion changes the result.
        """
        if done.lacks:
            return done
        name = type(result).__name__
        _check_same(result, load(self._annotation, done.answer, name))
        return replace(done, answer_type=name)

    def replay(self, marker: bytes, done: RunRecord) -> Any:
        """Return the first call's stored result to a repeated call.

        Raises AnswerNotKept if the result cannot be reproduced exactly.
        """
        is_readable = done.is_kept and self._annotation is not Any
        data = done.answer if is_readable else answer_of(marker, done)
        if done.round_trip_type:
            return self._replay_round_trip(marker, done)
        return self._replay_json(marker, done, data)

    def _replay_json(self, marker: bytes, done: RunRecord, data: Any) -> Any:
        if done.answer_type == _PLAIN:
            return data
        is_expected = self._typed or self._is_model
        is_model_data = self._is_model and isinstance(data, dict)
        if self._typed is False and not (done.answer_type or is_model_data):
            return data
        was_object = self._typed is not False and done.answer_type not in {"", *_JSON_TYPES}
        try:
            value = load(self._annotation, data, done.answer_type)
        except Exception as error:  # noqa: BLE001 - validators and constructors can raise anything
            if done.lacks or was_object or (is_expected and isinstance(data, dict | list)):
                return answer_of(marker, replace(done, lacks=_reason(error)))
            # The stored JSON does not match the return annotation, for example because an operator
            # set the result manually. Return the JSON data unchanged.
            return data
        try:
            if not done.answer_type and value is not data:
                _check_unverified(value, data)
            if was_object and type(value).__name__ in _JSON_TYPES:
                _refuse_other_type(done.answer_type)
        except TypeError as error:
            return answer_of(marker, replace(done, lacks=_reason(error)))
        has_json_form = not (done.lacks or self._is_typed(value) or ended(done, value).lacks)
        return data if has_json_form else value

    def _replay_round_trip(self, marker: bytes, done: RunRecord) -> Any:
        try:
            value = self._round_trip.load(done.answer, done.round_trip_type)
            if not has_models(value):
                _refuse_other_type(done.round_trip_type)
        except Exception as error:  # noqa: BLE001 - validators and constructors can raise anything
            return answer_of(marker, replace(done, lacks=_reason(error)))
        return value


def _check_same(result: Any, rebuilt: Any) -> None:
    """Raise TypeError, which names the field, if a rebuilt result differs from the original."""
    if (path := first_difference(result, rebuilt)) is not None:
        field = f"the field {_dotted(path)} of " if path else ""
        raise TypeError(
            f"{field}the returned {type(result).__name__} would change when it is stored as JSON "
            "and loaded again. Common causes are a type that the return annotation does not name, "
            "a secret, an excluded field and a private attribute"
        )


def _dotted(path: Iterable[object]) -> str:
    return ".".join(map(str, path))


def _refuse_other_type(name: str) -> None:
    raise TypeError(f"the result was a {name}, which the return annotation no longer names")


def _reason(error: Exception) -> str:
    """Return an error as a short text that can be stored."""
    text = str(error).partition("\n")[0] or type(error).__name__
    pydantic = sys.modules.get("pydantic")
    if pydantic and isinstance(error, pydantic.ValidationError):
        first = error.errors()[0]
        text = f"{_dotted([error.title, *first['loc']])} is invalid: {first['msg']}"
    text = ", ".join([text[:_REASON_MAX], *getattr(error, "__notes__", ())[:1]])
    return text.encode(errors="backslashreplace").decode()


def _check_json_form(value: Any) -> None:
    """Raise TypeError if `value` contains a pydantic model that would lose data if stored as
    JSON.
    """
    if not is_model(value):
        for each in (parts_of(value) or {}).values():
            _check_json_form(each)
        return
    rebuilt = load(type(value), dump(value))
    if is_same(value, rebuilt):
        return
    parts = list(walk(value))
    has_shrunk = len(list(walk(rebuilt))) < len(parts)
    if has_shrunk or any(is_secret(each) or _unstored(each) for each in parts):
        raise TypeError(
            f"converting the {type(value).__name__} to JSON loses data, such as a secret, an "
            "excluded field, a private attribute or the fields of a subclass"
        )


def _unstored(value: Any) -> set[str]:
    """Return the attributes of a model that its JSON form leaves out."""
    if not is_model(value):
        return set()
    excluded = {name for name, each in type(value).model_fields.items() if each.exclude}
    return excluded.union(value.__private_attributes__)


def _check_unverified(value: Any, data: Any) -> None:
    """Raise TypeError if a result stored by release 0.3.0 is incomplete.

    That release stored pydantic models as JSON even if secrets or fields were lost in the process.
    """
    for each in walk(value):
        if is_secret(each) and each.get_secret_value() in (_MASK, _MASK.encode()):
            raise TypeError(
                "the stored result contains asterisks instead of a secret's value, because the "
                "secret was masked when it was stored"
            )
        if missing := _unstored(each):
            raise TypeError(f"the stored result lacks {type(each).__name__}.{min(missing)}")
    if _has_more_fields(data, dump(value)):
        raise TypeError("the stored result has fields that the function's return type lacks")


def _has_more_fields(data: Any, other: Any) -> bool:
    if isinstance(data, dict) and isinstance(other, dict):
        return any(
            name not in other or _has_more_fields(each, other[name]) for name, each in data.items()
        )
    if isinstance(data, list) and isinstance(other, list):
        return any(map(_has_more_fields, data, other, strict=False))
    return False
