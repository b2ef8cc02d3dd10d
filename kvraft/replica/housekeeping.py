"""What a node checks once a second: the free space of its disk, and the memory of all members."""

from typing import NoReturn, Protocol

from kvraft.replica.replica import Replica

SPARE_SHARE = 5
"""This part (one in 5) of the memory is free when the process starts again. A growing table needs
that much at once, and more is read before the next check."""
NOISE_SHARE = 64
"""A change of the memory limit by less than this part is none: limits of addresses always vary."""


class Host(Protocol):
    """The machine and the process that a node runs in."""

    def event(self, text: str, *, warning: bool = False) -> None:
        """Write one line to the node's log."""
        ...

    def free_disk_bytes(self) -> int | None:
        """Return the free space of the disk; None: unknown."""
        ...

    def memory_limit(self) -> int:
        """Return the bytes of memory that this process may use now; 0: unknown."""
        ...

    def memory_used(self) -> int:
        """Return the bytes of memory that this process uses."""
        ...

    def start_again(self) -> NoReturn:
        """Replace this process by a new one with the same data."""
        ...


class Housekeeping:
    """Heeds limits of disk and memory, which can change while the node runs."""

    def __init__(self, replica: Replica, host: Host, memory_limit: int) -> None:
        self._replica = replica
        self._host = host
        self.memory_limit = memory_limit
        """Bytes of memory that this process may use, as last seen; 0: unknown."""
        self._is_short = self._has_checked = False

    def check(self) -> None:
        """Check disk and memory, and tell the other members; to be called once a second."""
        self._has_checked = True
        self._watch_disk()
        self._watch_memory()
        self._replica.help_lagging_followers(self.memory_limit)

    def _watch_disk(self) -> None:
        free = self._host.free_disk_bytes()
        self._replica.admission.set_free_disk(free)
        if free is None:
            return
        to = self._replica.handover.watch_disk(free)
        if to is not None:
            text = f"only {free >> 20} MiB of disk space left: handing leadership over to {to}"
            self._host.event(text, warning=True)

    def _watch_memory(self) -> None:
        """Heed limits that change while the node runs, as containers can be resized."""
        limit, before = self._host.memory_limit(), self.memory_limit
        if abs(limit - before) > before // NOISE_SHARE:
            text = f"may use {limit >> 20} MiB of memory, no longer {before >> 20}"
            self._host.event(text)
            self.memory_limit = limit
        replica = self._replica
        replica.tell_peers(self.memory_limit)
        leads = replica.leader == replica.name
        shortage = replica.admission.memory.shortage(replica.machine) if leads else None
        if shortage is not None and not self._is_short:
            self._host.event(f"accepting only what frees memory: {shortage}", warning=True)
        self._is_short = shortage is not None

    def make_room(self) -> None:
        """Start again if the memory cannot hold the current state and the one being loaded.

        The new state is durable, and is read at the start. That load precedes the first `check`,
        and never restarts the process.
        """
        used, limit = self._host.memory_used(), self.memory_limit
        if not self._has_checked or not limit or used <= limit - limit // SPARE_SHARE:
            return
        text = (
            f"starting again, to load a snapshot: {used >> 20} MiB of memory are in use, "
            f"{limit >> 20} MiB allowed, and the old state is still there"
        )
        self._host.event(text, warning=True)
        self._host.start_again()
