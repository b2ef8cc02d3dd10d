"""The names of APScheduler jobs and the descriptions of their triggers, across processes."""

import os
import random
import time
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from types import SimpleNamespace
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
import time_machine
from apscheduler.jobstores.memory import MemoryJobStore
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.triggers.calendarinterval import CalendarIntervalTrigger
from apscheduler.triggers.combining import OrTrigger
from apscheduler.triggers.cron import CronTrigger

from kvraft_client._scheduling.arguments import OBJECTS_MAX
from kvraft_client._scheduling.batch import Permit
from kvraft_client._scheduling.job_names import describe
from kvraft_client._scheduling.timeline import Timeline
from kvraft_client._scheduling.timelines import Change, Notice, Timelines
from kvraft_client.apscheduler import OnceExecutor, name_of
from tests.harness.commands import run_python

pytestmark = pytest.mark.tier("slow")


def report(*_given, **_named):
    """Be a job that has a name."""


# -- Sets as arguments


NAMES_OF_SETS = """
from collections import defaultdict, deque, namedtuple
from dataclasses import make_dataclass
from datetime import date
from enum import Enum
from pathlib import Path
from types import SimpleNamespace

from apscheduler.schedulers.background import BackgroundScheduler
from kvraft_client.apscheduler import name_of
from pydantic import BaseModel

def report(*given, **named): ...

class Model(BaseModel, frozen=True, extra="allow"):
    part: object

class Slotted:
    __slots__ = "part", "hidden"
    def __init__(self, part): self.part, self.hidden = part, {Slotted.__new__(Slotted), 1}
    def __repr__(self): return f"<Ann's {self.part}>"

class Tags(set): ...

words = "eu us asia africa oceania arctic".split()
Region, Shop = Enum("Region", words), make_dataclass("Shop", ["towns"], frozen=True, slots=True)
cycle = [set(words)]
cycle.append(cycle)
for value in (
    set(words), frozenset(words), Tags(words), {*words, 1, 2, None}, set(Region), cycle,
    set(map(str.encode, words)), set(map(Path, words)), {(1, each) for each in words},
    {date(2030, 1, day) for day in range(1, 7)}, set(map(Shop, words)),
    {frozenset({each, each * 2, each * 3}) for each in words},
    [{"a": (set(words),)}], {frozenset(words): 1}, defaultdict(set, a=set(words)),
    deque([set(words)]), namedtuple("Pair", "a")(set(words)), Shop(set(words)),
    SimpleNamespace(towns=[set(words)]),
    Model(part=Model(part=[Model(part=set(words))])), Model(part=1, extra=set(Region)),
    {Model(part=each) for each in words}, Slotted(Slotted(set(words))),
):
    for given in {"args": [value]}, {"kwargs": {"where": value}}:
        print(name_of(BackgroundScheduler().add_job(report, "cron", hour=3, **given)))
"""


def test_a_job_with_a_set_has_one_name_whatever_the_hash_seed():
    first, *others = (
        run_python("-c", NAMES_OF_SETS, env=os.environ | {"PYTHONHASHSEED": seed}, check=True)
        for seed in "123"
    )
    names = first.stdout.splitlines()

    assert len(set(names)) == 46
    assert [each.stdout.splitlines() for each in others] == [names, names]


@pytest.mark.parametrize(
    "value",
    [
        set(),
        {"eu"},
        {8, 1, 10, 100, -3},
        frozenset({2.5, 10, True, Decimal("0.5")}),
        {(8, 1), (1, 2), (10, 0), (3, 3)},
        {UUID(int=number) for number in (8, 1, 100)},
        {timedelta(days=number) for number in range(12)},
        {datetime(2030, 1, day, tzinfo=UTC) for day in range(1, 12)},
        {"us": 1, "eu": 2},
        "{'us', 'eu'}",
        SimpleNamespace(a=SimpleNamespace(b={8, 1, 10, 100, -3})),
    ],
    ids=lambda value: repr(value)[:20],
)
def test_a_name_that_was_stable_in_0_7_stays(value):
    job = BackgroundScheduler().add_job(report, "cron", hour=3, args=[value])

    assert name_of(job) == f"{__name__}:report ({value!r},){{}} cron[hour='3']"


# -- Jobs that share a record


@pytest.fixture
def scheduler(kvraft_store):  # the executor finds the store in the environment
    one = BackgroundScheduler(executors={"default": OnceExecutor("shop")}, timezone=UTC)
    yield one
    one.shutdown()


def requests_for_ids(caplog):
    warnings = [each for each in caplog.records if each.levelname == "WARNING"]
    return sum("id=" in each.getMessage() for each in warnings)


LATER = datetime(2090, 1, 1, tzinfo=UTC)
NAMESAKES = {
    "zones": [
        {"trigger": "cron", "hour": 9, "timezone": it} for it in ("Asia/Tokyo", "Asia/Dubai")
    ],
    "date ranges": [
        {"trigger": "cron", "hour": 9, "end_date": LATER},
        {"trigger": "cron", "hour": 9, "start_date": LATER + timedelta(days=1)},
    ],
    "equal": [{"trigger": "interval", "hours": 1}] * 2,
    "one-off": [{"trigger": "date", "run_date": LATER}] * 2,
}


@pytest.mark.parametrize("jobs", NAMESAKES.values(), ids=NAMESAKES)
@pytest.mark.parametrize("is_started", [False, True])
def test_jobs_that_share_a_record_get_one_warning(scheduler, caplog, jobs, is_started):
    if is_started:
        scheduler.start(paused=True)
    for each in jobs:
        scheduler.add_job(report, **each)
    if not is_started:
        scheduler.start(paused=True)
    assert requests_for_ids(caplog) == 1

    scheduler.add_jobstore(MemoryJobStore(), "other")  # the executor lists all jobs again
    assert requests_for_ids(caplog) == 1


def test_jobs_with_records_of_their_own_get_no_warning(scheduler, caplog):
    scheduler.start(paused=True)
    for number, each in enumerate(NAMESAKES["zones"]):
        scheduler.add_job(report, id=f"{number}", **each)
        scheduler.add_job(report, id=f"{number}", replace_existing=True, **each)
        scheduler.add_job(report, args=[number], **each).modify(name="renamed")
        scheduler.add_job(report, **each).remove()
        scheduler.add_job(report, "date", run_date=LATER + timedelta(microseconds=number))
    scheduler.remove_all_jobs()
    scheduler.add_job(report, args=[0], **NAMESAKES["zones"][0])

    assert requests_for_ids(caplog) == 0


class Computed:
    def __repr__(self):
        return repr({"eu", "us"})


class Hashed(SimpleNamespace):
    def __hash__(self):
        return hash(self.name.upper())


def nested(value):
    return SimpleNamespace(a=SimpleNamespace(b=value))


@pytest.mark.parametrize(
    ("value", "warnings"),
    [
        (Computed(), 1),
        ({Hashed(name="eu"), Hashed(name="us")}, 1),
        (nested([*([] for _ in range(OBJECTS_MAX)), {"eu", "us"}]), 1),
        (nested([{"eu", "us"}, {1, 2}, {"a": 1, "b": 2}, "{a, b}"]), 0),
    ],
)
def test_a_name_that_may_vary_gets_a_warning(scheduler, caplog, value, warnings):
    scheduler.start(paused=True)
    scheduler.add_job(report, "cron", hour=3, kwargs={"where": value})
    scheduler.add_job(report, "cron", hour=3, args=[value], id="named")

    assert requests_for_ids(caplog) == warnings


def test_a_calendar_job_whose_name_changes_daily_gets_a_warning(scheduler, caplog):
    scheduler.start(paused=True)
    scheduler.add_job(report, CalendarIntervalTrigger(weeks=1), id="weekly")
    scheduler.add_job(report, CalendarIntervalTrigger(weeks=1, start_date=LATER.date()))
    assert requests_for_ids(caplog) == 0

    scheduler.add_job(report, CalendarIntervalTrigger(weeks=1))
    assert requests_for_ids(caplog) == 1


# -- Calendar intervals without a start date


MONDAY = datetime(2030, 1, 7, tzinfo=UTC)


def weekly(zone="UTC", **options):
    return CalendarIntervalTrigger(weeks=1, hour=7, timezone=zone, **options)


@pytest.mark.parametrize("zone", ["Asia/Tokyo", "America/Los_Angeles", "Pacific/Kiritimati"])
def test_a_default_start_date_is_left_out_at_every_hour(zone):
    descriptions = set()
    for hours in range(48):
        with time_machine.travel((MONDAY + timedelta(hours=hours, minutes=30)).timestamp()):
            today_here, today_there = date(*time.localtime()[:3]), datetime.now(ZoneInfo(zone))
            for start in None, today_here, today_there.date():  # the defaults of all versions
                descriptions.add(describe(weekly(zone, start_date=start)))

    assert len(descriptions) == 1
    assert describe(weekly(zone, start_date=date(2020, 1, 1))) not in descriptions


@pytest.mark.parametrize("combine", [lambda it: it, lambda it: OrTrigger([it])])
@pytest.mark.parametrize("event", ["reloaded", "postponed", "resumed"])
def test_a_default_start_date_stays_left_out_on_later_days(event, combine):
    """Otherwise the next deployment would find a changed trigger, and start the week again."""
    timelines, scheduler = Timelines(), BackgroundScheduler()
    permit, first = Permit(), MONDAY + timedelta(days=7)

    def notify(change, at):
        trigger = combine(weekly(start_date=MONDAY.date()))  # a job store returns a new object
        job = scheduler.add_job(report, trigger, id="weekly")
        notice = Notice(change, datetime.now(UTC), ("default", "weekly"), job, at, permit=permit)
        timelines.apply(notice, is_paused=False)
        for each in [each for each in timelines if each.until is not None]:
            timelines.drop(each)
        return [each.description for each in timelines]

    with time_machine.travel((MONDAY + timedelta(hours=12)).timestamp()) as clock:
        described = notify(Change.ADDED, first)
        clock.shift(timedelta(days=3))
        if event == "resumed":
            assert notify(Change.MODIFIED, None) == []
        change = Change.SEEN if event == "reloaded" else Change.MODIFIED

        assert notify(change, first + timedelta(hours=event == "postponed")) == described
        assert described == [describe(combine(weekly()))]


# -- Jitter


def test_jitter_never_moves_a_run_before_its_time_when_clocks_go_back(monkeypatch):
    monkeypatch.setattr(random, "uniform", random.Random(1).uniform)
    zone = ZoneInfo("Europe/Berlin")
    eve = datetime(2026, 10, 24, 2, 30, tzinfo=zone)
    slot = datetime(2026, 10, 25, 0, 30, tzinfo=UTC)
    trigger = CronTrigger(hour=2, minute=30, jitter=3_600, timezone=zone)
    timeline = Timeline(
        ("", ""), BackgroundScheduler().add_job(int, trigger), Permit(), eve, eve, None
    )
    for _ in range(100):
        times = [eve.astimezone(UTC)]
        while (at := timeline.after(times[-1], times[-1])) < slot + timedelta(hours=12):
            times.append(at)

        assert 1 <= len(times[1:]) <= 2, "one run for each pass of the repeated hour"
        assert times[1] >= slot
