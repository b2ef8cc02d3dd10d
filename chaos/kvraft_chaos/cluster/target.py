"""The interface through which faults act on a cluster."""

import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Literal, Protocol

# -- Reference counting for overlapping faults


class SharedEffects:
    """Thread-safe reference counts for effects that overlapping faults share.

    For example, if two faults keep the same node down, it restarts only when both are healed.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._holders: dict[str, set[object]] = {}

    def take(self, thing: str, holder: object) -> None:
        """Record that a fault needs an effect, such as a stopped node. The call is idempotent."""
        with self._lock:
            self._holders.setdefault(thing, set()).add(holder)

    def release(self, thing: str, holder: object) -> bool:
        """Record that a fault no longer needs an effect, such as a stopped node.

        Returns True if it was the last such fault, in which case the caller must undo the effect.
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

    def active(self) -> list[str]:
        """Return the effects, such as stopped nodes, that at least one active fault still needs."""
        with self._lock:
            return sorted(self._holders)

    def forget(self) -> None:
        """Clear all reference counts. This is done before all faults are undone at once."""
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
    """The fault is skipped, because the cluster does not support it or has no target for it now.

    The message gives the reason.
    """


class Links(Protocol):
    """The interface for adding faults to a cluster's network links, modelled on Toxiproxy's API."""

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
    """The interface for injecting faults into the disk of one node."""

    def slow(self, sync_ms: int) -> None:
        """Delay every fsync by `sync_ms` milliseconds. 0 removes the delay."""

    def fill(self) -> str:
        """Make the node's disk appear full, and return a description of how that was done."""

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
        self.holds = SharedEffects()
        self.clients: list[Pausable] = []
        """The clients that faults can pause. The code that runs the clients registers them here."""

    def link(self, name: str) -> str:
        """Return the name of the Toxiproxy proxy that carries the given network link."""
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
        """Restore the cluster to a fault-free state, even if a fault failed to undo its own
        changes.

        A node that exited unexpectedly is not restarted, so that the run reports the crash.
        """

    @abstractmethod
    def transfer_leader(self, to: str) -> Callable[[], None]:
        """Start a leadership transfer. Return a function that waits, and raises a refusal."""

    @abstractmethod
    def snapshot(self, name: str) -> Callable[[], None]:
        """Request a snapshot from a node. Return a function that waits, and raises a refusal."""

    def missing_effect(self, action: str, subject: str) -> str | None:
        """Return the evidence, if any, that an `--on` action on a node or link did nothing."""
        del action, subject
        return None

    def set_clock(self, name: str, seconds: int) -> None:
        """Offset a node's wall clock by this number of seconds."""
        del seconds
        raise Unsupported(f"the clock of {name} cannot be controlled")

    def disk(self, name: str) -> NodeDisk:
        """Return the object that injects faults into a node's disk."""
        raise Unsupported(f"the disk of {name} cannot be controlled")

    def discard_unsynced(self) -> int | None:
        """Discard the unsynced part of each node's log, after all nodes have been killed.

        Returns the number of lost bytes, or None if the cluster has no real files.
        """
        return None

    def without_disk(self) -> list[str]:
        """Return the nodes whose data was deleted and that have not finished rejoining."""
        return []
