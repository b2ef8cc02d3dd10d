"""How a queue worker waits out an outage of the store."""

import logging
from collections.abc import Awaitable, Callable
from typing import Protocol, TypeVar

from kvraft_client._backends import aio as backend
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
Result = TypeVar("Result")

OUTAGE = (Unavailable, Exhausted, OutcomeUnknown, SessionExpired)
"""Errors that say nothing about the request, so the same request can succeed later."""
TRANSIENT = (*OUTAGE, LeaseLost, LeaseNotFound, LockLost, LockTimeout, Compacted)
"""Errors that a worker recovers from by starting over with a new lease and a new watch."""
RETRY_INTERVAL_S = 0.25
"""Pause before the next try. The client has already backed off within the call that failed."""


class Stop(Protocol):
    """An event that ends a worker loop. It is only polled, so any kind of event will do."""

    def is_set(self) -> bool:
        """Return whether the loop should end."""


class AsyncOutages:
    """One worker's response to outages: retry until stopped, or raise the error at once."""

    def __init__(self, prefix: str, *, retries: bool, stop: Stop | None = None) -> None:
        """Prepare for the queue under `prefix`, which names it in the log."""
        self._prefix, self._retries, self._stop = prefix, retries, stop
        self._is_down = False

    @property
    def is_stopped(self) -> bool:
        """Whether the worker was asked to stop."""
        return self._stop is not None and self._stop.is_set()

    async def retry(self, call: Callable[[], Awaitable[Result]]) -> Result:
        """Repeat an idempotent call until the store answers it or the worker is stopped."""
        while True:
            try:
                result = await call()
            except OUTAGE as error:
                if not self._retries or self.is_stopped:
                    raise
                await self.pause(error)
            else:
                self.recovered()
                return result

    async def pause(self, error: KvraftError) -> None:
        """Log an error, as a warning if it is the first of this outage, and wait briefly."""
        level = logging.DEBUG if self._is_down else logging.WARNING
        _LOG.log(level, "the worker of queue %s is waiting for the store: %s", self._prefix, error)
        self._is_down = True
        await backend.sleep(RETRY_INTERVAL_S)

    def recovered(self) -> None:
        """Note that the store has answered."""
        if self._is_down:
            _LOG.info("the worker of queue %s has resumed", self._prefix)
        self._is_down = False
