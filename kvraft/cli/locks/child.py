"""Starts, signals and terminates a command that runs under a lock."""

import math
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from types import FrameType

from kvraft.cli.locks.descendants import Descendant, descendants_of
from kvraft.cli.locks.programs import start
from kvraft.cli.locks.recipients import TERMINAL_SIGNALS, Recipients
from kvraft.cli.locks.witness import Witness
from kvraft.platforms import require_unix, signals_named

NOT_FOUND, NOT_STARTED = 127, 126
"""A shell's exit statuses for a command that does not exist or cannot be executed."""
POLL_S = 0.05
"""Interval for checking whether the command's descendants have exited, which no signal reports."""
REPORT_AFTER_S = 0.25
"""A shorter wait for descendants is not reported, as for `setsid x &` at the end of a script."""
KILLED_WAIT_S = 5.0
"""Maximum wait for killed processes to close their files. A broken disk can delay that forever."""
STOP_SIGNALS = (*TERMINAL_SIGNALS, *signals_named("SIGTERM", "SIGHUP"))
"""Signals that tell a command to stop, unless the command survives them."""
COMMAND_SIGNALS = signals_named("SIGUSR1", "SIGUSR2")
"""Signals forwarded only to the command itself, because they would kill its child processes."""
FORWARDED = (*STOP_SIGNALS, *COMMAND_SIGNALS)


class Child:
    """A child process and its descendants.

    Without a terminal, the child gets its own process group. With a terminal, the child stays in
    this process's foreground group, so that it can prompt for a password. The terminal then sends
    Ctrl-C and Ctrl-Z to both processes.
    """

    def __init__(
        self, command: Sequence[str], environment: Mapping[str, str], grace_s: float
    ) -> None:
        """Start the command, or raise OSError."""
        has_group = not _has_terminal()
        self._unrelated = frozenset(descendants_of(os.getpid()))
        """Child processes that existed before the command started. They are never signalled.

        An orphan that one of them leaves later cannot be told from an orphan of the command.
        """
        self._process = start(command, environment, has_group=has_group)
        self._group = self._process.pid if has_group else None
        self._witness = Witness(self._group)
        self._grace_s = grace_s
        self._recipients = Recipients(grace_s)
        self._received: dict[int, float] = {}
        """The signals that `wait()` has yet to act on, with the times of their arrival."""
        self._forwarded: dict[int, float] = {}
        """The last arrival of each stop signal."""
        self._is_ending = False

    def signal(self, number: int) -> None:
        """Pass a signal to `wait()`. A signal handler does no more, because handlers can nest."""
        self._received[number] = time.monotonic()

    def wait(self, report: Callable[[Sequence[Descendant]], None]) -> int:
        """Wait for the command and its descendants, which are passed to `report` once.

        Return the command's status, which is 128 + n if signal n killed it. That status also
        replaces a status of 0 if signal n arrived later, and ended the descendants.
        """
        try:
            status = self._wait_for_command()
            interruption = self._wait_for_descendants(status, report)
            if status == 0 and interruption is not None:
                status = -interruption
        finally:
            self._witness.close()
        return status if status >= 0 else 128 - status

    def _wait_for_command(self) -> int:
        """Forward signals until the command has exited.

        Signal handlers run in this thread. A wakeup pipe interrupts the wait even if another thread
        received the signal, or the signal arrived just before the wait.
        """
        require_unix()
        reads, writes = os.pipe()
        os.set_blocking(writes, False)
        before = signal.set_wakeup_fd(writes, warn_on_full_buffer=False)
        threading.Thread(target=self._report_exit, args=(writes,), daemon=True).start()
        try:
            while True:
                status = self._process.returncode  # first, because Ctrl-C may have caused the exit
                for number in [*self._received]:
                    if not self._is_too_late(number):
                        self._forward(number)
                if status is not None:
                    return status
                os.read(reads, 1)
        finally:
            signal.set_wakeup_fd(before)

    def _is_too_late(self, number: int) -> bool:
        """Return whether the command has exited without having had this or another stop signal."""
        require_unix()
        if number not in STOP_SIGNALS or self._stop_signal(0) is not None:
            return False
        with suppress(ChildProcessError):  # the command has been reaped
            if not os.waitid(os.P_PID, self._process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                return False
        return self._witness.is_unsignalled(number)

    def _report_exit(self, pipe: int) -> None:
        require_unix()
        while True:  # also reap adopted orphans, which would otherwise remain zombies
            pid, status = os.wait()
            if pid == self._process.pid:
                break
        self._process.returncode = os.waitstatus_to_exitcode(status)
        # Wake up the thread in `wait()`. A full pipe means that a wake-up is already pending.
        with suppress(BlockingIOError):
            os.write(pipe, b"\0")

    def _forward(self, number: int) -> None:
        if number in COMMAND_SIGNALS:
            del self._received[number]
            self._send_to_command(number)
            return
        require_unix()
        job = self._processes()
        heeding = [each for each in job if number not in each.ignored_signals()]  # before handlers
        # Repetitions during the scan count as one signal. For example, `timeout` sends two.
        self._forwarded[number] = self._received.pop(number)
        if self._group is None:
            sent = self._forward_on_terminal(number, job)
        else:
            sent = {each for each in job if each.group() == self._group}
            self._send_all(number, [])
        self._recipients.add(number, sent.intersection(heeding), job)

    def _forward_on_terminal(self, number: int, job: Sequence[Descendant]) -> set[Descendant]:
        """Signal the processes that did not get the signal with this one, and return them."""
        require_unix()
        own_group = os.getpgrp()
        command = [each for each in job if each.pid == self._process.pid]
        if number in TERMINAL_SIGNALS:  # a command such as `timeout` leaves the foreground group
            groups = {own_group, *(each.group() for each in command)}
            targets = [each for each in job if each.group() in groups]
        else:
            targets = command + descendants_of(self._process.pid)
        has_seen = self._witness.has_seen(number)
        if has_seen or (has_seen is None and number in TERMINAL_SIGNALS):
            self._recipients.add_group(number, own_group, job)
            targets = [each for each in targets if each.group() != own_group]
        for each in targets:
            each.signal(number)
        return {*targets}

    def _stop_signal(self, status: int) -> int | None:
        """Return the forwarded signal that has stopped the command, if there is one.

        A command that survives a signal other than SIGTERM may have taken it for a reload.
        """
        if -status in self._forwarded:
            return -status
        last = max(self._forwarded, key=self._forwarded.__getitem__, default=None)
        if last is not None and time.monotonic() - self._forwarded[last] <= self._grace_s:
            return last
        return signal.SIGTERM if signal.SIGTERM in self._forwarded else None

    def _wait_for_descendants(
        self, status: int, report: Callable[[Sequence[Descendant]], None]
    ) -> int | None:
        """Pass on the signal that stopped the command, and wait until no descendant is left.

        Unless this process was told to stop, a descendant in a session of its own is a daemon.
        Return the signal that has ended the descendants of a command that no signal had stopped.
        """
        require_unix()
        forwarded = self._stop_signal(status)
        number = -status if -status in STOP_SIGNALS else forwarded
        sessions = (os.getsid(0), self._process.pid, None)

        def belongs(each: Descendant) -> bool:
            return forwarded is not None or each.session() in sessions

        job = [*filter(belongs, self._processes())]
        for sent in {number, signal.SIGTERM} if number else ():  # a trap may have run `kill 0`
            if job and sent not in self._forwarded and self._witness.has_seen(sent):
                self._recipients.add_group(sent, self._group or os.getpgrp(), job)
        interruption = None
        is_changed, report_at = True, time.monotonic() + REPORT_AFTER_S
        while job and not self._is_ending:
            if number and (is_changed or self._recipients.is_due()):
                self._recipients.signal_others(number, job)
            self._pause(POLL_S)
            if is_changed := not all(each.is_alive() and belongs(each) for each in job):
                job = [*filter(belongs, self._processes())]  # scans /proc
            if job and time.monotonic() >= report_at and not self._is_ending:
                report(job)
                report_at = math.inf
            interruption = self._heed_further_signal(number, job)
        return interruption if number is None else None

    def _heed_further_signal(self, first: int | None, job: Sequence[Descendant]) -> int | None:
        """End the job if another stop signal has arrived. Return the signal that has ended it."""
        further = self._further_signal(first)
        if further is None:
            return None
        if job:
            self._end_after_grace()
            return further
        # A signal to the whole group may have ended the last processes already.
        return None if self._witness.is_unsignalled(further) else further

    def _further_signal(self, first: int | None) -> int | None:
        require_unix()
        received = [each for each in [*self._received] if each in STOP_SIGNALS]
        if first == signal.SIGHUP and self._group is None and not _has_terminal():
            # Both the shell and the kernel report a closed terminal.
            received = [each for each in received if each != first]
        return next(iter(received), None)

    def _end_after_grace(self) -> None:
        kill_at = time.monotonic() + self._grace_s
        self.end(lambda: kill_at - time.monotonic())

    def end(self, left_s: Callable[[], float]) -> None:
        """Send SIGTERM to the command and its descendants, then SIGKILL after the grace period.

        Call this only while a thread is in `wait()`. A second call can only advance the SIGKILL.
        Orphans that have left the command's process group are signalled only if
        `adopting_orphans()` is active.
        """
        require_unix()
        was_ending, self._is_ending = self._is_ending, True
        known: list[Descendant] = []
        # A scan of /proc can take seconds on a busy machine, and must not delay the SIGKILL.
        deadline = threading.Timer(left_s(), lambda: self._send_all(signal.SIGKILL, known))
        deadline.daemon = True
        with suppress(RuntimeError):  # the job may have used up the limit on threads
            deadline.start()
        known = self._processes()
        if not was_ending:
            self._send_all(signal.SIGTERM, known)
        while (wait_s := min(POLL_S, left_s())) > 0:
            self._pause(wait_s)
            if not any(each.is_alive() for each in known):  # avoids a full scan of /proc
                known = self._processes()
                if not known and self._process.returncode is not None:
                    break
        deadline.cancel()
        self._send_all(signal.SIGKILL, known)
        killed = set(known)
        while started := [each for each in self._processes() if each not in killed]:
            self._send_all(signal.SIGKILL, started)
            killed.update(started)
        give_up_at = time.monotonic() + KILLED_WAIT_S
        while any(each.signal(signal.SIGKILL) for each in killed) and time.monotonic() < give_up_at:
            self._pause(POLL_S)

    def _pause(self, seconds: float) -> None:
        """Sleep, and take over the reaping of orphans once the command has exited."""
        require_unix()
        time.sleep(seconds)
        with suppress(ChildProcessError):
            while self._process.returncode is not None and os.waitpid(-1, os.WNOHANG)[0]:
                pass

    def _processes(self) -> list[Descendant]:
        return descendants_of(os.getpid(), excluding={*self._unrelated, self._witness.process})

    def _send_all(self, number: int, others: Sequence[Descendant]) -> None:
        """Signal each process once, starting with the command so that it spawns no new children."""
        require_unix()
        if self._group is None:
            command = self._process.pid if self._process.returncode is None else None
            self._send_to_command(number)
            others = [each for each in others if each.pid != command]
        else:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self._group, number)
            others = [each for each in others if each.group() != self._group]
        for each in others:
            each.signal(number)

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
