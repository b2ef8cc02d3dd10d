"""Finds the descendants of a process on Linux."""

import os
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from kvraft.cli.process_status import PROCESSES, ProcessStatus, status_of

_LISTINGS_MAX = 8
"""Maximum number of times that one scan lists /proc. A busy machine could prolong it forever."""
_PR_SET_CHILD_SUBREAPER, _PR_GET_CHILD_SUBREAPER = 36, 37
"""From <linux/prctl.h>."""


class Descendant(NamedTuple):
    """A process, identified by its ID and start time, because IDs are reused."""

    pid: int
    started_at: int

    def signal(self, number: int, *, except_in_group: int | None = None) -> None:
        """Send a signal, if the process still exists and permits it."""
        found = self._status()
        if found is not None and found.group != except_in_group:
            with suppress(ProcessLookupError, PermissionError):
                os.kill(self.pid, number)

    def is_alive(self) -> bool:
        return self._status() is not None

    def _status(self) -> ProcessStatus | None:
        found = status_of(PROCESSES / str(self.pid))
        return found if found is not None and found.started_at == self.started_at else None


def descendants_of(pid: int, *, excluding: Collection[Descendant] = ()) -> list[Descendant]:
    """Return a process's descendants, parents first, without the subtrees of `excluding`."""
    children: dict[int, list[Descendant]] = {}
    for number, status in _all_statuses().items():
        process = Descendant(number, status.started_at)
        if process not in excluding:
            children.setdefault(status.parent, []).append(process)
    found = children.pop(pid, [])
    for each in found:  # breadth-first: the list grows during the loop
        found.extend(children.pop(each.pid, []))
    return found


@contextmanager
def adopting_orphans() -> Iterator[None]:
    """Adopt descendants whose parent exits, so that they can still be found."""
    previous = _swap_subreaper(1)
    try:
        yield
    finally:
        _swap_subreaper(previous)


def _swap_subreaper(flag: int) -> int:
    """Set this process's subreaper flag, if possible, and return its previous value."""
    with suppress(ImportError):  # Python can be built without ctypes
        import ctypes  # noqa: PLC0415 - may be missing

        prctl, previous = ctypes.CDLL(None).prctl, ctypes.c_int()
        unused = [ctypes.c_ulong(0)] * 3
        prctl(_PR_GET_CHILD_SUBREAPER, ctypes.byref(previous), *unused)
        prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(flag), *unused)
        return previous.value
    return 0


def _all_statuses() -> dict[int, ProcessStatus]:
    """Return the status of each live process, allowing for forks and exits during the scan."""
    read: dict[int, ProcessStatus | None] = {}
    for _ in range(_LISTINGS_MAX):
        listed = [int(path.name) for path in PROCESSES.glob("[0-9]*")]
        new = {pid: status_of(PROCESSES / str(pid)) for pid in listed if pid not in read}
        read |= new
        if all(new.values()):  # otherwise a process has exited, and may have forked before that
            break
    # Read a process again if its parent has exited, because the kernel has reparented it.
    while True:
        live = {pid: status for pid, status in read.items() if status is not None}
        orphans = {
            pid: status_of(PROCESSES / str(pid))
            for pid, it in live.items()
            if it.parent not in live
        }
        if all(status and status.parent == live[pid].parent for pid, status in orphans.items()):
            return live
        read |= orphans
