"""An asyncio event loop that runs in simulated time and belongs to one simulated process."""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from contextvars import Context
from functools import partial
from typing import Any

After = Callable[[float, Callable[[], object]], object]
"""Schedules a callback after a delay in seconds, measured on the process's clock."""


class SimulatedLoop:
    """A minimal event loop for coroutines, futures and tasks, without files, sockets or threads."""

    def __init__(
        self,
        now: Callable[[], float],
        after: After,
        report: Callable[[str], None],
    ) -> None:
        """Create a loop. `report` is called for each unhandled exception."""
        self._now, self._after, self._report = now, after, report
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._is_over = False
        self.after_callback: Callable[[], object] | None = None
        """Called after each callback, so that a test can inject a fault at an exact point."""
        self._postponed: list[asyncio.Handle] | None = None
        """Callbacks that became due while the process was paused. None while the process is
        running.
        """

    def time(self) -> float:
        return self._now()

    def call_soon(
        self, callback: Callable[..., object], *args: object, context: Context | None = None
    ) -> asyncio.Handle:
        loop: Any = self
        handle = asyncio.Handle(callback, args, loop, context)
        self._after(0.0, lambda: self._run(handle))
        return handle

    call_soon_threadsafe = call_soon

    def call_later(
        self,
        delay: float,
        callback: Callable[..., object],
        *args: object,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        loop: Any = self
        handle = asyncio.TimerHandle(self._now() + delay, callback, args, loop, context)
        self._after(max(0.0, delay), lambda: self._run(handle))
        return handle

    def call_at(
        self,
        when: float,
        callback: Callable[..., object],
        *args: object,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        return self.call_later(when - self._now(), callback, *args, context=context)

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Do nothing. A cancelled timer stays in the scheduler, and is skipped when it is due."""

    def create_future(self) -> asyncio.Future[Any]:
        loop: Any = self
        future: asyncio.Future[Any] = asyncio.Future(loop=loop)
        if self._is_over:
            future.cancel()  # The cleanup code of a killed process must not wait.
        return future

    def create_task[T](
        self,
        coro: Coroutine[Any, Any, T],
        *,
        name: str | None = None,
        context: Context | None = None,
    ) -> asyncio.Task[T]:
        if self._is_over:
            coro.close()  # A killed process must not start new tasks.
        loop: Any = self
        task: asyncio.Task[T] = asyncio.Task(coro, loop=loop, name=name, context=context)
        self._tasks[task] = None
        task.add_done_callback(lambda done: self._tasks.pop(done, None))
        return task

    def run_in_executor[T](
        self, _executor: None, work: Callable[..., T], *args: object
    ) -> asyncio.Future[T]:
        """Run the work of a thread at once, because simulated work takes no time."""
        future: asyncio.Future[T] = self.create_future()
        try:
            future.set_result(work(*args))
        except Exception as error:  # noqa: BLE001 - the caller gets it from the future
            future.set_exception(error)
        return future

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return not self._is_over

    def is_closed(self) -> bool:
        return self._is_over

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if not self._is_over:
            self._report(f"{context.get('message')}: {context.get('exception')!r}")

    def run[T](self, action: Callable[[], T]) -> T:
        """Call `action` with this loop installed as asyncio's running loop."""
        before = asyncio._get_running_loop()  # noqa: SLF001 - as every loop does
        loop: Any = self
        asyncio._set_running_loop(loop)  # noqa: SLF001
        try:
            return action()
        finally:
            asyncio._set_running_loop(before)  # noqa: SLF001

    def end(self) -> None:
        """Stop the process immediately, as `kill -9` does."""
        self._is_over = True
        # Close the coroutines now, or the garbage collector would close them later with warnings.
        for task in list(self._tasks):
            coroutine = task.get_coro()
            if coroutine is not None:
                with contextlib.suppress(BaseException):
                    self.run(coroutine.close)
        self._tasks.clear()

    def pause(self) -> None:
        """Suspend the process, as SIGSTOP does."""
        self._postponed = self._postponed or []

    def resume(self) -> None:
        """Resume the process, and run the callbacks that became due during the pause."""
        postponed, self._postponed = self._postponed, None
        for handle in postponed or ():
            self._after(0.0, partial(self._run, handle))

    def _run(self, handle: asyncio.Handle) -> None:
        if self._postponed is not None:
            self._postponed.append(handle)
        elif not (self._is_over or handle.cancelled()):
            self.run(handle._run)  # noqa: SLF001
            if self.after_callback is not None:
                self.after_callback()
