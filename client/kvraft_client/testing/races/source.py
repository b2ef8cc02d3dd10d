"""Finds the line of the application that has made a call."""

import inspect
import sys
import threading
from contextvars import ContextVar
from pathlib import Path
from types import FrameType
from typing import NamedTuple

_LIBRARIES = frozenset({"kvraft_client", "asyncio", "contextlib", "queue", "threading"})


class Line(NamedTuple):
    """A line of source code."""

    file: str
    number: int

    def __str__(self) -> str:
        return f"{Path(self.file).name}:{self.number}"


started_at: ContextVar[Line | None] = ContextVar("kvraft_started_at", default=None)
"""The line that started the running task, whose own stack may contain only the client's code."""


def current_line() -> Line | None:
    """Return the innermost line of the application on the current stack."""
    return _innermost(inspect.currentframe()) or started_at.get()


def line_of_thread(thread: threading.Thread) -> Line | None:
    """Return the innermost line of the application on another thread's stack."""
    return _innermost(sys._current_frames().get(thread.ident or 0))  # noqa: SLF001 - documented


def _innermost(frame: FrameType | None) -> Line | None:
    while frame is not None:
        if frame.f_globals.get("__name__", "").partition(".")[0] not in _LIBRARIES:
            return Line(frame.f_code.co_filename, frame.f_lineno)
        frame = frame.f_back
    return None
