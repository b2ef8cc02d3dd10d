"""Stores a result in pydantic's round-trip form: by field name, and without computed fields.

A model's usual JSON is made for responses, and the model cannot always read it. Only such results
get this form, because releases before 2.1 cannot read it.
"""

import json
import sys
from types import UnionType
from typing import Any, get_args

from kvraft_client.idempotency.fingerprints import is_model
from kvraft_client.idempotency.typed_json import unwrapped, walk


def has_models(value: Any) -> bool:
    """Return whether a value contains a pydantic model or a pydantic dataclass."""
    return any(hasattr(type(each), "__pydantic_fields__") for each in walk(value))


class RoundTrip:
    """Converts the results of one return annotation."""

    def __init__(self, annotation: Any) -> None:
        self._annotation = annotation
        self._adapters: dict[str, Any] = {}

    def dump(self, value: Any) -> Any:
        """Return a value as JSON data. Raises an error if pydantic cannot convert it."""
        adapter = self._adapter(type(value).__name__)
        try:
            return adapter.dump_python(
                value, mode="json", by_alias=False, round_trip=True, warnings=False
            )
        except ValueError as error:
            if field := _field_without_json(value):
                error.add_note(f"in the field {field}")
            raise

    def load(self, data: Any, class_name: str) -> Any:
        """Rebuild a value of the class `class_name` from the result of `dump`."""
        adapter = self._adapter(class_name)
        return adapter.validate_json(json.dumps(data), by_alias=False, by_name=True)

    def _adapter(self, class_name: str) -> Any:
        """Return the adapter for a class, which a union cannot always recognize by its fields."""
        if class_name not in self._adapters:
            kind = self._annotation
            members = map(unwrapped, get_args(kind)) if isinstance(kind, UnionType) else ()
            named = [each for each in members if isinstance(each, type)]
            kind = next((each for each in named if each.__name__ == class_name), kind)
            self._adapters[class_name] = sys.modules["pydantic"].TypeAdapter(kind)
        return self._adapters[class_name]


def _field_without_json(value: Any) -> str:
    """Return an innermost field that pydantic cannot serialize, because its error names none."""
    for model in reversed([each for each in walk(value) if is_model(each)]):
        for name in type(model).model_fields:
            try:
                model.model_dump(mode="json", include={name}, warnings=False)
            except ValueError:
                return f"{type(model).__name__}.{name}"
    return ""
