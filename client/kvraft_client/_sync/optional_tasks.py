# Generated from _async/optional_tasks.py by scripts/generate_sync_client.py: do not edit.
"""Background tasks without which the client still works, only more slowly."""

import logging
from collections import deque
from collections.abc import Callable
from functools import partial
from sys import is_finalizing

from kvraft_client._backends import threads as backend
from kvraft_client._backends.client_state import ClientState
from kvraft_client._config.connection import CLOSE_TIMEOUT_S
from kvraft_client.errors import KvraftError

_LOG = logging.getLogger("kvraft_client")


class OptionalTasks:
    """Tasks that are added with the client's lock held, and started after its release.

    Starting a thread waits for that thread, which may first run a finaliser that calls the client.
    That call would wait forever for the lock.
    """

    def __init__(self, state: ClientState, nesting: backend.Nesting, name: str) -> None:
        self._state, self._nesting, self._name = state, nesting, name
        self._added: deque[tuple[Callable[[], None], Callable[[], object]]] = deque()
        self._running: dict[Callable[[], object], backend.Task | None] = {}
        """The tasks that have not ended, by their `on_end` function."""
        self._stopped, self._idle = backend.Event(), backend.Event()

    def add(self, work: Callable[[], None], on_end: Callable[[], object]) -> None:
        """Add a task for the next `start`. `on_end` is called once, with the lock held, when the
        task has ended or has failed to start.
        """
        self._added.append((work, on_end))

    def start(self) -> None:
        """Start the added tasks. Drop those for which the process has no thread."""
        while self._added:
            with self._state.lock:
                if not self._added:
                    return
                work, on_end = self._added.popleft()
                self._running[on_end] = None
            try:
                task = backend.Task(partial(self._run, work, on_end), self._name)
            except KvraftError:
                self._end(on_end)
                continue
            except BaseException:
                self._end(on_end)
                raise
            with self._state.lock:
                if on_end in self._running:
                    self._running[on_end] = task

    def reap(self) -> None:
        """Call `on_end` for the tasks that were cancelled before their first step."""
        for on_end, task in self._running.copy().items():
            if task is not None and task.is_done:
                self._end(on_end)

    def sleep(self, seconds: float) -> bool:
        """Pause a task. Return False if the task should exit."""
        return not backend.wait(self._stopped, seconds)

    def stop(self) -> None:
        """End all pauses, and wait briefly for the tasks to exit."""
        self._stopped.set()
        with self._state.lock:
            is_busy = any(each is None or not each.is_done for each in self._running.values())
            self._idle.clear()
        if is_busy and not (self._nesting.inside or is_finalizing()):
            backend.wait(self._idle, CLOSE_TIMEOUT_S)

    def _run(self, work: Callable[[], None], on_end: Callable[[], object]) -> None:
        before = self._nesting.enter()
        try:
            work()
        except Exception as failed:  # noqa: BLE001 - the calls meet the same error, and raise it
            _LOG.debug("%s has failed: %s", self._name, failed)
        finally:
            self._end(on_end)
            self._nesting.leave(before)

    def _end(self, on_end: Callable[[], object]) -> None:
        with self._state.lock:
            if on_end in self._running:
                del self._running[on_end]
                on_end()
            if not self._running:
                self._idle.set()
