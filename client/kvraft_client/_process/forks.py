"""Prevents a forked process from using its parent's clients.

A fork causes two problems:

- If parent and child shared a client session, they would use the same request IDs for different
  writes.
- gRPC hangs or crashes in the child if any thread was inside gRPC during the fork
  (src/core/lib/surface/fork_posix.cc).

Fork hooks therefore disconnect the parent's clients during `os.fork`, and disable the inherited
clients in the child.

A fork from C code, as in uWSGI, runs no hooks. The child then detects the fork by its changed
process ID, and uWSGI's master process stays safe by disconnecting after every call.
"""

import os
import threading
from collections.abc import Callable
from typing import Protocol
from weakref import WeakSet

from kvraft_client._process.lazy_imports import complete_lazy_imports
from kvraft_client._process.platforms import register_fork_hooks
from kvraft_client.errors import ClientClosed


class Inherited(Protocol):
    """An object that belongs to the process that created it."""

    def before_fork(self) -> None:
        """Disconnect before a fork, and block new gRPC calls until the fork has finished."""

    def after_fork_in_parent(self) -> None:
        """Let calls continue in the parent after a fork."""

    def after_fork_in_child(self) -> bool:
        """Disable this object in the child process after a fork.

        Return whether the object had an open connection at the time of the fork.
        """


class _Forks:
    """Implements the fork hooks, and serializes concurrent forks."""

    def __init__(self) -> None:
        self.pid = os.getpid()
        self.objects: WeakSet[Inherited] = WeakSet()
        self.resets: list[Callable[[], None]] = []
        self.is_grpc_broken = False
        self._locks: dict[int, threading.RLock] = {}
        self._left: list[Inherited] = []

    def _lock(self) -> threading.RLock:
        """Return this process's mutex. A forked child gets a new mutex, because the inherited one
        may be locked forever.
        """
        return self._locks.setdefault(os.getpid(), threading.RLock())

    def before(self) -> None:
        detect_fork()
        self._lock().acquire()
        self._left = list(self.objects)
        for each in self._left:
            each.before_fork()

    def in_parent(self) -> None:
        left, self._left = self._left, []
        for each in left:
            each.after_fork_in_parent()
        self._lock().release()

    def in_child(self, *, ran_hooks: bool = True) -> None:
        with self._lock():
            if self.pid == os.getpid():  # Another thread has already handled the fork.
                return
            self._left = []
            for each in list(self.objects):
                if each.after_fork_in_child() and not ran_hooks:
                    self.is_grpc_broken = True
            for reset in self.resets:
                reset()
            # Update the process ID last, so that other threads wait on the lock until the child's
            # state has been reset.
            self.pid = os.getpid()


_forks = _Forks()
register_fork_hooks(
    before=_forks.before, after_in_parent=_forks.in_parent, after_in_child=_forks.in_child
)
register_fork_hooks(before=complete_lazy_imports)  # Runs first, before calls are blocked.


def detect_fork() -> None:
    """Reset inherited state if this process was forked without Python's fork hooks being run.

    Call this function before using any per-process state.
    """
    if _forks.pid != os.getpid():
        _forks.in_child(ran_hooks=False)


def notify_of_forks(made: Inherited) -> None:
    """Register an object to be notified of forks."""
    detect_fork()
    _forks.objects.add(made)


def reset_in_child(reset: Callable[[], None]) -> None:
    """Register a function that discards per-process state in a forked process."""
    detect_fork()
    _forks.resets.append(reset)


def check_grpc() -> None:
    """Raise ClientClosed if a fork has left gRPC in a state in which it can hang."""
    if _forks.is_grpc_broken:
        raise ClientClosed(
            "this process cannot connect, because gRPC would hang. The process was forked while "
            "its parent had an open connection, and Python's fork hooks did not run. Start uWSGI "
            "with --lazy-apps or --py-call-uwsgi-fork-hooks, or close the parent's clients before "
            "the fork"
        )
