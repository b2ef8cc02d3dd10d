"""A process starts no run of a job after it has removed or paused the job."""

import asyncio
import threading
from datetime import UTC, datetime, timedelta

import pytest
from apscheduler.schedulers.asyncio import AsyncIOScheduler
from apscheduler.schedulers.background import BackgroundScheduler

from kvraft_client import Client
from kvraft_client._scheduling.records import Schedule
from kvraft_client.apscheduler import AsyncIOOnceExecutor, OnceExecutor
from tests.harness.waiting import until

pytestmark = pytest.mark.tier("slow")

STOPS = ["remove_job", "pause_job", "remove_all_jobs"]
"""Each takes "default", which is the job's ID and the alias of its job store."""
OPTIONS = {"job_defaults": {"misfire_grace_time": None}, "timezone": UTC}
RUNS = "kvraft/once/apscheduler/shop/default/"


@pytest.fixture
def kv(kvraft_store):
    with Client(kvraft_store.endpoints) as client:
        yield client


@pytest.fixture
def scheduler(kv):
    made = BackgroundScheduler(
        executors={"default": OnceExecutor("shop", max_workers=1)}, **OPTIONS
    )
    made.start()
    yield made
    made.shutdown()


def add(scheduler, function, *args, hours_ago=0, **options):
    """Add an hourly job that is due."""
    first = datetime.now(UTC) - timedelta(hours=hours_ago)
    options = {"id": "default", "next_run_time": first} | options
    scheduler.add_job(function, "interval", args, hours=1, **options)


def settle(scheduler):
    """Wait until the executor's only thread has run everything that was due."""
    ran = threading.Event()
    add(scheduler, ran.set, id="other")
    assert ran.wait(30)


def stop_after(monkeypatch, owner, method, stop):
    """Call `stop` when a method first returns. Return an event that is set afterwards."""
    original, stopped = getattr(owner, method), threading.Event()

    def stopping(*given):
        result = original(*given)
        if not stopped.is_set():
            stop()
            stopped.set()
        return result

    monkeypatch.setattr(owner, method, stopping)
    return stopped


@pytest.mark.parametrize("stop", STOPS)
def test_a_run_that_is_being_claimed_does_not_start(kv, scheduler, monkeypatch, stop):
    ran = []
    stopped = stop_after(
        monkeypatch, Schedule, "claim", lambda: getattr(scheduler, stop)("default")
    )
    add(scheduler, ran.append, 1)
    assert stopped.wait(30)
    settle(scheduler)

    assert (ran, list(kv.list(RUNS))) == ([], [])


@pytest.mark.parametrize("stop", STOPS)
def test_a_run_that_waits_for_a_thread_does_not_start(kv, scheduler, stop):
    ran, started, proceed = [], threading.Event(), threading.Event()
    due = datetime.now(UTC) + timedelta(seconds=0.5)
    add(scheduler, ran.append, 1, next_run_time=due)
    until(lambda: kv.get("kvraft/jobs/apscheduler%2Fshop/default"))
    add(scheduler, lambda: started.set() or proceed.wait(30), id="long")
    assert started.wait(30)
    until(lambda: scheduler.get_job("default").next_run_time > due)
    before = list(ran)  # on a slow machine, the job has run before the thread was occupied
    getattr(scheduler, stop)("default")
    proceed.set()
    settle(scheduler)

    assert ran == before


@pytest.mark.parametrize("before", [(), ("pause_job",), ("pause_job", "resume_job")], ids=str)
def test_a_job_that_removes_itself_makes_up_for_no_further_run(kv, scheduler, before):
    ran = []

    def last_time():
        ran.append(1)
        if len(ran) == 1:
            for action in (*before, "remove_job"):
                getattr(scheduler, action)("default")

    add(scheduler, last_time, hours_ago=3, coalesce=False)
    until(lambda: ran)
    settle(scheduler)

    assert ran == [1]


def test_a_job_that_is_added_again_runs(scheduler, monkeypatch):
    ran = []
    stopped = stop_after(monkeypatch, Schedule, "claim", lambda: scheduler.remove_job("default"))
    add(scheduler, ran.append, "old")
    assert stopped.wait(30)
    add(scheduler, ran.append, "new")
    until(lambda: ran)
    settle(scheduler)

    assert ran == ["new"]


def test_the_last_run_of_a_trigger_starts_although_apscheduler_removes_the_job(
    scheduler, monkeypatch
):
    ran = []
    stop_after(monkeypatch, Schedule, "claim", lambda: until(lambda: not scheduler.get_jobs()))
    add(scheduler, ran.append, 1, end_date=datetime.now(UTC) + timedelta(minutes=30))
    until(lambda: ran)


@pytest.mark.asyncio
@pytest.mark.parametrize("stop", STOPS)
async def test_a_coroutine_that_waits_for_the_event_loop_does_not_start(kv, monkeypatch, stop):
    ran, other, loop = [], asyncio.Event(), asyncio.get_running_loop()
    scheduler = AsyncIOScheduler(executors={"default": AsyncIOOnceExecutor("shop")}, **OPTIONS)
    launch = AsyncIOOnceExecutor._launch

    async def job(name):
        ran.append(name)
        other.set()

    def stop_and_go_on():
        getattr(scheduler, stop)("default")
        add(scheduler, job, "other", id="other")

    def stopping(executor, batch):
        if batch.id == "default":
            loop.call_soon_threadsafe(stop_and_go_on)
        return launch(executor, batch)

    monkeypatch.setattr(AsyncIOOnceExecutor, "_launch", stopping)
    scheduler.start()
    add(scheduler, job, "stopped")
    try:
        await asyncio.wait_for(other.wait(), 30)
        await asyncio.to_thread(until, lambda: not list(kv.list(RUNS)) or "stopped" in ran)
    finally:
        scheduler.shutdown()
        await asyncio.sleep(0)  # the scheduler shuts down in a callback
    assert ran == ["other"]
