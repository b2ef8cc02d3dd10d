"""Makes the time of day follow the simulated time of a run."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from inspect import isbuiltin
from unittest.mock import patch

import time_machine

from kvraft_client.testing.races.loop import is_on_loop
from kvraft_client.testing.races.scheduler import Scheduler

READING_NS = 1_000
"""The time that each reading of the clock takes, so that timestamps are unique and ascend. If the
test has frozen the clock with time-machine, a reading takes no time.
"""


@contextmanager
def wall_clock(scheduler: Scheduler, start_ns: int) -> Iterator[None]:
    """Let `time.time` and `datetime.now` show `start_ns` plus the simulated time."""
    if not isbuiltin(time.time):  # The test has its own fake, such as a mock or freezegun.
        yield
        return
    is_frozen = time_machine.escape_hatch.is_travelling() and time.time_ns() == time.time_ns()
    reading_ns, spent_ns, real_sleep = 0 if is_frozen else READING_NS, 0, time.sleep

    def time_ns() -> int:
        nonlocal spent_ns
        now_ns = start_ns + round(scheduler.now * 1e9) + spent_ns
        spent_ns += reading_ns * (scheduler.actor() is not None)
        return now_ns

    def sleep(seconds: float) -> None:
        nonlocal spent_ns
        actor = scheduler.actor()
        if actor is not None and actor.is_worker and not is_on_loop():
            actor.wait(lambda: False, seconds)
            return
        # Other functions sleep in real time, and without a step, on which their replays depend.
        real_sleep(seconds)
        spent_ns += round(seconds * 1e9) * (actor is not None)

    with (
        time_machine.travel(start_ns / 1e9, tick=False) as traveller,
        patch.object(traveller, "time_ns", time_ns),
        patch.object(time, "sleep", sleep),
    ):
        yield
