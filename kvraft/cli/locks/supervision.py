"""Runs a command under a lock, and stops it before the lock can pass to another holder."""

import os
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import cast

from kvraft.cli.locks.child import NOT_FOUND, NOT_STARTED, Child, Signals
from kvraft.cli.locks.descendants import Descendant, adopting_orphans, can_find_descendants
from kvraft.cli.locks.programs import explained
from kvraft.cli.ui.exit_status import failure, note, print_stderr
from kvraft.cli.ui.options import Settings
lazy from kvraft.cli.locks.renewals import FrequentRenewals
lazy from kvraft_client import Lease, Lock

LOST = 76
"""Exit status if the lock was lost, or could not be renewed in time."""
GRACE_S = 5.0
"""Default time between SIGTERM and SIGKILL."""
POLL_S = 0.25
"""How often the lease deadline is checked. One long timer would miss time spent in suspend."""
FIRST_RENEWAL_POLL_S = 0.005
"""Polling interval while the command's start waits for the first lease renewal."""
NAMED_MAX = 5
"""Maximum number of processes that a message names."""


def require_supervision() -> None:
    """Exit unless this system lets kvraft stop all the processes that a command starts."""
    if not can_find_descendants():
        raise failure(
            "cannot run a command under a lock on this system, because kvraft could not stop the "
            "command's descendants if the lock were lost: use Linux with a /proc that shows "
            "kvraft's process, as in WSL or a container, or take the lock in Python",
            NOT_STARTED,
        )


def grace_period(grace: float | None, ttl: float) -> float:
    """Return the seconds between SIGTERM and SIGKILL: `--grace`, capped at half the lease's TTL.

    The grace period must end before the lease does, so the cap leaves time to renew the lease.
    """
    limit_s = ttl / 2
    if grace is None:
        return min(GRACE_S, limit_s)
    if grace <= limit_s:
        return grace
    note(
        f"--grace {grace:g} is limited to {limit_s:g} s, half the TTL, because the command must "
        f"exit before the lock's lease can expire. To allow {grace:g} s, use --ttl "
        f"{2 * grace:g}"
    )
    return limit_s


def not_started(command: list[str], error: OSError) -> int:
    """Print why a command did not start, and return the matching exit status."""
    print_stderr(f"{command[0]}: {explained(command, error)}")
    return NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_STARTED


class SupervisedCommand:
    """A command that runs under a lock with a dedicated lease."""

    def __init__(self, settings: Settings, name: str, held: Lock, grace_s: float) -> None:
        self._settings, self._name, self._held, self._grace_s = settings, name, held, grace_s
        self._lease = cast("Lease", held.lease)
        self._now = self._lease._caller.now
        self._is_over = threading.Event()
        self.was_stopped = False
        self.could_not_start = False

    def status(
        self, command: list[str], signals: Signals, on_start: Callable[[], None] = lambda: None
    ) -> int:
        """Run the command and return its exit status. Raise LockLost if the lock is gone."""
        granted_before = self._now()
        with FrequentRenewals(self._lease) as renewals, adopting_orphans():
            self._wait_for_renewal(granted_before)
            variables = {"KVRAFT_LOCK": self._name, "KVRAFT_FENCE": str(self._held.token)}
            environment = {**os.environ, **variables, **self._settings.variables}
            try:
                child = Child(command, environment, self._grace_s)
            except OSError as error:
                self.could_not_start = True
                return not_started(command, error)
            signals.pass_to(child)
            guard = threading.Thread(target=self._guard, args=(child, renewals), daemon=True)
            guard.start()
            on_start()
            status = child.wait(self._report_waiting)
            self._is_over.set()
            if self.was_stopped:
                guard.join()
                return LOST
            return status

    def _wait_for_renewal(self, sent_after: float) -> None:
        """Wait for the first lease renewal after acquiring the lock, or until the lock is lost.

        Up to a third of the TTL may already have passed during the wait for the lock.
        """
        while self._held.held and (self._lease.renewed_at or 0.0) <= sent_after:
            self._held.lost.wait(FIRST_RENEWAL_POLL_S)

    def _guard(self, child: Child, renewals: FrequentRenewals) -> None:
        """Stop the command if the lock is lost, or its lease expires within the grace period."""
        while self._held.held and (left_s := self._left_s() - self._grace_s) > 0:
            self._held.lost.wait(min(left_s, POLL_S))
        if self._is_over.is_set():
            return
        self.was_stopped = True
        renewals.stop()  # their retries would compete with the scan of /proc for processor time
        kill_at = min(self._now() + self._grace_s, self._lease.deadline)
        why = "was not renewed in time" if self._held.held else "was lost"
        printed = self._report(f"{why}: stopping the command")
        child.end(lambda: kill_at - self._now())
        printed.wait(POLL_S)

    def _left_s(self) -> float:
        return self._lease.deadline - self._now()

    def _report_waiting(self, processes: Sequence[Descendant]) -> None:
        named = ", ".join(f"{each.pid} ({each.name()})" for each in processes[:NAMED_MAX])
        if len(processes) > NAMED_MAX:
            named += f" and {len(processes) - NAMED_MAX} more"
        self._report(
            f"stays held: waiting for the command's processes to exit: {named}. A signal to kvraft "
            f"sends them SIGTERM, and SIGKILL after {self._grace_s:g} s. To leave a daemon behind, "
            "start it with setsid"
        ).wait(POLL_S)

    def _report(self, text: str) -> threading.Event:
        """Print from a thread, because stderr may block, as over SSH during a partition."""
        printed = threading.Event()

        def print_line() -> None:
            print_stderr(f"lock {self._name!r} {text}")
            printed.set()

        with suppress(RuntimeError):  # a job that has used up the limit on threads must stop too
            threading.Thread(target=print_line, daemon=True).start()
        return printed
