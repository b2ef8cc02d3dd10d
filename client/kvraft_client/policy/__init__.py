"""The client's decision logic, without I/O: endpoint selection, retries, and lease and lock state.

Time and randomness are passed as arguments, so that deterministic simulation tests can run this
code unchanged.
"""

import sys
from importlib import import_module
from types import ModuleType


def _moved(old: str, new: str) -> None:
    """Register an alias for a renamed module, so that pickles from version 0.1 still load."""
    module = ModuleType(f"{__name__}.{old}")
    vars(module)["__getattr__"] = lambda name: getattr(import_module(f"{__name__}.{new}"), name)
    sys.modules[module.__name__] = module


_moved("failure", "retry")
_moved("lease_state", "progress")
