"""The node's event loop: load measurement, fatal exceptions, and non-blocking logging."""

import logging
import os
import select
import sys
import time
import traceback
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TextIO

from kvraft import platforms
from kvraft.formats.printable import printable
from kvraft.storage.worker import Call, Worker

# -- Load, over the last minute


MINUTE = 60
"""Number of seconds over which event loop load is measured. One sample is taken per second."""
SCHEDULER = "/proc/thread-self/schedstat"
"""The kernel file that reports how long this thread has run and waited for a CPU, in ns."""


def busy_seconds() -> float:
    """Return the total time that this thread has been running or waiting for a CPU."""
    try:
        with open(SCHEDULER, encoding="ascii") as file:  # noqa: PTH123 - Path takes twice as long
            ran, waited, _ = file.read().split()
    except OSError, ValueError:  # not every kernel provides the file
        return time.thread_time()
    return (int(ran) + int(waited)) / 1e9


class LoopLoad:
    """Measures the load of the event loop on the calling thread."""

    def __init__(self, busy: Callable[[], float] = busy_seconds) -> None:
        self._busy = busy
        self._samples: deque[tuple[float, float]] = deque(maxlen=MINUTE + 1)
        self._stalls: deque[float] = deque(maxlen=MINUTE)
        self._stall = 0.0
        self._called_at: float | None = None

    def called(self, now: float, pause: float) -> None:
        """Measure how late a periodic timer has fired. `pause` is the timer's interval."""
        if self._called_at is not None:
            self._stall = max(self._stall, now - self._called_at - pause)
        self._called_at = now

    def sample(self, now: float) -> None:
        """Record the event loop's busy time and longest stall. Called once per second."""
        self._samples.append((now, self._busy()))
        self._stalls.append(self._stall)
        self._stall = 0.0

    @property
    def ratio(self) -> float:
        """Fraction of the last minute in which the event loop was busy."""
        if len(self._samples) < 2:
            return 0.0
        (began, before), (ended, after) = self._samples[0], self._samples[-1]
        return min(1.0, (after - before) / (ended - began)) if ended > began else 0.0

    @property
    def longest_stall(self) -> float:
        """Longest delay of a timer callback in the last minute, in seconds."""
        return max(self._stalls, default=0.0)


# -- Exceptions


VITAL = (
    "kvraft.consensus",
    "kvraft.core",
    "kvraft.node.driver",
    "kvraft.replica",
    "kvraft.storage",
)
"""An uncaught exception in these packages stops the node, because its state may be corrupt. The API
and the frontends hold no replicated state.
"""


def ends_the_node(error: BaseException | None) -> bool:
    """Return whether an exception is fatal for the node. Any exception other than OSError is fatal
    if its traceback includes consensus, storage or state machine code.
    """
    if not isinstance(error, Exception) or isinstance(error, OSError):
        return False
    names = (
        frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_tb(error.__traceback__)
    )
    return any(name == vital or name.startswith(f"{vital}.") for name in names for vital in VITAL)


# -- Log


LINE_WAIT_S = 0.02
"""Longest wait for a log line to reach its file. With the wait, a kill normally loses no line."""
LAST_LINES_WAIT_S = 2.0
"""Longest wait for the queued log lines when the process ends."""
QUEUED_LINES = 1_000
"""Maximum number of log lines that wait for a hung disk."""
_CLIENT_GONE = "ExecuteBatchError raised in core by servicer method"
"""The error that grpcio's server logs if a client disconnects before its response."""


def _is_about_this_node(record: logging.LogRecord) -> bool:
    return not str(record.msg).startswith(_CLIENT_GONE)


class LogHandler(logging.StreamHandler[TextIO]):
    """A log handler that drops lines instead of blocking when the stream is full.

    The stream fills up after Ctrl-S, in a pipe to `less`, or when a container's log driver hangs. A
    node that blocked on its log would respond neither to clients nor to SIGTERM. A regular file has
    no non-blocking mode, so a thread writes to it.
    """

    def __init__(self, stream: TextIO) -> None:
        super().__init__(stream)
        self.addFilter(_is_about_this_node)
        self._dropped = 0
        number = stream.fileno()
        self._worker = Worker("kvraft-output") if Path(f"/dev/fd/{number}").is_file() else None
        self._last_line: Call[int] | None = None
        if self._worker is None:
            # Reopen the stream in non-blocking mode. Setting O_NONBLOCK on the inherited descriptor
            # would affect other processes. Checking with `select` is not enough, because a write to
            # a nearly full pipe or terminal can still block.
            with suppress(OSError):  # sockets and other users' terminals cannot be reopened
                platforms.require_unix()
                opened = os.open(f"/dev/fd/{number}", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)
                self.stream = os.fdopen(opened, "w", encoding=stream.encoding, errors=stream.errors)

    def emit(self, record: logging.LogRecord) -> None:
        """Write the record, or count it as dropped if the stream is full."""
        if self._worker is None and select.select((), (self.stream,), (), 0)[1]:
            super().emit(record)
        elif self._worker is not None and self._worker.backlog < QUEUED_LINES:
            self._queue(self._worker, record)
        else:
            self._dropped += 1

    def _queue(self, worker: Worker, record: logging.LogRecord) -> None:
        try:
            line = f"{self.format(record)}\n".encode(self.stream.encoding, "backslashreplace")
        except Exception:  # noqa: BLE001 - as in every handler, a bad record must not raise
            self.handleError(record)
            return
        wait_s = LINE_WAIT_S if self._last_line is None or self._last_line.is_done else 0.0
        self._last_line = worker.call(partial(os.write, self.stream.fileno(), line), wait_s)

    def close(self) -> None:
        """Write the queued lines, unless the disk hangs."""
        if self._worker is not None:
            self._worker.close(LAST_LINES_WAIT_S)
        super().close()

    def format(self, record: logging.LogRecord) -> str:
        """Format a log line, and append the number of lines dropped before it."""
        text = super().format(record)
        trace = f"\n{record.exc_text}" if record.exc_text else ""
        text = printable(text.removesuffix(trace)) + trace
        if self._dropped:
            text += f" (earlier log lines dropped because the output was blocked: {self._dropped})"
            self._dropped = 0
        return text

    def handleError(self, record: logging.LogRecord) -> None:  # noqa: N802 - logging's name
        """Ignore a partial write: the unwritten rest is buffered and sent with the next line."""
        if not isinstance(sys.exception(), BlockingIOError):
            super().handleError(record)
