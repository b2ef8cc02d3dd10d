"""`modify` keeps committing, however many callers share its client."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest

from kvraft_client import AsyncClient, Client, DeadlineExceeded
from tests.harness.waiting import LIMIT_S, until

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("patient")]
WORK_S, TIMEOUT_S = 50, 500
"""These times are skipped, and dwarf the real time of a request."""


def increment(value):
    return b"%d" % (int(value or 0) + 1)


@pytest.mark.parametrize("callers", [30, 100])
def test_most_functions_commit_although_only_ten_fit_into_the_timeout(start, callers):
    runs, commits = [], []

    def block_the_loop(value):
        runs.append(value)
        return increment(value)

    async def call(kv):
        while len(runs) < 100:
            with suppress(DeadlineExceeded):
                await kv.modify("n", block_the_loop)
                commits.append(len(runs))

    async def main(endpoint):
        loop = asyncio.get_running_loop()
        loop.time = lambda: time.monotonic() + WORK_S * len(runs)
        async with AsyncClient(endpoint, clock=loop.time, timeout=TIMEOUT_S) as kv:
            await kv.put("n", "0")
            tasks = []
            for number in range(callers):  # The callers arrive throughout the first timeout.
                tasks.append(asyncio.create_task(call(kv)))
                while len(runs) < 10 * number // callers:
                    await asyncio.sleep(0)
            await asyncio.gather(*tasks)

    asyncio.run(main(start().endpoint))
    assert sum(each > 30 for each in commits) >= 0.9 * (len(runs) - 30)


def test_tasks_that_start_together_do_not_all_run_their_functions_for_one_value(start):
    async def main(endpoint):
        async with AsyncClient(endpoint, timeout=LIMIT_S) as kv:
            await kv.put("n", "0")
            return await asyncio.gather(*(kv.modify("n", change) for _ in range(32)))

    def change(value):
        seen.append(value)
        return increment(value)

    seen = []
    asyncio.run(main(start().endpoint))
    assert seen.count(b"0") <= 4


def test_threads_queue_after_their_functions_have_all_outlasted_the_timeout(start):
    skipped, together = [], threading.Barrier(3, lambda: skipped.append(TIMEOUT_S))

    def share_the_processor(value):
        together.wait(LIMIT_S)
        return increment(value)

    def stay(value):
        together.wait(LIMIT_S)
        first.exception(LIMIT_S)
        assert kv.modify("n", increment).applied

    with (
        Client(start().endpoint, clock=lambda: time.monotonic() + sum(skipped)) as kv,
        ThreadPoolExecutor() as pool,
    ):
        submit = partial(pool.submit, kv.modify, "n", timeout=TIMEOUT_S)
        first, _ = submit(share_the_processor), submit(share_the_processor)
        submit(stay).result(LIMIT_S)
        assert kv.metrics().queued == 1


def test_a_slow_caller_gets_its_turn_beside_a_fast_thread(start):
    commits, stop = [], threading.Event()

    def hurry():
        while not stop.is_set():
            commits.append(kv.modify("n", increment))

    def be_slow(value):
        """Let the other thread commit often enough to keep the conflict rate low."""
        wanted = len(commits) + 5
        until(lambda: len(commits) >= wanted or kv._lines._lines[b"n"]._queue)
        return increment(value)

    with Client(start().endpoint, timeout=LIMIT_S) as kv, ThreadPoolExecutor() as pool:
        fast = pool.submit(hurry)
        try:
            assert kv.modify("n", be_slow, max_attempts=6).conflicts >= 3
        finally:
            stop.set()
        fast.result()
