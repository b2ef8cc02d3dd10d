"""A job of `once` survives the lost responses and outages that its lock survives."""

import asyncio
import json
import logging
import signal
from unittest.mock import DEFAULT, Mock

import pytest

from kvraft.cli.locks.supervision import SupervisedCommand
from kvraft.cli.ui.options import Settings
from kvraft_client import AsyncClient, Client, LockLost, NoSpace, OutcomeUnknown, Unavailable
from kvraft_client.recipes import DailyJob
from tests.support.processes.command_line import kvraft

pytestmark = pytest.mark.tier("slow")

RECORD = "kvraft/once/pay/may"


@pytest.fixture
def kv(store):
    with Client(store.endpoints, timeout=60) as client:
        yield client


@pytest.fixture
def before_retries(caplog, monkeypatch):
    """A list of functions, of which one runs before each repetition of a request."""
    steps = []

    def run_next(record):
        if record.funcName == "_persist" and steps:
            steps.pop(0)()
        return True

    caplog.set_level(logging.DEBUG, "kvraft_client")
    monkeypatch.setattr(logging.getLogger("kvraft_client"), "filters", [run_next])
    monkeypatch.setattr("kvraft_client._sync.once.RETRY_S", 0.0)
    yield steps
    assert steps == []


def state(kv):
    return json.loads(kv.get(RECORD).value)["state"]


def run(job, work):
    with job:
        if job:
            work()


def test_both_responses_are_lost(store, kv):
    store.lose_answer()
    assert DailyJob(kv, "pay", ttl=600).run("may", lambda _: store.lose_answer())
    assert (state(kv), kv.metrics().unknown) == ("done", 2)


def test_both_responses_of_a_task_are_lost(store):
    async def main():
        async with AsyncClient(store.endpoints) as kv:
            store.lose_answer()
            async with kv.once("pay", key="may", ttl=600, cancel_on_loss=True) as job:
                assert job
                store.lose_answer()
            assert (job.ran, kv.metrics().unknown) == (True, 2)

    asyncio.run(main())


def test_outages_at_the_start_and_at_the_end(store, kv, before_retries):
    before_retries += [store.cut, store.heal, store.heal]
    store.lose_answer()
    run(job := kv.once("pay", key="may", ttl=600), store.cut)
    assert (job.ran, state(kv)) == (True, "done")


def test_a_job_waits_for_space_only_if_its_record_may_be_stored(store, kv):
    full = NoSpace("the leader's disk is full")
    kv.cas = Mock(wraps=kv.cas, side_effect=[full, DEFAULT, full, DEFAULT])
    kv.put = Mock(wraps=kv.put, side_effect=[full, DEFAULT])
    job = DailyJob(kv, "pay", ttl=600)
    with pytest.raises(NoSpace):
        job.run("may", bool)
    store.lose_answer()
    assert job.run("may", bool)
    assert (kv.cas.call_count, kv.put.call_count, state(kv)) == (4, 2, "done")


def test_a_failure_is_recorded_after_an_outage(store, kv, before_retries):
    before_retries.append(store.heal)
    with pytest.raises(ZeroDivisionError):
        run(kv.once("pay", key="may", ttl=600), lambda: store.cut() or 1 / 0)
    assert state(kv) == "failed"


@pytest.mark.parametrize(("ttl", "outage_s"), [(60, 61), (3_600, 241)])
def test_retries_end_with_the_lock_or_after_four_minutes(store, kv, before_retries, ttl, outage_s):
    def cut():
        store.cut()
        with pytest.raises(Unavailable):  # A write that races with the reset would be unknown.
            kv.get(RECORD)

    before_retries.append(lambda: store.advance(outage_s))
    with pytest.raises(Unavailable):
        run(job := kv.once("pay", key="may", ttl=ttl), cut)
    store.heal()
    assert (job.ran, state(kv)) == (False, "running")


def test_ctrl_c_does_not_wait_for_an_outage(store, kv, caplog):
    def interrupted():
        store.cut()
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        run(kv.once("pay", key="may"), interrupted)
    store.heal()
    assert "_persist" not in [record.funcName for record in caplog.records]


@pytest.mark.parametrize("lost", [1, 2])
def test_a_refused_retry_does_not_deny_the_earlier_attempts(store, kv, before_retries, lost):
    before_retries += [store.lose_answer] * (lost - 1) + [lambda: store.take_lock("pay")]
    with pytest.raises(OutcomeUnknown) as raised:
        run(job := kv.once("pay", key="may", ttl=600), store.lose_answer)
    assert (job.ran, state(kv)) == (False, "done")
    assert (raised.value.identity is None) == (lost == 2)


def test_a_late_response_starts_no_job_that_another_client_has_finished(store, kv):
    cas, runs = kv.cas, []

    def with_late_response(*arguments, **options):
        entry = cas(*arguments, **options)
        store.take_lock("pay")
        with Client(store.endpoints) as other:
            run(other.once("pay", key="may", retry=True), lambda: runs.append("other"))
        return entry

    kv.cas = with_late_response
    with pytest.raises(LockLost):
        run(kv.once("pay", key="may"), lambda: runs.append("late"))
    assert (runs, state(kv)) == (["other"], "done")


@pytest.mark.parametrize(("divisor", "error"), [(1, OutcomeUnknown), (0, ZeroDivisionError)])
def test_a_loss_after_the_body_cancels_nothing(store, before_retries, divisor, error):
    async def main():
        async with (
            AsyncClient(store.endpoints) as kv,
            kv.once("pay", key="may", ttl=600, cancel_on_loss=True) as job,
        ):
            before_retries.append(job.stale)
            store.lose_answer()
            return job and 1 / divisor

    with pytest.raises(error):
        asyncio.run(main())


@pytest.mark.parametrize(("is_interrupted", "status"), [(False, 0), (True, 3)])
def test_the_command_repeats_its_last_write_until_a_signal(
    store, before_retries, monkeypatch, is_interrupted, status
):
    def lose_again():
        store.lose_answer()
        if is_interrupted:
            signal.raise_signal(signal.SIGTERM)

    before_retries.append(lose_again)
    monkeypatch.setattr(SupervisedCommand, "status", lambda *_: store.lose_answer() or 0)
    monkeypatch.setattr(Settings, "client", lambda _: Client(store.endpoints))
    monkeypatch.delenv("KVRAFT_ENDPOINTS")  # The command refuses the address of a store in memory.
    assert kvraft("once", "pay", "--for", "may", "--ttl", "600", "--", "true").exit_code == status
