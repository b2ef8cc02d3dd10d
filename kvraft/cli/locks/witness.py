"""Tells whether a signal was sent to a whole process group, or only to one of its processes."""

import os
import signal
from contextlib import suppress
from typing import Any

from kvraft.cli.locks.descendants import Descendant, descendants_of
from kvraft.platforms import require_unix


class Witness:
    """An idle `cat` in the command's process group, in which all signals remain pending.

    Linux does not tell a signal's recipient who else has received it. A terminal, a shell's
    `kill %1` and a script's `kill 0` signal a whole group, which must not get the signal again.
    The witness reads from a pipe, so it exits even if this process is killed.
    """

    def __init__(self, group: int | None) -> None:
        """Start a witness in the given process group, or in that of this process."""
        self._group = group
        self._seen: set[int] = set()
        self._reads, self._writes = os.pipe()
        self.process = self._start()

    def has_seen(self, number: int) -> bool | None:
        """Return whether the group has had a signal since the last call for that signal.

        None means that there is no witness, for example in an image without `cat`.
        """
        previous = self.process
        if previous is None or not previous.is_alive():
            return None
        if number in previous.pending_signals():  # only a new process has no pending signals
            self.process = self._start()
            self._seen |= previous.pending_signals()
            _end(previous)
        has_seen = number in self._seen
        self._seen.discard(number)
        return has_seen

    def is_unsignalled(self, number: int) -> bool:
        """Return whether the next `has_seen` for a signal would be False, without consuming it."""
        process = self.process
        if process is None or not process.is_alive():
            return False
        return number not in self._seen and number not in process.pending_signals()

    def close(self) -> None:
        os.close(self._reads)
        os.close(self._writes)
        if self.process is not None:
            _end(self.process)

    def _start(self) -> Descendant | None:
        require_unix()
        group: dict[str, Any] = {} if self._group is None else {"setpgroup": self._group}
        try:
            pid = os.posix_spawn(
                "/bin/cat",
                ["cat"],
                {},
                file_actions=[
                    (os.POSIX_SPAWN_DUP2, self._reads, 0),
                    (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
                    (os.POSIX_SPAWN_DUP2, 1, 2),
                ],
                setsigmask=signal.valid_signals(),
                **group,
            )
        except OSError:
            return None
        return next((each for each in descendants_of(os.getpid()) if each.pid == pid), None)


def _end(process: Descendant) -> None:
    require_unix()
    if process.signal(signal.SIGKILL):
        with suppress(ChildProcessError):  # the thread that waits for the command has reaped it
            os.waitpid(process.pid, 0)
