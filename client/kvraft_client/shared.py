"""Manages the kvraft clients that are shared by the idempotency, settings and scheduler
integrations. Each process has one synchronous client, and each event loop has one asyncio client.

Each client is created from the environment variables on first use. It is created again after a
fork, or after it was closed.
"""

import asyncio
import atexit
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from threading import RLock
from typing import Any

from kvraft_client._async.client import AsyncClient
from kvraft_client._async.runs import AsyncRuns
from kvraft_client._config.variables import find_endpoints
from kvraft_client._process.forks import detect_fork, reset_in_child
from kvraft_client._process.uwsgi import is_uwsgi_master, wait_for_first_workers
from kvraft_client._sync.client import Client
from kvraft_client._sync.runs import Runs

LOOP_END_S = 1.0
"""Timeout for releasing the client's lock when an event loop shuts down. The lock is held to show
other processes that the loop's idempotent calls are still running.
"""


class _ProcessRuns(Runs):
    """Tracks the idempotent calls and jobs that are running in this process."""

    def _leave(self, owner: Any, *, is_marked: bool = True) -> None:
        """Record that a job or idempotent call has finished.

        A process normally keeps its lock between jobs. uWSGI's master process releases the lock
        instead, because a thread that renews the lock would make forking unsafe.
        """
        super()._leave(owner, is_marked=is_marked and not is_uwsgi_master())


class _LoopRuns:
    """The shared clients of one event loop, which are closed when the loop shuts down."""

    def __init__(self) -> None:
        self.by_endpoints: dict[tuple[str, ...], AsyncRuns] = {}
        self._created: list[AsyncRuns] = []
        # asyncio has no shutdown hook, but it closes asynchronous generators at shutdown, so use a
        # generator as the hook. A background task would hang programs that wait for all tasks.
        self._hook = self._close_at_shutdown()
        with suppress(StopIteration):
            self._hook.asend(None).send(None)

    def get(self, endpoints: tuple[str, ...]) -> AsyncRuns:
        found = self.by_endpoints.get(endpoints)
        if found is None or found.kv.is_closed:
            found = self.by_endpoints[endpoints] = AsyncRuns(AsyncClient.from_env(endpoints))
            self._created = [*(each for each in self._created if not each.kv.is_closed), found]
        return found

    async def _close_at_shutdown(self) -> AsyncGenerator[None]:
        try:
            yield
        finally:
            for each in self._created:
                try:
                    await asyncio.wait_for(each.close(), LOOP_END_S)
                except TimeoutError:
                    await each.kv.close()


closing: list[Callable[[], None]] = []
"""Callbacks that `close` runs first, to stop objects that use the shared clients."""
_lock = RLock()
_of_process: dict[tuple[str, ...], Runs] = {}
_of_loops: dict[asyncio.AbstractEventLoop, _LoopRuns] = {}


def runs(endpoints: str | None = None) -> Runs:
    """Return this process's shared `Runs` object, whose `kv` attribute is the shared client.

    Args:
        endpoints: The cluster's endpoints. Defaults to `KVRAFT_ENDPOINTS`.

    Raises:
        InvalidRequest: Neither `endpoints` nor `KVRAFT_ENDPOINTS` is set.
    """
    detect_fork()
    wait_for_first_workers()
    where = find_endpoints(endpoints)
    with _lock:
        found = _of_process.get(where)
        if found is None or found.kv.is_closed:
            found = _of_process[where] = _ProcessRuns(Client.from_env(where))
        return found


def async_runs(endpoints: str | None = None) -> AsyncRuns:
    """Return the running event loop's shared `AsyncRuns` object.

    Its client is closed when the event loop shuts down.

    Args:
        endpoints: The cluster's endpoints. Defaults to `KVRAFT_ENDPOINTS`.

    Raises:
        InvalidRequest: Neither `endpoints` nor `KVRAFT_ENDPOINTS` is set.
    """
    detect_fork()
    where, loop = find_endpoints(endpoints), asyncio.get_running_loop()
    with _lock:
        for each in [each for each in _of_loops if each.is_closed()]:
            del _of_loops[each]
        if loop not in _of_loops:
            _of_loops[loop] = _LoopRuns()
        return _of_loops[loop].get(where)


def close() -> None:
    """Close the clients that the integrations share. New clients are created on the next use.

    This function also runs automatically at exit. An asyncio client is not closed immediately, but
    when its event loop shuts down.
    """
    detect_fork()
    for each in closing:
        each()
    with _lock:
        every = [*_of_process.values()]
        _of_process.clear()
        for of_loop in _of_loops.values():
            of_loop.by_endpoints.clear()
    for of_cluster in every:
        of_cluster.close()


def _reset() -> None:
    global _lock  # noqa: PLW0603 - a thread of the parent may have held it
    _lock = RLock()
    _of_process.clear()
    _of_loops.clear()


reset_in_child(_reset)
atexit.register(close)
