"""Several APScheduler instances on one store, with their real threads and event loops."""

import asyncio
import gc
import json
import random
import re
import threading
import weakref
from collections import Counter
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta
from functools import partial
from zoneinfo import ZoneInfo

import pytest
from apscheduler.events import EVENT_JOB_EXECUTED, EVENT_JOB_MAX_INSTANCES, EVENT_JOB_MISSED
from apscheduler.schedulers.asyncio import AsyncIOScheduler
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.triggers.calendarinterval import CalendarIntervalTrigger
from apscheduler.triggers.combining import OrTrigger
from apscheduler.triggers.cron import CronTrigger
from apscheduler.triggers.date import DateTrigger
from apscheduler.triggers.interval import IntervalTrigger

from kvraft_client import Client, InvalidRequest
from kvraft_client import operations as op
from kvraft_client._scheduling.batch import Permit
from kvraft_client._scheduling.dispatcher import Dispatcher
from kvraft_client._scheduling.job_names import describe
from kvraft_client._scheduling.records import Schedule
from kvraft_client._scheduling.timeline import Timeline
from kvraft_client.apscheduler import AsyncIOOnceExecutor, OnceExecutor, name_of
from kvraft_client.idempotency import Runs, this_run
from tests.harness.paths import ROOT
from tests.harness.waiting import eventually, until
from tests.support.frameworks.apscheduler_differential import difference

pytestmark = pytest.mark.tier("slow")

NEVER_LATE = {"misfire_grace_time": None}
"""However busy the machine is."""
LAST, STATE = "kvraft/last/apscheduler/shop/", "kvraft/jobs/apscheduler%2Fshop/"


@pytest.fixture
def kv(kvraft_store):
    with Client(kvraft_store.endpoints) as client:
        yield client


def scheduler(**options):
    executors = {"default": OnceExecutor("shop", **options)}
    return BackgroundScheduler(executors=executors, job_defaults=NEVER_LATE, timezone=UTC)


def async_scheduler():
    executors = {"default": AsyncIOOnceExecutor("shop")}
    return AsyncIOScheduler(executors=executors, job_defaults=NEVER_LATE, timezone=UTC)


def shut_down(one, **options):
    """Shut a scheduler down once its thread has submitted and removed all one-off jobs.

    A job can run before its removal, which raises JobLookupError in a scheduler that has stopped.
    """
    try:
        if isinstance(one, BackgroundScheduler):
            until(lambda: not any(isinstance(job.trigger, DateTrigger) for job in one.get_jobs()))
    finally:
        one.shutdown(**options)


@contextmanager
def started(*schedulers):
    with ExitStack() as stack:
        for each in schedulers:
            each.start()
            stack.callback(shut_down, each)
        yield


def ago(**amount):
    return datetime.now(UTC) - timedelta(**amount)


def events_of(code, *schedulers):
    found = []
    for each in schedulers:
        each.add_listener(found.append, code)
    return found


def send_mail(to):
    """Be a job that has a name."""


# -- Beside the original


def test_the_comparison_finds_a_dispatcher_that_ignores_running_instances(monkeypatch):
    monkeypatch.setattr(Dispatcher, "_running", lambda *_given: [])
    assert difference(6)[1]  # a seed whose history has overlapping runs


# -- Names


def test_a_job_has_one_name_in_every_process():
    plain = BackgroundScheduler()
    named = plain.add_job(send_mail, "interval", hours=1, args=["ann"])
    assert name_of(named).endswith(":send_mail ('ann',){} interval[1:00:00]")
    assert name_of(plain.add_job(print, "interval", hours=1, id="report")) == "report"
    for function, given in (lambda: None, []), (partial(print, 1), []), (send_mail, [object()]):
        with pytest.raises(InvalidRequest, match="pass an ID with add_job"):
            name_of(plain.add_job(function, "interval", hours=1, args=given))


def test_a_trigger_is_described_without_its_default_start():
    start = datetime(2026, 1, 1, 0, 0, 1, 5, tzinfo=UTC)

    def described(seconds, **options):
        interval = IntervalTrigger(
            hours=1, start_date=start + timedelta(seconds=seconds), **options
        )
        return describe(OrTrigger([interval, CronTrigger(hour=3)]))

    assert described(0) == described(7) != described(0, jitter=5)
    assert described(-5e-6) != described(7 - 5e-6), "whole seconds were chosen by the program"
    assert "start_date" not in describe(CalendarIntervalTrigger(days=2))


class Shop:
    def __init__(self, town, ran):
        self.town, self.ran = town, ran

    def close_day(self):
        self.ran.append(self.town)


@pytest.mark.parametrize("trigger", ["date", "interval"])
def test_a_second_job_with_the_name_of_another_is_refused(kv, caplog, trigger):
    ran, one, at = [], scheduler(), ago(seconds=1)
    when = {"run_date": at} if trigger == "date" else {"hours": 1, "next_run_time": at}
    for town in "north", "south", "west":
        one.add_job(Shop(town, ran).close_day, trigger, **when)
    with started(one):
        until(lambda: ran and caplog.text.count("another job has the same name") >= 2)
    assert len(ran) == 1


def test_namesakes_with_staggered_starts_are_refused(kv, caplog):
    one, start = scheduler(), ago().replace(microsecond=0)
    for minutes in 1, 2:
        at = start + timedelta(minutes=minutes)
        one.add_job(Shop(minutes, []).close_day, "interval", hours=1, start_date=at)
    with started(one):
        until(lambda: "another job has the same name" in caplog.text)


def collect(runs):
    runs.append(this_run().marker.rpartition(b"/")[2])


def test_a_job_that_changes_its_argument_keeps_its_record(kv):
    runs, one = [], scheduler()
    one.add_job(collect, "interval", seconds=0.1, args=[runs])
    with started(one):
        until(lambda: len(runs) >= 4)
    assert len(list(kv.list(LAST))) == 1


@pytest.mark.parametrize("limit", [1, 2])
def test_namesakes_in_different_time_zones_run_up_to_a_shared_limit(kv, caplog, limit):
    ran, one, at = [], scheduler(), ago(hours=1).replace(minute=0, second=0, microsecond=0)
    skipped = events_of(EVENT_JOB_MAX_INSTANCES, one)

    def await_both():
        until(lambda: len(ran) + len(skipped) >= 2)

    def job():
        ran.append(this_run().marker)
        await_both()  # the first run must still be active when the second is dispatched

    for zone, hours in ("Etc/GMT+1", 0), ("Etc/GMT+2", 1):
        first = (at + timedelta(hours=hours)).astimezone(ZoneInfo(zone))
        trigger = CronTrigger(hour=first.hour, timezone=zone)
        one.add_job(job, trigger, next_run_time=first, max_instances=limit)
    assert len({name_of(each) for each in one.get_jobs()}) == 1
    with started(one):
        await_both()
    assert (len(ran), len(set(ran)), len(skipped)) == (limit, limit, 2 - limit)
    assert "same name" not in caplog.text


def test_equal_jobs_that_are_added_one_after_the_other_all_run(kv):
    ran, one, together = [], scheduler(), threading.Barrier(5, timeout=30)

    def job():
        ran.append(together.wait())

    with started(one):
        for _ in range(5):
            one.add_job(job)
        until(lambda: len(ran) == 5)


def test_a_coroutine_that_a_thread_would_not_await_is_refused(kv, caplog):
    async def job():
        """Be awaited."""

    one = scheduler()
    with started(one):
        one.add_job(job, id="report")
        until(lambda: "use AsyncIOScheduler with AsyncIOOnceExecutor" in caplog.text)
    assert list(kv.list("kvraft/")) == []


# -- Runs


def test_one_of_several_schedulers_runs_a_due_job(kv):
    ran, at = Counter(), ago(seconds=-0.3)

    def job(what):
        ran[what, this_run().marker] += 1

    def fail():
        ran["fail", None] += 1
        raise ZeroDivisionError

    every = [scheduler() for _ in range(3)]
    for each in every:
        each.add_job(job, "date", run_date=at, args=["mail"])
        each.add_job(job, "interval", seconds=0.2, jitter=0.2, args=["tick"])
        each.add_job(fail, "date", run_date=at, id="fail")
    with started(*every):
        until(lambda: Counter(what[0] for what in list(ran)) >= Counter(tick=3, mail=1, fail=1))
    assert set(ran.values()) == {1}
    assert sum(what[0] == "mail" for what in ran) == 1
    until(lambda: [each.state for each in Runs(kv).list()] == ["failed"])


def test_the_runs_that_a_record_of_release_0_3_has_missed_are_made_up(kv):
    last, one = ago(hours=3, minutes=1), scheduler()
    kv.put(LAST + "report", last.isoformat())
    executed = events_of(EVENT_JOB_EXECUTED, one)
    one.add_job(lambda: this_run().marker, "interval", hours=1, id="report", coalesce=False)
    with started(one):
        until(lambda: len(executed) == 3)
    times = [(last + timedelta(hours=hours)).isoformat() for hours in (1, 2, 3)]
    markers = [f"kvraft/once/apscheduler/shop/report/{each}".encode() for each in times]
    assert [each.retval for each in executed] == markers
    until(lambda: [json.loads(kv.get(each).value)["state"] for each in markers] == ["done"] * 3)
    assert kv.get(LAST + "report").value.decode() == times[-1]


def test_a_run_past_its_grace_time_is_missed_in_one_process(kv):
    kv.put(LAST + "report", ago(minutes=61).isoformat())
    every = [scheduler(), scheduler()]
    missed, executed = events_of(EVENT_JOB_MISSED, *every), events_of(EVENT_JOB_EXECUTED, *every)
    for each in every:
        each.add_job(int, "interval", hours=1, id="report", misfire_grace_time=30)
    with started(*every):
        until(lambda: missed)
    assert (len(missed), executed) == (1, [])


def test_a_job_does_not_run_beside_its_instance_in_another_process(kv):
    every, release, ran = [scheduler(), scheduler()], threading.Event(), []
    skipped = events_of(EVENT_JOB_MAX_INSTANCES, every[1])
    for each in every:
        each.add_job(lambda: (ran.append(1), release.wait(30)), "interval", seconds=0.1, id="slow")
    with started(every[0]):
        until(lambda: ran)
        every[0].pause()
        with started(every[1]):
            until(lambda: len(skipped) >= 2)
            assert ran == [1]
            release.set()
            until(lambda: len(ran) > 1)


def test_the_run_of_a_dead_process_does_not_block_the_next(kv):
    last, ran, one = ago(minutes=61).isoformat(), [], scheduler()
    kv.put(LAST + "report", last)
    dead = {"state": "running", "token": 7, "lock": "kvraft/runs/dead"}
    kv.put(f"kvraft/once/apscheduler/shop/report/{last}", json.dumps(dead))
    one.add_job(ran.append, "interval", hours=1, args=[1], id="report")
    with started(one):
        until(lambda: ran)


def test_a_process_without_a_free_thread_leaves_a_job_to_the_others(kv):
    busy, idle, release, ran = scheduler(max_workers=1), scheduler(), threading.Event(), []
    busy.add_job(lambda: (ran.append("slow"), release.wait(30)), id="slow")
    with started(busy):
        until(lambda: ran)
        at = ago()
        for name, each in ("busy", busy), ("idle", idle):
            each.add_job(ran.append, run_date=at, args=[name], id="quick")
        with started(idle):
            until(lambda: len(ran) == 2)
        release.set()
    assert ran == ["slow", "idle"]


def test_writes_are_committed_with_the_run_or_the_run_is_listed(kv):
    one = scheduler()
    executed = events_of(EVENT_JOB_EXECUTED, one)
    kv.put("text", "no number")
    one.add_job(lambda: this_run().write(op.put("good", "yes")), id="good")
    one.add_job(lambda: this_run().write(op.update("text", "value += 1")), id="refused")
    with started(one):
        until(lambda: len(executed) == 2)
    until(lambda: kv.get("good"))
    until(lambda: [each.state for each in Runs(kv).list()] == ["failed"])


@pytest.mark.parametrize("has_ids", [False, True])
def test_shutdown_waits_for_the_jobs_that_were_submitted(kv, monkeypatch, has_ids):
    monkeypatch.setattr("kvraft_client.apscheduler.WAIT_S", 60)
    ran, one = Counter(), scheduler(max_workers=1)

    def job(number):
        until(lambda: not one.running)
        ran[number] += 1

    for number in range(4):
        one.add_job(job, args=[number], id=f"job{number}" if has_ids else None)
    with started(one):
        until(lambda: not one.get_jobs())
    assert ran == Counter(range(4))


def test_a_job_that_an_outage_keeps_from_running_is_reported_at_shutdown(kvraft_store, caplog):
    one = scheduler()
    one.start()
    with kvraft_store.unreachable():
        one.add_job(int, id="late", name="late")
        until(lambda: any(each.job.id == "late" for each in dispatcher_of(one).due))
        shut_down(one, wait=False)
    assert 'Job "late" is due, but might not run' in caplog.text


def test_an_executor_can_be_removed_before_the_start():
    one = scheduler()
    one.remove_executor("default")
    one.add_executor(OnceExecutor("other"))  # refused if the alias is still taken


def dispatcher_of(one):
    return one._lookup_executor("default")._dispatcher


def test_no_job_is_claimed_for_a_scheduler_whose_loop_has_ended(kv):
    """As after KeyboardInterrupt in a BlockingScheduler."""
    ran, one = [], scheduler()
    one._process_jobs = lambda: None
    one.add_job(ran.append, "interval", hours=1, args=[1], id="old", next_run_time=ago(minutes=1))
    one.add_job(int, "interval", hours=1, id="other")
    with started(one):
        until(lambda: stored_next(kv, "other"))
        assert not ran
        one.remove_job("old")


def test_a_failure_of_the_job_store_delays_a_job_only_while_it_lasts(kv, monkeypatch, caplog):
    ran, one = [], scheduler()
    one.add_job(ran.append, "interval", seconds=0.1, args=[1], id="report")
    with monkeypatch.context() as patched:
        patched.setattr(one, "get_job", lambda *_given: 1 / 0)
        one.start()
        until(lambda: "from its job store" in caplog.text)
    until(lambda: ran)
    one.shutdown()


def test_a_paused_scheduler_does_not_keep_removed_jobs(kv):
    one = scheduler()
    one.start(paused=True)
    job = weakref.ref(one.add_job(int, "interval", hours=1, id="report"))
    one.remove_job("report")
    until(lambda: gc.collect() >= 0 and job() is None)
    one.shutdown()


def test_a_claim_that_cannot_start_is_left_to_another_process(kv, monkeypatch):
    ran, at, every = [], ago(), [scheduler(), scheduler()]
    for number, each in enumerate(every):
        each.add_job(ran.append, run_date=at, args=[number], id="report")
    launched = []
    with monkeypatch.context() as patched:
        patched.setattr(OnceExecutor, "_launch", lambda _self, batch: launched.append(batch))
        with started(every[0]):
            until(lambda: launched and not list(kv.list("kvraft/")))
    with started(every[1]):
        until(lambda: ran == [1])


# -- Changes by the program


def test_a_job_runs_by_hand_under_an_id_of_its_own(kv, caplog):
    caplog.set_level("INFO", "apscheduler")
    ran, one = [], scheduler()
    with started(one):
        for number in 1, 2:
            now = {"next_run_time": ago(), "replace_existing": True}
            one.add_job(ran.append, "interval", hours=9, args=[number], id="report", **now)
            until(lambda: ran == [1])
        until(lambda: "is not run at the requested time" in caplog.text)
        for number in 3, 4:
            one.add_job(ran.append, args=[number], id="report by hand", max_instances=2)
            until(lambda number=number: ran[-1] == number)
    assert ran == [1, 3, 4]


def stored_next(kv, job):
    entry = kv.get(STATE + job)
    return entry and datetime.fromisoformat(json.loads(entry.value)["next"])


def test_only_a_change_of_the_time_postpones_a_job(kv):
    last, one = ago(minutes=30), scheduler()
    kv.put(LAST + "report", last.isoformat())
    one.add_job(int, "interval", hours=1, id="report")
    with started(one):
        until(lambda: stored_next(kv, "report"))
        one.modify_job("report", name="renamed", max_instances=3)
        one.add_job(int, "interval", hours=1, id="later")
        until(lambda: stored_next(kv, "later"))
        assert stored_next(kv, "report") == last + timedelta(hours=1)
        tomorrow = ago(days=-1)
        one.modify_job("report", next_run_time=tomorrow)
        until(lambda: stored_next(kv, "report") == tomorrow)


@pytest.mark.parametrize("minutes", [5, 90])
def test_a_first_time_that_the_program_chooses_postpones_a_due_job(kv, minutes):
    kv.put(LAST + "report", ago(minutes=61).isoformat())
    one, later = scheduler(), ago(minutes=-minutes)
    one.add_job(int, "interval", hours=1, id="report", next_run_time=later)
    with started(one):
        until(lambda: stored_next(kv, "report"))
    assert stored_next(kv, "report") == later


@pytest.mark.parametrize("stop", ["remove_job", "remove_all_jobs", "pause_job"])
def test_a_job_that_the_program_has_stopped_does_not_run(kv, stop):
    ran, one = Counter(), scheduler()
    one.add_job(ran.update, "interval", seconds=0.1, args=[["stopped"]], id="default")
    with started(one):
        until(lambda: ran["stopped"])
        getattr(one, stop)("default")  # for `remove_all_jobs`, the alias of the job store
        one.add_job(ran.update, "interval", seconds=0.1, args=[["other"]], id="other")
        until(lambda: ran["other"])  # the dispatcher has finished any claim that was under way
        stopped_at, before = ago(), ran["other"]
        until(lambda: ran["other"] >= before + 4)
    assert datetime.fromisoformat(kv.get(LAST + "default").value.decode()) <= stopped_at


def test_a_last_run_in_the_future_is_reported(kv, caplog):
    kv.put(LAST + "report", "2099-01-01T00:00:00+00:00")
    one = scheduler()
    one.add_job(print, "interval", hours=1, id="report")
    with started(one):
        until(lambda: "in the future by this machine's clock" in caplog.text)


def test_a_state_written_by_a_wrong_clock_is_replaced(kv):
    one = scheduler()
    job = one.add_job(int, "interval", hours=1, id="report")
    wrong = {"trigger": describe(job.trigger), "next": "2099-01-01T00:00:00+00:00", "last": None}
    kv.put(STATE + "report", json.dumps(wrong | {"running": [], "written": 4e9}))
    with started(one):
        until(lambda: stored_next(kv, "report") == job.next_run_time)


def test_an_unreadable_record_does_not_stop_other_jobs(kv, caplog):
    kv.put(LAST + "broken", "no time")
    ran, one = [], scheduler()
    for name in "broken", "good":
        one.add_job(ran.append, "interval", seconds=0.1, args=[name], id=name)
    with started(one):
        until(lambda: len(ran) >= 2)
    assert set(ran) == {"good"}
    assert caplog.text.count("cannot be scheduled") == 1


@pytest.mark.parametrize("jitter", [None, 9])
@pytest.mark.parametrize("is_live", [False, True])
def test_fire_times_advance_through_the_repeated_hour(monkeypatch, jitter, is_live):
    """APScheduler's own loop repeats this job many times, or does not end."""
    monkeypatch.setattr(random, "uniform", random.Random(1).uniform)
    zone = ZoneInfo("Europe/Berlin")
    first = datetime(2026, 10, 24, 2, 30, tzinfo=zone)
    job = BackgroundScheduler().add_job(
        int, "cron", hour=2, minute=30, jitter=jitter, timezone=zone
    )
    timeline = Timeline(("", ""), job, Permit(), first, first, None)
    for _ in range(20):
        times, end = [timeline.next], timeline.next + timedelta(days=2)
        while times[-1] < end:
            times.append(timeline.after(times[-1], times[-1] if is_live else end))
        hours = [f"{each:%d %H:%M}" for each in times if f"{each:%d %H}" != "25 01"]
        assert hours == ["24 00:30", "25 00:30", "26 01:30"]
        assert len(times) <= 4, "at most one more run, in the second pass of the hour"


# -- Outages


def test_a_job_that_is_due_during_an_outage_runs_afterwards(kv, kvraft_store, caplog):
    ran, one = [], scheduler()
    kvraft_store.cut()
    one.add_job(ran.append, run_date=ago(seconds=-0.1), args=[1], id="report")
    with started(one):
        until(lambda: "waiting for the store" in caplog.text)
        kvraft_store.heal()
        until(lambda: ran)
    assert ran == [1]


def test_a_claim_whose_answer_is_lost_runs_once(kv, kvraft_store):
    ran, one = [], scheduler()
    with started(one):
        one.add_job(int, id="first")
        until(lambda: kv.get(LAST + "first") and not list(Runs(kv).list()))
        kvraft_store.lose_answer()
        one.add_job(ran.append, args=[1], id="report")
        until(lambda: ran)
    until(lambda: not list(Runs(kv).list()))
    assert ran == [1]


# -- asyncio


@pytest.mark.asyncio
async def test_coroutines_and_listeners_run_on_the_event_loop(kv):
    ran, at, loop = [], ago(seconds=-0.2), asyncio.get_running_loop()

    async def coroutine():
        ran.append(("coroutine", asyncio.get_running_loop(), bool(this_run())))

    def function():
        ran.append(("function", loop, bool(this_run())))

    def listener(_event):
        ran.append(("listener", asyncio.get_running_loop(), True))

    every = [async_scheduler(), async_scheduler()]
    for each in every:
        each.add_listener(listener, EVENT_JOB_EXECUTED)
        each.add_job(coroutine, run_date=at, id="coroutine")
        each.add_job(function, run_date=at, id="function")
    with started(*every):
        await eventually(lambda: len(ran) >= 4)
    await eventually(lambda: not any(each.running for each in every))
    names = "coroutine", "function", "listener", "listener"
    assert Counter(ran) == Counter((name, loop, True) for name in names)


@pytest.mark.asyncio
async def test_a_coroutine_has_the_context_variables_of_the_start(kv):
    tenant, seen, one = ContextVar("tenant"), [], async_scheduler()

    async def job():
        seen.append(tenant.get(None))

    tenant.set("shop")
    one.add_job(job, id="report")
    with started(one):
        await eventually(lambda: seen and len(asyncio.all_tasks()) == 1)
    await eventually(lambda: not one.running)
    assert seen == ["shop"]


@pytest.mark.asyncio
async def test_a_blocked_event_loop_leaves_its_jobs_to_the_others(kv):
    ran, blocked, healthy = [], async_scheduler(), scheduler()

    async def job():
        """Be claimed only while the event loop runs."""

    blocked.add_job(job, "interval", seconds=0.1, id="report")
    healthy.add_job(ran.append, "interval", seconds=0.1, args=[1], id="report")
    with started(blocked, healthy):
        until(lambda: len(ran) >= 3)
        assert not blocked._lookup_executor("default")._instances
    await eventually(lambda: not blocked.running and len(asyncio.all_tasks()) == 1)


@pytest.mark.asyncio
async def test_a_job_that_becomes_due_during_a_read_still_needs_the_event_loop(kv, monkeypatch):
    ran, earlier, blocked, read = [], scheduler(), async_scheduler(), Schedule.read
    earlier.add_job(ran.append, "interval", seconds=0.3, args=[1], id="report")
    with started(earlier):
        until(lambda: ran)

    async def job():
        """Be claimed only while the event loop runs."""

    def slow_read(*arguments):
        until(lambda: datetime.now(UTC) > due)
        return read(*arguments)

    monkeypatch.setattr(Schedule, "read", slow_read)
    due = blocked.add_job(job, "interval", seconds=0.3, id="report").trigger.start_date
    executor = blocked._lookup_executor("default")
    with started(blocked):
        until(lambda: executor._is_asked or executor._instances)
        assert not executor._instances
    await eventually(lambda: not blocked.running and len(asyncio.all_tasks()) == 1)


@pytest.mark.asyncio
async def test_shutdown_cancels_a_coroutine_and_its_run_is_listed(kv):
    one, began = async_scheduler(), asyncio.Event()

    async def job():
        began.set()
        await asyncio.Event().wait()

    one.add_job(job, id="report")
    with started(one):
        await began.wait()
    await eventually(lambda: len(asyncio.all_tasks()) == 1)
    await eventually(lambda: [each.state for each in Runs(kv).list()] == ["failed"])


@pytest.mark.asyncio
async def test_an_outage_takes_no_thread_of_the_event_loop(kv, kvraft_store, caplog, monkeypatch):
    monkeypatch.setattr(asyncio.get_running_loop(), "run_in_executor", None)
    ran, one = [], async_scheduler()

    async def job():
        ran.append(1)

    kvraft_store.cut()
    for number in range(8):
        one.add_job(job, id=f"job{number}")
    with started(one):
        await eventually(lambda: "waiting for the store" in caplog.text)
        kvraft_store.heal()
        await eventually(lambda: len(ran) == 8 and len(asyncio.all_tasks()) == 1)
    await eventually(lambda: not one.running)
    monkeypatch.undo()


def test_the_example_of_the_manual(kv):
    page = (ROOT / "docs/schedulers.md").read_text()
    (example,) = re.findall(r"```python\n(from apscheduler.*?)```", page, re.DOTALL)
    ran = []
    names = {"send_report": lambda: ran.append(1)}
    kv.put(LAST + "report", ago(days=1).isoformat())
    exec(example, names)
    until(lambda: ran or (stored_next(kv, "report") and stored_next(kv, "report") > ago()))
    names["scheduler"].shutdown()
    assert stored_next(kv, "report").astimezone().hour == 3
