"""The event loop of a node: how busy it is, which exceptions stop the node, and its log."""

import logging
import os
import select
import sys
import time
import traceback
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TextIO

from kvraft.formats.printable import printable

# -- Load, over the last minute


MINUTE = 60
"""Seconds that the figures cover; one is added each second."""
SCHEDULER = "/proc/thread-self/schedstat"
"""Nanoseconds for which this thread ran, and for which it waited for a processor."""


def busy_seconds() -> float:
    """Return for how long this thread ran, or could have run if a processor had been free."""
    try:
        with open(SCHEDULER, encoding="ascii") as file:  # noqa: PTH123 - Path takes twice as long
            ran, waited, _ = file.read().split()
    except (OSError, ValueError):  # not all kernels tell
        return time.thread_time()
    return (int(ran) + int(waited)) / 1e9


class LoopLoad:
    """The load of the loop in whose thread it is used."""

    def __init__(self, busy: Callable[[], float] = busy_seconds) -> None:
        self._busy = busy
        self._samples: deque[tuple[float, float]] = deque(maxlen=MINUTE + 1)
        self._stalls: deque[float] = deque(maxlen=MINUTE)
        self._stall = 0.0
        self._called_at: float | None = None

    def called(self, now: float, pause: float) -> None:
        """Note a call that was asked for `pause` seconds after the last one."""
        if self._called_at is not None:
            self._stall = max(self._stall, now - self._called_at - pause)
        self._called_at = now

    def sample(self, now: float) -> None:
        """Take a second's figures."""
        self._samples.append((now, self._busy()))
        self._stalls.append(self._stall)
        self._stall = 0.0

    @property
    def ratio(self) -> float:
        """Part of the time in which the loop worked."""
        if len(self._samples) < 2:
            return 0.0
        (began, before), (ended, after) = self._samples[0], self._samples[-1]
        return min(1.0, (after - before) / (ended - began)) if ended > began else 0.0

    @property
    def longest_stall(self) -> float:
        """Longest time in seconds for which a call came late."""
        return max(self._stalls, default=0.0)


# -- Exceptions


VITAL = (
    "kvraft.consensus",
    "kvraft.core",
    "kvraft.node.driver",
    "kvraft.replica",
    "kvraft.storage",
)
"""Packages in which a failure stops the node, as its state may be wrong; gRPC and the services only
translate."""
GRPC_LOGGER = "grpc._cython.cygrpc"
_CLIENT_GONE = "ExecuteBatchError raised in core by servicer method"
"""What gRPC logs, with a traceback, if a client's connection broke before the answer."""


def quiet_about_clients() -> None:
    """Keep gRPC from logging a lost client like an error of this node."""
    logging.getLogger(GRPC_LOGGER).addFilter(_is_about_this_node)


def _is_about_this_node(record: logging.LogRecord) -> bool:
    return not record.getMessage().startswith(_CLIENT_GONE)


def ends_the_node(error: BaseException | None) -> bool:
    """Return whether `error` came through a vital package, and is more than a failed connection."""
    if not isinstance(error, Exception) or isinstance(error, OSError):
        return False
    names = (
        frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_tb(error.__traceback__)
    )
    return any(name == vital or name.startswith(f"{vital}.") for name in names for vital in VITAL)


# -- Log


class LogHandler(logging.StreamHandler[TextIO]):
    """Writes to a stream, but drops a line if it would have to wait for a reader.

    Nobody reads behind Ctrl-S, in a pipe to `less`, or while a container's log driver hangs; a node
    that waited there would answer neither its clients nor SIGTERM.
    """

    def __init__(self, stream: TextIO) -> None:
        """`stream` has a file descriptor."""
        super().__init__(stream)
        self._dropped = 0
        number = stream.fileno()
        if not Path(f"/dev/fd/{number}").is_file():
            # A terminal or pipe with room for a part of a line is writable, and writing waits for
            # the rest. Opened anew, it can be told not to, without a change for its other users.
            with suppress(OSError):  # a socket, or another user's terminal
                opened = os.open(f"/dev/fd/{number}", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)
                self.stream = os.fdopen(opened, "w", encoding=stream.encoding, errors=stream.errors)

    def emit(self, record: logging.LogRecord) -> None:
        """Write the record, or count it."""
        if select.select((), (self.stream,), (), 0)[1]:
            super().emit(record)
        else:
            self._dropped += 1

    def format(self, record: logging.LogRecord) -> str:
        """Return the line, which also tells how many before it were dropped."""
        text = super().format(record)
        trace = f"\n{record.exc_text}" if record.exc_text else ""
        text = printable(text.removesuffix(trace)) + trace
        if self._dropped:
            text += f" (lines dropped before this one, as nobody read them: {self._dropped})"
            self._dropped = 0
        return text

    def handleError(self, record: logging.LogRecord) -> None:  # noqa: N802 - logging's name
        """Leave the rest of a line in the stream's buffer, which goes before the next line."""
        if not isinstance(sys.exception(), BlockingIOError):
            super().handleError(record)
