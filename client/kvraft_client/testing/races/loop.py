"""An asyncio event loop that runs on a fiber, in simulated time."""

import asyncio
from asyncio.futures import wrap_future
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextvars import Context, copy_context
from functools import partial
from math import inf
from selectors import SelectSelector
from typing import Any
from weakref import WeakKeyDictionary

from kvraft_client._backends import aio
from kvraft_client._process.telemetry import is_background
from kvraft_client.testing.races.scheduler import Actor, Fiber, Scheduler
from kvraft_client.testing.races.source import Line, current_line, started_at

AWAITED_THREAD = (
    "an async function waits for a thread that the race finder does not control: use "
    "asyncio.to_thread() or loop.run_in_executor() instead"
)


class _Selector(SelectSelector):
    """Lets the other fibers run while the loop is idle."""

    def __init__(self, scheduler: Scheduler) -> None:
        super().__init__()
        self._scheduler = scheduler
        self.has_work = False
        self.stop: Callable[[], None]

    def select(self, timeout: float | None = None) -> list[Any]:
        scheduler, self.has_work = self._scheduler, False
        if len(self.get_map()) > 1:  # The first socket is the loop's own.
            scheduler.refuse(
                "an async function uses a socket, whose timing the race finder cannot replay: "
                "replace the other service with a fake"
            )
        if timeout != 0:
            wake_at = inf if timeout is None else scheduler.now + timeout
            scheduler.pause(lambda: self.has_work, wake_at)
            if scheduler.is_over:
                self.stop()
        return []


class Loop(asyncio.SelectorEventLoop):
    """A loop that starts at once, and closes at the end of the run. Any fiber may call its methods,
    because only one fiber runs at a time.
    """

    def __init__(self, scheduler: Scheduler, name: str) -> None:
        self._scheduler, self._idle = scheduler, _Selector(scheduler)
        super().__init__(self._idle)
        self.set_debug(False)
        self._idle.stop = self.stop
        self._actor = Actor(scheduler, name)
        self._delayed: list[tuple[asyncio.TimerHandle, Callable[[], object]]] = []
        """The timers that start the background tasks of clients."""
        self.tasks: WeakKeyDictionary[asyncio.Task[Any], tuple[Actor, Line | None]]
        self.tasks = WeakKeyDictionary()
        """The application's tasks, each with its function and the line that has started it."""
        self._running_tasks: set[asyncio.Task[Any]] = set()
        """Keeps the garbage collector from ending a task that waits forever."""
        Fiber(self._actor, self._serve, Context())

    def _serve(self) -> None:
        self.run_forever()
        self.set_exception_handler(lambda *_: None)
        # A cached client outlives the loop, and relies on the cleanup of its background tasks.
        for timer, start in self._delayed:
            if timer.when() > self.time() and not timer.cancelled():
                self.call_soon(start)
        self.run_forever()
        self._cancel_tasks()
        self.create_task(self.shutdown_asyncgens())
        self.run_forever()
        self._cancel_tasks()
        self.close()

    def _cancel_tasks(self) -> None:
        while tasks := asyncio.all_tasks(self):
            for each in tasks:
                each.cancel()
            self.run_forever()

    def time(self) -> float:
        return self._scheduler.now

    def call_soon[*Arguments](
        self,
        callback: Callable[[*Arguments], object],
        *args: *Arguments,
        context: Context | None = None,
    ) -> asyncio.Handle:
        self._idle.has_work = True
        return super().call_soon(callback, *args, context=context)

    def call_soon_threadsafe[*Arguments](
        self,
        callback: Callable[[*Arguments], object],
        *args: *Arguments,
        context: Context | None = None,
    ) -> asyncio.Handle:
        if not (self._scheduler.is_own_thread() or is_background()):
            self._scheduler.refuse(AWAITED_THREAD)
        return self.call_soon(callback, *args, context=context)

    def call_at[*Arguments](
        self,
        when: float,
        callback: Callable[[*Arguments], object],
        *args: *Arguments,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        self._idle.has_work = True
        actor, context = self._scheduler.actor(), context or copy_context()
        starts_task = isinstance(getattr(callback, "__self__", None), aio.Task)

        def run() -> None:
            if not timer.cancelled():
                callback(*args)

        if actor is not None and actor is not self._actor:
            proceed = partial(self.call_soon, run, context=context)
            is_upkeep = starts_task or is_background()
            end = partial(actor.end_wait, proceed, is_upkeep=is_upkeep)
            timer = super().call_at(when, end, context=context)
        else:
            timer = super().call_at(when, callback, *args, context=context)
        if starts_task:
            self._delayed.append((timer, partial(callback, *args)))
        elif actor and not is_background():
            actor.timers[timer] = when
        return timer

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        if options.get("context") is None:
            options["context"] = context = copy_context()
            context.run(started_at.set, current_line())
        actor, is_own = self._scheduler.actor(), is_background()
        task = super().create_task(coro, **options)
        if actor is not None and actor is not self._actor and not is_own:
            self.tasks[task] = actor, current_line()
            self._running_tasks.add(task)
            task.add_done_callback(self._running_tasks.discard)
        return task

    def run_in_executor[Result, *Arguments](
        self, executor: Any, func: Callable[[*Arguments], Result], *args: *Arguments
    ) -> asyncio.Future[Result]:
        """Run a function on a new fiber, so that `asyncio.to_thread` is explored too."""
        del executor
        future: Future[Result] = Future()
        future.set_running_or_notify_cancel()

        def run() -> None:
            try:
                future.set_result(func(*args))
            except Exception as error:  # noqa: BLE001 - the caller gets it from the future
                future.set_exception(error)

        Fiber(self._scheduler.actor() or self._actor, run, copy_context())
        return wrap_future(future, loop=self)

    def finish[Result](self, actor: Actor, awaitable: Awaitable[Result]) -> Result:
        """Run a coroutine on the loop, while the actor's fiber waits for its result."""
        __tracebackhide__ = True
        if asyncio.iscoroutine(awaitable):  # An eager task factory would run it on this thread.
            context = copy_context()
            context.run(started_at.set, current_line())
            task: asyncio.Future[Result] = asyncio.Task(awaitable, loop=self, context=context)
        else:
            task = asyncio.ensure_future(awaitable, loop=self)
        try:
            actor.wait(task.done, None)
        except asyncio.CancelledError:
            task.cancel()
            actor.wait(task.done, None)
        return task.result()


def is_on_loop() -> bool:
    """Return whether the running code is on a simulated event loop."""
    try:
        return isinstance(asyncio.get_running_loop(), Loop)
    except RuntimeError:
        return False
