"""Completes the client's lazy imports before a fork.

If another thread is importing a module during a fork, the child inherits that module's import lock
without the thread that would release it. The child's first use of the module would then hang.
"""

import sys
from importlib import import_module
from types import LazyImportType

_INTERNALS = ("kvraft_client._", "kvraft_client.errors", "kvraft.formats.")
_OPTIONAL = ("kvraft_client._process.telemetry", "kvraft_client._scheduling.")
"""The modules that import optional libraries, which only the application may decide to load."""

_completed: set[str] = set()


def complete_lazy_imports() -> None:
    """Load the modules that the client would load on first use, or wait for their threads."""
    while names := [
        name
        for name in sys.modules.copy()
        if name.startswith(_INTERNALS) and not name.startswith(_OPTIONAL) and name not in _completed
    ]:
        for name in names:
            module = import_module(name)
            for attribute, value in vars(module).copy().items():
                if isinstance(value, LazyImportType):
                    getattr(module, attribute)
            _completed.add(name)
