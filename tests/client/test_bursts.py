"""Bursts of asyncio calls succeed on real nodes, also beside a stalled client or a frozen node."""

import asyncio
import time

import pytest

from kvraft_client import AsyncClient, Unavailable
from kvraft_client._async.call_limit import ADMITTED_MAX
from tests.harness.waiting import LIMIT_S, eventually

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.tier("release"),
    pytest.mark.usefixtures("forked_nodes"),
]


@pytest.mark.exclusive
async def test_200_000_gathered_reads_succeed_across_a_pause_of_the_event_loop(cluster):
    async with AsyncClient(cluster.endpoints, timeout=60) as kv:
        await kv.put("k", "v")

        async def read(number):
            entry = await kv.get("k")
            if number == 50_000:
                time.sleep(2)  # noqa: ASYNC251 - the pause under test
            return entry.value

        assert await asyncio.gather(*map(read, range(200_000))) == 200_000 * [b"v"]


@pytest.mark.exclusive
@pytest.mark.parametrize("kind", ["keepalives", "locks"])
async def test_other_calls_succeed_in_a_burst_that_stalls_the_client(cluster, kind):
    async with AsyncClient(cluster.endpoints, timeout=60) as kv:
        lease = await kv.leases.grant(600)

        async def call(number):
            if number == 5_000:
                time.sleep(2)  # noqa: ASYNC251 - the pause under test
            if kind == "keepalives":
                await kv.leases.keep_alive(lease.lease_id)
            else:
                async with kv.lock(f"{number}", ttl=600):
                    pass

        await asyncio.gather(*map(call, range(8_000)))
        retries = kv.metrics().attempts - kv.metrics().calls
        assert retries < 5_000, "only admitted calls are repeated after the pause"


@pytest.mark.exclusive
@pytest.mark.parametrize("limit_s", [1, 10])
async def test_a_client_whose_admission_stays_full_leaves_a_frozen_node(cluster, limit_s):
    served_by = []

    async def keep_reading():
        while True:
            try:
                await kv.get("k")
            except Unavailable:
                continue
            served_by.append(kv._caller.served_by)

    async with AsyncClient(cluster.endpoints, timeout=limit_s) as kv, asyncio.TaskGroup() as group:
        await kv.put("k", "v", timeout=LIMIT_S)
        readers = [group.create_task(keep_reading()) for _ in range(2 * ADMITTED_MAX)]
        await eventually(lambda: len(served_by) > len(readers))
        frozen = next(each for each in cluster if each.endpoint == served_by[-1])
        frozen.pause()
        begun = time.monotonic()
        await eventually(lambda: served_by[-1] != frozen.endpoint)
        took_s = time.monotonic() - begun
        for each in readers:
            each.cancel()
    frozen.resume()
    assert took_s < 4
