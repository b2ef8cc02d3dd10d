"""Threads that run one at a time, in simulated time."""

import threading
import time
from asyncio import CancelledError, Handle
from collections.abc import Callable
from contextvars import Context, copy_context
from math import inf
from queue import SimpleQueue
from random import Random

from kvraft_client._backends import runtime
from kvraft_client._backends.mailbox import Mailbox
from kvraft_client._config import connection
from kvraft_client._process.clocks import boot_time
from kvraft_client._process.telemetry import is_background
from kvraft_client.testing.races.errors import RunOver, SearchError
from kvraft_client.testing.races.source import Line, line_of_thread

INSTANT_S = 1e-6
"""The shortest wait. Timers also fire this much late, so that rounding never makes them early."""
POLL_S = 0.25
"""Interval, in real time, between checks for a hanging thread."""
THREAD_WAIT_S = 2.0
"""The longest real time for which a run waits for a thread that the application has started."""
THREAD_POLL_S = 0.005
EPOCH_NS = 1_800_000_000 * 10**9
"""The time of day at which every run starts, for default IDs."""


class Fiber:
    """A thread that runs only from the time that the scheduler resumes it until its next wait."""

    def __init__(self, actor: Actor, run: Callable[[], object], context: Context) -> None:
        self.actor, self._scheduler = actor, actor.scheduler
        self.is_ready: Callable[[], bool] = lambda: True
        self.wake_at = inf
        self.is_cancelled = False
        self.resumed: SimpleQueue[None] = SimpleQueue()
        self.thread = threading.Thread(
            target=context.run, args=(self._main, run), name=actor.name, daemon=True
        )
        self._scheduler.known_threads.add(self.thread)
        self.thread.start()
        self._scheduler.fibers.append(self)

    def _main(self, run: Callable[[], object]) -> None:
        __tracebackhide__ = True  # pytest omits this frame from a failure.
        runtime.simulation.set(self.actor)
        self.resumed.get()
        try:
            run()
        except BaseException as error:  # noqa: BLE001 - the search raises it on the test's thread
            self._scheduler.fail(error)
        finally:
            self._scheduler.fibers.remove(self)
            self._scheduler.hand_over()

    def is_alive(self) -> bool:
        return self in self._scheduler.fibers

    def cancel(self) -> None:
        """Raise CancelledError from the fiber's current wait."""
        self.is_cancelled, self.is_ready = True, lambda: True

    def join(self) -> None:
        self._scheduler.pause(lambda: not self.is_alive(), inf)

    @property
    def line(self) -> Line | None:
        """The line of the application that the thread is executing."""
        return line_of_thread(self.thread)


class Scheduler:
    """The threads and the clock of one run. The test's thread calls `settle` and `advance`."""

    def __init__(self, timeout_s: float | None) -> None:
        self.now = 0.0
        self.id_clock = runtime.AscendingClock(lambda: EPOCH_NS + int(self.now * 1e9))
        self.tick: Callable[[], None] = lambda: None
        """Moves the time of day, before a fiber resumes and at each call to the store."""
        self.fibers: list[Fiber] = []
        self._settled: Mailbox[None] = Mailbox()
        self.error: BaseException | None = None
        """The run's first failure."""
        self.is_over = False
        self._timeout_s = threading.TIMEOUT_MAX if timeout_s is None else timeout_s
        self._resumed_at = inf
        self._thread = threading.current_thread()
        self.known_threads = set(threading.enumerate())
        self.awaited_futures: set[object] = set()
        """The unfinished futures that a thread from before the run may be working on."""
        self.has_application_loop = False
        self.awaits_threads = True
        """Turns false once a thread has outlasted the wait, because each run may start one."""
        self._running: Fiber | None = None
        self.note_progress()

    def note_progress(self) -> None:
        """Restart the limit on real time."""
        self._deadline = boot_time() + self._timeout_s

    def fail(self, error: BaseException) -> None:
        """Record a failure, which ends the run even if the application catches the exception."""
        if self.error is None and not self.is_over:
            self.error = error

    def refuse(self, text: str) -> SearchError:
        """End the run without a verdict, and return the exception for the caller to raise."""
        self.fail(error := SearchError(text))
        return error

    def pause(self, is_ready: Callable[[], bool], wake_at: float) -> None:
        """Suspend the running fiber until `is_ready()`, the time `wake_at`, or the run's end."""
        fiber = self._running
        if fiber is not None and not self.is_over:
            fiber.is_ready, fiber.wake_at = is_ready, wake_at
            self.hand_over()
            fiber.resumed.get()
            if fiber.is_cancelled:
                fiber.is_cancelled = False
                raise CancelledError

    def actor(self) -> Actor | None:
        """Return the actor of the running code, or None on a thread that is not of this run."""
        fiber, actor = self._running, runtime.simulation.get()
        if fiber is None or fiber.thread is not threading.current_thread():
            return None
        return actor if isinstance(actor, Actor) and actor.scheduler is self else None

    def is_own_thread(self) -> bool:
        """Return whether the current thread is a fiber or the test's thread."""
        thread = threading.current_thread()
        return thread is self._thread or any(each.thread is thread for each in self.fibers)

    def new_threads(self) -> set[threading.Thread]:
        """Return the live threads that the application has started and the run has not awaited."""
        return set(threading.enumerate()) - self.known_threads

    def _await_new_threads(self) -> None:
        """Give the application's own threads real time to call back, which ends the run. Otherwise
        a function that waits for such a thread would seem to time out, but only in some runs.
        """
        new, until = self.new_threads(), boot_time() + THREAD_WAIT_S
        self.known_threads |= new
        while self.error is None and (self.awaited_futures or new & set(threading.enumerate())):
            if boot_time() > until:
                self.awaits_threads = False
                break
            time.sleep(THREAD_POLL_S)
        if self.error is not None:
            raise RunOver

    def settle(self) -> None:
        """Run fibers until all of them wait. No simulated time passes."""
        self.hand_over()
        while not self._has_settled():
            fiber = self._running
            if fiber is not None and boot_time() > self._resumed_at + self._timeout_s:
                raise self.refuse(
                    f"{fiber.actor.name} hangs at {fiber.line}: it has neither returned nor called "
                    f"the store for {self._timeout_s:g} s. The functions run one at a time, so "
                    "they cannot wait for each other with Python's locks, events or queues. In a "
                    "debugger, pass timeout=None"
                )
        if self.error is not None:
            raise RunOver

    def _has_settled(self) -> bool:
        if not self._settled.wait(POLL_S):
            return False
        self._settled.popleft()
        return True

    def advance(self, until: float = inf) -> bool:
        """Move the clock to the next timer. Return False if no timer is due by `until`."""
        if self.has_application_loop and self.awaits_threads:
            self._await_new_threads()
        due = min(each.wake_at for each in self.fibers)
        if due == inf or due > until:
            return False
        self.now = due + INSTANT_S
        self.settle()
        return True

    def hand_over(self) -> None:
        """Resume the first fiber that can continue, or else the test's thread."""
        if self.is_over:
            return
        self.tick()
        self._resumed_at = boot_time()
        if self._resumed_at > self._deadline:
            self.refuse(
                f"the scenario has been busy for {self._timeout_s:g} s of real time without a "
                "call to explore: give its loop an end, or raise timeout="
            )
        ready = (each for each in self.fibers if each.wake_at <= self.now or each.is_ready())
        self._running = fiber = next(ready, None) if self.error is None else None
        (self._settled if fiber is None else fiber.resumed).put(None)

    def close(self) -> None:
        """Unwind the remaining fibers, except for a fiber that hangs."""
        self.is_over = True
        resumed = {self._running}
        while fiber := next((each for each in self.fibers[::-1] if each not in resumed), None):
            resumed.add(fiber)
            self._running = fiber
            fiber.resumed.put(None)
            fiber.thread.join(self._timeout_s)


class Actor:
    """One function of a race, or the scenario, with the threads and tasks that it starts."""

    def __init__(self, scheduler: Scheduler, name: str, seed: int = 0) -> None:
        self.scheduler, self.name, self.id_clock = scheduler, name, scheduler.id_clock
        self.random: connection.Random = Random(f"{name} {seed}")
        self.timers: dict[object, float] = {}
        """The ends of the function's sleeps and timeouts, without the client's periodic work."""
        self.has_crashed = self.is_worker = False
        self.reports_losses = True
        self.stopped_clocks: dict[object, float] = {}
        """The times that the function's clients show during a stall that it has not noticed."""
        self.postponed: list[Callable[[], object]] = []
        """The background work that has become due during such a stall."""

    def resume(self, after: str, proceed: Callable[[], object]) -> None:
        """Call `proceed` when the code that follows an event may run."""
        del after
        proceed()

    def end_wait(self, proceed: Callable[[], object], *, is_upkeep: bool) -> None:
        """Call `proceed` when the code after a sleep or a timeout may run."""
        if not is_upkeep:
            self.resume("its sleep or timeout", proceed)
        elif self.stopped_clocks:
            self.postponed.append(proceed)
        else:
            proceed()

    def notice_stall(self) -> None:
        postponed, self.postponed, self.stopped_clocks = self.postponed, [], {}
        for proceed in postponed:
            proceed()

    def wait(self, is_ready: Callable[[], bool], timeout_s: float | None) -> bool:
        scheduler = self.scheduler
        if scheduler.actor() is None:
            raise scheduler.refuse(FOREIGN_THREAD)
        if is_ready():
            return True
        wake_at = inf if timeout_s is None else scheduler.now + max(timeout_s, INSTANT_S)
        timer = object()
        if not is_background():
            self.timers[timer] = wake_at
        scheduler.pause(is_ready, wake_at)
        self.timers.pop(timer, None)
        if not scheduler.is_over and not is_ready():
            may_run = threading.Event()
            self.end_wait(may_run.set, is_upkeep=is_background())
            if not may_run.is_set():
                scheduler.pause(may_run.is_set, inf)
        if scheduler.is_over:
            raise RunOver
        return is_ready()

    def start(self, run: Callable[[], object], name: str) -> Fiber:
        del name
        return Fiber(self, run, copy_context())

    @property
    def wake_at(self) -> float:
        """The time at which the function's next sleep or timeout ends."""
        self.timers = {
            timer: at
            for timer, at in self.timers.items()
            if at > self.scheduler.now and not (isinstance(timer, Handle) and timer.cancelled())
        }
        return min(self.timers.values(), default=inf)


FOREIGN_THREAD = (
    "the store was called from a thread that the race finder does not control, such as the thread "
    "of a pool or of Starlette's TestClient: pass each thread's function to race.run(), use "
    "asyncio.to_thread(), or call an ASGI application through httpx.ASGITransport"
)
