"""How late a delayed queue item arrives, and that a worker of release 2.0 delivers it."""

import asyncio
import sys
import time

import pytest

from kvraft_client import AsyncClient, Client
from kvraft_client.recipes import AsyncQueue, Queue
from tests.harness.cluster import Cluster
from tests.harness.commands import captured
from tests.harness.releases import environment_of

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

DELAY_S, PROBES, BATCH = 2.0, 8, 50
OLD_WORKER = """
import sys, time
from kvraft_client import Client
from kvraft_client.recipes import Queue
with Client(sys.argv[1]) as kv:
    queue = Queue(kv, "q")
    assert queue.wait(60)
    queue.work(lambda item: print(item.item_id, time.time() - float(item.body)), with_item=True)
"""


@pytest.fixture
def endpoint(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        yield cluster.start().leader().endpoint


@pytest.mark.tier("release")
def test_a_worker_of_release_2_0_delivers_a_delayed_item(endpoint, tmp_path):
    with Client(endpoint) as kv:
        kv.txn(then=[Queue(kv, "q").item(str(time.time()), "a", delay=3)])
        command = [sys.executable, "-c", OLD_WORKER, endpoint]
        item_id, age_s = captured(command, env=environment_of("2.0"), cwd=tmp_path).stdout.split()
        assert (item_id, float(age_s) >= 3, kv.count("q/")) == ("a", True, 0)


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.asyncio
@pytest.mark.parametrize("pending", [1_000, 50_000])
async def test_no_item_is_early_among_many(endpoint, pending):
    lateness, arrived = {"default": [], "other": []}, asyncio.Semaphore(0)

    async def handle(body):
        kind, due = body.decode().split()
        lateness[kind].append(time.monotonic() - float(due))
        arrived.release()

    async with AsyncClient(endpoint, timeout=60) as kv, asyncio.TaskGroup() as tasks:
        queue = AsyncQueue(kv, "q")
        for _ in range(pending // BATCH):
            await kv.txn(then=[queue.item("far", delay=3_600) for _ in range(BATCH)])
        await queue.work(handle)
        worker = tasks.create_task(queue.run(handle))
        for number in range(PROBES):
            for kind, item_id in ("default", None), ("other", f"z{number}"):
                await queue.add(f"{kind} {time.monotonic() + DELAY_S}", item_id, delay=DELAY_S)
            await asyncio.sleep(0.3)
        for _ in range(2 * PROBES):
            await arrived.acquire()
        worker.cancel()
    print(pending, {kind: f"{max(each):.1f} s" for kind, each in lateness.items()})  # noqa: T201
    assert min(*lateness["default"], *lateness["other"]) >= 0
