"""What programs call of the client. Run as a script, prints it."""

import inspect
import json
import re
import sys
from importlib import import_module

MODULES = "", ".actions", ".conditions", ".operations", ".recipes"


def signatures():
    """Return all public functions and methods, and what makes a client or a recipe.

    By name: their parameters, each with its kind and default (None: it must be given).
    """
    found = {}
    for place in MODULES:
        module = import_module(f"kvraft_client{place}")
        for name, value in _public(module):
            if inspect.isfunction(value):
                found[f"{place}.{name}"] = _parameters(value)
            elif inspect.isclass(value):
                is_made = name in ("Client", "AsyncClient") or place == ".recipes"
                for method, function in inspect.getmembers(value, inspect.isfunction):
                    if not method.startswith("_") or (is_made and method == "__init__"):
                        found[f"{place}.{name}.{method}"] = _parameters(function)
    return found


def _public(module):
    if hasattr(module, "__all__"):
        return [(name, getattr(module, name)) for name in module.__all__]
    own = [each for each in vars(module).items() if not each[0].startswith("_")]
    return [each for each in own if getattr(each[1], "__module__", "") == module.__name__]


def _shown(default):
    """Return the repr without memory addresses and module paths, on which no call depends."""
    return re.sub(r" at 0x[0-9a-f]+|kvraft_client[\w.]*\.", "", repr(default))


def _parameters(function):
    return {
        each.name: [each.kind.name, None if each.default is each.empty else _shown(each.default)]
        for each in inspect.signature(function).parameters.values()
    }


if __name__ == "__main__":
    json.dump(signatures(), sys.stdout)
