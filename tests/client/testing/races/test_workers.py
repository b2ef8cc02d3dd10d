"""Endless loops that a scenario runs in the background."""

import asyncio
import time
from contextlib import suppress
from functools import partial
from itertools import count

import pytest

from kvraft_client import AsyncClient, Client, actions, operations
from kvraft_client.recipes import AsyncQueue, Outbox, Queue
from kvraft_client.testing import RaceFound, SearchError, find_races
from kvraft_client.testing.races import steps

pytestmark = pytest.mark.tier("slow")

DONE = operations.update("done", actions.add(1))


def queue_worker():
    with Client.from_env() as kv:
        Queue(kv, "jobs").run(lambda _: [DONE])


async def async_queue_worker():
    async def handle(_body):
        await asyncio.sleep(5)
        return [DONE]

    async with AsyncClient.from_env() as kv:
        await AsyncQueue(kv, "jobs").run(handle)


def watcher():
    with Client.from_env() as kv, kv.watch(prefix="jobs/", current=True, deletes=False) as watch:
        for event in watch:
            kv.txn(then=[operations.delete(event.key), DONE])


def poller(interval_s=60, *, also=lambda _kv: None):
    with Client.from_env() as kv:
        while True:
            also(kv)
            for entry in kv.list("jobs/"):
                kv.txn(then=[operations.delete(entry.key), DONE])
            if interval_s:
                time.sleep(interval_s)


def poller_with_heartbeat():
    poller(1, also=lambda kv: kv.put("alive", str(time.time()), ttl=5))


def one_job(worker):
    def scenario(race):
        race.kv.put("done", "0")
        results = race.run(add=lambda: Queue(race.kv, "jobs").add(b""), background={"w": worker})
        assert results == {"add": True}
        assert race.kv.get("done").value == b"1"
        assert list(race.kv.list_locks()) == []

    return scenario


@pytest.mark.parametrize(
    "worker", [queue_worker, async_queue_worker, watcher, poller, poller_with_heartbeat]
)
def test_a_worker_finishes_its_work_before_it_is_cancelled(worker):
    assert find_races(one_job(worker), max_switches=1).complete_up_to == 1


def test_a_worker_that_never_sleeps_is_cancelled():
    find_races(one_job(partial(poller, 0)), max_switches=0)


@pytest.mark.parametrize(
    "worker", [pytest.param(watcher, marks=pytest.mark.tier("release")), poller]
)
def test_a_search_with_a_worker_can_be_complete(worker):
    assert find_races(one_job(worker)).is_complete
    assert find_races(one_job(worker), reduce=True).is_complete_for_store


def test_a_race_with_a_worker_is_found_and_replayed():
    def scenario(race):
        def cancel():
            return race.kv.delete("jobs/1")

        race.kv.txn(then=[operations.put("done", "0"), operations.put("jobs/1", "")])
        is_cancelled = race.run(cancel=cancel, background={"worker": poller})["cancel"]
        assert is_cancelled + int(race.kv.get("done").value) == 1

    with pytest.raises(RaceFound, match=r"(?s)fails: assert.*is idle, and is cancelled") as found:
        find_races(scenario)
    with pytest.raises(RaceFound, match="fails: assert"):
        find_races(scenario, replay=found.value.replay)


def test_a_worker_waits_for_its_own_retry_but_not_for_other_ttls():
    def scenario(race):
        def handle(_body):
            if not next(attempts):
                raise ConnectionError
            return [DONE]

        attempts = count()
        race.kv.txn(then=[operations.put("done", "0"), operations.put("hold", "", ttl=30)])
        Queue(race.kv, "jobs").add(b"")
        race.run(background={"worker": lambda: Queue(race.kv, "jobs").run(handle)})
        assert (race.kv.get("done").value, race.kv.count("hold")) == (b"1", 1)

    find_races(scenario, max_switches=0)


def test_a_queue_completes_its_item_after_any_lost_message():
    def scenario(race):
        race.kv.put("done", "0")
        Queue(race.kv, "jobs").add(b"")
        race.run(background={"worker": queue_worker})
        assert race.kv.get("done").value == b"1"

    search = find_races(scenario, faults=["lost_response", "lost_request"], max_switches=0)
    assert all(search.faults.values())


def test_a_worker_polls_while_a_function_sleeps_past_a_deadline():
    def scenario(race):
        def sweep(kv):
            if time.time() > until and kv.get("order").value == b"held":
                kv.put("order", "expired")

        def pay():
            race.sleep(600)
            return bool(race.kv.try_cas("order", "paid", expect_value="held"))

        until = time.time() + 600
        race.kv.put("order", "held")
        results = race.run(pay=pay, background={"sweeper": partial(poller, 10, also=sweep)})
        assert results["pay"] == (race.kv.get("order").value == b"paid")

    with pytest.raises(RaceFound, match="fails: assert"):
        find_races(scenario, max_switches=2)


def test_a_cancelled_worker_cleans_up_and_can_run_again():
    def scenario(race):
        def drainer():
            with race.kv.lock("drainer"):
                while True:
                    Outbox(race.kv, "mail").drain(lambda _id, body: sent.append(body))
                    race.sleep(2)

        sent = []
        for body in b"1", b"2":
            race.kv.txn(then=[Outbox(race.kv, "mail").message(body)])
            race.run(background={"drainer": drainer})
        assert sent == [b"1", b"2"]

    find_races(scenario, max_switches=0)


def test_the_tasks_of_a_worker_are_cancelled_with_it():
    def scenario(race):
        async def worker():
            tasks.append(asyncio.create_task(asyncio.Event().wait()))
            await asyncio.Event().wait()

        tasks = []
        race.run(ann=lambda: race.kv.put("key", ""), background={"worker": worker})
        assert tasks[0].cancelled()

    find_races(scenario)


def test_a_function_may_be_named_background():
    def scenario(race):
        assert race.run(background=lambda: race.kv.count("a")) == {"background": 0}

    find_races(scenario)


def test_the_exception_of_a_worker_fails_the_test():
    with pytest.raises(RaceFound, match="ZeroDivisionError"):
        find_races(one_job(partial(poller, also=lambda _: 1 / 0)))


def ignores_its_cancellation():
    with suppress(asyncio.CancelledError):
        poller()
    poller()


@pytest.mark.parametrize(
    ("worker", "error"),
    [
        (ignores_its_cancellation, "after its cancellation"),
        (partial(poller, also=lambda kv: kv.put(f"log/{time.time()}", "")), "is not idle"),
    ],
)
def test_a_worker_that_cannot_be_stopped_gets_no_verdict(monkeypatch, worker, error):
    monkeypatch.setattr(steps, "WORKER_TURNS_MAX", 100)
    with pytest.raises(SearchError, match=error):
        find_races(one_job(worker))


@pytest.mark.parametrize(
    ("worker", "error"), [(watcher, "ann would wait forever"), (poller, "ann has not ended")]
)
def test_a_function_that_waits_forever_beside_a_worker_gets_no_verdict(monkeypatch, worker, error):
    def scenario(race):
        race.run(ann=lambda: next(iter(race.kv.watch("never"))), background={"worker": worker})

    monkeypatch.setattr(steps, "WORKER_TURNS_MAX", 100)
    with pytest.raises(SearchError, match=error):
        find_races(scenario)
