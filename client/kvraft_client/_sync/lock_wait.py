# Generated from _async/lock_wait.py by scripts/generate_sync_client.py: do not edit.
"""The wait for a lock or for leadership, which another thread or task can withdraw."""

import logging
import threading
from collections.abc import Callable
from types import TracebackType

from kvraft_client._sync.caller import Caller
from kvraft_client._backends import threads as backend
from kvraft_client._wire.fences import label_of
from kvraft_client.errors import KvraftError, LockWithdrawn, OutcomeUnknown, not_acquired

_LOG = logging.getLogger("kvraft_client")
RETRY_S = 0.25
"""Pause before a waiter repeats a failed call. It is short because each call backs off too."""


class LockWait:
    """One call of `acquire` or `campaign`, which runs inside this context manager.

    Either the `with` block or `withdraw` ends the wait, never both. If `withdraw` is first, the
    block raises LockWithdrawn, even if the lock was granted.
    """

    def __init__(self, caller: Caller, names: tuple[bytes, ...], *, is_endless: bool) -> None:
        self._caller, self._names = caller, names
        self.is_endless = is_endless
        """Whether the wait continues through any outage."""
        self._ending = threading.Lock()
        """Taken, and never released, by the side that ends the wait. A flag under the client's
        reentrant lock would not be safe from a signal handler.
        """
        self._withdrawn = backend.Event()
        self._wake: Callable[[], None] | None = None
        self._has_warned = False

    def __enter__(self) -> None:
        pass

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._wake = None
        if self._ending.acquire(blocking=False) or isinstance(error, LockWithdrawn):
            return
        if error is None or isinstance(error, KvraftError):
            raise self._error() from error

    def withdraw(self) -> bool:
        """End the wait and wake the waiter. Return False if the wait has already ended."""
        if not self._ending.acquire(blocking=False):
            return False
        self._withdrawn.set()
        if (wake := self._wake) is not None:
            wake()
        self._caller.recovery.wake()
        return True

    @property
    def is_withdrawn(self) -> bool:
        """Whether `withdraw` has ended the wait."""
        return self._withdrawn.is_set()

    def check(self) -> None:
        """Raise LockWithdrawn if the wait was withdrawn."""
        if self._withdrawn.is_set():
            raise self._error()

    def wake_with(self, wake: Callable[[], None]) -> None:
        """Register the function that interrupts the waiter's next read, and then `check`."""
        self._wake = wake
        self.check()

    def sleep(self, seconds: float) -> None:
        """Sleep, but raise LockWithdrawn as soon as the wait is withdrawn."""
        backend.wait(self._withdrawn, seconds)
        self.check()

    def retry_after(self, error: KvraftError, pause_s: float = RETRY_S) -> None:
        """Log why a call has failed, and pause before the waiter repeats it."""
        self.check()
        self.log_outage(not_acquired(error) if isinstance(error, OutcomeUnknown) else error)
        self.sleep(pause_s)

    def log_outage(self, cause: Exception) -> None:
        """Log why the wait makes no progress. Only the first message of an outage is a warning."""
        level = logging.DEBUG if self._has_warned else logging.WARNING
        self._has_warned = True
        _LOG.log(level, "still waiting for lock %s, and retrying: %s", label_of(self._names), cause)

    def log_recovery(self) -> None:
        """Log the end of an outage, if its start was logged."""
        if self._has_warned:
            self._has_warned = False
            _LOG.info("the store serves the request for lock %s again", label_of(self._names))

    def _error(self) -> LockWithdrawn:
        return LockWithdrawn(f"the request for lock {label_of(self._names)} was withdrawn")
