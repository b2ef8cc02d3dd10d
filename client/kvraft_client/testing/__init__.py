"""Tools for testing your application: a race finder, an in-memory store, a local cluster with fault
injection, a history recorder and a linearizability checker.

`MemoryStore` needs the `server` extra, and the other tools need the `chaos` extra. The pytest
fixtures `kvraft_store`, `kvraft_cluster` and `kvraft_history` provide the store, the cluster and
the recorder without an import. See docs/testing-your-program.md and docs/race-finder.md.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

lazy from kvraft.installation import extra_advice

if TYPE_CHECKING:  # `_load` imports these names, to name the extra that a missing package is in
    from kvraft_chaos.testing import (
        Call,
        Fault,
        History,
        LocalCluster,
        Model,
        assert_linearizable,
    )
    from kvraft_client.testing.memory import MemoryStore
    from kvraft_client.testing.races import Race, RaceFound, Search, SearchError, find_races

__all__ = [
    "Call",
    "Fault",
    "History",
    "LocalCluster",
    "MemoryStore",
    "Model",
    "Race",
    "RaceFound",
    "Search",
    "SearchError",
    "assert_linearizable",
    "find_races",
]
_MODULES = {"MemoryStore": "kvraft_client.testing.memory"} | dict.fromkeys(
    ("Race", "RaceFound", "Search", "SearchError", "find_races"), "kvraft_client.testing.races"
)


def _load(name: str) -> Any:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    module = _MODULES.get(name, "kvraft_chaos.testing")
    try:
        return getattr(import_module(module), name)
    except ModuleNotFoundError as error:
        if error.name is None or error.name.partition(".")[0] == "kvraft_chaos":
            raise
        text = f"kvraft_client.testing needs {error.name}; {extra_advice('chaos')}"
        raise ImportError(text, name=error.name) from error


# Hide `__getattr__` from type checkers, which would otherwise accept any misspelt import.
if not TYPE_CHECKING:
    __getattr__ = _load
