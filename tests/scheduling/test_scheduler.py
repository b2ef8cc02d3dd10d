"""The node's scheduler, on a clock that only the work of a test advances."""

import asyncio
from collections import Counter
from functools import partial

import pytest

from kvraft.scheduling.scheduler import (
    BUDGET_S,
    FEW_TASKS,
    SHARES,
    UNKNOWN_ORIGIN,
    Handler,
    Job,
    Origin,
    Priority,
)
from tests.support.frameworks.scheduling import ManualLoop, loop_scheduler

MS = 0.001
LIMITED = [each for each in Priority if each not in (Priority.CONSENSUS, Priority.APPLY)]


def endless(loop: ManualLoop, priority: Priority, unit_s: float = MS / 10) -> None:
    def step() -> None:
        loop.now += unit_s
        while not loop.scheduler.should_yield():
            loop.now += unit_s
        loop.scheduler.soon(priority, step)

    loop.scheduler.soon(priority, step)


def test_classes_run_in_order_and_steps_of_a_class_in_order_of_arrival() -> None:
    loop, ran = ManualLoop(), []
    for number in range(3):
        for priority in reversed(Priority):
            loop.scheduler.soon(priority, partial(ran.append, (priority, number)))
    assert ran == []

    loop.iterate()

    assert ran == [(priority, number) for priority in Priority for number in range(3)]
    assert loop.ready == []


def test_all_classes_together_keep_the_budget_and_each_gets_its_share() -> None:
    loop = ManualLoop()
    for priority in LIMITED * 50:
        endless(loop, priority)

    for _ in range(100):
        began = loop.now
        loop.iterate()
        loop.fire_timers()
        assert loop.now - began <= BUDGET_S + len(LIMITED) * MS / 10

    for priority in LIMITED:
        share_s = 100 * BUDGET_S * SHARES[priority]
        assert loop.scheduler.usage()[priority].spent_s == pytest.approx(share_s, rel=0.05)


def test_a_committed_entry_gets_half_of_the_time_however_many_clients_wait() -> None:
    loop = ManualLoop()
    for priority in (*LIMITED * 50, Priority.APPLY):
        endless(loop, priority)

    for _ in range(20):
        loop.iterate()

    usage = loop.scheduler.usage()
    assert usage[Priority.APPLY].spent_s >= loop.now / 2
    assert all(usage[priority].spent_s for priority in LIMITED)


def test_consensus_has_no_limit_and_starves_no_class() -> None:
    loop, ran = ManualLoop(), []

    def apply() -> None:
        loop.now += 1
        ran.append("apply")

    loop.scheduler.soon(Priority.BACKGROUND, partial(ran.append, "snapshot"))
    loop.scheduler.soon(Priority.CONSENSUS, apply)
    loop.scheduler.soon(Priority.CONSENSUS, apply)
    loop.iterate()

    assert ran == ["apply", "apply", "snapshot"]


def test_a_class_repays_an_overrun_but_not_a_pause_of_the_process() -> None:
    for step_s, iterations_per_step in (6 * MS, 3), (60.0, 4):
        loop = ManualLoop()
        endless(loop, Priority.BULK, step_s)
        for _ in range(110):
            loop.iterate()
        steps = loop.scheduler.usage()[Priority.BULK].waits
        assert steps == pytest.approx(110 / iterations_per_step, abs=1)


def test_new_work_runs_at_once_until_it_has_used_the_shares_of_the_idle_classes() -> None:
    loop = ManualLoop()
    endless(loop, Priority.HEAVY)
    loop.iterate()
    began = loop.now

    while loop.scheduler.has_time():
        loop.scheduler.run(Priority.LIGHT, lambda: setattr(loop, "now", loop.now + MS / 10))

    assert loop.now - began == pytest.approx(BUDGET_S * (1 - SHARES[Priority.HEAVY]), abs=MS / 5)
    loop.iterate()
    assert loop.scheduler.has_time()


def test_nested_work_of_the_same_class_continues_the_slice_and_is_charged_once() -> None:
    loop, starts = ManualLoop(), []
    scheduler, began = loop.scheduler, loop.now

    def work(*nested: Priority) -> None:
        starts.append(scheduler.slice_start - began)
        loop.now += MS
        if nested:
            scheduler.run(nested[0], work, *nested[1:])

    scheduler.run(Priority.CONSENSUS, work, Priority.CONSENSUS, Priority.LIGHT)

    assert starts == pytest.approx([0, 0, 2 * MS])
    spent_s = [scheduler.usage()[each].spent_s for each in (Priority.CONSENSUS, Priority.LIGHT)]
    assert spent_s == pytest.approx([2 * MS, MS])


def test_a_step_that_queues_itself_waits_for_the_next_iteration_although_no_time_passes() -> None:
    loop = ManualLoop()

    def step() -> None:
        loop.scheduler.soon(Priority.BACKGROUND, step)

    step()
    loop.iterate()
    loop.iterate()

    assert loop.scheduler.usage()[Priority.BACKGROUND].waits == 2


def test_background_work_rests_twice_as_long_as_it_ran() -> None:
    loop = ManualLoop()
    endless(loop, Priority.BACKGROUND, MS)
    loop.iterate()
    assert (loop.ready, [seconds for seconds, _ in loop.timers]) == ([], [2 * MS])

    loop.scheduler.soon(Priority.LIGHT, lambda: None)
    loop.iterate()
    assert loop.now == MS

    loop.fire_timers()
    loop.iterate()
    assert loop.now > MS


def test_an_exception_reaches_the_loop_and_the_other_steps_still_run() -> None:
    loop, ran = ManualLoop(), []
    loop.scheduler.soon(Priority.LIGHT, lambda: 1 / 0)
    loop.scheduler.soon(Priority.LIGHT, partial(ran.append, "next"))

    with pytest.raises(ZeroDivisionError):
        loop.iterate()
    loop.iterate()

    assert ran == ["next"]


def test_the_wait_of_each_step_is_counted() -> None:
    loop = ManualLoop()
    for _ in range(2):
        loop.scheduler.soon(Priority.HEAVY, lambda: setattr(loop, "now", loop.now + MS))
    loop.now += 5 * MS
    loop.iterate()

    assert loop.scheduler.usage()[Priority.HEAVY] == pytest.approx((2 * MS, 11 * MS, 2))


def test_a_job_is_queued_once_and_runs_until_it_is_done_even_after_an_exception() -> None:
    loop, left = ManualLoop(), [1, 0, 1]
    job = Job(loop.scheduler, Priority.BULK, lambda: 1 / left.pop() > 0 and bool(left))
    for _ in range(2):
        job.wake_in(1.0)
    assert len(loop.timers) == 1
    job.wake()
    loop.fire_timers()

    loop.iterate()
    with pytest.raises(ZeroDivisionError):
        loop.iterate()
    loop.iterate()

    assert (left, loop.ready) == ([], [])


class Tasks:
    """A scheduler on the running loop, and the work that each iteration of that loop has done."""

    def __init__(self) -> None:
        self.now, self.iteration = 0.0, 0
        self.scheduler = loop_scheduler(lambda: self.now)
        self.spent: Counter[int] = Counter()
        self.order: list[object] = []
        self._count()

    def _count(self) -> None:
        self.iteration += 1
        asyncio.get_running_loop().call_soon(self._count)

    def work(self, seconds: float, name: object = None) -> None:
        self.now += seconds
        self.spent[self.iteration] += seconds
        self.order.append(name)

    async def handler(self, seconds: float, name: object = None, steps: int = 1) -> None:
        for _ in range(steps):
            self.work(seconds, name)
            await asyncio.sleep(0)

    async def paced(self, *args: object, origin: Origin = UNKNOWN_ORIGIN) -> None:
        await self.scheduler.pace(self.handler(*args), origin)


@pytest.mark.parametrize("is_paced", [False, True])
@pytest.mark.asyncio
async def test_tasks_take_turns_in_order_within_their_share(is_paced: bool) -> None:
    tasks = Tasks()

    async def read(number: int) -> None:
        await tasks.scheduler.next_slice(Priority.BULK)
        tasks.work(MS, number)

    async def serve(number: int) -> None:
        await (tasks.scheduler.pace(read(number)) if is_paced else read(number))

    await asyncio.gather(*map(serve, range(100)))
    await asyncio.sleep(0)

    assert tasks.order == list(range(100))
    assert max(tasks.spent.values()) <= BUDGET_S * SHARES[Priority.BULK] + 1.01 * MS
    assert tasks.scheduler.usage()[Priority.BULK].spent_s == pytest.approx(100 * MS)


@pytest.mark.asyncio
async def test_a_thousand_handlers_that_wake_together_start_in_order_and_keep_the_budget() -> None:
    tasks = Tasks()

    await asyncio.gather(*(tasks.paced(MS, number) for number in range(1000)))

    assert tasks.order == list(range(1000))
    assert max(tasks.spent.values()) <= BUDGET_S + 1.01 * MS


@pytest.mark.asyncio
async def test_handlers_that_precede_the_steps_of_an_iteration_count_against_its_budget() -> None:
    tasks = Tasks()
    handlers = asyncio.gather(*(tasks.paced(MS) for _ in range(30)))
    for _ in range(30):
        tasks.scheduler.soon(Priority.LIGHT, partial(tasks.work, MS))

    await handlers

    assert max(tasks.spent.values()) <= BUDGET_S * (1 + SHARES[Priority.LIGHT]) + 2.01 * MS


@pytest.mark.asyncio
async def test_a_lone_handler_never_waits() -> None:
    tasks = Tasks()

    await tasks.paced(MS, None, 5)

    assert sum(usage.waits for usage in tasks.scheduler.usage().values()) == 0


@pytest.mark.asyncio
async def test_a_light_handler_does_not_wait_behind_heavy_ones() -> None:
    tasks = Tasks()
    heavy = [asyncio.create_task(tasks.paced(5 * MS, "heavy", 10)) for _ in range(100)]
    while len(tasks.order) < 150:
        await asyncio.sleep(0)
    before = tasks.now

    await tasks.paced(0.0, "light")

    assert tasks.now - before <= 4 * BUDGET_S
    await asyncio.gather(*heavy)


@pytest.mark.asyncio
async def test_a_handler_that_was_interrupted_does_not_wait_for_all_handlers_of_a_flood() -> None:
    """A garbage collection or another process can make one step of any handler long."""
    tasks, flood = Tasks(), Origin("flood", is_heavy=True)
    heavy = [asyncio.create_task(tasks.paced(MS, "flood", 3, origin=flood)) for _ in range(2000)]

    async def interrupted() -> float:
        tasks.work(300 * MS)
        before = tasks.now
        for _ in range(20):
            await tasks.scheduler.next_slice()
        return tasks.now - before

    await asyncio.sleep(0)
    waited_s = await tasks.scheduler.pace(interrupted(), Origin("ordinary"))

    assert waited_s <= 25 * BUDGET_S
    assert tasks.scheduler.usage()[Priority.LIGHT].waits >= 15, "the handler is light again"
    await asyncio.gather(*heavy)


@pytest.mark.asyncio
async def test_the_tasks_of_connections_alternate_and_each_connection_keeps_its_order() -> None:
    tasks = Tasks()

    async def read(connection: str, number: int) -> None:
        await tasks.scheduler.next_slice(Priority.BULK)
        tasks.work(MS, (connection, number))

    async def serve(connection: str, number: int) -> None:
        await tasks.scheduler.pace(read(connection, number), Origin(connection))

    await asyncio.gather(*(serve(each, number) for each in "abc" for number in range(100)))

    assert {connection for connection, _ in tasks.order[:10]} == set("abc")
    for each in "abc":
        assert [number for it, number in tasks.order if it == each] == list(range(100))


@pytest.mark.parametrize(
    ("origin", "step_s", "priority"),
    [
        (Origin(), MS, Priority.LIGHT),
        (Origin(), 3 * MS, Priority.HEAVY),
        (Origin(is_heavy=True), MS, Priority.HEAVY),
        (Origin(is_heavy=True, is_urgent=True), 3 * MS, Priority.LIGHT),
        (Origin(is_over_share=lambda: True), MS, Priority.STRANGER),
    ],
)
@pytest.mark.asyncio
async def test_a_turn_without_a_priority_has_the_class_of_its_handler(
    origin: Origin, step_s: float, priority: Priority
) -> None:
    tasks = Tasks()

    async def handler() -> None:
        tasks.work(step_s)
        await tasks.scheduler.next_slice()

    await tasks.scheduler.pace(handler(), origin)

    assert [each for each, usage in tasks.scheduler.usage().items() if usage.waits] == [priority]


@pytest.mark.asyncio
async def test_strangers_get_few_steps_however_cheap_they_are() -> None:
    tasks = Tasks()

    stranger = Origin(is_over_share=lambda: True)

    await asyncio.gather(*(tasks.paced(1e-6, origin=stranger) for _ in range(200)))

    assert max(tasks.spent.values()) == pytest.approx(FEW_TASKS * 1e-6)


@pytest.mark.asyncio
async def test_lease_renewals_do_not_starve_another_call_of_their_connection() -> None:
    tasks = Tasks()

    async def renew(connection: str) -> None:
        for _ in range(50):
            await tasks.scheduler.next_slice()
            tasks.work(25 * MS, connection)

    async def put() -> None:
        await tasks.scheduler.next_slice(Priority.LIGHT)
        tasks.work(MS, "put")

    await asyncio.gather(
        tasks.scheduler.pace(renew("a"), Origin("a", is_urgent=True)),
        tasks.scheduler.pace(put(), Origin("b")),
        tasks.scheduler.pace(renew("b"), Origin("b", is_urgent=True)),
    )

    assert tasks.order.index("put") < 5


@pytest.mark.asyncio
async def test_steps_and_tasks_of_one_class_do_not_starve_each_other() -> None:
    tasks = Tasks()

    def step() -> None:
        tasks.work(7 * MS, "step")
        tasks.scheduler.soon(Priority.BULK, step)

    async def task() -> None:
        for _ in range(20):
            await tasks.scheduler.next_slice(Priority.BULK)
            tasks.work(7 * MS, "task")

    step()
    await asyncio.wait_for(task(), 5)

    assert tasks.order.count("step") == pytest.approx(20, abs=2)


@pytest.mark.asyncio
async def test_pause_waits_only_when_the_slice_is_used_up() -> None:
    tasks = Tasks()

    async def convert() -> None:
        for _ in range(100):
            tasks.work(MS / 10)
            await tasks.scheduler.pause(Priority.BULK)

    await tasks.scheduler.pace(convert())

    assert 2 <= len(tasks.spent) <= 4


@pytest.mark.asyncio
async def test_a_handler_that_is_cancelled_while_it_waits_cleans_up_and_leaves_the_queue() -> None:
    tasks, ended = Tasks(), []

    async def handler() -> None:
        try:
            await tasks.scheduler.next_slice(Priority.LIGHT)
        finally:
            ended.append(True)

    async def serve() -> None:
        await tasks.scheduler.pace(handler())

    task = asyncio.create_task(serve())
    await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task])

    assert (task.cancelled(), ended, tasks.scheduler.has_time()) == (True, [True], True)


@pytest.mark.asyncio
async def test_heavy_handlers_that_are_cancelled_together_do_not_block_their_class() -> None:
    """Each still has its place in the queue while it waits for the turn in which it cleans up."""
    tasks = Tasks()

    async def handler() -> None:
        while True:
            tasks.work(7 * MS)
            await tasks.scheduler.next_slice(Priority.HEAVY)

    async def serve() -> None:
        await tasks.scheduler.pace(handler())

    running = [asyncio.create_task(serve()) for _ in range(5 * FEW_TASKS)]
    while len(tasks.order) < 3 * len(running):
        await asyncio.sleep(0)
    tasks.scheduler.soon(Priority.LIGHT, lambda: tasks.scheduler.reserve(1.0))
    for task in running:
        task.cancel()

    for _ in range(1000):
        await asyncio.sleep(0)

    assert all(task.cancelled() for task in running)


def test_a_callback_counts_as_a_step_of_its_handler() -> None:
    loop, handler = ManualLoop(), Handler(Origin("client"))

    def work() -> Origin:
        loop.now += 5 * MS
        return loop.scheduler.origin

    assert loop.scheduler.run_for(handler, work) is handler.origin
    assert loop.scheduler.origin is UNKNOWN_ORIGIN
    assert (
        handler.recent_s == loop.scheduler.usage()[Priority.LIGHT].spent_s == pytest.approx(5 * MS)
    )


def test_callbacks_beyond_the_budget_wake_their_tasks_even_after_a_stop() -> None:
    loop, ran = ManualLoop(), []

    def step() -> None:
        loop.now += BUDGET_S * 0.6
        ran.append("step")

    for _ in range(3):
        loop.scheduler.soon_for(Handler(UNKNOWN_ORIGIN), step, partial(ran.append, "wake"))
    loop.scheduler.stop()
    loop.iterate()

    assert ran == ["step", "step", "wake"]
