"""Tasks get a shared lease or the liveness lock in their order, even if each must replace it."""

from functools import partial

import pytest

from kvraft_client import AsyncClient
from kvraft_client._async import lease_pool
from kvraft_client._async.runs import AsyncRuns
from tests.support.steady_calls import most_overtaken

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

TASKS = 5


async def test_steady_calls_overtake_no_task_that_waits_for_a_shared_lease(node, monkeypatch):
    monkeypatch.setattr(lease_pool, "KEYS", 1)
    async with AsyncClient(node.endpoint) as kv:
        take_lease = partial(lease_pool.AsyncLeasePool(kv).lease_for, lease_pool.SHARED_FROM_S)

        assert await most_overtaken([take_lease] * TASKS, 4 * TASKS) == TASKS - 1


async def test_steady_runs_overtake_no_task_that_waits_for_the_liveness_lock(node):
    async with AsyncClient(node.endpoint) as kv:
        runs, owners = AsyncRuns(kv, ttl=60), []

        async def replace_the_lock():
            owners.append(await runs._enter(0))
            runs._owner = None  # as after a run whose end could not be stored

        assert await most_overtaken([replace_the_lock] * TASKS, 4 * TASKS) == TASKS - 1
        for owner in owners:
            await runs._leave(owner)
