"""Starts, signals and terminates a command that runs under a lock."""

import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from types import FrameType

from kvraft.cli.locks.descendants import Descendant, descendants_of
from kvraft.platforms import require_unix, signals_named

NOT_FOUND, NOT_STARTED = 127, 126
"""A shell's exit statuses for a command that does not exist or cannot be executed."""
POLL_S = 0.05
"""Interval for checking whether the command's descendants have exited, which no signal reports."""
TERMINAL_SIGNALS = signals_named("SIGINT", "SIGQUIT")
"""Signals that a terminal sends to all processes in its foreground group."""
COMMAND_SIGNALS = signals_named("SIGUSR1", "SIGUSR2")
"""Signals forwarded only to the command itself, because they would kill its child processes."""
FORWARDED = (*TERMINAL_SIGNALS, *signals_named("SIGTERM", "SIGHUP"), *COMMAND_SIGNALS)


class Child:
    """A child process and its descendants.

    Without a terminal, the child gets its own process group. With a terminal, the child stays in
    this process's foreground group, so that it can prompt for a password. The terminal then sends
    Ctrl-C and Ctrl-Z to both processes.
    """

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        """Start the command, or raise OSError."""
        has_group = not _has_terminal()
        self._unrelated = frozenset(descendants_of(os.getpid()))
        """Child processes that existed before the command started. They are never signalled.

        An orphan that one of them leaves later cannot be told from an orphan of the command.
        """
        self._process = subprocess.Popen(  # noqa: S603 - runs the user's command
            command,
            env=environment,
            process_group=0 if has_group else None,
            close_fds=False,  # the command may use inherited descriptors, as in `diff <(a) <(b)`
        )
        self._group = self._process.pid if has_group else None

    def wait(self) -> int:
        """Wait for the command to exit, and return its status (128 + n if signal n killed it).

        Signal handlers run in this thread. A wakeup pipe interrupts the wait even if another thread
        received the signal, or the signal arrived just before the wait.
        """
        require_unix()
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
        require_unix()
        while True:  # also reap adopted orphans, which would otherwise remain zombies
            pid, status = os.wait()
            if pid == self._process.pid:
                break
        self._process.returncode = os.waitstatus_to_exitcode(status)
        # Wake up the thread in `wait()`. A full pipe means that a wake-up is already pending.
        with suppress(BlockingIOError):
            os.write(pipe, b"\0")

    def signal(self, number: int) -> None:
        """Forward a signal, unless the terminal has already sent it to the command."""
        if number in COMMAND_SIGNALS:
            self._send_to_command(number)
        elif self._group is not None:
            self._send_all(number, [])
        elif number not in TERMINAL_SIGNALS:
            self._send_all(number, descendants_of(self._process.pid))

    def end(self, left_s: Callable[[], float]) -> None:
        """Send SIGTERM to the command and its descendants, then SIGKILL after the grace period.

        Call this only while another thread is in `wait()`. Orphans that have left the command's
        process group are signalled only if `adopting_orphans()` is active.
        """
        require_unix()
        known = self._processes()
        self._send_all(signal.SIGTERM, known)
        while (wait_s := min(POLL_S, left_s())) > 0:
            time.sleep(wait_s)
            if not any(each.is_alive() for each in known):  # avoids a full scan of /proc
                known = self._processes()
                if not known and self._process.returncode is not None:
                    break
        self._send_all(signal.SIGKILL, known)
        killed = set(known)
        while started := [each for each in self._processes() if each not in killed]:
            self._send_all(signal.SIGKILL, started)
            killed.update(started)

    def _processes(self) -> list[Descendant]:
        return descendants_of(os.getpid(), excluding=self._unrelated)

    def _send_all(self, number: int, others: Sequence[Descendant]) -> None:
        """Signal each process once, starting with the command so that it spawns no new children."""
        require_unix()
        if self._group is None:
            self._send_to_command(number)
        else:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self._group, number)
        for each in others:
            if each.pid != self._process.pid:
                each.signal(number, except_in_group=self._group)

    def _send_to_command(self, number: int) -> None:
        # Avoid `Popen.send_signal`, which may reap the process and so discard its exit status.
        if self._process.returncode is None:
            with suppress(ProcessLookupError, PermissionError):  # EPERM under `sudo`
                os.kill(self._process.pid, number)


def _has_terminal() -> bool:
    """Return whether this process has a controlling terminal, even if stdin is redirected."""
    require_unix()
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY))
    except OSError:
        return False
    return True


class Signals:
    """Handles signals: exits if the command has not started yet, and otherwise forwards them."""

    def __init__(self) -> None:
        self.is_waiting = True
        self.after_exit: Callable[[], None] | None = None
        """Replaces the forwarding once the command has exited."""
        self._child: Child | None = None
        self._early: list[int] = []

    def take(self, number: int, _frame: FrameType | None) -> None:
        if self.is_waiting:  # exiting closes the connection, which cancels the wait for the lock
            os._exit(128 + number)
        if self.after_exit is not None:
            self.after_exit()
        elif self._child is None:
            self._early.append(number)
        else:
            self._child.signal(number)

    def pass_to(self, child: Child) -> None:
        self._child = child
        while self._early:
            child.signal(self._early.pop(0))


@contextmanager
def forwarded_signals() -> Iterator[Signals]:
    """Handle and forward termination signals for the duration of the `with` block."""
    require_unix()
    signals = Signals()
    # Reset SIGCHLD: if the parent ignored it, the kernel would discard the command's exit status.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    # Ignored signals, as under `nohup`, stay ignored for the command too.
    heeded = [each for each in FORWARDED if signal.getsignal(each) is not signal.SIG_IGN]
    before = {number: signal.signal(number, signals.take) for number in heeded}
    try:
        yield signals
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
