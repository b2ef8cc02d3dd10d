"""Queue workers on a real cluster: without a majority, and beside workers of a release."""

import asyncio
import logging
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvraft_client import AsyncClient, Client, KvraftError, actions, operations
from kvraft_client.recipes import (
    AsyncQueue,
    Outbox,
    Queue,
    RateLimiter,
    Saga,
    Step,
    TokenPool,
    WorkQueue,
)
from tests.harness.cluster import Cluster
from tests.harness.releases import LAST_RELEASE, environment_of, folder_of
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


OLD_WORKER = """
import sys
from kvraft_client import Client, actions, operations
from kvraft_client.recipes import *

def fail(body):
    raise ValueError("old")

def record(body):
    return [operations.update("done", actions.append(body + b" "))]

with Client(sys.argv[1], timeout=30.0) as kv:
    queue = Queue(kv, "mails", tries=20, pause=1.0, ttl=60.0)
    for line in sys.stdin:
        print(eval(line), flush=True)
"""


@pytest.fixture
def old(cluster, release, tmp_path):
    """A function that evaluates an expression in a process of a release."""
    command = [sys.executable, "-c", OLD_WORKER, cluster.endpoints]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    environment = environment_of(release)
    with subprocess.Popen(command, env=environment, cwd=tmp_path, **pipes) as process:

        def evaluate(expression):
            print(expression, file=process.stdin, flush=True)
            answer = process.stdout.readline()
            assert answer, "the old worker has exited"
            return answer.strip()

        assert folder_of(release) in Path(evaluate("sys.modules['kvraft_client'].__file__")).parents
        yield evaluate


@pytest.mark.tier("release")
def test_workers_of_both_releases_share_a_queue(cluster, kv, old):
    attempts = []
    queue = Queue(kv, "mails", tries=20, pause=1.0, ttl=60.0)

    def fail(item):
        attempts.append((item.attempt, old("queue.work(record)")))  # it must leave this item alone
        raise ValueError("new")

    # One item is added and paused by the old release, paused by the new, and completed by the old.
    old("queue.add(b'retried'), queue.work(fail)")
    until(lambda: queue.work(fail, with_item=True) or attempts)
    assert attempts[0] == (2, "0")
    until(lambda: old("queue.work(record)") == "1")

    # Each release reads and revives the other's dead items.
    queue.add(b"revived", "dead")
    Queue(kv, "mails", tries=1).work(lambda _: 1 / 0)
    assert "ZeroDivisionError" in old("queue.dead()")
    old("queue.revive('dead'), Queue(kv, 'mails', tries=1).work(fail)")
    assert [each.error for each in queue.dead()] == ["ValueError('old')"]
    assert queue.revive("dead")

    # Both compete for the same items. The new worker waits until the old one has done some.
    def handle(item):
        until(lambda: len(recorded(kv)) > 2)
        return record(item.body)

    bodies = [b"%d" % number for number in range(100)]
    kv.txn(then=[queue.item(each) for each in bodies])
    with workers(run_with_threads, 1, cluster.endpoints, handle):
        until(lambda: list(kv.list("mails/held/")))
        completed_by_old = int(old("queue.work(record)"))
        until(lambda: not list(kv.list("mails/")))
    assert completed_by_old > 0
    assert recorded(kv) == Counter([b"retried", b"revived", *bodies])


@pytest.mark.parametrize("release", [LAST_RELEASE])
def test_the_last_release_shares_a_full_queue_and_the_other_recipes(kv, old):
    def overtaken(expression):
        """Return a handler during which the old release evaluates an expression."""
        return lambda *arguments: old(expression) and record(arguments[-1])

    # The quota is raised while an item is processed in place, and the old worker takes that item.
    queue = Queue(kv, "mails", ttl=60.0)
    queue.add(b"full")
    kv.access.set_quota("mails/", max_keys=1)
    assert not queue.work(
        overtaken("kv.access.set_quota('mails/', max_keys=9), queue.work(record)")
    )

    # The old worker completes a revived item and a new item with the same ID.
    queue.add(b"revived", "1")
    Queue(kv, "mails", tries=1, ttl=60.0).work(lambda _: 1 / 0)
    kv.txn(then=[queue.item(b"reused", "1")])
    assert queue.revive("1")
    assert old("queue.work(record)") == "2"

    ordered, outbox = WorkQueue(kv, "work", ttl=60.0), Outbox(kv, "outbox")
    ordered.add("ann", b"ann")
    kv.txn(then=[ordered.item("bob", each) for each in (b"1", b"2", b"3")])
    assert ordered.work(overtaken("WorkQueue(kv, 'work').work(lambda _, it: record(it))")) == 1
    kv.txn(then=[outbox.message(each) for each in (b"4", b"5", b"6")])
    drain = "Outbox(kv, 'outbox').drain(lambda _, it: kv.txn(then=record(it)))"
    assert outbox.drain(overtaken(drain)) == 0

    resume = "Saga(kv, 'saga', [Step(lambda _: record(b'step'), fail)]).run()"
    assert Saga(kv, "saga", [Step(lambda _: overtaken(resume)(b"step"), print)]).run()
    assert kv.get("done") == "full reused revived 1 2 3 ann 4 5 6 step "

    pool = TokenPool(kv, "pool")
    pool.mint(["a", "b", "c"])
    sold = [*pool.take("1"), old("TokenPool(kv, 'pool').take('2')[0]"), *pool.take("3")]
    assert (sorted(sold), pool.take("4")) == (["a", "b", "c"], ())

    rate = {"limit": 10, "window": 600, "batch": 5, "spend_within": 600}
    assert old(f"RateLimiter(kv, 'rate', **{rate}).take()") == "True"
    limiter = RateLimiter(kv, "rate", **rate)
    assert sum(limiter.take() for _ in range(10)) == 9  # the first batch has one permit
