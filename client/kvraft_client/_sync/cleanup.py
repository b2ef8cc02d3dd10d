# Generated from _async/cleanup.py by scripts/generate_sync_client.py: do not edit.
"""Tracks a client's lock releases and lease revocations, and gives them one deadline."""

from collections.abc import Callable
from itertools import count

from kvraft_client._sync.caller import Caller
from kvraft_client._backends import threads as backend
from kvraft_client._config.connection import CLOSE_TIMEOUT_S
from kvraft_client._policy.outage import CleanupDeadline
from kvraft_client._process.thread_checks import check_not_finalizing
from kvraft_client.errors import KvraftError, is_outage


class Cleanup:
    """The releases and revocations of one client that the store has not acknowledged yet."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self._deadline = CleanupDeadline(caller.config.timeout_s)
        self._numbers = count()
        self._open: dict[int, backend.Task | None] = {}
        self._owed: dict[backend.Event, float] = {}
        """The end and the deadline of each cleanup that `await_briefly` has started."""
        self._awaited: list[backend.Event] = []
        """One event for each thread or task that waits for all cleanup to finish. Waiters do not
        share an event, because Ctrl-C in one waiter could leave the event's internal lock held.
        """

    def left_s(self) -> float:
        """Return the time that is left for cleanup."""
        with self._caller.lock:
            return self._deadline.left_s(self._caller.now(), self._caller.monitor.responses)

    def attempt[Result](self, send: Callable[[float], Result]) -> Result | None:
        """Call `send(timeout)` with the time that is left for cleanup, and return its result.

        Return None without a call if earlier cleanup has used up that time in the present outage.
        """
        check_not_finalizing()  # No thread could continue the cleanup either.
        caller, begun, limit_s = self._caller, self._caller.now(), self.left_s()
        if limit_s <= 0:
            return None
        number = self._opened()
        try:
            return send(limit_s)
        except KvraftError as error:
            if is_outage(error):
                with caller.lock:
                    self._deadline.failed(begun, caller.now(), caller.monitor.responses)
            raise
        finally:
            self._closed(number)

    def await_briefly(self, work: Callable[[], None], most_s: float) -> None:
        """Run cleanup in the background, and wait for at most `most_s` seconds. `close` waits for
        the rest.
        """
        if self._caller.config.simulated is not None:
            backend.shielded(work)  # The race finder's replay strings count this call.
            return
        done = backend.Event()

        def run() -> None:
            try:
                work()
            finally:
                del self._owed[done]
                done.set()

        self._owed[done] = self._caller.now() + self.left_s()
        try:
            self.later(run)
        except KvraftError:  # The process cannot start another thread.
            run()
        backend.wait(done, most_s)

    def later(self, work: Callable[[], None]) -> None:
        """Run cleanup in the background."""

        def run() -> None:
            try:
                work()
            finally:
                self._closed(number)

        number = self._opened()
        try:
            with self._caller.channels.strays.adding():
                task = backend.Task(run, "kvraft-release")
        except BaseException:
            self._closed(number)
            raise
        with self._caller.lock:
            # The background task may already have finished and removed its entry.
            if number in self._open:
                self._open[number] = task

    def _opened(self) -> int:
        number = next(self._numbers)
        self._open[number] = None
        return number

    def _closed(self, number: int) -> None:
        with self._caller.lock:
            self._open.pop(number, None)
            if self._open or not self._awaited:
                return
            awaited, self._awaited = self._awaited, []
        for each in awaited:
            each.set()

    @property
    def is_open(self) -> bool:
        """Whether any release or revocation is still unacknowledged."""
        return bool(self._open)

    def settled(self, limit_s: float) -> bool:
        """Wait until all cleanup is acknowledged. Return False on timeout."""
        with self._caller.lock:
            if not self._open:
                return True
            none_open = backend.Event()
            self._awaited.append(none_open)
        return backend.wait(none_open, limit_s)

    def close(self) -> None:
        """Wait briefly for pending cleanup."""
        for done, deadline in self._owed.copy().items():
            backend.wait(done, deadline - self._caller.now())
        self.settled(CLOSE_TIMEOUT_S)
