"""Keeps the garbage collector from scanning imported modules, which slows short commands."""

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager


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
