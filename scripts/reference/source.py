"""Reads docstrings and signatures from the source code without importing it."""

from functools import cache
from pathlib import Path

import griffe

ROOT = Path(__file__).resolve().parents[2]


@cache
def _packages() -> griffe.ModulesCollection:
    loader = griffe.GriffeLoader(search_paths=[ROOT, ROOT / "client", ROOT / "chaos"])
    for package in ("kvraft", "kvraft_client", "kvraft_chaos"):
        loader.load(package)
    return loader.modules_collection


def definition(path: str) -> griffe.Object:
    """Return the definition of a module, class or attribute, given its dotted path."""
    return _packages()[path]


def member_docstring(owner: type, name: str) -> str:
    """Return the docstring of a dataclass field or enum member, or an empty string."""
    found = definition(f"{owner.__module__}.{owner.__qualname__}.{name}").docstring
    return found.value if found else ""
