"""Queue workers on a real cluster that loses its majority."""

import asyncio
import logging
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from kvraft_client import AsyncClient, Client, KvraftError, actions, operations
from kvraft_client.recipes import (
    AsyncQueue,
    Queue,
)
from tests.harness.cluster import Cluster
from tests.harness.waiting import LIMIT_S, until

TTL_S = 2.0
SETTINGS = {"tries": 20, "pause": 1.0, "ttl": TTL_S}


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path / "cluster") as nodes:
        yield nodes.start()


@pytest.fixture
def kv(cluster):
    with cluster.client() as client:
        yield client


def record(body):
    return [operations.update("done", actions.append(body + b" "))]


def recorded(kv):
    """Return how often each item's operations were applied; nothing while the store is down."""
    try:
        entry = kv.get("done")
    except KvraftError:
        return Counter()
    return Counter(entry.value.split() if entry else ())


def run_with_threads(endpoints, handle, stop):
    with Client(endpoints, timeout=1.0) as kv:
        Queue(kv, "mails", **SETTINGS).run(handle, stop=stop, with_item=True)


def run_with_asyncio(endpoints, handle, stop):
    async def run():
        async with AsyncClient(endpoints, timeout=1.0) as kv:
            queue = AsyncQueue(kv, "mails", **SETTINGS)
            await queue.run(lambda item: asyncio.to_thread(handle, item), stop=stop, with_item=True)

    asyncio.run(run())


@contextmanager
def workers(run, count, endpoints, handle):
    """Run worker loops, each with its own client; all must last until they are stopped."""
    stop = threading.Event()
    with ThreadPoolExecutor(count) as pool:
        loops = [pool.submit(run, endpoints, handle, stop) for _ in range(count)]
        try:
            yield
            assert [each.exception() for each in loops if each.done()] == []
        finally:
            stop.set()
        for each in loops:
            each.result(LIMIT_S)


def until_two_workers_wait(caplog):
    start = len(caplog.records)

    def waiting():
        records = caplog.records[start:]
        return {each.thread for each in records if "waiting for the store" in each.getMessage()}

    until(lambda: len(waiting()) == 2)


@pytest.mark.tier("release")
@pytest.mark.parametrize("run", [run_with_threads, run_with_asyncio])
def test_busy_and_idle_workers_survive_the_loss_of_the_majority(cluster, kv, caplog, run):
    caplog.set_level(logging.DEBUG, "kvraft_client")
    taken, is_down = threading.Event(), threading.Event()
    queue, bodies = Queue(kv, "mails"), [b"%d" % number for number in range(20)]

    def handle(item):
        taken.set()
        assert is_down.wait(LIMIT_S)
        return record(item.body)

    def kill_majority():
        leader = cluster.leader()
        cluster.kill([leader, next(node for node in cluster if node is not leader)])

    with workers(run, 2, cluster.endpoints, handle):
        queue.add(bodies[0])
        assert taken.wait(LIMIT_S)
        kill_majority()
        is_down.set()
        until_two_workers_wait(caplog)
        until(lambda: any(" is lost" in each for each in caplog.messages))
        cluster.start()
        kv.txn(then=[queue.item(each) for each in bodies[1:]])
        until(lambda: len(recorded(kv)) == len(bodies))
        assert recorded(kv) == Counter(bodies)
        assert list(kv.list("mails/")) == []

        kill_majority()  # the workers can also be stopped during an outage
        until_two_workers_wait(caplog)
