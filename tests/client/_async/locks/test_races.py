"""Race conditions of locks with losses, broken streams and restores."""

import asyncio
import threading
import time

import grpc
import pytest

from kvraft_client import AlreadyHeld, AsyncClient, Client, Lease, LockLost
from kvraft_client._backends import threads
from kvraft_client._policy.locks import Phase
from kvraft_client._process.clocks import boot_time
from tests.harness.waiting import until
from tests.support.client.fake_node import NO_QUORUM, bare
from tests.support.client.moved_clock import Clock

pytestmark = pytest.mark.tier("slow")

BROKEN = bare(grpc.StatusCode.UNAVAILABLE)


def test_a_lock_can_be_acquired_after_a_release_without_an_acquire(start):
    node = start()
    with Client(node.endpoint) as kv:
        lock = kv.lock("a")
        lock.release()
        with lock:
            assert lock.held
        assert node.store.lock_requests == []


def test_a_loss_noticed_on_entering_is_not_a_cancellation(store):

    async def main():
        clock = Clock()
        async with AsyncClient(store.endpoints, clock=clock) as kv:
            lock = await kv.try_lock("a", ttl=3_600.0, cancel_on_loss=True)
            clock.ahead_s = 3_500.0
            with pytest.raises(LockLost, match="its lease has expired"):
                async with lock:
                    raise AssertionError("it must not be entered")
            assert asyncio.current_task().cancelling() == 0

    asyncio.run(main())


def test_a_cancellation_by_others_during_a_loss_is_passed_on(start):
    node = start()

    async def body(kv):
        async with kv.lock("a", cancel_on_loss=True) as lock:
            lock.stale()
            asyncio.current_task().cancel()  # and no await before the end
        raise AssertionError("it was swallowed")

    async def main():
        async with AsyncClient(node.endpoint) as kv:
            with pytest.raises(asyncio.CancelledError):
                await asyncio.create_task(body(kv))

    asyncio.run(main())
    assert node.store.lock_requests == []


def test_a_lock_request_under_a_lease_that_the_client_does_not_renew_is_not_used(start):
    """A restored store may know the lease but not the place."""
    node = start(follows=False)

    def restored(request, context):
        leases = node.store.leases
        node.store.wipe()
        for each in leases.items():
            node.store.grant(*each)
        BROKEN(request, context)

    with Client(node.endpoint) as kv, kv.lock("a", raise_on_loss=False):
        node.script["AcquireStream"] = [restored]
        node.script["Release"] = [lambda request, context: time.sleep(1.0)]
        with kv.lock("a", owner="another") as lock:
            (place,) = node.store.lock_requests
            assert lock.lease.id == place.lease_id


def test_time_counts_from_the_first_request_that_may_have_been_granted(start):
    node = start(pipeline=False)
    again = []

    def unheard(request, context):
        node.store.execute(request)
        time.sleep(0.3)
        BROKEN(request, context)

    def heard(_request, _context):
        again.append(boot_time())

    with Client(node.endpoint) as kv:
        node.script["AcquireStream"] = [unheard, heard]
        with kv.lock("a", ttl=60.0) as lock:
            assert lock.lease.renewed_at < again[0] - 0.2


def test_a_grant_after_a_broken_stream_is_confirmed_first(start):
    """The node of the broken stream may be releasing it."""
    node = start(follows=False)

    def taken_back(_request, _context):
        node.store.release(node.store.lock_requests[0].key)

    with Client(node.endpoint) as kv:
        first, other = kv.lock("a"), kv.lock("a", owner="another")
        first.acquire()
        until(lambda: first.phase is Phase.CONFIRMED)
        node.script["AcquireStream"], node.script["Confirm"] = [BROKEN], [taken_back]
        waiting = threading.Thread(target=other.acquire)
        waiting.start()
        until(lambda: len(node.named("AcquireStream")) == 2)
        first.release()
        waiting.join(30)
        assert len({call.key for call in node.named("Acquire")}) == 3
        assert (other.held, kv.metrics().locks_lost) == (True, 0)
        other.release()


class TimeLimitError(Exception):
    """As job queues raise it, from a signal handler."""


@pytest.mark.parametrize("interrupt", [KeyboardInterrupt, TimeLimitError])
def test_a_release_survives_ctrl_c_and_time_limits(start, monkeypatch, interrupt):
    """Otherwise the lock stays held as long as its lease is renewed."""
    node = start()
    with Client(node.endpoint) as kv, kv.lease(ttl=60.0) as lease:
        lock = kv.lock("a", lease=lease)
        lock.acquire()

        def interrupted(*_arguments, **_options):
            monkeypatch.undo()
            raise interrupt

        monkeypatch.setattr(kv._releases, "_send", interrupted)
        with pytest.raises(interrupt):
            lock.release()
        until(lambda: node.store.lock_requests == [])


def test_acquiring_waits_for_the_release_of_an_unanswered_acquire(start):
    """As after an acquisition whose answer was lost."""
    node = start()
    with Client(node.endpoint) as kv:
        kv.lock("a").acquire()
        key = node.store.lock_requests[0].key
        node.script["Release"] = [lambda request, context: time.sleep(0.3)]
        kv._releases.later(key, owns_lease=True, lease=None)
        with kv.lock("a") as lock:
            assert lock.held
            with pytest.raises(AlreadyHeld):
                kv.lock("a").acquire()


@pytest.mark.usefixtures("few_tries")
def test_acquiring_waits_for_its_own_unanswered_release(start):
    """The grant came after the end of the lease, and its release was not answered."""
    node, clock = start(), Clock()
    node.script["Acquire"] = [lambda request, context: setattr(clock, "ahead_s", 100.0)]
    with Client(node.endpoint, clock=clock) as kv:

        def until_it_is_awaited(request, context):
            if not kv._keeper.cleanup._awaited:
                NO_QUORUM(request, context)

        node.script["Release"] = [until_it_is_awaited] * 1_000
        with kv.lock("a", ttl=60.0) as lock:
            assert lock.held
    assert len(node.named("Acquire")) == 3


def test_ctrl_c_right_after_the_grant_releases_the_lock(start, monkeypatch):
    """Otherwise nobody can release the lock, while its lease is renewed."""
    node = start()
    begin = threads.Task

    def interrupted(run, name, *after):
        if name == "kvraft-lock-check":
            raise KeyboardInterrupt
        return begin(run, name, *after)

    with Client(node.endpoint) as kv:
        monkeypatch.setattr(threads, "Task", interrupted)
        with pytest.raises(KeyboardInterrupt), kv.lock("a", ttl=60.0):
            raise AssertionError("it was interrupted")
        until(lambda: node.store.lock_requests == [])


def test_ctrl_c_during_the_release_leaves_no_lock_request(start, monkeypatch):
    node = start()

    def interrupted(_lease):
        monkeypatch.undo()
        raise KeyboardInterrupt

    with Client(node.endpoint) as kv:
        lock = kv.lock("a", ttl=60.0).acquire()
        monkeypatch.setattr(Lease, "_stop", interrupted)
        with pytest.raises(KeyboardInterrupt):
            lock.release()
        until(lambda: node.store.lock_requests == [])


def test_ctrl_c_during_a_release_leaves_no_internal_lock_held(store, monkeypatch):
    """An internal lock left held would block every later call."""

    def interrupted(_event):
        raise KeyboardInterrupt

    monkeypatch.setattr(threading.Event, "clear", interrupted)
    with Client(store.endpoints) as kv, kv.lock("a"):
        pass
