"""Starts, signals and ends a command that runs under a lock."""

import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from types import FrameType

from kvraft.cli.locks.descendants import ARE_VISIBLE, Descendant, descendants_of

NOT_FOUND, NOT_STARTED = 127, 126
"""Exit statuses of a shell if a command does not exist, or cannot be started."""
POLL_S = 0.05
"""Time between checks whether all descendants of the command have ended, of which there is no
notification.
"""
TERMINAL_SIGNALS = frozenset({signal.SIGINT, signal.SIGQUIT})
"""Signals that a terminal sends to all its processes."""
COMMAND_SIGNALS = (signal.SIGUSR1, signal.SIGUSR2)
"""Signals for the command alone: most of its descendants do not handle them, and would end."""
FORWARDED = (signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGHUP, *COMMAND_SIGNALS)


class Child:
    """A child process.

    Without a terminal it gets its own process group, which includes its descendants. With a
    terminal it shares ours, because another group would be stopped when it asks for a password. The
    terminal itself then sends Ctrl-C and Ctrl-Z to both.
    """

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        """Start the command. OSError: it cannot be started."""
        has_group = not _has_terminal()
        self._unrelated = frozenset(descendants_of(os.getpid()))
        """Processes that this one has inherited, as in `service & exec kvraft lock ...`."""
        self._process = subprocess.Popen(  # noqa: S603 - to run what it is told is its purpose
            command,
            env=environment,
            process_group=0 if has_group else None,
            close_fds=False,  # as in `kvraft lock NAME -- diff <(a) <(b)`
        )
        self._group = self._process.pid if has_group else None

    def wait(self) -> int:
        """Wait for its end; return its exit status, 128 + n if signal n ended it.

        Signal handlers run in this thread during the wait. A signal that another thread received,
        or that came just before the wait, would not interrupt it, so a pipe does.
        """
        reads, writes = os.pipe()
        os.set_blocking(writes, False)
        before = signal.set_wakeup_fd(writes, warn_on_full_buffer=False)
        threading.Thread(target=self._tell_end, args=(writes,), daemon=True).start()
        try:
            while self._process.returncode is None:
                os.read(reads, 1)
        finally:
            signal.set_wakeup_fd(before)
        status = self._process.returncode
        return status if status >= 0 else 128 - status

    def _tell_end(self, pipe: int) -> None:
        while True:  # adopted orphans are reaped too, or they would remain as zombies
            pid, status = os.wait()
            if pid == self._process.pid:
                break
        self._process.returncode = os.waitstatus_to_exitcode(status)
        # The pipe is full of signals, so its reader will check anyway.
        with suppress(BlockingIOError):
            os.write(pipe, b"\0")

    def signal(self, number: int) -> None:
        """Pass a signal on, unless the terminal has already sent it."""
        if number in COMMAND_SIGNALS:
            self._send_to_command(number)
        elif self._group is not None:
            self._send_all(number, [])
        elif number not in TERMINAL_SIGNALS:
            self._send_all(number, descendants_of(self._process.pid))

    def end(self, left_s: Callable[[], float]) -> None:
        """Ask the command and its descendants to end, and kill those left when `left_s()` is 0.

        Another thread must be in `wait`. Orphans outside the command's process group are found only
        inside `adopting_orphans`.
        """
        known = self._processes()
        self._send_all(signal.SIGTERM, known)
        while (wait_s := min(POLL_S, left_s())) > 0:
            time.sleep(wait_s)
            if not any(each.is_alive() for each in known):  # a search costs more than this check
                known = self._processes()
                if not known and not self._may_have_others():
                    break
        self._send_all(signal.SIGKILL, known)
        killed = set(known)
        while started := [each for each in self._processes() if each not in killed]:
            self._send_all(signal.SIGKILL, started)
            killed.update(started)

    def _processes(self) -> list[Descendant]:
        """Return the command and its descendants, as far as they can be found."""
        return descendants_of(os.getpid(), excluding=self._unrelated)

    def _may_have_others(self) -> bool:
        """Whether the command is running, or a process of its group that cannot be found."""
        if self._process.returncode is None:
            return True
        if ARE_VISIBLE or self._group is None:
            return False
        try:
            os.killpg(self._group, 0)
        except ProcessLookupError:
            return False
        except PermissionError:  # a process of another user, such as one started with `sudo`
            return True
        return True

    def _send_all(self, number: int, others: Sequence[Descendant]) -> None:
        """Signal each process once; the command first, because it may start further ones."""
        if self._group is None:
            self._send_to_command(number)
        else:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self._group, number)
        for each in others:
            if each.pid != self._process.pid:
                each.signal(number, except_in_group=self._group)

    def _send_to_command(self, number: int) -> None:
        # Not `Popen.send_signal`, which could take the exit status away from `_tell_end`.
        if self._process.returncode is None:
            with suppress(ProcessLookupError, PermissionError):  # the latter: as for `sudo`
                os.kill(self._process.pid, number)


def _has_terminal() -> bool:
    """Whether this process has a terminal, even if its input is redirected."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY))
    except OSError:
        return False
    return True


class Signals:
    """Handles signals: while waiting for the lock they end this process, later they are passed
    on.
    """

    def __init__(self) -> None:
        self.is_waiting = True
        self._child: Child | None = None
        self._early: list[int] = []

    def take(self, number: int, _frame: FrameType | None) -> None:
        if self.is_waiting:  # the broken connection gives up the place in the queue; see `watch`
            os._exit(128 + number)
        if self._child is None:
            self._early.append(number)
        else:
            self._child.signal(number)

    def pass_to(self, child: Child) -> None:
        self._child = child
        while self._early:
            child.signal(self._early.pop(0))


@contextmanager
def forwarded_signals() -> Iterator[Signals]:
    """Handle signals from here on, first for this process and then for the command."""
    signals = Signals()
    # If whoever started this process ignores it, the system forgets how the command ended.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    # Signals that are ignored, as under `nohup`, remain so for the command too.
    heeded = [each for each in FORWARDED if signal.getsignal(each) is not signal.SIG_IGN]
    before = {number: signal.signal(number, signals.take) for number in heeded}
    try:
        yield signals
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
