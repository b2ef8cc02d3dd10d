"""A second `with` block starts afresh or is refused, and never changes a block in progress."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvraft_client import (
    AsyncClient,
    Client,
    ClientClosed,
    InvalidRequest,
    LeaseLost,
    LockTimeout,
    StaleFence,
    Unavailable,
)
from tests.harness.waiting import until

REFUSALS = (InvalidRequest, LeaseLost)
KINDS = {
    "lock": lambda kv: kv.lock("k", ttl=60),
    "lease": lambda kv: kv.lease(ttl=60),
    "announce": lambda kv: kv.announce("k", "v", ttl=60),
    "transaction": lambda kv: kv.transaction(),
    "watch": lambda kv: kv.watch("k"),
    "election": lambda kv: kv.election("k", ttl=60, wait=0),
    "once": lambda kv: kv.once("k", key="1", ttl=60),
}
WORKS = {
    "lock": lambda kv, it: it.check(),
    "lease": lambda kv, it: kv.put("k", "v", lease=it),
    "announce": lambda kv, it: kv.get("k"),
    "transaction": lambda kv, it: it.get("k") is None,
    "watch": lambda kv, it: kv.put("k", "v") and it.next(60),
    "election": lambda kv, it: it.lock.check(),
    "once": lambda kv, it: it and it.lock.check(),
}


@pytest.fixture
def kv(store):
    with Client(store.endpoints, timeout=60) as client:
        yield client


def enter(manager):
    with manager:
        return bool(manager)


def test_a_watch_stays_open_until_its_last_block_ends(kv):
    with kv.watch("k") as watch, ThreadPoolExecutor() as pool:
        assert enter(watch)
        assert pool.submit(enter, watch).result()
        assert WORKS["watch"](kv, watch)
    assert list(watch) == []
    with pytest.raises(InvalidRequest):
        enter(watch)


@pytest.mark.parametrize("kind", [each for each in KINDS if each != "watch"])
def test_a_block_in_progress_refuses_other_entries_and_goes_on(kv, kind):
    with KINDS[kind](kv) as manager, ThreadPoolExecutor() as pool:
        with pytest.raises(REFUSALS):
            enter(manager)
        assert isinstance(pool.submit(enter, manager).exception(), REFUSALS)
        assert WORKS[kind](kv, manager)


@pytest.mark.parametrize("kind", KINDS)
def test_an_entry_in_progress_refuses_another_entry(store, kind):
    async def main():
        async with AsyncClient(store.endpoints, timeout=60) as kv:
            manager = KINDS[kind](kv)
            entries = manager.__aenter__(), manager.__aenter__()
            first, second = await asyncio.gather(*entries, return_exceptions=True)
            assert first is manager
            assert isinstance(second, InvalidRequest)
            assert manager
            await manager.__aexit__(None, None, None)

    asyncio.run(main())


@pytest.mark.parametrize("kind", ["lock", "lease", "announce", "transaction", "watch", "once"])
def test_an_object_for_one_block_refuses_a_later_one(kv, kind):
    enter(manager := KINDS[kind](kv))
    with pytest.raises(REFUSALS):
        enter(manager)


@pytest.mark.parametrize("kind", ["lease", "election", "once"])
def test_an_entry_can_be_repeated_after_an_outage(store, kv, kind):
    manager = KINDS[kind](kv)
    with store.unreachable(), pytest.raises(Unavailable):
        enter(manager)
    with manager:
        assert WORKS[kind](kv, manager)


def test_a_job_that_is_entered_again_follows_its_record(kv):
    job = kv.once("pay", key="may", wait=0)
    with kv.lock("pay", owner="other"), pytest.raises(LockTimeout):
        enter(job)
    with kv.once("pay", key="may") as other:
        assert other
        assert (enter(job), job.state) == (False, "running")
    assert (enter(job), job.state) == (False, "done")
    with pytest.raises(InvalidRequest, match="if job:"), job:
        pass
    kv.delete(job.marker)
    assert (enter(job), job.ran) == (True, True)


def test_a_late_write_of_an_earlier_leadership_does_not_end_the_next_one(kv):
    election, exchange = kv.election("k", ttl=60).campaign(), kv._caller.exchange

    def late(*arguments, **options):
        kv._caller.exchange = exchange
        election.resign()
        election.campaign()
        return exchange(*arguments, **options)

    kv._caller.exchange = late
    with pytest.raises(StaleFence):
        kv.put("k", "v", fence=election)
    assert election.is_leader
    election.resign()


def test_a_deposed_leader_is_not_elected_again_by_another_block(kv):
    with kv.election("k") as election:
        election.resign()
        with pytest.raises(InvalidRequest):
            enter(election)
        assert not election.is_leader
    assert enter(election)


def test_a_refused_entry_leaves_a_waiter_alone(kv):
    lock, election = kv.lock("k", ttl=60), kv.election("k", ttl=60)
    with ThreadPoolExecutor() as pool:
        with kv.lock("k", ttl=60):
            acquired = pool.submit(lock.acquire)
            pool.submit(election.campaign)
            until(lambda: len(kv.describe_lock("k").waiters) == 2)
            for manager in (lock, election):
                with pytest.raises(InvalidRequest):
                    enter(manager)
            assert election.withdraw()
        assert enter(acquired.result())


def test_the_last_block_closes_a_client(store):
    with Client(store.endpoints) as kv:
        enter(kv)
        assert kv.get("k") is None
    assert kv.is_closed
    with pytest.raises(ClientClosed):
        enter(kv)
