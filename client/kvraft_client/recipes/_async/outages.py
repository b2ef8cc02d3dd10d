"""Retry logic that lets a queue worker continue after an outage of the store."""

import logging
from asyncio import sleep
from collections.abc import Awaitable, Callable
from typing import Protocol

from kvraft_client.errors import (
    Compacted,
    Exhausted,
    KvraftError,
    LeaseLost,
    LeaseNotFound,
    LockLost,
    LockTimeout,
    OutcomeUnknown,
    SessionExpired,
    Unavailable,
)

_LOG = logging.getLogger("kvraft_client")

_NO_SPACE = frozenset({"NO_SPACE", "QUOTA_EXCEEDED", "LEASE_FULL", "TOO_MANY_LEASES"})
_OUTAGE = (Unavailable, Exhausted, OutcomeUnknown, SessionExpired)
TRANSIENT = (*_OUTAGE, LeaseLost, LeaseNotFound, LockLost, LockTimeout, Compacted)
"""Errors that a worker recovers from by starting over with a new lease and a new watch."""
RETRY_INTERVAL_S = 0.25
"""Delay between retries. It is short because the client already backs off within each call."""


def lacks_space(error: KvraftError) -> bool:
    """Return whether a write was refused by a limit that lasts until data is deleted."""
    return isinstance(error, Exhausted) and error.reason in _NO_SPACE


def is_outage(error: KvraftError) -> bool:
    """Return whether an error passes by itself, so that the same request can succeed later."""
    return isinstance(error, _OUTAGE) and not lacks_space(error)


class Stop(Protocol):
    """An event that stops a worker loop, which may be any object with an `is_set` method."""

    def is_set(self) -> bool:
        """Return whether the loop should stop."""


class AsyncOutages:
    """Decides whether a queue worker retries during an outage of the store, or raises the error."""

    def __init__(self, prefix: str, *, retries: bool, stop: Stop | None = None) -> None:
        self._prefix, self._retries, self._stop = prefix, retries, stop
        self._is_down = False

    @property
    def is_stopped(self) -> bool:
        """Whether the worker was asked to stop."""
        return self._stop is not None and self._stop.is_set()

    async def retry[Result](self, call: Callable[[], Awaitable[Result]]) -> Result:
        """Retry an idempotent call until the store responds or the worker is stopped."""
        while True:
            try:
                result = await call()
            except KvraftError as error:
                if not is_outage(error):
                    raise
                await self.pause_or_raise(error)
            else:
                self.recovered()
                return result

    async def pause_or_raise(self, error: KvraftError) -> None:
        """Wait briefly if the worker retries, and otherwise raise the error."""
        if not self._retries or self.is_stopped:
            raise error
        await self.pause(error)

    async def pause(self, error: KvraftError) -> None:
        """Log an error and wait briefly. The first error of an outage is logged at WARNING level,
        and later errors at DEBUG level.
        """
        level = logging.DEBUG if self._is_down else logging.WARNING
        _LOG.log(level, "the worker of queue %s is waiting for the store: %s", self._prefix, error)
        self._is_down = True
        await sleep(RETRY_INTERVAL_S)

    def recovered(self) -> None:
        """Record that the store is reachable again."""
        if self._is_down:
            _LOG.info("the worker of queue %s has resumed", self._prefix)
        self._is_down = False
