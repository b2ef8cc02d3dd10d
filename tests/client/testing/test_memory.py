"""A store in the test's own process, and what a test can do to a program."""

import asyncio
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvraft_client import (
    Applied,
    AsyncClient,
    Client,
    InvalidRequest,
    InvariantViolated,
    LockLost,
    OutcomeUnknown,
    StaleFence,
    Unavailable,
    actions,
)
from kvraft_client._policy.retry import RetrySettings
from kvraft_client.testing import MemoryStore
from kvraft_client.testing.memory import ADVANCE_MAX_S
from tests.harness.waiting import LIMIT_S, until


@pytest.fixture
def kv(store, connect):
    return connect(store.endpoints)


@pytest.mark.tier("slow")
def test_it_is_there_in_an_instant():
    """50 ms of processor time are plenty, once the modules are loaded."""

    def started():
        begun = time.process_time()
        with MemoryStore() as store, Client(store.endpoints) as kv:
            kv.put("k", "v")
        return time.process_time() - begun

    assert min(started() for _ in range(10)) < 0.05  # other threads of the tests count too


def test_each_store_is_a_world_of_its_own(kv):
    with MemoryStore() as other, Client(other.endpoints) as theirs:
        theirs.put("k", "theirs")
        assert kv.get("k") is None


def test_a_program_that_makes_its_own_client_finds_the_store(kv, monkeypatch):
    kv.put("k", "v")
    for endpoints in ("memory:", os.environ["KVRAFT_ENDPOINTS"]):
        with Client(endpoints) as theirs:
            assert theirs.get("k").value == b"v"


def test_the_rules_are_those_of_a_cluster(kv):
    assert kv.update("n", actions.add(2)).entry.value == b"2"
    assert kv.update("n", keep_lease=False).entry.value == b"2"  # since version 4 of the formats
    kv.set_invariant("n", maximum=2)
    with pytest.raises(InvariantViolated, match="INVARIANT"):
        kv.update("n", actions.add(1))
    assert [each.key for each in kv.list("n")] == [b"n"]


def test_time_passes_when_the_test_says_so(kv, store):
    kv.put("k", "v", ttl=600)
    store.advance(590)
    assert kv.get("k")
    store.advance(20)
    assert kv.get("k") is None


def test_a_program_that_was_suspended_has_lost_its_lock(store):
    with Client(store.endpoints) as kv, kv.lock("a", ttl=10.0) as lock:
        assert lock.held
        store.advance(60)
        assert not lock.held
        assert lock.lost.is_set()


def test_a_lock_that_was_taken_away_is_found_out_with_the_next_write(store):
    with Client(store.endpoints) as kv, kv.lock("a") as lock:
        store.take_lock("a")
        assert lock.held
        with pytest.raises(StaleFence):
            kv.put("k", "v", fence=lock)
        with pytest.raises(LockLost):
            _ = lock.token


@pytest.mark.usefixtures("frequent_renewals")
def test_a_lease_that_ended_takes_its_keys_with_it(store):
    with Client(store.endpoints) as kv, kv.lease(ttl=60.0) as lease:
        kv.put("k", "v", lease=lease)
        store.end_lease(lease)
        assert kv.get("k") is None
        until(lease.lost.is_set)


@pytest.mark.parametrize("exactly_once", [True, False])
def test_a_lost_answer_is_unknown_once(store, connect, exactly_once):
    kv = connect(store.endpoints, exactly_once=exactly_once)
    store.lose_answer()
    assert kv.get("k") is None  # no change
    with pytest.raises(OutcomeUnknown) as unknown:
        kv.put("k", "v")
    if exactly_once:
        assert isinstance(kv.outcome(unknown.value.identity), Applied)
    assert kv.put("k", "v").version == 2


def test_the_answers_to_later_writes_can_be_lost(kv, store):
    store.lose_answer(skip=1)
    store.lose_answer(skip=3)
    for _ in range(2):
        kv.put("k", "answered")
        with pytest.raises(OutcomeUnknown):
            kv.put("k", "unanswered")
    assert kv.put("k", "answered").version == 5
    with pytest.raises(InvalidRequest):
        store.lose_answer(skip=-1)


def test_only_the_outermost_block_closes_a_store():
    with MemoryStore() as store, Client(store.endpoints) as kv:
        with store:
            kv.put("k", "v")
        assert kv.get("k").value == b"v"
    with pytest.raises(InvalidRequest), store:
        pass


def test_only_the_outermost_block_ends_an_outage(kv, store):
    with store.unreachable():
        with store.unreachable():
            pass
        assert store.is_cut
    assert kv.get("k") is None


def test_a_second_entry_of_one_outage_does_not_end_it(store):
    outage = store.unreachable()
    with outage:
        with outage:
            pass
        assert store.is_cut
    assert not store.is_cut


def test_nothing_gets_through_to_a_store_that_cannot_be_reached(kv, store):
    kv.put("k", "v")
    with store.unreachable():
        for call in (lambda: kv.get("k"), lambda: kv.put("k", "new")):
            with pytest.raises(Unavailable):
                call()
    assert kv.get("k").value == b"v"


@pytest.mark.asyncio
@pytest.mark.parametrize("steps", range(8))
async def test_an_outage_fails_no_call_that_starts_after_it(store, steps):
    """The later call can join the earlier call's stream or health check, which is about to fail."""
    async with AsyncClient(store.endpoints) as kv:
        await kv.put("k", "old")
        for version in 2, 3:
            with store.unreachable():
                earlier = asyncio.gather(kv.get("k"), return_exceptions=True)
                for _ in range(steps):
                    await asyncio.sleep(0)
            assert (await kv.put("k", "new")).version == version
            await earlier


@pytest.mark.asyncio
async def test_a_call_in_progress_fails_although_the_outage_has_ended(store):
    async with AsyncClient(store.endpoints) as kv:
        with store.unreachable():
            call = asyncio.create_task(kv.get("k"))
            await asyncio.sleep(0)
        with pytest.raises(Unavailable):
            await call


def test_a_thread_does_not_inherit_the_failed_health_check_of_an_outage(store, monkeypatch):
    kv = Client(store.endpoints)
    probes, failed, joined = kv._caller.monitor.probes, threading.Event(), threading.Event()
    ask, wait_for = probes._ask, probes._wait_for

    def ask_slowly(*arguments):
        try:
            ask(*arguments)
        finally:
            failed.set()
            assert joined.wait(LIMIT_S)

    monkeypatch.setattr(probes, "_ask", ask_slowly)
    monkeypatch.setattr(probes, "_wait_for", lambda *given: joined.set() or wait_for(*given))
    with kv, ThreadPoolExecutor(1) as pool:
        with store.unreachable():
            earlier = pool.submit(kv.get, "k")
            assert failed.wait(LIMIT_S)
        assert kv.get("k") is None
        assert isinstance(earlier.exception(), Unavailable)


def test_a_watch_goes_on_after_an_outage(store):
    with Client(store.endpoints) as kv, kv.watch("k") as watch:
        with store.unreachable():
            pass
        kv.put("k", "v")
        assert next(watch).entry.value == b"v"


def test_a_backup_of_it_is_whole(kv, tmp_path):
    kv.put("k", "v")
    saved = kv.snapshot(tmp_path / "backup")
    assert (tmp_path / "backup").stat().st_size == saved.size_bytes


def test_a_store_that_was_closed_or_is_of_another_process_is_named():
    with MemoryStore() as store:
        kv = Client(store.endpoints)
    for use in (lambda: kv.get("k"), lambda: Client(store.endpoints), lambda: Client("memory:1/1")):
        with pytest.raises(InvalidRequest, match=r"no store memory:\d+/\d+ in this process"):
            use()


def test_a_store_that_no_test_has_asked_for_says_what_it_is(caplog):
    with Client("memory:") as kv:
        kv.put("k", "v")
    assert "for tests only: all data is lost" in caplog.text
    with Client("memory:") as kv:
        assert kv.get("k").value == b"v"
    MemoryStore.at("memory:").close()


def test_tasks_and_threads_share_a_store(store):
    async def main():
        async with AsyncClient(store.endpoints) as kv:
            await asyncio.gather(*(kv.update("n", "value += 1") for _ in range(100)))
            async with kv.lock("a") as lock:
                return await kv.put("k", "v", fence=lock)

    assert asyncio.run(main()).version == 1
    with Client(store.endpoints) as kv:
        assert kv.get("n").value == b"100"


@pytest.mark.parametrize("is_connected", [False, True])
def test_a_call_survives_a_pause_that_is_shorter_than_its_timeout(store, is_connected):
    """The client does not retry, so its only attempt must get the whole timeout."""
    with Client(store.endpoints, timeout=60.0) as kv:
        if is_connected:
            kv.put("key", "before")
        store._soon(lambda: time.sleep(RetrySettings().attempt_s + 0.2))
        assert kv.put("key", "after").value == b"after"


@pytest.mark.parametrize("seconds", [float("inf"), float("nan"), 1e30, -1, "5"])
def test_an_impossible_advance_is_refused_and_leaves_the_store_working(store, kv, seconds):
    with pytest.raises(InvalidRequest, match="seconds"):
        store.advance(seconds)
    kv.put("seat", "held", ttl=60)
    store.advance(ADVANCE_MAX_S)
    assert kv.get("seat") is None
