"""Makes the time of day follow the simulated time of a run."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from inspect import isbuiltin
from unittest.mock import patch

import time_machine

from kvraft_client.testing.races.loop import is_on_loop
from kvraft_client.testing.races.scheduler import Scheduler

TICK_S = 1e-6
"""The time that a turn, a call to the store or a reading of `time.time` takes, so that timestamps
are unique and ascend. If the test has frozen the clock with time-machine, they take no time.
"""


@contextmanager
def wall_clock(scheduler: Scheduler, start_ns: int) -> Iterator[None]:
    """Let `time.time` and `datetime.now` show `start_ns` plus the simulated time.

    time-machine's own ticking is real time, with which the runs would not be repeatable.
    """
    if not isbuiltin(time.time):  # The test has its own fake, such as a mock or freezegun.
        yield
        return
    is_frozen = time_machine.escape_hatch.is_travelling() and time.time_ns() == time.time_ns()
    tick_s, shown_s, real_sleep = 0 if is_frozen else TICK_S, 0.0, time.sleep

    def tick() -> None:
        nonlocal shown_s
        traveller.shift(scheduler.now - shown_s + tick_s)
        shown_s = scheduler.now

    def read(clock: Callable[[], float]) -> float:
        if scheduler.actor() is not None:
            tick()
        return clock()

    def sleep(seconds: float) -> None:
        actor = scheduler.actor()
        if actor is not None and actor.is_worker and not is_on_loop():
            actor.wait(lambda: False, seconds)
            return
        # Other functions sleep in real time, and without a step, on which their replays depend.
        real_sleep(seconds)
        if actor is not None:
            traveller.shift(float(seconds))

    with (
        time_machine.travel(start_ns / 1e9, tick=False) as traveller,
        patch.object(scheduler, "tick", tick),
        # Like the originals, these functions do not become methods if a class stores them.
        patch.object(time, "time", staticmethod(partial(read, time.time))),
        patch.object(time, "time_ns", staticmethod(partial(read, time.time_ns))),
        patch.object(time, "sleep", sleep),
    ):
        yield
