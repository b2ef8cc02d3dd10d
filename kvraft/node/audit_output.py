"""Writes the audit log on its own thread, so that a slow or failing file cannot delay the node."""

import json
import logging
import os
import threading
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from math import inf
from pathlib import Path
from time import monotonic, time
from typing import Final

from kvraft.api.access.audit import Fields
from kvraft.problems import Code, Problem

logger = logging.getLogger("kvraft")

STDERR_NAMES: Final = ("stderr", "-")
QUEUED_LINES: Final = 10_000
"""Maximum number of lines queued for the writer thread. Frequent events, such as refusals and
logins, may fill only half of the queue.
"""
FREQUENT_PER_S: Final = 200
"""Maximum sustained rate of frequent events, such as refusals and logins. Any client can cause
these events, so without a limit it could fill the disk.
"""
STALL_S: Final = 5.0
"""A node warns when one write has taken this long."""
WARN_S: Final = 600.0
"""A node warns for this long after it has dropped a line."""
RETRY_S: Final = 1.0
"""Interval at which an idle thread checks the file, and tries to report dropped lines."""
_FLAGS: Final = os.O_WRONLY | os.O_APPEND | os.O_CREAT | getattr(os, "O_NOCTTY", 0)
_STDERR: Final = 2


class _File:
    """The audit log file, which is reopened if it has been moved or deleted, as in log rotation."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._is_stderr = str(path) in STDERR_NAMES
        self._descriptor = _STDERR if self._is_stderr else -1
        self._ends_line = True

    def follow_path(self) -> None:
        if self._is_stderr:
            return
        if self._descriptor >= 0:
            with suppress(FileNotFoundError):
                if os.path.samestat(os.fstat(self._descriptor), self._path.stat()):
                    return
            logger.info("the audit log %s was moved or removed: opening a new file", self._path)
            self.close()
        self._descriptor, self._ends_line = os.open(self._path, _FLAGS, 0o600), True

    def write(self, line: bytes) -> None:
        """Append a line, or raise OSError. A partly written line is never joined to the next."""
        self.follow_path()
        data, written = line if self._ends_line else b"\n" + line, 0
        try:
            while written < len(data):
                written += os.write(self._descriptor, data[written:])
        except OSError:
            if written and not self._take_back(written):
                self._ends_line = False
            raise
        self._ends_line = True

    def _take_back(self, count: int) -> bool:
        with suppress(OSError):  # a pipe or an append-only file cannot be truncated
            end = os.lseek(self._descriptor, 0, os.SEEK_CUR)
            if not self._is_stderr and os.fstat(self._descriptor).st_size == end:
                os.ftruncate(self._descriptor, end - count)
                return True
        return False

    def close(self) -> None:
        if not self._is_stderr and self._descriptor >= 0:
            descriptor, self._descriptor = self._descriptor, -1
            with suppress(OSError):
                os.close(descriptor)


class AuditOutput:
    """Turns events into JSON lines. Lines that cannot be written are dropped and counted."""

    def __init__(self, path: Path, node: str) -> None:
        self._path, self._node, self._file = path, node, _File(path)
        self._queue: deque[tuple[float, Fields]] = deque()
        self._wake = threading.Event()
        self._is_closing = False
        self._allowance, self._refilled_at = QUEUED_LINES / 2, monotonic()
        # Each of the two counters is changed by one thread only.
        self._not_queued = self._not_written = 0
        self._last_drop = -inf, ""
        self._busy_since = inf
        self._failure = ""
        self._thread = threading.Thread(target=self._run, name="audit log", daemon=True)
        self._thread.start()

    @property
    def dropped(self) -> int:
        """The number of lines that were lost since the node started."""
        return self._not_queued + self._not_written

    def put(self, fields: Fields, *, is_frequent: bool) -> None:
        """Queue a line without waiting."""
        now = monotonic()
        if len(self._queue) >= (QUEUED_LINES // 2 if is_frequent else QUEUED_LINES):
            self._last_drop = now, "the output is too slow"
        elif is_frequent and not self._spend_allowance(now):
            self._last_drop = now, f"more than {FREQUENT_PER_S} refusals and logins a second"
        else:
            self._queue.append((time(), fields))
            self._wake.set()
            return
        self._not_queued += 1

    def _spend_allowance(self, now: float) -> bool:
        earned = (now - self._refilled_at) * FREQUENT_PER_S
        self._allowance, self._refilled_at = min(self._allowance + earned, QUEUED_LINES / 2), now
        if self._allowance < 1:
            return False
        self._allowance -= 1
        return True

    def problems(self) -> Iterator[Problem]:
        now, (dropped_at, why) = monotonic(), self._last_drop
        if now - self._busy_since >= STALL_S:
            why = f"a write has been blocked for more than {STALL_S:.0f} s"
        elif self._failure:
            why = self._failure
        elif now - dropped_at >= WARN_S:
            return
        yield Code.AUDIT_LOG_INCOMPLETE.of(path=self._path, lines=self.dropped, detail=why)

    def close(self, wait_s: float) -> None:
        """Write the queued lines, but wait for at most `wait_s` seconds."""
        self._is_closing = True
        self._wake.set()
        self._thread.join(wait_s)

    # -- The thread

    def _run(self) -> None:
        reported, reported_at = 0, -inf
        while True:
            is_last = self._is_closing
            self._wake.clear()
            if not self._queue and reported == self.dropped:
                self._write(None)
            for _ in range(len(self._queue)):
                if not self._write(self._line(*self._queue.popleft())):
                    self._not_written += 1
                    self._last_drop = monotonic(), self._failure
            is_due = is_last or monotonic() - reported_at >= RETRY_S
            if is_due and (lost := self.dropped - reported):
                reported_at = monotonic()
                if self._write(self._line(time(), {"event": "dropped", "lines": lost})):
                    reported += lost
            if is_last:
                self._file.close()
                return
            self._wake.wait(RETRY_S)

    def _line(self, at: float, fields: Fields) -> bytes:
        """Encode an event. JSON escapes every character that is not printable ASCII."""
        moment = datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds")
        entry = {"time": moment.replace("+00:00", "Z"), "node": self._node, **fields}
        return json.dumps(entry, separators=(",", ":")).encode() + b"\n"

    def _write(self, line: bytes | None) -> bool:
        """Write a line, or with None only open the file. Return whether that has succeeded."""
        before, self._busy_since = self._failure, monotonic()
        try:
            if line is None:
                self._file.follow_path()
            else:
                self._file.write(line)
            self._failure = ""
        except OSError as error:
            self._failure = error.strerror or str(error)
        self._busy_since = inf
        if self._failure and self._failure != before:
            logger.warning("cannot write the audit log %s: %s", self._path, self._failure)
        return not self._failure
