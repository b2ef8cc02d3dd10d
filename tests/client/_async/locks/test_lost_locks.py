"""Locks that are lost, or given up."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from kvraft.v1 import lease_pb2
from kvraft_client import (
    AsyncClient,
    Client,
    InvalidRequest,
    LeaseLost,
    LeaseNotFound,
    LeaseState,
    LockLost,
    Unavailable,
)
from kvraft_client._policy.locks import Phase
from tests.harness.waiting import own_time, until
from tests.support.client.fake_node import NO_QUORUM, bare, deny
from tests.support.client.moved_clock import Clock

pytestmark = pytest.mark.tier("slow")

BROKEN = bare(grpc.StatusCode.UNAVAILABLE)


def take_back(node):
    node.store.release(node.store.lock_requests[0].key)


# -- lost


@pytest.mark.usefixtures("frequent_renewals")
def test_a_lock_is_lost_when_its_lease_ends(start):
    node = start()
    with Client(node.endpoint) as kv:
        with kv.lock("jobs/1", ttl=60.0) as lock:
            node.store.end_leases()

            assert lock.lost.wait(10)
            assert (lock.held, lock.phase) == (False, Phase.LOST)
            with pytest.raises(LockLost, match="'jobs/1' is not held: its lease has expired"):
                lock.check()
            assert kv.metrics().locks_lost == 1
        assert lock.phase is Phase.LOST
    assert node.named("CheckFence") == []


def test_a_lock_is_not_held_while_another_thread_reports_the_loss_of_its_lease(start):
    with Client(start().endpoint) as kv, kv.lease(ttl=60.0) as lease, ThreadPoolExecutor(1) as pool:
        held = []
        # This callback runs before the lock's own, which is registered later.
        lease._on_over(lambda: held.append(pool.submit(lambda: lock.held).result()))
        with kv.lock("jobs/1", lease=lease) as lock:
            lease._ended()
            assert held == [False]
            with pytest.raises(LockLost):
                lock.check()
        with pytest.raises(LeaseLost):
            lease.check()


def test_a_lock_is_lost_by_the_clock_of_the_client_without_an_answer(start):
    node = start()
    with Client(node.endpoint) as kv:
        with kv.lock("jobs/1", ttl=1.0) as lock:
            node.script["KeepAlive"] = [BROKEN] * 1_000
            begun = own_time()

            assert lock.lost.wait(10)
            assert own_time() - begun < 3
        until(lambda: node.named("Release"))  # so that the next need not wait for the TTL


def test_a_lock_is_lost_after_a_long_suspension(start):
    node, clock = start(), Clock()
    with Client(node.endpoint, clock=clock) as kv, kv.lock("jobs/1", ttl=3_600.0) as lock:
        clock.ahead_s = 3_500.0

        with pytest.raises(LockLost):
            kv.put("k", "v", fence=lock)
        assert lock.lost.is_set()
    assert node.named("Put") == []


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("is_forgotten", [False, True])
def test_a_grant_that_is_cancelled_before_its_confirmation_is_requested_again(start, is_forgotten):
    node = start()
    forgotten = deny(grpc.StatusCode.NOT_FOUND, "LOCK_NOT_FOUND")
    node.script["Confirm"] = [forgotten if is_forgotten else lambda *_: take_back(node)]
    with Client(node.endpoint) as kv, kv.lock("jobs/1", ttl=60.0) as lock:
        assert (lock.token, lock.phase) == (2, Phase.CONFIRMED)


@pytest.mark.usefixtures("patient")
def test_confirming_a_grant_is_repeated_until_it_is_answered(start):
    node = start()
    node.script["Confirm"] = [NO_QUORUM, BROKEN, NO_QUORUM]
    with Client(node.endpoint) as kv, kv.lock("jobs/1", ttl=60.0) as lock:
        assert (lock.phase, len(node.named("Confirm"))) == (Phase.CONFIRMED, 4)


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize(("ttl", "confirmations"), [(10.0, 0), (10.1, 1), (60.0, 1)])
def test_only_a_ttl_above_the_confirmation_deadline_costs_a_request(start, ttl, confirmations):
    node = start()
    with Client(node.endpoint) as kv, kv.lock("jobs/1", ttl=ttl):
        assert len(node.named("Confirm")) == confirmations
    counts = [len(node.named(each)) for each in ("Acquire", "Confirm", "Release")]
    assert counts == [1, confirmations, 1]


def test_a_grant_that_cannot_be_confirmed_is_released_and_not_handed_over(start):
    node = start()
    node.script["Confirm"] = [deny(grpc.StatusCode.INTERNAL, "STRANGE", "UNKNOWN")]
    with Client(node.endpoint) as kv:
        lock = kv.lock("jobs/1", ttl=600.0)
        with pytest.raises(Unavailable):
            lock.acquire()
        assert (lock.held, lock.phase) == (False, Phase.LOST)
        until(lambda: not node.store.lock_requests)


def test_check_sends_a_request_to_the_store(store):
    with Client(store.endpoints) as kv, kv.lock("jobs/1", ttl=60.0) as lock:
        lock.check()
        kv.release_lock("jobs/1", lock.token)  # by somebody else
        with pytest.raises(LockLost, match="the store reports"):
            lock.check()
        assert lock.lost.is_set()


# -- carried by a lease that others use too


def test_several_locks_can_share_a_lease_that_outlives_them(start):
    node = start()
    with Client(node.endpoint) as kv, kv.lease(ttl=60.0) as lease:
        with kv.lock("a", lease=lease) as one, kv.lock("b", lease=lease.id):
            assert one.lease is lease
            assert len(node.store.leases) == 1
        assert lease.state is LeaseState.SAFE
        assert [each.end_lease for each in node.named("Release")] == [False, False]
        with kv.lock("a", lease=lease) as one:
            lease._ended()
            assert one.lost.is_set()
            assert not one.held
        with pytest.raises(LeaseLost), kv.lock("a", lease=lease):
            raise AssertionError("the body must not run")


def test_the_end_of_a_lease_given_by_its_id_is_detected(start):
    """This client does not renew the lease, so it must ask the store."""
    node = start()
    with Client(node.endpoint) as kv:
        with kv.lock("a", lease=kv.leases.grant(60.0).lease_id) as lock:
            take_back(node)
            assert lock.lost.wait(10)
            assert not lock.held
        with kv.lock("a", lease=kv.leases.grant(60.0).lease_id) as lock:
            kv.close()
            assert lock.lost.wait(10)


def test_an_unknown_lease_is_reported(start):
    node = start()
    with Client(node.endpoint) as kv, kv.lease(ttl=60.0) as lease:
        node.store.end_leases()
        with pytest.raises(LeaseNotFound):
            kv.lock("a", lease=lease).acquire()
        assert lease.lost.is_set()


def test_a_shared_lease_that_ends_during_the_wait_is_reported(start):
    node = start()
    with Client(node.endpoint) as kv, kv.lease(ttl=60.0) as lease, kv.lock("a", owner="x"):
        errors = []

        def wait():
            try:
                kv.lock("a", lease=lease).acquire()
            except LeaseNotFound as error:
                errors.append(error)

        thread = threading.Thread(target=wait)
        thread.start()
        until(lambda: len(node.store.lock_requests) == 2)
        node.store.execute(lease_pb2.RevokeRequest(lease_id=lease.id))
        thread.join(30)
        assert "has expired" in str(errors[0])
        assert lease.lost.is_set()


# -- given up


def test_a_second_release_has_no_effect(start):
    node = start()
    with Client(node.endpoint) as kv:
        with kv.lock("a") as lock:
            lock.release()
            assert not lock.held
            lock.release()
        lock.release()
    assert len(node.named("Release")) == 1


@pytest.mark.usefixtures("patient")
def test_an_unanswered_release_continues_in_the_background(start):
    node = start()
    node.script["Release"] = [deny(grpc.StatusCode.INTERNAL, "STRANGE", "UNKNOWN")] * 3
    with Client(node.endpoint) as kv:
        with kv.lock("a"):
            pass
        until(lambda: not kv._keeper.cleanup.is_open)  # a node records a request, then executes it
        assert len(node.named("Release")) == 4
        assert node.store.lock_requests == []


def test_a_release_that_fails_ends_the_lease(start):
    node, clock = start(), Clock()
    with Client(node.endpoint, clock=clock) as kv, kv.lease(ttl=3_600.0) as lease:
        node.script["Release"] = [deny(grpc.StatusCode.INTERNAL, "STRANGE")] * 1_000
        with kv.lock("a", lease=lease):
            pass
        until(lambda: len(node.named("Release")) > 2)
        assert lease.state is LeaseState.SAFE
        clock.ahead_s = 61.0
        until(lambda: lease.state is LeaseState.LOST)
        assert not kv._keeper._renewals  # nobody renews it: the store ends it, and the place


@pytest.mark.usefixtures("patient_close")
def test_closing_waits_a_moment_for_releases(start):
    node = start()
    node.script["Release"] = [deny(grpc.StatusCode.INTERNAL, "STRANGE", "UNKNOWN")] * 2
    with Client(node.endpoint) as kv, kv.lock("a"):
        pass
    assert node.store.lock_requests == []


def test_cancelling_on_loss_is_refused_for_threads(start):
    node = start()
    with (
        Client(node.endpoint) as kv,
        pytest.raises(InvalidRequest, match="cancel_on_loss needs asyncio"),
        kv.lock("a", cancel_on_loss=True),
    ):
        raise AssertionError("the body must not run")
    assert node.named("Acquire") == []


def test_a_lock_held_when_its_client_closes_ends_with_its_lease(store, caplog):
    kv = Client(store.endpoints)
    with kv.lock("jobs/1"):
        kv.close()
    # The leases of earlier tests can expire meanwhile, and their threads then log warnings.
    own = [each for each in caplog.records if each.thread == threading.get_ident()]
    (told,) = [each.message for each in own if each.levelname == "WARNING"]
    assert "could not release a lock" in told
    assert "the client is closed" in told


def test_waiting_for_the_loss_ends_when_the_client_is_closed(store):
    kv = Client(store.endpoints)
    lock = kv.lock("jobs/1", ttl=1.0).acquire()
    kv.close()

    assert lock.lost.wait(10)
    assert not lock.held


def test_a_release_goes_on_after_its_lease_could_not_be_revoked(store):
    async def main():
        async with AsyncClient(store.endpoints) as kv:
            async with kv.lease(ttl=600) as lease, kv.lock("job", lease=lease):
                store.cut()
            store.heal()
            assert await kv._keeper.cleanup.settled(60)
            assert await kv.describe_lock("job") is None

    asyncio.run(main())
