"""Periodic checks of the node's free disk space and of all members' memory, once per second."""

from typing import NoReturn, Protocol

from kvraft.problems import Code
from kvraft.replica.replica import Replica

SPARE_SHARE = 5
"""While loading a snapshot, a node restarts if less than 1/5 of its memory limit is free. The
margin is this large because a single hash table resize can allocate that much memory.
"""
NOISE_SHARE = 64
"""The measured memory limit fluctuates, so changes of less than 1/64 of it are ignored."""


class Host(Protocol):
    """The machine and the process that a node runs in."""

    def event(self, text: str, *, warning: bool = False) -> None:
        """Write one line to the node's log."""
        ...

    def memory_limit(self) -> int:
        """Return the current memory limit of this process in bytes, or 0 if unknown."""
        ...

    def memory_used(self) -> int:
        """Return the bytes of memory that this process uses."""
        ...

    def start_again(self) -> NoReturn:
        """Restart this process, keeping its data directory."""
        ...


class Housekeeping:
    """Tracks free disk space and the memory limit, which can change while the node runs."""

    def __init__(self, replica: Replica, host: Host, memory_limit: int) -> None:
        self._replica = replica
        self._host = host
        self.memory_limit = memory_limit
        """The last known memory limit of this process in bytes; 0 if unknown."""
        self._is_short = self._has_checked = self._has_warned = False
        self._disk_code: Code | None = None  # of the last warning about disk space in the log

    def check(self) -> None:
        """Check disk space and memory, and send the peers a status report. Runs every second."""
        self._has_checked = True
        self._watch_disk()
        self._watch_memory()
        self._watch_access()
        self._replica.resources.help_lagging_followers(self.memory_limit)
        self._replica.resources.free_deleted(self.memory_limit)
        self._replica.resources.pace_snapshots(self._host.memory_used(), self.memory_limit)

    def _watch_disk(self) -> None:
        replica = self._replica
        worst = next(iter(replica.resources.check_disk()), None)
        if worst is not None and worst.code is not self._disk_code:
            self._host.event(str(worst), warning=True)
        elif worst is None and self._disk_code is not None:
            self._host.event("there is enough disk space again")
        self._disk_code = None if worst is None else worst.code
        replica.fitness_reports.report_room()

    def _watch_access(self) -> None:
        problem = self._replica.enforcement.own_problem()
        if problem is not None and not self._has_warned:
            self._host.event(str(problem), warning=True)
        self._has_warned = problem is not None

    def _watch_memory(self) -> None:
        limit, before = self._host.memory_limit(), self.memory_limit
        if abs(limit - before) > before // NOISE_SHARE:
            text = f"the memory limit changed from {before >> 20} MiB to {limit >> 20} MiB"
            self._host.event(text)
            self.memory_limit = limit
        replica = self._replica
        replica.send_report(self.memory_limit)
        replica.resources.fit_watches(self.memory_limit)
        leads = replica.leader == replica.name
        shortage = replica.space.memory.shortage(replica.store) if leads else None
        if shortage is not None and not self._is_short:
            self._host.event(f"rejecting writes that add data: {shortage}", warning=True)
        self._is_short = shortage is not None

    def make_room(self) -> None:
        """Restart the node if memory cannot hold both the current state and an incoming snapshot.

        After the restart, the node loads the snapshot from disk, without the old state in memory.
        This method does nothing during startup, so it cannot cause a restart loop.
        """
        used, limit = self._host.memory_used(), self.memory_limit
        if not self._has_checked or not limit or used <= limit - limit // SPARE_SHARE:
            return
        text = (
            f"restarting to free memory before loading a snapshot: {used >> 20} MiB are in use, "
            f"and the memory limit is {limit >> 20} MiB"
        )
        self._host.event(text, warning=True)
        self._host.start_again()
