"""A node's silence counts from its last message, however often the program cancels and reopens."""

import asyncio
from contextlib import suppress

import pytest

from tests.harness.tiers import sampled
from tests.support.client.simulated_cluster import put, shipped_cluster, watching

pytestmark = pytest.mark.tier("slow")


@pytest.fixture
def cluster():
    with shipped_cluster() as cluster:
        yield cluster


def one_watch(kv):
    watch = kv.watch("k", start_revision=1)
    return lambda: anext(watch)


def new_watches(kv):
    async def attempt():
        async with kv.watch("k", start_revision=1) as watch:
            return await anext(watch)

    return attempt


def reads(kv):
    return lambda: kv.get("k")


def locks(kv):
    async def attempt():
        async with kv.lock("job"):
            return await kv.get("k")

    return attempt


async def until_found(attempt, timeout_s, pause_s):
    while True:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                if await attempt():
                    return
        await asyncio.sleep(pause_s)


def freeze_and_write(cluster):
    cluster.world["A"].pause()
    cluster.world.until(lambda: not cluster.world.leads("A"))
    put(cluster, *cluster.connect(first=cluster.world.leader()))


@pytest.mark.parametrize(("timeout_s", "pause_s"), [(0.5, 0.01), (0.05, 0.01), (0.05, 0.45)])
@pytest.mark.parametrize("program", sampled([one_watch, new_watches, reads, locks], reads))
def test_a_program_with_a_short_timeout_leaves_a_frozen_node(cluster, program, timeout_s, pause_s):
    process, kv = cluster.connect(first="A")
    task = process.begin(lambda: until_found(program(kv), timeout_s, pause_s))
    cluster.world.run(1.5)
    freeze_and_write(cluster)
    cluster.result(task, limit=2.0)


@pytest.mark.parametrize("program", [one_watch, reads])
def test_a_new_client_with_a_short_timeout_passes_a_frozen_node(cluster, program):
    freeze_and_write(cluster)
    process, kv = cluster.connect(first="A")
    cluster.result(process.begin(lambda: until_found(program(kv), 0.1, 0.4)), limit=1.5)


def test_a_watch_that_is_reopened_reports_an_outage(cluster):
    process, kv = cluster.connect(first="A")
    watch = kv.watch("k")
    process.begin(lambda: until_found(lambda: anext(watch), 0.3, 0.2))
    cluster.world.run(1.5)
    assert watch.outage is None
    for node in cluster.world.nodes.values():
        node.pause()
    cluster.world.until(lambda: watch.outage is not None, 3.5)


def test_a_stall_of_the_client_during_a_check_is_no_outage(cluster):
    process, kv = cluster.connect(first="A")
    watch, _ = watching(cluster, process, kv)
    for link in cluster.world.front.links.values():
        link.delay = (0.3, 0.3)
    process.begin(lambda: kv.get("k"))
    cluster.world.run(0.25)
    assert kv._caller.liveness._doubts, "the late read has started a check"
    now = kv._caller.now
    kv._caller.now = lambda: now() + 1.8
    assert watch.outage is None
    cluster.world.run(0.3)
    assert watch.outage is None
