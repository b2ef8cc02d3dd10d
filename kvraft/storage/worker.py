"""Runs blocking calls on a thread, so that their caller can limit how long it waits."""

import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any


class Call[T]:
    """A blocking call and its outcome. Unlike a `Future`, it is cheap enough for each log write."""

    __slots__ = ("_error", "_fn", "_running", "_value", "is_done")
    _value: T

    def __init__(self, fn: Callable[[], T]) -> None:
        self._fn = fn
        self._error: Exception | None = None
        self.is_done = False
        self._running = threading.Lock()
        self._running.acquire()

    def run(self) -> None:
        try:
            self._value = self._fn()
        except Exception as error:  # noqa: BLE001 - `result` raises it on the caller's thread
            self._error = error
        self.is_done = True
        self._running.release()

    def wait(self, seconds: float) -> None:
        """Block until the call is done, but for at most `seconds`."""
        if self._running.acquire(timeout=seconds):
            self._running.release()

    def result(self) -> T:
        """Return the value of a call that is done, or raise its exception."""
        if self._error is not None:
            raise self._error
        return self._value


class Worker:
    """A thread that runs calls in order. A hung call does not keep the process from exiting."""

    def __init__(self, name: str) -> None:
        self._calls: SimpleQueue[Call[Any] | None] = SimpleQueue()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    @property
    def backlog(self) -> int:
        """The number of calls that have not begun."""
        return self._calls.qsize()

    def call[T](self, fn: Callable[[], T], wait_s: float = 0.0) -> Call[T]:
        """Queue `fn`, and wait for at most `wait_s` seconds until it is done."""
        call = Call(fn)
        self._calls.put(call)
        if wait_s:
            call.wait(wait_s)
        return call

    def close(self, wait_s: float | None = None) -> None:
        """End the thread after the queued calls, and wait for that, by default without a limit."""
        self._calls.put(None)
        self._thread.join(wait_s)

    def _run(self) -> None:
        while (call := self._calls.get()) is not None:
            call.run()
            del call  # an idle thread must not keep the data of its last call in memory
