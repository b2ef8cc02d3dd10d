"""Queue workers on a store in memory: handlers' results, fences, the clock, and the loop."""

import asyncio
import io
import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from kvraft_client import AsyncClient, Client, ClientClosed, Unavailable, operations
from kvraft_client.actions import add
from kvraft_client.conditions import exists
from kvraft_client.recipes import AsyncQueue, Effect, Queue, RateLimiter, Saga, Step, WorkQueue
from tests.harness.waiting import until

pytestmark = pytest.mark.tier("slow")

LIMIT_S = 60.0
COUNT = operations.update("count", add(1))


@pytest.fixture
def kv(store):
    with Client(store.endpoints) as client:
        yield client


@pytest.fixture
def queue(kv):
    """A queue whose leases never expire by themselves, and which retries no item."""
    return Queue(kv, "mails", tries=1, ttl=3_600.0)


@contextmanager
def running(queue, handle, **options):
    """Run the worker loop in a thread; it must end without an error."""
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        loop = pool.submit(queue.run, handle, stop=stop, **options)
        try:
            yield stop
        finally:
            stop.set()
        loop.result(LIMIT_S)


def outages(caplog):
    return [each for each in caplog.records if "is waiting for the store" in each.getMessage()]


def keys(kv):
    return [each.key.decode() for each in kv.list("mails/")]


def fail(_item):
    raise ConnectionError("no")


# -- Return values


def closed_file():
    with io.StringIO() as file:
        return file


def results():
    """Yield what a handler may return, with the number of operations in it."""
    for value in (None, False, 1, "id-17", b"id", {"id": 17}, [17], object(), closed_file()):
        yield value, 0
    yield from [(COUNT, 1), ([operations.get("count"), None, COUNT], 1), (([COUNT], "id-17"), 1)]
    yield (each for each in [COUNT]), 1
    yield from [(Effect([COUNT]), 1), (Effect([COUNT], when=exists("count")), 1)]


def through_queue(kv, name, handle):
    queue = Queue(kv, name)
    queue.add(b"")
    return queue.work(handle) == 1


def through_work_queue(kv, name, handle):
    queue = WorkQueue(kv, name)
    queue.add("ann", b"")
    return queue.work(handle) == 1


def through_saga(kv, name, handle):
    return Saga(kv, name, [Step(handle, handle)]).run()


@pytest.mark.parametrize("completes", [through_queue, through_work_queue, through_saga])
def test_operations_in_a_result_are_applied_and_other_values_are_ignored(kv, completes):
    for number, (result, count) in enumerate(results()):
        kv.put("count", "0")
        assert completes(kv, f"{number}", lambda *_, result=result: result), result
        assert kv.get("count") == f"{count}", result


@pytest.mark.parametrize("completes", [through_work_queue, through_saga])
def test_a_coroutine_that_never_ran_is_not_taken_for_finished_work(kv, completes):
    coroutine = asyncio.sleep(0)
    with pytest.raises(TypeError, match="never run"):
        completes(kv, "work", lambda *_: coroutine)
    coroutine.close()


def test_unfinished_work_in_a_result_is_a_failure(queue):
    coroutine = asyncio.sleep(0)
    for result in coroutine, (fail(each) for each in "a"), map(fail, "a"):
        queue.add(b"")
        assert queue.work(lambda _, result=result: result) == 0
    coroutine.close()
    assert [each.error.partition("(")[0] for each in queue.dead()] == [
        "TypeError",
        "ConnectionError",
        "ConnectionError",
    ]


# -- The item and its fence


def test_the_handler_sees_the_id_the_attempt_and_a_fence_that_ends_with_the_attempt(store, kv):
    queue, seen = Queue(kv, "mails", tries=3), []

    def handle(item):
        kv.put("progress", f"{item.attempt}", fence=item.fence)
        seen.append(item)
        if item.attempt < 3:
            fail(item)

    queue.add(b"hello", "17")
    for completed in 0, 0, 1:
        assert queue.work(handle, with_item=True) == completed
        store.advance(60.0)
    assert [(each.item_id, each.body, each.attempt) for each in seen] == [
        ("17", b"hello", attempt) for attempt in (1, 2, 3)
    ]
    assert seen[0].fence.token < seen[1].fence.token < seen[2].fence.token
    assert list(kv.list_locks()) == keys(kv) == []


def test_an_id_that_is_too_long_for_a_lock_fails_only_its_own_item(queue):
    queue.add(b"long", "1" * 600)
    queue.add(b"short", "2")
    assert queue.work(lambda _: None, with_item=True) == 1
    assert [each.body for each in queue.dead()] == [b"long"]


def test_items_of_one_transaction_are_added_with_it_and_in_order(kv, queue):
    bodies, taken = [b"%d" % number for number in range(20)], []
    assert not kv.txn(when=exists("missing"), then=[queue.item(b"never")])
    assert kv.txn(then=[queue.item(each) for each in bodies])
    queue.work(taken.append)
    assert taken == bodies


# -- The clock


def test_advance_ends_a_pause_however_recently_the_worker_has_checked(store, kv):
    queue = Queue(kv, "mails", pause=3_600.0)
    queue.add(b"", "1")
    queue.work(fail)
    store.advance(1_800.0)
    assert queue.work(lambda _: None) == 0
    kv.leases.revoke(kv.get("mails/held/1").lease_id)  # the pause ends, and no time has passed
    assert queue.work(lambda _: None) == 1


def test_after_advance_a_paused_item_precedes_newer_ones(store, kv):
    queue, taken = Queue(kv, "mails", pause=3_600.0), []
    queue.add(b"old")
    queue.work(fail)
    queue.add(b"new")
    store.advance(3_601.0)
    queue.work(taken.append)
    assert taken == [b"old", b"new"]


def test_advance_ends_the_permits_of_a_batch(store, kv):
    options = {"limit": 4, "window": 60.0, "batch": 2, "spend_within": 60.0}
    first, second = RateLimiter(kv, "calls", **options), RateLimiter(kv, "calls", **options)
    assert all(first.take() for _ in range(3))  # one permit of a batch is left
    store.advance(121.0)
    assert all(second.take() for _ in range(4))
    assert not first.take()


# -- The loop


def test_the_loop_takes_new_items_and_those_whose_pause_has_ended(store, kv):
    queue, attempts = Queue(kv, "mails", pause=600.0, ttl=3_600.0), []

    def handle(item):
        attempts.append(item.attempt)
        return fail(item) if item.attempt == 1 else COUNT

    def is_paused():
        held = kv.get("mails/held/1")
        return held is not None and held.value == b""

    with running(queue, handle, with_item=True):
        queue.add(b"", "1")
        until(is_paused)
        store.advance(601.0)
        until(lambda: kv.get("count") == "1")
    assert (attempts, keys(kv)) == ([1, 2], [])


def test_a_stopped_loop_finishes_its_item_and_takes_no_other(kv, queue):
    stop = threading.Event()
    queue.add(b"", "1")
    queue.add(b"", "2")
    queue.run(lambda _: stop.set(), stop=stop)
    assert keys(kv) == ["mails/ready/2/0"]


def test_a_loop_that_starts_in_an_outage_warns_once_and_resumes(store, kv, queue, caplog):
    caplog.set_level(logging.DEBUG, "kvraft_client")
    queue.add(b"")
    store.cut()
    with running(queue, lambda _: COUNT):
        until(lambda: len(outages(caplog)) > 1)
        store.heal()
        until(lambda: kv.get("count") == "1")
    assert [each.levelname for each in outages(caplog)].count("WARNING") == 1


@pytest.mark.parametrize("with_item", [False, True])
def test_a_result_is_kept_through_an_outage(store, kv, queue, caplog, with_item):
    queue.add(b"")
    with running(queue, lambda _: store.cut() or COUNT, with_item=with_item):
        until(lambda: outages(caplog))
        store.heal()
        until(lambda: keys(kv) == [])
    assert kv.get("count") == "1"


def test_a_loop_can_be_stopped_in_an_outage_and_its_item_is_not_lost(store, kv, caplog):
    queue = Queue(kv, "mails")
    queue.add(b"")
    with running(queue, lambda _: store.cut() or COUNT):
        until(lambda: outages(caplog))
    store.heal()
    store.advance(11.0)
    assert queue.work(lambda _: COUNT) == 1
    assert kv.get("count") == "1"


def test_an_item_whose_lock_is_still_held_costs_no_attempt(store, kv, caplog):
    queue, attempts = Queue(kv, "mails", tries=1, ttl=600.0), []
    queue.add(b"", "1")
    lock = kv.lock("mails/held/1", ttl=3_600.0, owner="previous").acquire()
    with running(queue, lambda item: attempts.append(item.attempt), with_item=True):
        until(lambda: kv.describe_lock("mails/held/1").waiters)
        kv.put("mails/held/1", kv.get("mails/held/1").value)  # it outlasts the worker's lease
        store.advance(601.0)
        until(lambda: outages(caplog))
        lock.release()
        until(lambda: keys(kv) == [])
    assert attempts == [1]


def test_several_loops_can_share_one_queue_object(kv, queue):
    kv.txn(then=[queue.item(b"") for _ in range(60)])
    with running(queue, lambda _: COUNT), running(queue, lambda _: COUNT, with_item=True):
        until(lambda: keys(kv) == [])
    assert kv.get("count") == "60"


def test_errors_that_waiting_cannot_cure_are_raised(store, kv, queue):
    queue.add(b"")
    with pytest.raises(TypeError, match="must be a function, not NoneType"):
        queue.run(None)
    with store.unreachable(), pytest.raises(Unavailable):
        queue.work(print)
    with pytest.raises(ClientClosed):
        queue.run(lambda _: kv.close())


@pytest.mark.asyncio
async def test_the_asynchronous_loop_survives_an_outage_and_stops(store, caplog):
    stop, seen = asyncio.Event(), []

    async def handle(item):
        await kv.put("progress", "", fence=item.fence)
        seen.append(item.body)
        (store.cut if item.body == b"first" else stop.set)()
        return 1

    async with AsyncClient(store.endpoints) as kv:
        queue = AsyncQueue(kv, "mails", tries=1, ttl=3_600.0)
        await kv.txn(then=[queue.item(b"first"), queue.item(b"second")])
        loop = asyncio.create_task(queue.run(handle, stop=stop, with_item=True))
        await asyncio.to_thread(until, lambda: outages(caplog))
        store.heal()
        await asyncio.wait_for(loop, LIMIT_S)
        assert seen == [b"first", b"second"]
        assert [each async for each in kv.list("mails/")] == []


@pytest.mark.asyncio
async def test_a_cancelled_loop_frees_its_item_at_once(store):
    started = asyncio.Event()

    async def handle(_item):
        started.set()
        await asyncio.Event().wait()

    async with AsyncClient(store.endpoints) as kv:
        queue = AsyncQueue(kv, "mails", ttl=3_600.0)
        await queue.add(b"")
        loop = asyncio.create_task(queue.run(handle, with_item=True))
        await started.wait()
        loop.cancel()
        with pytest.raises(asyncio.CancelledError):
            await loop
        assert await queue.work(lambda _: 1, with_item=True) == 1  # not a coroutine function
