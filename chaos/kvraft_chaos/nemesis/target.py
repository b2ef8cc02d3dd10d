"""The interface through which faults act on a cluster."""

import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Literal, Protocol

# -- Reference counting for overlapping faults


class Holds:
    """A thread-safe record of the faults that maintain each condition, such as `down n1`.

    A condition is undone only after the last of its faults has been healed.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._holders: dict[str, set[object]] = {}

    def take(self, thing: str, holder: object) -> None:
        """Record that a fault maintains a condition. Repeating the call has no effect."""
        with self._lock:
            self._holders.setdefault(thing, set()).add(holder)

    def let_go(self, thing: str, holder: object) -> bool:
        """Remove a fault from a condition.

        Return True if the caller must now undo the condition.
        """
        with self._lock:
            holders = self._holders.get(thing, set())
            if holder not in holders:
                return False
            holders.remove(holder)
            if holders:
                return False
            del self._holders[thing]
            return True

    def held(self, thing: str) -> bool:
        with self._lock:
            return thing in self._holders

    def things(self) -> list[str]:
        """Return all conditions that some fault maintains."""
        with self._lock:
            return sorted(self._holders)

    def forget(self) -> None:
        """Clear all records, before the whole cluster is repaired."""
        with self._lock:
            self._holders.clear()


class Pausable(Protocol):
    """A client that a fault can pause at any point."""

    @property
    def name(self) -> str: ...

    def pause(self) -> None: ...

    def resume(self) -> None:
        """Resume the client. This has no effect if the client is not paused or has exited."""


class Unsupported(Exception):  # noqa: N818 - the fault is skipped, which is not an error
    """The cluster does not support the fault, which is skipped. The message gives the reason."""


class Links(Protocol):
    """The links of a cluster, as Toxiproxy controls them."""

    def toxics(self, name: str) -> list[str]: ...

    def add_toxic(
        self,
        name: str,
        toxic_type: str,
        stream: Literal["upstream", "downstream"],
        attributes: Mapping[str, int],
        *,
        toxic: str,
    ) -> None: ...

    def remove_toxic(self, name: str, toxic: str) -> None: ...

    def set_enabled(self, name: str, *, enabled: bool) -> None: ...


class NodeDisk(Protocol):
    """The disk of one node."""

    def slow(self, sync_ms: int) -> None:
        """Delay every fsync by `sync_ms` milliseconds. 0 removes the delay."""

    def fill(self) -> str:
        """Make the disk full, and return a description of the method used."""

    def free(self) -> None:
        """Undo `fill`."""

    def lose(self) -> None:
        """Delete all data of the stopped node, which must then rejoin the cluster."""


class Target(ABC):
    """A cluster into which faults can be injected: local, external or simulated.

    The optional methods raise `Unsupported` unless a subclass overrides them.
    """

    proxies: Links

    def __init__(self, names: Sequence[str]) -> None:
        self.names = tuple(names)
        self.holds = Holds()
        self.clients: list[Pausable] = []
        """The clients that faults can pause. The code that runs the clients registers them here."""

    def link(self, name: str) -> str:
        """Return the Toxiproxy proxy name for a link name from `topology`."""
        return name

    @abstractmethod
    def leader(self) -> str | None:
        """Return the name of the leader with the highest term, or None if there is no leader."""

    @abstractmethod
    def running(self, name: str) -> bool:
        """Whether the node was started and has not exited. A paused node counts as running."""

    @abstractmethod
    def start(self, name: str) -> None: ...

    @abstractmethod
    def kill(self, name: str) -> None: ...

    @abstractmethod
    def pause(self, name: str) -> None: ...

    @abstractmethod
    def resume(self, name: str) -> None: ...

    @abstractmethod
    def repair(self) -> None:
        """Undo every possible fault, regardless of the undo actions that faults have recorded.

        A node that exited unexpectedly stays down, so that the run reports it.
        """

    @abstractmethod
    def transfer_leader(self, to: str) -> Callable[[], None]:
        """Start a leadership transfer, and return a function that waits for the response."""

    @abstractmethod
    def snapshot(self, name: str) -> Callable[[], None]:
        """Request a snapshot from a node, and return a function that waits for the response."""

    def set_clock(self, name: str, seconds: int) -> None:
        """Offset a node's wall clock by this number of seconds."""
        del seconds
        raise Unsupported(f"the clock of {name} cannot be controlled")

    def disk(self, name: str) -> NodeDisk:
        """Return the disk of a node."""
        raise Unsupported(f"the disk of {name} cannot be controlled")

    def without_disk(self) -> list[str]:
        """Return the nodes whose data was deleted and that have not finished rejoining."""
        return []
