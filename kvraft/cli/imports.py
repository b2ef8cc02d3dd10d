"""Shortens imports, which are most of the time of a short command."""

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module


@contextmanager
def importing() -> Iterator[None]:
    """Pause garbage collection during imports, and then exempt all existing objects from it.

    Imports create many objects but hardly any garbage. Objects that a command creates afterwards
    are collected and finalized as usual, also at exit.
    """
    was_enabled, modules = gc.isenabled(), len(sys.modules)
    gc.disable()
    try:
        yield
    finally:
        if len(sys.modules) > modules:  # repeated calls must not keep more and more garbage
            gc.freeze()
        if was_enabled:
            gc.enable()


def import_lazily(*libraries: str) -> None:
    """Import libraries, but defer each of their own imports until its first use.

    The mode applies to the whole process, so only an application may set it, and only for modules
    that need no side effect of an import. A generated protobuf module needs such an effect if
    its `.proto` file imports another.
    """
    mode = sys.get_lazy_imports()
    sys.set_lazy_imports("all")
    try:
        for name in libraries:
            import_module(name)
    finally:
        sys.set_lazy_imports(mode)
