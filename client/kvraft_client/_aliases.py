"""Keeps the former paths of internal modules, which released recipes and pickles name.

Workers of an earlier release also load the pickles of this release. Every class that can be pickled
therefore sets `__module__` to a path that release 0.6 has: its public path, or one of these.
As a result, `inspect.getsource` does not find these classes.
"""

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

MOVED = {
    "_async.lock": ["_async.locks"],
    "_sync.lock": ["_sync.locks"],
    "answers": ["_results.keys", "_results.events", "_results.outcomes", "_results.metrics"],
    "arguments": ["_arguments.conversions", "_arguments.misuse"],
    "clock": ["_process.clocks"],
    "config": ["_config.connection"],
    "environment": ["_process.clocks"],
    "fences": ["_wire.fences"],
    "lock_values": ["_results.locks"],
    "marks": ["_records.run_records"],
    "policy": [],
    "policy.failure": ["_policy.failures"],
    "policy.identity": ["_policy.identity"],
    "policy.lease_state": ["_policy.leases"],
    "policy.progress": ["_policy.leases"],
    "policy.retry": ["_policy.retry", "_policy.failures", "_policy.endpoints"],
    "recipes._async.clock": ["recipes.toolkit"],
    "recipes._sync.clock": ["recipes.toolkit"],
    "requests": ["_wire.requests"],
    "text": ["_text.syntax"],
    "text.parsing": ["_text.syntax"],
    "values": ["_results.keys", "_results.leases", "_results.cluster"],
}
"""For each former module, the modules that have its released names now."""
_ROOT = "kvraft_client."


class _Alias(ModuleType):
    def __getattr__(self, name: str) -> Any:
        paths = [_ROOT + path for path in MOVED[self.__name__.removeprefix(_ROOT)]]
        if name == "__all__":
            return [it for path in paths for it in vars(import_module(path)) if it[0] != "_"]
        # Tools that scan `sys.modules` should cause no import, and expect only an AttributeError.
        cause = None
        for path in [] if name.startswith("_") else paths:
            try:
                return getattr(import_module(path), name)
            except (AttributeError, ImportError) as error:
                cause = error
        raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}") from cause


def register(package: str) -> None:
    """Make the former modules of a package importable. Each loads its code on first use.

    An import hook would not suffice, because Celery looks up exception classes in `sys.modules`.
    """
    for path in (_ROOT + each for each in MOVED):
        parent, _, name = path.rpartition(".")
        if parent == package:
            alias = sys.modules[path] = _Alias(path)
            alias.__spec__ = ModuleSpec(path, None)
            setattr(sys.modules[package], name, alias)
            register(path)
