"""Tasks get a shared lease or the liveness lock in their order, even if each must replace it."""

import asyncio

import pytest

from kvraft_client import AsyncClient
from kvraft_client._async import lease_pool
from kvraft_client._async.runs import AsyncRuns

pytestmark = pytest.mark.asyncio

TASKS = 5


async def most_overtaken(call):
    """Let tasks repeat `call`, and return the most calls that ended during any one call."""
    overtaken = []

    async def repeat():
        while (before := len(overtaken)) < 4 * TASKS:
            await call()
            overtaken.append(len(overtaken) - before)

    await asyncio.gather(*(repeat() for _ in range(TASKS)))
    return max(overtaken)


async def test_steady_calls_overtake_no_task_that_waits_for_a_shared_lease(node, monkeypatch):
    monkeypatch.setattr(lease_pool, "KEYS", 1)
    async with AsyncClient(node.endpoint) as kv:
        pool = lease_pool.AsyncLeasePool(kv)

        assert await most_overtaken(lambda: pool.lease_for(lease_pool.SHARED_FROM_S)) == TASKS - 1


async def test_steady_runs_overtake_no_task_that_waits_for_the_liveness_lock(node):
    async with AsyncClient(node.endpoint) as kv:
        runs, owners = AsyncRuns(kv, ttl=60), []

        async def replace_the_lock():
            owners.append(await runs._enter(0))
            runs._owner = None  # as after a run whose end could not be stored

        assert await most_overtaken(replace_the_lock) == TASKS - 1
        for owner in owners:
            await runs.leave(owner)
