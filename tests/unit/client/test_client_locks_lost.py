"""Locks that are lost, or given up."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from fake_node import NO_QUORUM, bare, deny
from moved_clock import Clock

from kvraft.v1 import lock_pb2
from kvraft_client import (
    Client,
    InvalidRequest,
    LeaseLost,
    LeaseNotFound,
    LeaseState,
    LockLost,
)
from kvraft_client.environment import boot_time
from kvraft_client.policy.progress import Phase
from tests.harness.waiting import own_time, until

BROKEN = bare(grpc.StatusCode.UNAVAILABLE)


@pytest.fixture
def at_once(monkeypatch):
    """What is to be confirmed is confirmed at once."""
    monkeypatch.setattr("kvraft_client.policy.progress.CONFIRM_AFTER_S", 0.0)


def take_back(node):
    with node.store.lock:
        place = node.store.locks.places[0]
        node.store.locks.end(place, lock_pb2.ACQUISITION_END_UNATTENDED)


# -- lost


@pytest.mark.usefixtures("frequent_renewals")
def test_a_lock_is_lost_when_its_lease_ends(start):
    node = start()
    with Client(node.endpoint) as kv:
        with kv.lock("jobs/1", ttl=60.0) as lock:
            until(lambda: lock.phase is Phase.CONFIRMED)
            assert node.named("Confirm") == []  # its renewals do it
            node.store.leases.clear()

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
        lease.on_over(lambda: held.append(pool.submit(lambda: lock.held).result()))
        with kv.lock("jobs/1", lease=lease) as lock:
            lease.ended()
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


@pytest.mark.usefixtures("at_once")
def test_a_lock_is_lost_after_a_long_suspension(start):
    node, clock = start(), Clock()
    with Client(node.endpoint, clock=clock) as kv, kv.lock("jobs/1", ttl=3_600.0) as lock:
        until(lambda: lock.phase is Phase.CONFIRMED)
        clock.ahead_s = 3_500.0

        with pytest.raises(LockLost):
            kv.put("k", "v", fence=lock)
        assert lock.lost.is_set()
    assert node.named("Put") == []


@pytest.mark.usefixtures("at_once", "patient")
def test_a_grant_that_the_store_took_back_is_lost(start):
    node, entered = start(), threading.Event()
    with Client(node.endpoint) as kv:
        node.script["Confirm"] = [lambda request, context: entered.wait(10) and take_back(node)]
        with kv.lock("jobs/1", ttl=60.0) as lock:
            entered.set()
            assert lock.lost.wait(10)
            with pytest.raises(LockLost, match="withdrew the grant"):
                _ = lock.token


@pytest.mark.usefixtures("at_once", "patient")
def test_confirming_a_grant_is_repeated_until_it_is_answered(start):
    node = start()
    node.script["Confirm"] = [deny(grpc.StatusCode.INTERNAL, "STRANGE", "UNKNOWN")] * 3
    with Client(node.endpoint) as kv, kv.lock("jobs/1", ttl=60.0) as lock:
        until(lambda: lock.phase is Phase.CONFIRMED)
        assert len(node.named("Confirm")) == 4


def test_a_grant_under_a_lease_that_is_renewed_late_is_confirmed_in_time(start, monkeypatch):
    monkeypatch.setattr("kvraft_client.policy.progress.CONFIRM_AFTER_S", 0.5)
    node = start()
    begun = time.monotonic()
    with Client(node.endpoint) as kv, kv.lock("jobs/1", ttl=60.0) as lock:
        until(lambda: lock.phase is Phase.CONFIRMED)  # its lease is renewed after 20 s
        assert time.monotonic() - begun > 0.5
        assert (len(node.named("Confirm")), node.named("KeepAlive")) == (1, [])


@pytest.mark.parametrize("ttl", [10.0, 60.0])
def test_a_short_hold_is_not_confirmed(start, ttl):
    node = start()
    with Client(node.endpoint) as kv:
        for _ in range(3):
            with kv.lock("jobs/1", ttl=ttl):
                pass
    assert [len(node.named(each)) for each in ("Acquire", "Confirm", "Release")] == [3, 0, 3]


@pytest.mark.usefixtures("at_once")
def test_an_unconfirmed_lock_is_lost_before_the_store_takes_it_back(start):
    node = start()
    node.script["Confirm"] = [NO_QUORUM] * 1_000
    now = [boot_time()]
    with Client(node.endpoint, clock=lambda: now[0]) as kv, kv.lock("jobs/1", ttl=600.0) as lock:
        now[0] += 9.4
        assert lock.held
        now[0] += 0.2
        assert not lock.held
        assert lock.lost.is_set()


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
            lease.ended()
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
        node.store.leases.clear()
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
        until(lambda: len(node.store.locks.places) == 2)
        with node.store.lock:
            del node.store.leases[lease.id]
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
        until(lambda: not kv._releases._open)  # a node records a request before it executes it
        assert len(node.named("Release")) == 4
        assert node.store.locks.places == []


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
    assert node.store.locks.places == []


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
