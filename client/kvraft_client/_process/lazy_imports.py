"""Completes the client's lazy imports when a program creates a client, and before a fork.

An import fails at the limit on open files, after the removal of a release's directory, at exit, and
in a signal handler or finaliser that has interrupted the same import. A call must not depend on
one, least of all after its write was applied. No call can interrupt the creation of its client.

If another thread is importing a module during a fork, the child inherits that module's import lock
without the thread that would release it. The child's first use of the module would then hang.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from importlib import import_module
from types import LazyImportType

_PUBLIC = ("access", "actions", "conditions", "errors", "operations")
_INTERNALS = ("kvraft_client._", "kvraft.formats.", *(f"kvraft_client.{it}" for it in _PUBLIC))
_OPTIONAL = ("kvraft_client._process.telemetry", "kvraft_client._scheduling.")
"""The modules that import optional libraries, which only the application may decide to load."""
_THREADS = "kvraft_client._backends.threads"
"""The backend whose lazy imports load the socket stream. An `AsyncClient` uses this backend only
while its event loop is blocked, and without that stream.
"""
_OF_LIBRARIES = (
    "grpc._channel",  # the first channel
    "encodings.idna",  # the host name of a port check
)
"""The modules that gRPC and the standard library would import during a call."""

_completed: set[str] = set()
_modules_when_prepared: object = None
is_for_command = ContextVar("is_for_command", default=False)


@contextmanager
def for_command() -> Iterator[None]:
    """Make the clients that the block creates start quickly, for a command of the CLI."""
    with is_for_command.set(True):
        yield


def prepare_calls(backend: str, *of_backend: str) -> None:
    """Load every module that a call may need, except for the text parser and telemetry.

    `backend` is the name of the client's backend module, and `of_backend` names the modules that
    the backend's libraries import lazily.
    """
    global _modules_when_prepared  # noqa: PLW0603 - a property of the process
    if _modules_when_prepared == (backend, len(sys.modules)):
        return  # Some programs create a client for each request.
    complete_lazy_imports(_OPTIONAL if backend == _THREADS else (*_OPTIONAL, _THREADS))
    for name in (*_OF_LIBRARIES, *of_backend):
        import_module(name)
    _modules_when_prepared = backend, len(sys.modules)


def complete_lazy_imports(skipped: tuple[str, ...] = _OPTIONAL) -> None:
    """Load the modules that the client would load on first use, or wait for their threads."""
    while names := [
        name
        for name in sys.modules.copy()
        if name.startswith(_INTERNALS) and not name.startswith(skipped) and name not in _completed
    ]:
        for name in names:
            module = import_module(name)
            for attribute, value in vars(module).copy().items():
                if isinstance(value, LazyImportType):
                    _resolve(module, attribute)
            _completed.add(name)


def _resolve(module: object, attribute: str) -> None:
    try:
        getattr(module, attribute)
    except ModuleNotFoundError as error:
        if error.name != "ngh2":  # Without it, the pipeline uses grpcio.
            raise
