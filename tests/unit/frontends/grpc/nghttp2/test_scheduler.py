"""The time slices of the frontend, on a clock that only the work of the test advances."""

import asyncio
from collections import Counter

import pytest
import pytest_asyncio

from kvraft.frontends.grpc.nghttp2 import scheduler as scheduler_module
from kvraft.frontends.grpc.nghttp2.scheduler import Scheduler

pytestmark = pytest.mark.asyncio

SLICE_S, STEP_S = 1 / 32, 1 / 128


class Clock:
    def __init__(self, loop):
        self.now, self.iteration, self.steps = 0.0, 0, Counter()
        self._loop = loop
        self._count()

    def _count(self):
        self.iteration += 1
        self.handle = self._loop.call_soon(self._count)

    def work(self):
        self.now += STEP_S
        self.steps[self.iteration] += 1


@pytest_asyncio.fixture
async def clock(monkeypatch):
    result = Clock(asyncio.get_running_loop())
    monkeypatch.setattr(scheduler_module, "monotonic", lambda: result.now)
    yield result
    result.handle.cancel()


async def paced(scheduler, handler):
    return await scheduler.pace(handler())


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_handlers_that_are_woken_together_take_turns(clock, is_cancelled):
    scheduler, event = Scheduler(SLICE_S), asyncio.Event()

    async def handler():
        try:
            await event.wait()
        finally:
            clock.work()

    tasks = [asyncio.create_task(paced(scheduler, handler)) for _ in range(300)]
    await asyncio.sleep(0)
    if is_cancelled:
        for task in tasks:
            task.cancel()
    event.set()
    await asyncio.wait(tasks)
    assert {task.cancelled() for task in tasks} == {is_cancelled}
    assert (clock.steps.total(), max(clock.steps.values()) <= 2 * SLICE_S / STEP_S) == (300, True)


async def test_a_cheap_handler_does_not_wait_behind_expensive_ones(clock):
    scheduler = Scheduler(SLICE_S)

    async def expensive():
        for _ in range(5):
            clock.work()
            await asyncio.sleep(0)

    async def cheap():
        await asyncio.sleep(0)
        return clock.steps.total()

    tasks = [asyncio.create_task(paced(scheduler, expensive)) for _ in range(100)]
    while clock.steps.total() < 250:
        await asyncio.sleep(0)
    assert await paced(scheduler, cheap) < 280
    await asyncio.gather(*tasks)


class Flood:
    """A connection that always has more work, until it has used its number of turns."""

    def __init__(self, scheduler, clock, turns):
        self._scheduler, self._clock, self.turns = scheduler, clock, turns

    def read_backlog(self):
        self._scheduler.spent_s += STEP_S
        self._clock.work()
        self._turn(self._scheduler.read_soon)

    def build_responses(self, _until):
        self._clock.work()

    def flush(self):
        self._turn(self._scheduler.flush_soon)

    def _turn(self, again):
        self.turns -= 1
        if self.turns:
            again(self, is_heavy=True)


@pytest.mark.parametrize("job", ["read_soon", "flush_soon"])
@pytest.mark.parametrize("is_heavy", [False, True])
async def test_neither_queue_of_connections_waits_behind_the_other(clock, job, is_heavy):
    scheduler = Scheduler(SLICE_S)
    for _ in range(100):
        getattr(scheduler, job)(Flood(scheduler, clock, 1), is_heavy=not is_heavy)
    getattr(scheduler, job)(last := Flood(scheduler, clock, 1), is_heavy=is_heavy)
    while last.turns:
        await asyncio.sleep(0)
    assert clock.steps.total() <= SLICE_S / STEP_S
