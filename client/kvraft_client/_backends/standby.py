"""Threads for background functions that are usually cancelled before they start.

A lock needs threads for its renewals and checks only if it is held for a while. A standby thread
sleeps until then, and can pass from one short hold to the next without waking up. Each function
has a thread of its own from the beginning, so a thread limit cannot prevent a renewal later.

Signal handlers and finalisers can call the client at any point. This module therefore takes no
mutex: the side that removes an element from a collection owns that element.
"""

import os
import threading
from collections.abc import Callable

from kvraft_client._backends.mailbox import Mailbox
from kvraft_client._backends.thread_pipeline import start
from kvraft_client._process.clocks import boot_time
from kvraft_client.errors import KvraftError

Function = Callable[[], None]

_idle: dict[Standby, bool] = {}
"""The threads whose function was cancelled."""


class Standby(threading.Thread):
    """A thread that sleeps, runs the function that is assigned to it by then, and exits."""

    def __init__(self, function: Function, name: str, sleep_s: float) -> None:
        super().__init__(name=name, daemon=True)
        self.wakes_at = boot_time() + sleep_s
        self._sleep_s, self._pid = sleep_s, os.getpid()
        self._assigned = {function: name}
        self._alarm: Mailbox[None] = Mailbox()
        self._is_awake = False

    def run(self) -> None:
        self._alarm.wait(self._sleep_s)
        self._is_awake = True
        _idle.pop(self, False)
        try:
            function, self.name = self._assigned.popitem()
        except KeyError:
            return
        function()

    def claim(self) -> bool:
        """Reserve this thread. Return False if it is not idle, or belongs to a parent process."""
        return _idle.pop(self, False) and self._pid == os.getpid()

    def assign(self, function: Function, name: str) -> bool:
        """Offer a function to this thread, and return whether the thread will run it."""
        if not self.claim():
            return False
        self._assigned[function] = name
        # A thread that is awake has either taken the function already, or may have missed it.
        return not self._is_awake or self._assigned.pop(function, None) is None

    def cancel(self, function: Function) -> None:
        """Take a function back, unless it has started."""
        if self._assigned.pop(function, None) is not None:
            _idle[self] = True
            if self._is_awake:  # The thread has woken meanwhile, and exits.
                self.claim()

    def wake(self) -> None:
        """End the sleep."""
        self._alarm.put(None)


def run_within(limit_s: float, function: Function, name: str) -> Standby:
    """Run a function on a thread of its own, after at most `limit_s` seconds."""
    now = boot_time()
    for thread in _idle.copy():
        # After a suspend of the machine, an overdue thread may still be asleep.
        if now < thread.wakes_at <= now + limit_s and thread.assign(function, name):
            return thread
    thread = Standby(function, name, max(0.0, limit_s))
    # If the thread cannot start, raise an error whose outcome is "unknown". The store may already
    # have granted the lease or lock that this thread was meant to maintain.
    start(thread, KvraftError)
    return thread


def dismiss_idle() -> list[Standby]:
    """Make all idle threads exit, and return them."""
    threads = [thread for thread in _idle.copy() if thread.claim()]
    for thread in threads:
        thread.wake()
    return threads
