"""Several Celery beats on one store, with a simulated clock and a broker in memory."""

import re
from datetime import UTC, datetime, timedelta
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest
from celery import Celery
from celery.beat import Service
from celery.schedules import BaseSchedule, crontab

from kvraft_client import Client, InvalidRequest, NoSpace
from kvraft_client._scheduling.records import Schedule
from kvraft_client.celery import Scheduler
from kvraft_client.idempotency import Runs
from tests.harness.paths import ROOT
from tests.support.frameworks.beat_differential import difference

pytestmark = pytest.mark.tier("slow")

NOON = datetime(2026, 12, 22, 12, tzinfo=UTC)
HOUR, DAY = 3_600, 86_400
LAST = "kvraft/last/beat/shop/"


class Beats:
    """Starts beats, moves their clock, and collects what they have sent."""

    def __init__(self):
        self.now, self.queue = NOON - timedelta(minutes=1), uuid4().hex

    def app(self, broker="memory://", **settings):
        app = Celery("shop", broker=broker, set_as_current=False)
        app.now = lambda: self.now
        app.conf.update(task_default_queue=self.queue, result_expires=None, **settings)
        return app

    def start(self, *names, task=None, **settings):
        """Start a beat with some of three entries."""
        every = {"report": crontab(hour=12, minute=0), "poll": 60.0, "digest": 7.0 * DAY}
        entries = {name: {"task": task or name, "schedule": every[name]} for name in names}
        return Scheduler(self.app(beat_schedule=entries, **settings))

    def at(self, seconds, *beats):
        """Let the beats do what is due some seconds after noon; return what was sent."""
        self.now = NOON + timedelta(seconds=seconds)
        for each in beats:
            while each.tick() == 0:
                pass
        with self.app().connection_for_read() as connection:
            queue = connection.SimpleQueue(self.queue)
            sent = [queue.get_nowait().headers["task"] for _ in range(queue.qsize())]
            queue.close()
        return sorted(sent)


@pytest.fixture
def beats(kvraft_store):
    return Beats()


@pytest.fixture
def kv(kvraft_store):
    with Client(kvraft_store.endpoints) as client:
        yield client


def test_the_comparison_finds_a_scheduler_that_forgets_since_when_an_entry_waits():
    class Forgetful(Scheduler):
        def _declare(self):
            pass

    assert difference(0, Forgetful)[1]


def test_each_due_task_is_sent_by_one_beat(beats, kv):
    one = beats.start("report", "poll")
    beats.now += timedelta(seconds=20)
    two = beats.start("report", "poll")
    assert beats.at(0.5, two, one) == ["poll", "report"]
    assert beats.at(20.5, two, one) == []
    assert beats.at(61, one, two) == ["poll"]
    assert beats.at(122, two) == ["poll"]
    assert kv.get(LAST + "report").value == b"2026-12-22T12:00:00.500000+00:00"
    assert kv.get("kvraft/once/beat/shop/report/2026-12-22T12:00:00.500000+00:00")


def test_a_record_of_release_0_3_is_honoured(beats, kv):
    kv.put(LAST + "digest", (NOON - timedelta(days=6)).isoformat())
    one = beats.start("digest")
    assert beats.at(DAY - 1, one) == []
    assert beats.at(DAY, one) == ["digest"]


def test_an_entry_that_only_one_beat_has_survives_deployments(beats, kv):
    sent = []
    for day in range(8):
        without = beats.start("report")
        beats.at(day * DAY + 100, without)
        complete = beats.start("report", "digest")
        for hour in range(1, 24, 2):
            sent += beats.at(day * DAY + hour * HOUR, without, complete)
        complete.close()
        without.close()
    assert sent.count("digest") == 1


def test_an_entry_is_forgotten_after_hours_without_it_but_its_record_stays(beats, kv):
    """No beat closes here, as if each were killed."""
    assert beats.at(1, beats.start("report")) == ["report"]
    without = beats.start("digest")
    beats.at(2 * DAY, without)
    assert kv.get(LAST + "report").value.startswith(b"2026-12-22T12:00:01")
    beats.now += timedelta(hours=1)
    back = beats.start("report")
    assert beats.at(2 * DAY + 2 * HOUR, back) == []
    assert beats.at(3 * DAY, back) == ["report"]


def test_an_outage_of_all_beats_removes_nothing(beats):
    for each in beats.start("report", "poll"), beats.start("poll"):
        beats.at(1, each)
        each.close()
    beats.now = NOON + timedelta(days=3, hours=1)
    without = beats.start("poll")
    assert beats.at(3 * DAY + HOUR, without, beats.start("report")) == ["poll", "report"]


def test_two_programs_with_one_name_and_different_tasks_send_all_of_theirs(beats, caplog):
    for minute in range(3):
        one, other = beats.start("poll", task="shop.poll"), beats.start("poll", task="blog.poll")
        assert beats.at(minute * 60, other, one) == ["blog.poll", "shop.poll"]
        one.close()
        other.close()
    assert "give each application its own kvraft_schedule_name" in caplog.text


def test_an_entry_whose_task_is_renamed_keeps_its_record(beats, kv):
    old = beats.start("report", task="old")
    assert beats.at(1, old) == ["old"]
    old.close()
    new = beats.start("report", task="new")
    assert beats.at(2, new) == []
    assert beats.at(DAY, new) == ["new"]
    assert [each.key.decode() for each in kv.list(LAST)] == [LAST + "report"]


def test_schedules_with_different_names_are_independent(beats):
    every = [beats.start("report", kvraft_schedule_name=name) for name in ("shop", "shop/eu")]
    assert beats.at(1, *every) == ["report", "report"]


def test_an_entry_that_is_added_to_a_running_beat_is_sent_once(beats):
    every = [beats.start(), beats.start()]
    for each in every:
        each.add(name="poll", task="poll", schedule=60.0)
    assert beats.at(1, *every) == ["poll"]


def test_a_beat_starts_and_goes_on_during_an_outage(beats, kvraft_store, caplog):
    with kvraft_store.unreachable():
        one = beats.start("report")
        assert beats.at(1, one) == []
        assert beats.at(HOUR, one) == []
    assert beats.at(HOUR + 1, one) == ["report"]
    assert caplog.text.count("waiting for the store") == 1


def test_a_full_store_does_not_end_a_beat(beats, monkeypatch):
    def refuse(*_given):
        raise NoSpace("the store is full")

    one = beats.start("report")
    with monkeypatch.context() as patched:
        patched.setattr(Schedule, "claim", refuse)
        assert beats.at(1, one) == []
    assert beats.at(2, one) == ["report"]


def test_a_claim_whose_answer_is_lost_is_sent_once(beats, kvraft_store, kv):
    one, two = beats.start("poll"), beats.start("poll")
    assert beats.at(0, one, two) == ["poll"]
    kvraft_store.lose_answer()
    assert beats.at(60, one, two) == []
    assert beats.at(61, one, two) == ["poll"]
    assert beats.at(62, one, two) == []
    assert list(Runs(kv).list()) == []


def test_a_beat_without_a_broker_leaves_the_task_to_the_others(beats, closed_port, caplog):
    lost, healthy = beats.start("report", broker=f"amqp://{closed_port}"), beats.start("report")
    assert beats.at(1, lost, healthy) == ["report"]
    assert "the broker is unreachable" in caplog.text


def test_a_beat_fails_over_to_its_second_broker(beats, closed_port):
    one = beats.start("poll", broker=f"amqp://{closed_port};memory://")
    assert beats.at(1, one) + beats.at(61, one) == ["poll", "poll"]


def test_a_schedule_that_is_always_due_is_sent_at_the_pace_that_it_returns(beats):
    class Always(BaseSchedule):
        def is_due(self, last_run_at):
            return True, 30

    every = [beats.start(), beats.start()]
    for each in every:
        each.add(name="poll", task="poll", schedule=Always())
    assert [beats.at(seconds, *every) for seconds in (0, 29, 30)] == [["poll"], [], ["poll"]]


def test_a_crontab_is_not_sent_without_pause_in_the_repeated_hour(beats):
    """Celery 5.7's own scheduler does that if it starts within the second pass."""
    zone, start = ZoneInfo("Europe/Berlin"), datetime(2026, 10, 25, 1, 10, tzinfo=UTC)
    beats.now = start
    app = beats.app(timezone=zone.key)
    app.conf.beat_schedule = {"poll": {"task": "poll", "schedule": crontab("*/15")}}
    app.now = lambda: beats.now.astimezone(zone)
    one, sent = Scheduler(app), []
    for minute in range(60):
        beats.now = start + timedelta(minutes=minute, seconds=1)
        for _ in range(3):
            one.tick()
        sent += [beats.now.minute] * len(beats.at((beats.now - NOON).total_seconds()))
    assert sent == [15, 30, 45, 0]


def test_a_task_that_cannot_be_sent_is_listed(beats, kv):
    one = beats.start()
    one.add(name="poll", task="poll", schedule=60.0, args=[object()])
    assert beats.at(1, one) == []
    assert [(each.name, each.state) for each in Runs(kv).list()] == [(b"beat/shop/poll", "failed")]


def test_a_faulty_schedule_does_not_stop_the_others(beats):
    class Faulty(BaseSchedule):
        def is_due(self, last_run_at):
            raise ZeroDivisionError

    one = beats.start("report")
    one.add(name="faulty", task="faulty", schedule=Faulty())
    assert beats.at(1, one) == ["report"]


def test_a_last_run_in_the_future_is_reported_and_can_be_deleted(beats, kv, caplog):
    kv.put(LAST + "report", "2099-01-01T00:00:00+00:00")
    one = beats.start("report")
    assert "in the future by this machine's clock" in caplog.text
    kv.delete(LAST + "report")
    assert beats.at(4 * HOUR, one) == []
    assert beats.at(DAY, one) == ["report"]


def test_a_beat_without_endpoints_does_not_start(beats, monkeypatch):
    monkeypatch.delenv("KVRAFT_ENDPOINTS")
    with pytest.raises(InvalidRequest, match="KVRAFT_ENDPOINTS"):
        beats.start("report")


def test_the_example_of_the_manual(beats, kv):
    page = (ROOT / "docs/schedulers.md").read_text()
    (example,) = re.findall(r"```python\n(app\.conf.*?)```", page, re.DOTALL)
    app = beats.app(beat_schedule={"poll": {"task": "poll", "schedule": 60.0}})
    exec(example, {"app": app})
    one = Service(app, scheduler_cls=app.conf.beat_scheduler).get_scheduler()
    assert beats.at(1, one) == ["poll"]
    assert kv.get(LAST + "poll")
