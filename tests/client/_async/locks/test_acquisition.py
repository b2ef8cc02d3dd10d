"""Locks over real gRPC: acquired, waited for, and not acquired."""

import threading
import time

import grpc
import pytest

from kvraft.v1 import lock_pb2
from kvraft_client import (
    AlreadyHeld,
    Client,
    Deadlock,
    Exhausted,
    InvalidRequest,
    LeaseNotFound,
    LockLost,
    LockModeConflict,
    LockTimeout,
    NoQuorum,
    Unavailable,
    Unreachable,
)
from kvraft_client._policy.locks import Phase
from tests.harness.waiting import own_time, until
from tests.support.client.fake_node import NO_QUORUM, bare, deny, lost
from tests.support.client.moved_clock import Clock


def in_thread(function):
    thread = threading.Thread(target=function)
    thread.start()
    return thread


def places(node):
    return [(each.names[0], bool(each.tokens)) for each in node.store.lock_requests]


@pytest.mark.usefixtures("frequent_renewals", "patient")
def test_a_lock_is_acquired_confirmed_and_released_with_its_lease(start):
    node = start()
    with Client(node.endpoint) as kv:
        with kv.lock("jobs/1", ttl=30.0, max_hold=60.0) as lock:
            assert (lock.token, lock.tokens, lock.held) == (1, (1,), True)
            assert lock.fence == (b"jobs/1", 1)
            until(lambda: lock.phase is Phase.CONFIRMED)
            lock.check()
            assert not lock.lost.is_set()
        assert lock.lost.is_set()
        assert (lock.phase, lock.held) == (Phase.RELEASED, False)

    (asked,) = node.named("Acquire")
    assert (asked.ttl_ms, asked.max_hold_ms, asked.HasField("wait_ms")) == (30_000, 60_000, False)
    assert asked.mode == lock_pb2.LOCK_MODE_EXCLUSIVE
    assert len(asked.key) == 16
    assert node.named("AcquireStream") == []
    (released,) = node.named("Release")
    assert (released.key, released.end_lease) == (asked.key, True)
    assert node.named("Revoke") == []
    assert places(node) == []
    assert node.store.leases == {}


def test_waiters_are_served_in_order(start):
    node = start()
    order = []
    with Client(node.endpoint) as kv:

        def wait(number):
            with kv.lock("jobs/1") as lock:
                order.append((number, lock.token))

        with kv.lock("jobs/1"):
            threads = []
            for number in range(4):
                threads.append(in_thread(lambda number=number: wait(number)))
                until(lambda number=number: len(places(node)) == number + 2)
            assert order == []
        for thread in threads:
            thread.join(30)
    assert order == [(0, 2), (1, 3), (2, 4), (3, 5)]
    assert kv.metrics().locks == 5


def test_several_locks_are_acquired_together(store):
    with Client(store.endpoints) as kv, kv.lock(["b", b"a"]) as lock:
        assert lock.fences == ((b"a", 1), (b"b", 2))
        with pytest.raises(InvalidRequest, match="2 names, each with its own fencing token"):
            _ = lock.token


def test_shared_and_counted(start):
    node = start()
    with (
        Client(node.endpoint) as kv,
        kv.lock("r", shared=True, owner="one"),
        kv.lock("r", shared=True, owner="two"),
        kv.lock("pool", capacity=2, owner="one"),
        kv.lock("pool", capacity=2, owner="two"),
    ):
        assert kv.try_lock("r", owner="three") is None
        assert kv.try_lock("pool", capacity=2, owner="three") is None
    assert [each.capacity for each in node.named("Acquire")] == [0, 0, 2, 2, 0, 2]


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"name": ""}, "is empty"),
        ({"name": []}, "at least one lock name"),
        ({"name": ["a", "a"]}, "twice"),
        ({"name": "a", "ttl": 0}, "ttl must be"),
        ({"name": "a", "wait": -1}, "wait must be"),
        ({"name": "a", "capacity": 0}, "capacity must be"),
        ({"name": "a", "capacity": 2, "shared": True}, "not both"),
        ({"name": ["a", "b"], "shared": True}, "exclusive"),
        ({"name": ["a", "b"], "capacity": 2}, "exclusive"),
    ],
)
def test_bad_input_is_refused_before_anything_is_asked(start, options, problem):
    node = start()
    with Client(node.endpoint) as kv, pytest.raises(InvalidRequest, match=problem):
        kv.lock(**options)
    assert node.calls == []


def test_a_name_may_be_any_text_or_buffer(store):
    with Client(store.endpoints) as kv:
        for name in (bytearray(b"a"), memoryview(b"a"), iter(["a"])):
            with kv.lock(name) as lock:
                assert lock.names == (b"a",)
        with pytest.raises(TypeError, match="the name of a lock must be bytes or str, not int"):
            kv.lock(5)


REFUSED = grpc.StatusCode.FAILED_PRECONDITION


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        (deny(grpc.StatusCode.ABORTED, "DEADLOCK"), Deadlock),
        (deny(REFUSED, "ALREADY_HELD"), AlreadyHeld),
        (deny(REFUSED, "LOCK_MODE"), LockModeConflict),
        (deny(grpc.StatusCode.RESOURCE_EXHAUSTED, "TOO_MANY_WAITERS"), Exhausted),
        (deny(grpc.StatusCode.RESOURCE_EXHAUSTED, "TOO_MANY_LOCKS"), Exhausted),
        (deny(grpc.StatusCode.NOT_FOUND, "LEASE_NOT_FOUND"), LeaseNotFound),
    ],
)  # fmt: skip
def test_the_body_never_runs_unlocked(start, answer, error):
    node = start()
    node.script["Acquire"] = [answer]
    with Client(node.endpoint) as kv, pytest.raises(error), kv.lock("jobs/1", owner="me"):
        raise AssertionError("the body must not run")
    assert len(node.named("Acquire")) == 1
    assert node.named("Release") == []  # there was nothing to give up


@pytest.mark.usefixtures("few_tries", "patient_close")
@pytest.mark.parametrize(
    "answer", [NO_QUORUM, deny(grpc.StatusCode.UNAVAILABLE, "UNKNOWN_RESULT", "UNKNOWN")]
)
def test_without_a_quorum_the_lock_is_not_acquired(start, answer):
    node = start()
    node.script["Acquire"] = [answer] * 1_000
    with (
        Client(node.endpoint) as kv,
        pytest.raises(NoQuorum),
        kv.lock("jobs/1", wait=0),
    ):
        raise AssertionError("the body must not run")
    until(lambda: node.named("Release"))  # a copy may still be on its way
    assert node.named("Release")[0].key == node.named("Acquire")[0].key


def test_without_a_node_the_lock_is_not_acquired(closed_port):
    with Client(closed_port, timeout=0.3) as kv, pytest.raises(Unreachable), kv.lock("jobs/1"):
        raise AssertionError("the body must not run")


def test_a_lost_answer_is_requested_again_with_the_same_key(start):
    node = start()
    node.script["Acquire"] = [lost(bare(grpc.StatusCode.UNAVAILABLE))]
    with Client(node.endpoint) as kv, kv.lock("jobs/1") as lock:
        assert lock.token == 1
        assert places(node) == [(b"jobs/1", True)]
    one, two = node.named("Acquire")
    assert one.key == two.key


def test_a_wait_that_runs_out(start):
    node = start()
    with Client(node.endpoint) as kv, kv.lock("jobs/1", owner="other"):
        begun, since = time.monotonic(), own_time()
        with pytest.raises(LockTimeout, match=r"'jobs/1' was not acquired within 0\.3 s"):
            kv.lock("jobs/1", wait=0.3).acquire()

        assert time.monotonic() - begun > 0.25
        assert own_time() - since < 3
        assert len(places(node)) == 1
        assert kv.metrics().lock_wait_s > 0.25
        assert len(node.store.leases) == 1


@pytest.mark.parametrize("follows", [True, False])
def test_a_wait_ends_on_the_client_although_the_store_does_not_say_so(start, follows):
    node = start(follows=follows)
    with Client(node.endpoint) as kv, kv.lock("jobs/1", owner="other"):
        node.script["AcquireStream"] = [node.hang] * 100
        node.notifies_waiters = False
        begun, since = time.monotonic(), own_time()
        with pytest.raises(LockTimeout):
            kv.lock("jobs/1", wait=0.3, timeout=1.0).acquire()

        assert time.monotonic() - begun > 0.5
        assert own_time() - since < 5
        until(lambda: len(places(node)) == 1)  # ... and leaves the queue
        assert bool(node.named("AcquireStream")) is not follows


def test_try_lock(store):
    with Client(store.endpoints) as kv:
        lock = kv.try_lock("jobs/1")
        assert lock is not None
        assert kv.try_lock("jobs/1", owner="other") is None
        with pytest.raises(AlreadyHeld):
            kv.try_lock("jobs/1")
        with lock:
            assert lock.held
        with kv.try_lock("jobs/1", owner="other") as again:
            assert again.token == 2


def test_a_lock_is_used_once(store):
    with Client(store.endpoints) as kv:
        lock = kv.lock("jobs/1")
        with pytest.raises(LockLost, match="was not acquired yet"):
            _ = lock.fences
        lock.release()
        with pytest.raises(LockTimeout), kv.lock("jobs/1", owner="x"):
            kv.lock("jobs/1", wait=0).acquire()
        with kv.lock("jobs/1") as lock:
            pass
        with pytest.raises(InvalidRequest, match="already used"):
            lock.acquire()
        with pytest.raises(InvalidRequest, match="already used"), lock:
            raise AssertionError("the body must not run")
        lock = kv.lock("jobs/1").acquire()
        lock.release()
        with pytest.raises(LockLost, match="it was released"), lock:
            raise AssertionError("the body must not run")


@pytest.mark.usefixtures("patient")
def test_a_lock_request_survives_the_death_of_its_node(start):
    first, second = start(2)
    first.releases_abandoned = False  # it dies
    had = []
    with Client([first.endpoint, second.endpoint]) as kv, kv.lock("jobs/1") as held:

        def wait(lock):
            with lock:
                had.append(lock.token)

        # A request whose first reply is lost would be sent again as an Acquire, not as a stream.
        one, two = (kv.lock("jobs/1", wait=30) for _ in range(2))
        thread = in_thread(lambda: wait(one))
        until(lambda: one.phase is Phase.QUEUED)
        behind = in_thread(lambda: wait(two))
        until(lambda: two.phase is Phase.QUEUED)
        first.store.leader = "n2"
        first.stop()
        until(lambda: len(second.named("AcquireStream")) == 2)
        keys = {each.key for each in second.named("AcquireStream")}

        assert keys == {each.key for each in first.named("Acquire")[1:]}
        assert all(20_000 < each.wait_ms < 30_000 for each in second.named("AcquireStream"))
        assert had == []
        held.release()
        thread.join(30)
        behind.join(30)
    assert had == [2, 3]
    assert second.named("Acquire") == []


def test_a_withdrawn_lock_request_is_repeated_at_the_end_of_the_queue(start):
    node = start()
    had = []
    with Client(node.endpoint) as kv, kv.lock("jobs/1", ttl=60) as held:

        def wait():
            with kv.lock("jobs/1", ttl=60, wait=20) as lock:
                had.append(lock.token)

        thread = in_thread(wait)
        until(lambda: len(places(node)) == 2)
        key = node.store.lock_requests[-1].key
        node.store.advance(18)  # longer than a request stays queued without a keepalive
        until(lambda: len(node.named("Acquire")) == 3)
        last = node.named("Acquire")[-1]

        assert last.key != key
        assert 15_000 < last.wait_ms < 20_000
        held.release()
        thread.join(30)
    assert had == [2]


@pytest.mark.usefixtures("frequent_renewals")
def test_the_lease_of_a_waiter_is_renewed(start):
    node = start()
    with Client(node.endpoint) as kv, kv.lock("jobs/1", ttl=60) as held:
        thread = in_thread(lambda: kv.lock("jobs/1", ttl=60).acquire().release())
        until(lambda: sum(each.lease_id != held.lease.id for each in node.named("KeepAlive")) >= 3)
        held.release()
        thread.join(30)
    assert node.store.leases == {}


def test_a_late_grant_is_confirmed_before_the_body_runs(start):
    """The grant may be old, because the client waited for longer than one stays unconfirmed."""
    node, clock = start(), Clock()
    kv, holder = Client(node.endpoint, clock=clock), Client(node.endpoint)
    with kv, holder, kv.lease(ttl=600.0) as lease, holder.lock("jobs/1") as held:
        seen = []

        def wait():
            with kv.lock("jobs/1", lease=lease) as lock:
                seen.append(lock.phase)

        thread = in_thread(wait)
        until(lambda: len(places(node)) == 2)
        clock.ahead_s = 30.0
        held.release()
        thread.join(30)
    assert seen == [Phase.CONFIRMED]


def test_a_late_grant_that_was_taken_back_is_requested_again(start):
    node, clock = start(), Clock()
    kv, holder = Client(node.endpoint, clock=clock), Client(node.endpoint)
    with kv, holder, kv.lease(ttl=600.0) as lease, holder.lock("jobs/1") as held:
        tokens = []

        def wait():
            with kv.lock("jobs/1", lease=lease) as lock:
                tokens.append(lock.token)

        thread = in_thread(wait)
        until(lambda: len(places(node)) == 2)
        clock.ahead_s = 30.0
        node.script["Confirm"] = [lambda request, _: node.store.release(request.key)]
        held.release()
        thread.join(30)
    assert tokens == [3]


def test_locks_work_without_the_pipeline(start):
    node = start(pipeline=False)
    with Client(node.endpoint) as kv:
        with kv.lock("jobs/1") as lock:
            assert lock.token == 1
            assert kv.try_lock("jobs/1", owner="other") is None
        with pytest.raises(LockTimeout), kv.lock("jobs/1", owner="x"), kv.lock("jobs/1", wait=0.2):
            raise AssertionError("the body must not run")
    assert node.named("Acquire") == []
    assert places(node) == []


def test_acquiring_a_lock_never_has_an_unknown_outcome(start):
    """The client finds out by itself whether it holds the lock."""
    node = start()
    node.script["Acquire"] = [deny(grpc.StatusCode.INTERNAL, "STRANGE", "UNKNOWN")]
    with Client(node.endpoint) as kv, pytest.raises(Unavailable, match="STRANGE"):
        kv.lock("jobs/1").acquire()


def test_a_wait_without_an_end(start):
    node = start()
    with Client(node.endpoint) as kv:
        for number, wait in enumerate((float("inf"), 1e300, None)):
            with kv.lock(str(number), wait=wait):
                pass
        with pytest.raises(TypeError, match="wait must be"):
            kv.lock("a", wait="30")
    assert [each.HasField("wait_ms") for each in node.named("Acquire")] == [False] * 3


@pytest.mark.parametrize(
    "make", [Client.lock, Client.try_lock, lambda *of: Client.lock(*of).acquire()]
)
def test_a_held_lock_cannot_be_entered_again(store, make):
    """Used like a `threading.Lock`, it would let a second thread in."""
    with Client(store.endpoints) as kv:
        lock = make(kv, "a")
        with lock:
            with pytest.raises(InvalidRequest, match="already used"), lock:
                raise AssertionError("a second body")
            assert lock.held
