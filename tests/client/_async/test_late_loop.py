"""Leases and locks of an event loop that is late, by a clock that only the test moves."""

import asyncio
import gc
import threading
from contextlib import AsyncExitStack

import grpc
import pytest

from kvraft_client import AsyncClient, Client, InvalidRequest, LeaseState, LockLost
from kvraft_client._backends import loop_watchdog
from kvraft_client._backends.loop_watchdog import LoopWatchdog
from kvraft_client._policy.locks import Phase
from tests.harness.waiting import until
from tests.support.client.fake_node import bare

pytestmark = pytest.mark.tier("slow")

TTL_S = 0.3


class Clock:
    """Stands still unless it is moved, so that a busy machine loses no lease."""

    def __init__(self):
        self.now = 1_000.0

    def __call__(self):
        return self.now


def helpers():
    """Return the threads that wait beside an event loop."""
    return [each for each in threading.enumerate() if each.name == "kvraft late loop"]


@pytest.fixture(autouse=True)
def _no_thread_stays():
    until(lambda: not helpers())
    yield
    gc.collect()
    until(lambda: not helpers())


def block(clock, lease, seconds, ends=lambda: False):
    """Block the event loop while time passes; half a TTL at a time, each until a renewal."""
    end = clock.now + seconds
    while clock.now < end and not ends():
        clock.now += lease.ttl / 2
        until(lambda: lease.renewed_at == clock.now or ends())


def test_a_lock_outlives_a_blocked_loop(start):
    node, clock = start(), Clock()

    async def main():
        kv = AsyncClient(node.endpoint, clock=clock)
        async with kv, kv.lock("report", ttl=TTL_S) as lock, kv.lease(ttl=2 * TTL_S) as lease:
            block(clock, lock.lease, 10 * TTL_S)

            assert lock.held
            assert lock.phase is Phase.CONFIRMED
            assert lease.state is LeaseState.SAFE
            await kv.put("k", "v", fence=lock, lease=lease)

    asyncio.run(main())


def test_a_loop_that_hangs_loses_its_lock(start, caplog):
    clock = Clock()

    def given_up():
        return "the event loop has been blocked for 3.1 s" in caplog.text

    async def main():
        # The limit lies between two steps of the clock, because the watchdog may date the block
        # one polling interval before `begun`.
        kv = AsyncClient(start().endpoint, clock=clock, max_block=3.1)
        async with kv, kv.lock("report", ttl=TTL_S) as lock:
            begun = clock.now
            block(clock, lock.lease, 60, given_up)
            assert 3.1 <= clock.now - begun < 4.0
            assert lock.held  # until its lease ends

            clock.now = lock.lease.renewed_at + TTL_S
            assert not lock.held
            with pytest.raises(LockLost):
                await kv.put("k", "v", fence=lock)

    asyncio.run(main())


def test_a_loop_that_turns_again_after_the_limit_keeps_what_it_still_has(start, caplog):
    clock = Clock()

    async def main():
        kv = AsyncClient(start().endpoint, clock=clock, max_block=0.2)
        async with kv, kv.lock("report", ttl=TTL_S) as lock:
            block(clock, lock.lease, 60, lambda: "has been blocked for 0.2 s" in caplog.text)
            while lock.lease.renewed_at < clock.now:
                await asyncio.sleep(0.005)
            block(clock, lock.lease, TTL_S / 2)

    asyncio.run(main())


def test_a_waiting_lock_is_not_kept(start):
    """It may be granted while its coroutine cannot know, and nobody would use it."""
    node, clock = start(), Clock()

    async def main():
        async with AsyncClient(node.endpoint, clock=clock) as kv, kv.lock("a", ttl=TTL_S) as lock:
            waiting = asyncio.create_task(kv.lock("a", ttl=TTL_S, wait=30.0, owner="b").acquire())
            while len(node.store.lock_requests) < 2:
                await asyncio.sleep(0.005)
            await asyncio.sleep(0.05)  # for the answer that it is queued
            node.calls.clear()
            block(clock, lock.lease, 2 * TTL_S)

            assert {each.lease_id for each in node.named("KeepAlive")} == {lock.lease.id}
            waiting.cancel()

    asyncio.run(main())


def test_many_leases_share_messages(start):
    """One after the other, hundreds of them would take longer than their TTL."""
    node, clock = start(), Clock()

    async def main():
        async with AsyncClient(node.endpoint, clock=clock) as kv:
            leases = [await kv.lease(ttl=60).__aenter__() for _ in range(50)]
            node.pipeline.batches.clear()
            clock.now += 25.0
            until(lambda: all(each.renewed_at == clock.now for each in leases))
            assert len(node.pipeline.batches) < 10

    asyncio.run(main())


def test_the_lease_of_a_released_lock_is_not_renewed(start):
    node, clock = start(), Clock()

    async def main():
        async with AsyncClient(node.endpoint, clock=clock) as kv, kv.lease(ttl=TTL_S) as lease:
            async with kv.lock("a", ttl=TTL_S) as lock:
                gone = lock.lease.id
            node.calls.clear()
            block(clock, lease, TTL_S)

            assert gone not in {each.lease_id for each in node.named("KeepAlive")}

    asyncio.run(main())


def test_a_thread_waits_only_while_there_are_leases(start):
    clock = Clock()

    async def main():
        async with AsyncClient(start().endpoint, clock=clock) as kv:
            await kv.put("k", "v")
            assert not helpers()
            async with kv.lock("a", ttl=TTL_S):
                # A slow machine can make the loop late, which starts another thread for a moment.
                await asyncio.to_thread(until, lambda: len(helpers()) == 1)
            clock.now += TTL_S
            until(lambda: not helpers())
            async with kv.lock("a", ttl=3_600):  # it would sleep for long, but the client is closed
                await asyncio.to_thread(until, lambda: len(helpers()) == 1)

    asyncio.run(main())


def test_a_client_that_nobody_uses_has_no_thread(start):
    async def main():
        await AsyncClient(start().endpoint).lock("a", ttl=3_600).acquire()

    asyncio.run(main())  # the test fails if the thread stays


def test_a_loop_that_was_closed_keeps_nothing(start):
    """A program may end it while it stands still, and go on without it."""
    clock, loop = Clock(), asyncio.new_event_loop()
    kv = AsyncClient(start().endpoint, clock=clock)
    lock = kv.lock("a", ttl=TTL_S)
    loop.run_until_complete(lock.acquire())
    block(clock, lock.lease, TTL_S)

    loop.close()

    until(lambda: not helpers())


def test_a_loop_that_turns_does_its_work_alone(start, monkeypatch):
    """Also while the store is out of reach: another connection would not help."""
    node, clock, stood_in = start(), Clock(), []
    monkeypatch.setattr(LoopWatchdog, "_renew_while_blocked", lambda *_: stood_in.append(True))
    monkeypatch.setattr(loop_watchdog, "POLL_SHARE", 1.0)  # a busy machine may pause
    node.script["KeepAlive"] = [bare(grpc.StatusCode.UNAVAILABLE)] * 1_000

    async def main():
        async with AsyncClient(node.endpoint, clock=clock) as kv, kv.lease(ttl=60) as lease:
            clock.now += 31.0
            while len(node.named("KeepAlive")) < 5:
                await asyncio.sleep(0.005)
            assert lease.state is LeaseState.JEOPARDY
            node.script.clear()

    asyncio.run(main())
    assert stood_in == []


def test_a_loop_can_do_without(start):
    async def main():
        async with AsyncClient(start().endpoint, max_block=0) as kv, kv.lease(ttl=5):
            assert not helpers()

        def network(address, _credentials, options):  # the sync client cannot use it
            return grpc.aio.insecure_channel(address, options)

        async with AsyncClient(start().endpoint, network=network) as kv, kv.lock("a"):
            assert not helpers()

    asyncio.run(main())


def test_a_limit_is_checked():
    for wrong in (-1, float("nan")):
        with pytest.raises(InvalidRequest, match="max_block must be a positive number of seconds"):
            AsyncClient("127.0.0.1:1", max_block=wrong)
    with pytest.raises(InvalidRequest, match="max_block needs asyncio"):
        Client("127.0.0.1:1", max_block=5)


def test_the_clients_of_a_loop_share_one_thread_and_are_all_renewed(start):
    node = start()

    async def main():
        before = set(helpers())
        async with AsyncExitStack() as stack:
            leases = set()
            for _ in range(5):
                kv = await stack.enter_async_context(AsyncClient(node.endpoint, timeout=30))
                leases.add((await stack.enter_async_context(kv.lease(ttl=600))).id)
            # A slow machine can make the loop late, which starts more threads for a moment.
            await asyncio.to_thread(until, lambda: len(set(helpers()) - before) == 1)
            node.calls.clear()
            until(lambda: {each.lease_id for each in node.named("KeepAlive")} == leases)

    asyncio.run(main())


def test_every_renewal_starts_within_the_ttl_although_the_earlier_ones_hang(start, monkeypatch):
    node, clock, started, done = start(), Clock(), set(), threading.Event()

    def hang(watchdog, *_):
        started.add(watchdog)
        done.wait(60)

    monkeypatch.setattr(LoopWatchdog, "_renew_while_blocked", hang)

    async def main():
        async with AsyncExitStack() as stack:
            stack.callback(done.set)
            for _ in range(30):
                kv = AsyncClient(node.endpoint, clock=clock, timeout=30)
                await stack.enter_async_context(kv)
                await stack.enter_async_context(kv.lease(ttl=8))
            until(lambda: len(started) == 30, 8.0)

    asyncio.run(main())


def test_renewals_start_at_the_endpoint_that_the_client_uses(start, black_hole, monkeypatch):
    node, first = start(), []
    monkeypatch.setattr(LoopWatchdog, "_send", lambda _, own, __: first.append(own.addresses[0]))

    async def main():
        kv = AsyncClient([black_hole, node.endpoint], clock=Clock(), timeout=30)
        async with kv, kv.lease(ttl=6):
            until(lambda: first)

    asyncio.run(main())
    assert set(first) == {node.endpoint}


def test_a_client_that_gets_its_lease_while_the_loop_is_late_is_renewed(start, monkeypatch):
    node, clock, delayed = start(), Clock(), []

    async def main():
        one, other = (AsyncClient(node.endpoint, clock=clock, timeout=30) for _ in range(2))
        async with one, other, one.lease(ttl=TTL_S) as early, AsyncExitStack() as stack:
            with monkeypatch.context() as patched:
                patched.setattr(LoopWatchdog, "keep", lambda *given: delayed.append(given))
                late = await stack.enter_async_context(other.lease(ttl=2 * TTL_S))
            block(clock, early, TTL_S / 2)
            LoopWatchdog.keep(*delayed[0])
            clock.now += TTL_S / 2
            until(lambda: late.renewed_at == clock.now, 10.0)

    asyncio.run(main())
