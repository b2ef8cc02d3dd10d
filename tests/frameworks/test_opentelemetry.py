"""The client's spans and histograms, as OpenTelemetry's SDK records them."""

import asyncio
import re
import threading
from io import BytesIO

import pytest
from apscheduler.events import EVENT_JOB_ERROR
from apscheduler.schedulers.background import BackgroundScheduler
from celery import Celery
from opentelemetry import metrics, trace
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from kvraft_client import AsyncClient, Client, ConditionFailed, LockTimeout, OutcomeUnknown
from kvraft_client.apscheduler import OnceExecutor
from kvraft_client.celery import Scheduler
from kvraft_client.idempotency import idempotent
from kvraft_client.settings import Settings
from tests.harness.commands import run_python
from tests.harness.paths import ROOT
from tests.harness.waiting import until
from tests.support.manual.doc_examples import blocks

MANUAL = ROOT / "docs/client.md"
SECRET = "4111111111111111"


class Recorder:
    """Providers that keep everything in memory."""

    def __init__(self):
        self._exporter, self._reader = InMemorySpanExporter(), InMemoryMetricReader()
        self.tracers = TracerProvider(shutdown_on_exit=False)
        self.tracers.add_span_processor(SimpleSpanProcessor(self._exporter))
        self.meters = MeterProvider([self._reader], shutdown_on_exit=False)

    def request(self):
        return self.tracers.get_tracer("shop").start_as_current_span("request")

    def spans(self, name=None):
        return [each for each in self._exporter.get_finished_spans() if name in (None, each.name)]

    def outcomes(self, name):
        """Return each span's outcome and error type, which is set if its status is ERROR."""
        found = self.spans(name)
        assert all(each.status.is_ok == ("error.type" not in each.attributes) for each in found)
        return [(it.attributes["kvraft.outcome"], it.attributes.get("error.type")) for it in found]

    def children(self, parent):
        own = parent.get_span_context().span_id
        return [each.name for each in self.spans() if each.parent and each.parent.span_id == own]

    def points(self, name):
        (resource,) = self._reader.get_metrics_data().resource_metrics
        (scope,) = resource.scope_metrics
        (metric,) = (each for each in scope.metrics if each.name == name)
        assert metric.unit == "s"
        return metric.data.data_points


@pytest.fixture
def recorder(monkeypatch):
    """A process can set the global providers only once, so replace their getters."""
    made = Recorder()
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: made.tracers)
    monkeypatch.setattr(metrics, "get_meter_provider", lambda: made.meters)
    return made


@pytest.fixture
def kv(kvraft_store):
    with Client(kvraft_store.endpoints) as client:
        yield client


def test_each_call_has_a_span_and_a_duration(recorder, kv):
    with recorder.request() as request:
        kv.put("card", "a")
        kv.get("card")
        kv.get("card")
        with kv.lease(ttl=5), kv.watch("card"):
            kv.status()
        kv.snapshot(BytesIO())

    assert recorder.children(request) == [
        "put", "get", "get", "lease.grant", "watch", "cluster.status", "lease.revoke",
        "cluster.snapshot",
    ]  # fmt: skip
    (put,) = recorder.spans("put")
    common = {"db.system.name": "kvraft", "server.address": put.attributes["server.address"]}
    assert put.kind is trace.SpanKind.CLIENT
    assert put.attributes == {
        **common, "db.operation.name": "put", "kvraft.outcome": "OK", "kvraft.retries": 0,
    }  # fmt: skip
    points = recorder.points("db.client.operation.duration")
    (reads,) = (each for each in points if each.attributes["db.operation.name"] == "get")
    assert (reads.count, reads.attributes) == (2, {**common, "db.operation.name": "get"})
    assert reads.explicit_bounds[0] == 0.001


def test_outcomes_are_recorded_without_keys_or_values(recorder, kv, kvraft_store):
    kv.put(SECRET, SECRET)
    with pytest.raises(ConditionFailed, match=SECRET):
        kv.put(SECRET, "b", when='value == "a"')
    kvraft_store.lose_answer()
    with pytest.raises(OutcomeUnknown):
        kv.put(SECRET, SECRET + "x")
    with pytest.raises(Exception, match=SECRET):
        kv.update(SECRET, "value += 1")
    assert not kv.try_cas(SECRET, "b", expect_absent=True)

    assert recorder.outcomes("put") == [
        ("OK", None), ("CONDITION_FAILED", None), ("UNKNOWN", "OutcomeUnknown"),
    ]  # fmt: skip
    assert recorder.outcomes("compare_and_set") == [("CONDITION_FAILED", None)]
    assert recorder.outcomes("update") == [("NOT_APPLIED", "WrongType")]
    assert recorder.spans("update")[0].attributes["db.response.status_code"] == "WRONG_TYPE"
    assert not [each for each in recorder.spans() if SECRET in each.to_json()]


def test_lock_waits_have_their_own_histogram(recorder, kv):
    with kv.lock("till", owner="ann"):
        assert kv.try_lock("till") is None
        with pytest.raises(LockTimeout):
            kv.lock("till", wait=0.2).acquire()

    assert recorder.outcomes("lock.acquire") == [
        ("OK", None), ("TIMED_OUT", None), ("TIMED_OUT", "LockTimeout"),
    ]  # fmt: skip
    assert recorder.spans("lock.acquire")[0].attributes["kvraft.lock.name"] == "till"
    points = recorder.points("kvraft.client.lock.wait.duration")
    assert sum(each.count for each in points) == 3
    assert max(each.max for each in points) >= 0.19
    assert not [each for each in points if "till" in each.attributes.values()]


def test_a_change_under_a_lock_has_a_span_for_the_wait_and_one_for_the_commit(recorder, kv):
    with recorder.request() as request:
        kv.modify("balance", lambda _: "1", lock="account")
    assert recorder.children(request) == ["lock.acquire", "compare_and_set"]


def test_concurrent_tasks_keep_their_parents_and_renewals_have_no_spans(recorder, kvraft_store):
    async def handle(kv, name):
        with recorder.request() as request:
            async with kv.lock(name, ttl=3) as lock:
                renewed_at = lock.lease.renewed_at
                while lock.lease.renewed_at == renewed_at:
                    await asyncio.sleep(0.05)
                await kv.put(name, "a", fence=lock)
        return request

    async def main():
        async with AsyncClient(kvraft_store.endpoints) as kv:
            return await asyncio.gather(handle(kv, "a"), handle(kv, "b"))

    for request in asyncio.run(main()):
        assert recorder.children(request) == ["lock.acquire", "put", "lock.release"]
    assert len(recorder.spans()) == 8


def test_background_threads_have_no_spans(recorder, kv):
    settings = Settings("shop/")
    with kv.lease(ttl=3) as lease:
        renewed_at = lease.renewed_at
        settings.refresh()
        until(lambda: lease.renewed_at != renewed_at)
    settings.close()

    assert [each.name for each in recorder.spans()] == ["lease.grant", "lease.revoke"]


def test_a_cancelled_wait_is_not_an_error(recorder, kvraft_store):
    async def main():
        async with AsyncClient(kvraft_store.endpoints) as kv, kv.lock("till", owner="ann"):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.05):
                    await kv.lock("till").acquire()
            await kv.get("a")

    asyncio.run(main())
    assert recorder.outcomes("lock.acquire") == [("OK", None), ("CANCELLED", None)]
    assert recorder.outcomes("get") == [("OK", None)]


def test_an_idempotent_run_contains_its_calls(recorder, kv):
    @idempotent("charge", key="card")
    def charge(card):
        kv.get("price")
        return 10 // int(card)

    with recorder.request() as request:
        assert [charge(SECRET), charge(SECRET)] == [0, 0]
        for error in "by zero", "failed":
            with pytest.raises(Exception, match=error):
                charge("0")

    assert recorder.children(request) == ["idempotent.run"] * 4
    assert recorder.outcomes("idempotent.run") == [
        ("OK", None), ("REPLAYED", None), ("FAILED", "ZeroDivisionError"),
        ("NOT_STARTED", "Unfinished"),
    ]  # fmt: skip
    first = recorder.spans("idempotent.run")[0]
    assert first.attributes["kvraft.run.name"] == "charge"
    assert {"txn", "get"} <= {*recorder.children(first)}
    assert not [each for each in recorder.spans() if SECRET in each.to_json()]


def test_a_job_that_runs_once_has_a_span(recorder, kv):
    def report(day):
        with kv.once("report", key=str(day)) as job:
            if job:
                kv.put("ratio", str(1 / day))

    with recorder.request() as request:
        report(1)
        report(1)
        with pytest.raises(ZeroDivisionError):
            report(0)

    assert recorder.children(request) == ["idempotent.run"] * 3
    assert recorder.outcomes("idempotent.run") == [
        ("OK", None), ("NOT_STARTED", None), ("FAILED", "ZeroDivisionError"),
    ]  # fmt: skip


def test_a_scheduled_job_has_a_span_and_the_scheduler_has_none(recorder, kv):
    failed = threading.Event()
    scheduler = BackgroundScheduler(executors={"default": OnceExecutor("shop")})
    scheduler.add_listener(lambda _event: failed.set(), EVENT_JOB_ERROR)
    scheduler.add_job(lambda: kv.get("a").value, id="a", name="report", misfire_grace_time=None)
    scheduler.start()
    try:
        assert failed.wait(60)
    finally:
        scheduler.shutdown()

    assert recorder.outcomes("idempotent.run") == [("FAILED", "AttributeError")]
    assert recorder.children(*recorder.spans("idempotent.run")) == ["get"]
    assert len(recorder.spans()) == 2


def test_celery_beat_has_no_spans_but_the_code_that_it_calls_has(recorder, kv):
    app = Celery("shop", broker="memory://", set_as_current=False)
    app.conf.update(task_always_eager=True, result_expires=None)
    app.conf.beat_schedule = {"poll": {"task": "poll", "schedule": 0.01}}
    ran = []

    @app.task(name="poll", shared=False)
    def poll():
        ran.append(kv.get("a"))

    app.finalize()
    beat = Scheduler(app)
    until(lambda: beat.tick() is not None and ran)
    beat.close()
    kv.put("a", "b")

    assert [each.name for each in recorder.spans()] == ["get", "put"]


def test_the_standard_variable_turns_the_instrumentation_off(recorder, kv, monkeypatch):
    monkeypatch.setenv("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "redis, kvraft")
    kv.put("a", "b")

    assert recorder.spans() == []


def test_the_example_of_the_manual():
    (code,) = (each for each in blocks(MANUAL.read_text(), "python") if "opentelemetry" in each)
    done = run_python("-c", code, check=True)

    assert re.findall(r'"name": "(\w+)"', done.stdout) == ["put", "checkout"]
