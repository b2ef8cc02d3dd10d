"""Formats annotations and default values, and collects the names that a page must explain."""

from collections.abc import Collection
from typing import Any

import griffe

from scripts.reference.source import definition

BACKENDS = "kvraft_client._backends."


class Types:
    """Formats the expressions of one page.

    Args:
        exported: The canonical paths of the definitions that the public modules export.
    """

    def __init__(self, exported: Collection[str]) -> None:
        self._exported = exported
        self.used: dict[str, Any] = {}
        """The definitions that the formatted expressions name, by canonical path."""

    def text(self, expression: Any) -> str:
        """Return a type, with each undocumented alias replaced by its value."""
        found = _own_definition(expression)
        if found is None:
            if isinstance(expression, griffe.ExprName) or not isinstance(expression, griffe.Expr):
                return str(expression)
            return "".join(map(self.text, expression.iterate(flat=False)))
        if is_backend_class(expression):
            return str(found.bases[0])
        is_plain_alias = found.is_attribute and not found.docstring
        if is_plain_alias and found.canonical_path not in self._exported:
            return self.text(found.value)
        self.used[found.canonical_path] = found
        return str(found.name)


def default_text(default: Any) -> str:
    """Return a default value. A constant is shown as its literal, or otherwise as `...`."""
    if not isinstance(default, griffe.ExprName):
        return "..." if isinstance(default, griffe.ExprLambda) else str(default)
    found = _own_definition(default)
    if found is None:
        return default.canonical_path
    is_literal = found.is_attribute and (
        isinstance(found.value, str) or str(found.value).startswith("frozenset(")
    )
    return str(found.value) if is_literal else "..."


def is_backend_class(annotation: Any) -> bool:
    """Return whether a type is a backend's subclass of a class in `threading` or `asyncio`."""
    found = _own_definition(annotation)
    return found is not None and found.canonical_path.startswith(BACKENDS)


def _own_definition(expression: Any) -> Any:
    """Return the definition of a name from kvraft's code, or None for any other expression."""
    is_name = isinstance(expression, griffe.ExprName | griffe.ExprAttribute)
    path = expression.canonical_path if is_name else ""
    if path.startswith("kvraft") and not path.endswith("]"):  # a type parameter is `function[T]`
        found = definition(path)
        return found.final_target if isinstance(found, griffe.Alias) else found
    return None
