"""Decides what a node's thread runs next, so that no work can delay Raft's heartbeats.

Each event loop iteration has one time budget, and each priority class has a share of it. Consensus
runs first and has no limit. The other classes follow in their order, each until its share is used
up, so no class starves. A class that overruns its share repays the excess in later iterations.

Within a class, steps run in their order of arrival, and so do the tasks of one connection. The
tasks of different connections alternate. A caller's requests stay in order because its connection
or stream has only one step or task waiting at a time. `fair_steps` reorders the steps of heavy
connections among themselves.

The scheduler does no I/O, and its clock and event loop are injected.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Coroutine, Generator
from dataclasses import dataclass
from enum import IntEnum
from itertools import chain, filterfalse, islice
from math import inf
from types import coroutine
from typing import Any, Final, NamedTuple

Step = Callable[[], object]


class Priority(IntEnum):
    """The classes of work, in the order in which an iteration runs them."""

    CONSENSUS = 0
    """Proposing, replicating and applying log entries, and Raft's timers."""
    LIGHT = 1
    """Clients with a few cheap calls. This class also gets the unused time of idle classes."""
    APPLY = 2
    """A committed entry that is applied in slices. All writes and keepalives wait for it."""
    HEAVY = 3
    """Clients with many or expensive calls."""
    BULK = 4
    """Long responses, past events for watches, and large JSON conversions."""
    HANDSHAKE = 5
    """TLS handshakes, new connections of a busy node, and HTTP requests on connections that have
    shown no credential yet.
    """
    STRANGER = 6
    """Callers without a valid credential, when many of them share an address."""
    BACKGROUND = 7
    """Snapshots, state hashes, indexes and periodic checks."""


BUDGET_S: Final = 0.02
"""Time for all classes except CONSENSUS and APPLY in one event loop iteration."""
SHARES: Final = {
    Priority.CONSENSUS: inf,
    Priority.LIGHT: 0.3,
    Priority.APPLY: 1.0,
    Priority.HEAVY: 0.3,
    Priority.BULK: 0.1,
    Priority.HANDSHAKE: 0.175,
    Priority.STRANGER: 0.075,
    Priority.BACKGROUND: 0.05,
}
"""Each class's fraction of the time budget. It also limits how long one step may run."""
DEBT_SHARES: Final = 3.5
"""The largest overrun that a class must repay, as a multiple of its share of the budget. On a busy
machine, most of a larger overrun is time in which the process was waiting for a CPU.
"""
BACKGROUND_REST: Final = 2.0
"""After running, background work pauses for this multiple of its run time. Otherwise it would delay
a write in each of the roughly ten loop iterations that the write needs.
"""
HEAVY_STEP_S: Final = 0.002
"""A handler counts as heavy after it has run for this long without waiting."""
LONGEST_STEP_S: Final = 0.006
"""Cap on the measured length of a handler's step, when the handler is classified as light or heavy.
A long step may only have been interrupted by a garbage collection or by another process. With this
cap, the handler counts as light again after four cheap steps.
"""
FEW_TASKS: Final = 8
"""Base number of waiting tasks that one iteration wakes in each class. The iteration adds twice the
number of tasks that got to run in the previous iteration. The class STRANGER gets only the base
number, because the steps of its tasks cause further work later.
"""
TIMER_STEP_S: Final = 0.001
"""The resolution of the event loop's timers. A shorter delay can end at once."""
_ALWAYS_IN_USE: Final = len((Priority.CONSENSUS, Priority.LIGHT))


class ClassUsage(NamedTuple):
    """The totals of one priority class since the node started."""

    spent_s: float
    waited_s: float
    waits: int


class Origin(NamedTuple):
    """The client for which a handler runs."""

    connection: str = ""
    """The client's address. For round-robin scheduling, all empty addresses are one connection."""
    is_heavy: bool = False
    """Whether the connection has many calls."""
    is_over_share: Callable[[], bool] = bool
    """Returns whether the client is one of many unauthenticated callers from the same address."""
    is_urgent: bool = False
    """Whether the handler renews leases. It then never counts as heavy."""


UNKNOWN_ORIGIN: Final = Origin()


@dataclass(slots=True)
class Handler:
    """The scheduler's record of one task of a client."""

    origin: Origin
    recent_s: float = 0.0
    """The duration of the handler's recent steps, as a decaying maximum in seconds."""


def _class_of(origin: Origin, recent_s: float) -> Priority:
    is_heavy = origin.is_heavy or recent_s >= HEAVY_STEP_S
    return Priority.HEAVY if is_heavy and not origin.is_urgent else Priority.LIGHT


class _Class:
    """The waiting work of one priority class."""

    def __init__(self, share_s: float) -> None:
        self.share_s = self.left_s = share_s
        self.steps: deque[tuple[Step, float]] = deque()
        """The waiting steps, with the times at which they were queued."""
        self.tasks: OrderedDict[str, OrderedDict[asyncio.Event, None]] = OrderedDict()
        """The waiting tasks by connection, beginning with the connection whose turn is next."""
        self.resumed = 0
        """Number of tasks that have got to run since the scheduler last woke tasks of
        this class.
        """
        self.is_for_tasks = False
        """Whether the tasks get the class's next time share, because steps used most of the last
        one.
        """
        self.is_resting = False
        self.spent_s = self.waited_s = 0.0
        self.waits = 0


class Scheduler:
    """Runs the steps and resumes the tasks of one node."""

    def __init__(
        self,
        clock: Callable[[], float],
        call_soon: Callable[[Step], object],
        call_later: Callable[[float, Callable[[], None]], object],
        budget_s: float = BUDGET_S,
    ) -> None:
        """`clock` measures work in seconds. If it stands still, no slice ever ends."""
        self._clock, self._call_soon, self.call_later = clock, call_soon, call_later
        self._budget_s = budget_s
        self._classes = [_Class(SHARES[priority] * budget_s) for priority in Priority]
        self._light = self._classes[Priority.LIGHT]
        self._light.left_s = budget_s
        self._strangers = self._classes[Priority.STRANGER]
        self._background = self._classes[Priority.BACKGROUND]
        self._in_use = self._classes[:_ALWAYS_IN_USE]
        """The classes that an iteration visits, in order: those with work, or an overrun
        to repay.
        """
        self._running: _Class | None = None
        """The class to which the time since `_since` is charged."""
        self._since = 0.0
        self.handler = self._no_handler = Handler(UNKNOWN_ORIGIN, inf)
        """The running handler."""
        self._handlers_s = 0.0
        """Time for which handlers have run since the last `_iterate`."""
        self._is_scheduled = self._is_stopped = False

    # -- Callbacks

    def soon(self, priority: Priority, step: Step) -> None:
        """Call `step` once, when its priority class has time, and never before this method returns.

        A long step should work until `should_yield` returns true, and then queue itself again. It
        continues in a later iteration.
        """
        own = self._classes[priority]
        own.steps.append((step, self._clock()))
        if own not in self._in_use:
            self._use(own)
        if not self._is_scheduled:
            self._schedule()

    def stop(self) -> None:
        """Discard all queued and future steps. Waiting tasks are still resumed, so that they can
        end.
        """
        self._is_stopped = True

    def has_time(self) -> bool:
        """Return whether this iteration's time budget lets a client's new work run at once."""
        return self._light.left_s > 0 and not self._light.tasks

    def run[T](self, priority: Priority, work: Callable[..., T], *args: Any, **named: Any) -> T:
        """Call `work` now, and charge its time to a class."""
        if (own := self._classes[priority]) is (outer := self._running):
            return work(*args, **named)
        self._switch(own)
        try:
            return work(*args, **named)
        finally:
            self._switch(outer)

    def run_for[T](self, handler: Handler, work: Callable[..., T], *args: Any) -> T:
        """Call `work` now, as a step of a handler whose task is waiting."""
        outer, self.handler, running = self.handler, handler, self._running
        self._switch(self._light)
        began = self._since
        try:
            return work(*args)
        finally:
            self.handler = outer
            self._switch(running)
            self._record_step(handler, self._since - began)

    def soon_for(self, handler: Handler, step: Step, wake: Step) -> None:
        """Run `step` instead of waking a handler's task, in the next iteration and even after
        `stop`. If that iteration has no time, call `wake`, so that the task waits in its class.
        """
        self._call_soon(lambda: self.run_for(handler, step) if self.has_time() else wake())

    def _record_step(self, handler: Handler, took_s: float) -> None:
        self._handlers_s += took_s
        # One cheap step does not make a heavy handler light.
        handler.recent_s = max(min(took_s, LONGEST_STEP_S), handler.recent_s * 3 / 4)

    @property
    def origin(self) -> Origin:
        """The origin of the running handler."""
        return self.handler.origin

    @property
    def slice_start(self) -> float:
        """The time at which the running slice began, which identifies the slice."""
        return self._since

    def should_yield(self) -> bool:
        """Return whether the running step or task has used up its time slice.

        Call this method only after making some progress, because it can return True at once. It
        always returns True for code that the scheduler did not start.
        """
        if (running := self._running) is None:
            return True
        took_s = self._clock() - self._since
        return took_s >= running.left_s or took_s >= running.share_s

    def reserve(self, seconds: float) -> None:
        """Deduct `seconds` from the running class's time, as an estimate of work that it causes
        later.
        """
        (self._running or self._light).left_s -= seconds

    # -- Coroutines

    async def pause(self, priority: Priority | None = None) -> None:
        """Wait for the `next_slice` if the running task has used up its slice."""
        if self.should_yield():
            await self.next_slice(priority)

    async def next_slice(self, priority: Priority | None = None) -> None:
        """Wait for a time slice in a later iteration. The slice ends when the task next waits.

        Without a `priority`, a handler waits in the class that `pace` would choose.
        """
        if priority is None and self.origin.is_over_share():
            priority = Priority.STRANGER
        elif priority is None:
            priority = _class_of(
                self.origin, max(self.handler.recent_s, self._clock() - self._since)
            )
        await self._wait(priority, self.origin)

    async def _wait(self, priority: Priority, origin: Origin) -> None:
        own, woken, queued_at = self._classes[priority], asyncio.Event(), self._clock()
        connection = origin.connection
        queue = own.tasks.setdefault(connection, OrderedDict())
        queue[woken] = None
        if own not in self._in_use:
            self._use(own)
        if not self._is_scheduled:
            self._schedule()
        try:
            self._switch(None)
            await woken.wait()
            # Woken tasks run back to back, followed by `_iterate`, so each ends the previous slice.
            self._switch(None)
            while own.left_s <= 0:
                woken.clear()
                await woken.wait()
                self._switch(None)
            own.tasks.move_to_end(connection)
        finally:
            del queue[woken]
            if not queue:
                del own.tasks[connection]
        self._running = own
        own.resumed += 1
        own.waits += 1
        own.waited_s += self._since - queued_at

    @coroutine
    def pace[T](
        self, handler: Coroutine[Any, Any, T], origin: Origin = UNKNOWN_ORIGIN
    ) -> Generator[Any, None, T]:
        """Await a client's handler, but resume it only when there is time, one time slice at a
        time.

        A single event, such as a read barrier, a write or a disconnect, can wake thousands of
        handlers. The handler waits in the class STRANGER while `origin.is_over_share()` is true.
        Otherwise it waits as HEAVY if `origin.is_heavy` is set or its recent steps were long, and
        else as LIGHT. A cancelled handler is LIGHT rather than HEAVY, because it holds memory until
        it ends, and no memory budget counts that memory.
        """
        is_over_share = origin.is_over_share
        own, awaits_slice = Handler(origin), False
        error: BaseException | None = None
        try:
            while True:
                try:
                    if awaits_slice and error is None:
                        pass
                    elif is_over_share():
                        yield from self._wait(Priority.STRANGER, origin).__await__()
                    elif self.has_time():
                        self._switch(self._light)
                    else:
                        priority = Priority.LIGHT if error else _class_of(origin, own.recent_s)
                        yield from self._wait(priority, origin).__await__()
                except asyncio.CancelledError as cancelled:
                    error = cancelled
                    continue
                began = self._clock() if awaits_slice else self._since
                self.handler = own
                try:
                    awaited = handler.send(None) if error is None else handler.throw(error)
                except StopIteration as end:
                    result: T = end.value
                    return result
                finally:
                    error, awaits_slice = None, self._running is None
                    self.handler = self._no_handler
                    self._switch(None)
                    self._record_step(own, self._since - began)
                try:
                    yield awaited
                except (Exception, asyncio.CancelledError) as thrown:  # noqa: BLE001 - passed on
                    error = thrown
        finally:
            handler.close()

    @property
    def spent_s(self) -> float:
        """The time for which all classes together have run."""
        return sum([each.spent_s for each in self._classes])

    def usage(self) -> dict[Priority, ClassUsage]:
        """Return how long each class has run and waited."""
        return {
            priority: ClassUsage(each.spent_s, each.waited_s, each.waits)
            for priority, each in zip(Priority, self._classes, strict=True)
        }

    # -- One event loop iteration

    def _switch(self, to: _Class | None) -> None:
        now = self._clock()
        if (running := self._running) is not None:
            took_s = now - self._since
            running.spent_s += took_s
            running.left_s -= took_s
        self._running, self._since = to, now

    def _use(self, own: _Class) -> None:
        self._in_use = [each for each in self._classes if each is own or each in self._in_use]

    def _schedule(self) -> None:
        self._is_scheduled = True
        self._call_soon(self._iterate)

    def _iterate(self) -> None:
        if self._running is not None:
            self._switch(None)
        # The event loop may have resumed handlers earlier in this very iteration.
        light, self._handlers_s, handlers_s = self._light, 0.0, self._handlers_s
        light.left_s = self._budget_s - handlers_s
        if len(self._in_use) > _ALWAYS_IN_USE:
            self._give_shares()
        light.left_s = max(light.left_s, light.share_s)
        try:
            for each in self._in_use:
                if each.steps and each.left_s > 0 and not each.is_resting:
                    self._run_steps(each)
        finally:  # an exception in one step must not stop the others
            self._prepare_next()

    def _give_shares(self) -> None:
        for each in self._in_use[_ALWAYS_IN_USE:]:
            each.left_s = each.share_s - min(max(-each.left_s, 0.0), DEBT_SHARES * each.share_s)
            if each.steps or each.tasks:
                self._light.left_s -= each.share_s
            elif each.left_s == each.share_s:
                self._in_use.remove(each)

    def _prepare_next(self) -> None:
        self._is_scheduled = is_pending = False
        for each in self._in_use:
            if (each.steps or each.tasks) and not each.is_resting:
                is_pending = True
                if each.tasks and each.left_s > 0:
                    self._wake_tasks(each)
        if is_pending:
            self._schedule()

    def _run_steps(self, own: _Class) -> None:
        if self._is_stopped:
            own.steps.clear()
        if own.is_for_tasks and own.tasks:
            own.is_for_tasks = False
            return
        steps, before_s = own.steps, own.spent_s
        self._switch(own)
        try:
            for _ in range(len(steps)):
                step, queued_at = steps.popleft()
                own.waits += 1
                own.waited_s += self._since - queued_at
                step()
                self._switch(own)
                if own.left_s <= 0:
                    break
        finally:
            self._running = None
        own.is_for_tasks = own.left_s < own.share_s / 2
        if own is self._background and own.steps and own.spent_s > before_s:
            own.is_resting = True
            rest_s = min(own.spent_s - before_s, self._budget_s) * BACKGROUND_REST
            self.call_later(rest_s, self._end_rest)

    def _end_rest(self) -> None:
        self._background.is_resting = False
        if not self._is_scheduled:
            self._schedule()

    def _wake_tasks(self, own: _Class) -> None:
        count = FEW_TASKS if own is self._strangers else FEW_TASKS + 2 * own.resumed
        own.resumed = 0
        each = count // len(own.tasks) + 1
        # A cancelled handler keeps its place until `pace` resumes it, maybe from a later place.
        asleep = (islice(filterfalse(asyncio.Event.is_set, it), each) for it in own.tasks.values())
        for woken in islice(chain.from_iterable(asleep), count):
            woken.set()


class Job:
    """Recurring work that has at most one step in the scheduler's queue."""

    def __init__(self, scheduler: Scheduler, priority: Priority, work: Callable[[], bool]) -> None:
        """`work` runs for one slice, and returns whether more work is ready."""
        self._scheduler, self._priority, self._work = scheduler, priority, work
        self._is_queued = self._is_timed = False

    def wake(self) -> None:
        """Run the work soon, and again until it is done."""
        if not self._is_queued:
            self._is_queued = True
            self._scheduler.soon(self._priority, self._run)

    def wake_in(self, seconds: float) -> None:
        """Call `wake` after a delay, unless an earlier delay is still running."""
        if not self._is_timed:
            self._is_timed = True
            self._scheduler.call_later(seconds, self._end_delay)

    def _end_delay(self) -> None:
        self._is_timed = False
        self.wake()

    def _run(self) -> None:
        self._is_queued, has_more = False, True  # an exception must not strand the rest
        try:
            has_more = self._work()
        finally:
            if has_more:
                self.wake()
