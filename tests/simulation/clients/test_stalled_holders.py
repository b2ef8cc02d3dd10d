"""A holder that stalls for less than its lease's remaining time keeps its lock.

Holder number N stalls after the Nth callback of its event loop, counted from the store's grant.
Together the holders cover every point up to the first renewal after `acquire` has returned.
"""

import pytest

from kvraft_client import OutcomeUnknown, Unavailable
from kvraft_client._policy.locks import ATTACH_S, Acquisition
from tests.support.client.simulated_cluster import shipped_cluster

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]

TTL_S = 18.0
"""Long enough that a stall at any point can outlast the deadline for confirming a grant."""
RECOVERY_S = 0.4
"""The part of a lease's remaining time that a stall leaves for the next renewal."""


async def default_lock(kv, name):
    return await kv.lock(name).acquire()


async def long_lock(kv, name):
    return await kv.lock(name, ttl=TTL_S).acquire()


async def shared_lease(kv, name):
    return await kv.lock(name, lease=await kv.lease(ttl=TTL_S).__aenter__()).acquire()


async def election(kv, name):
    return (await kv.election(name, candidate=name, ttl=TTL_S).campaign()).lock


async def once(kv, name):
    return (await kv.once(name, key="today", ttl=TTL_S).__aenter__()).lock


class Holder:
    def __init__(self, cluster, use, point):
        self._cluster, self._use, self.point = cluster, use, point
        self.name = f"job/{point}"
        self._process, self._kv = cluster.connect()
        self._steps = 0
        self._earlier = self._lock = self._token = self._held_at = None
        self.has_stalled = self.was_renewed_first = self._has_timed_out = False

    def start(self):
        self._earlier = self._cluster.requests(self.name)
        self._process.loop.after_callback = self._step
        self._process.begin(self._hold)

    @property
    def is_correct(self):
        """Whether the program still has the lock that it got, or got none and left none behind."""
        if self._lock is None:
            return self._has_timed_out and not self._cluster.requests(self.name)
        return self._cluster.requests(self.name) == [self._token] and self._lock.held

    async def _hold(self):
        try:
            lock = await self._use(self._kv, self.name)
        except (
            Unavailable,
            OutcomeUnknown,
        ):  # A stall before the handover has made a call time out.
            self._has_timed_out = self.has_stalled
            return
        self._lock, self._token, self._held_at = lock, lock.token, self._process.loop.time()

    def _step(self):
        if self._steps or set(self._cluster.requests(self.name)) - {0, *self._earlier}:
            self._steps += 1
        if self._steps == self.point:
            self._stall()

    def _stall(self):
        if self._lock is None:
            seconds = ATTACH_S / 2 if self._use is default_lock else ATTACH_S + 1
        else:
            seconds = self._lock.lease.remaining_s - RECOVERY_S
            self.was_renewed_first = self._lock.lease.renewed_at > self._held_at
        loop = self._process.loop
        loop.after_callback = None
        loop.pause()
        self._cluster.world.scheduler.after(seconds, self._resume)

    def _resume(self):
        self.has_stalled = True
        self._process.loop.resume()


def points_that_lose_the_lock(use, *, is_queued, points=60):
    with shipped_cluster() as cluster:
        holders = [Holder(cluster, use, point) for point in range(1, points + 1)]
        process, kv = cluster.connect()
        taking = [process.begin(kv.lock(each.name).acquire) for each in holders if is_queued]
        earlier = [cluster.result(each) for each in taking]
        for each in holders:
            each.start()
        cluster.world.run(0.5)
        for each in earlier:
            process.begin(each.release)
        cluster.world.until(lambda: all(each.has_stalled for each in holders), 3 * TTL_S)
        cluster.world.run(2.0)  # A lease that was not renewed after its stall expires now.
        lost = [each.point for each in holders if not each.is_correct]
        assert lost or holders[-1].was_renewed_first, "the points end before the first renewal"
        return lost


@pytest.mark.parametrize("is_queued", [False, True], ids=["free", "queued"])
@pytest.mark.parametrize("use", [default_lock, long_lock, shared_lease, election, once])
@pytest.mark.tier("release")
def test_a_stalled_holder_keeps_its_lock(use, is_queued):
    assert points_that_lose_the_lock(use, is_queued=is_queued) == []


def test_the_check_convicts_a_client_that_hands_over_unconfirmed_grants(monkeypatch):
    monkeypatch.setattr(Acquisition, "needs_confirm", False)
    assert points_that_lose_the_lock(long_lock, is_queued=False, points=10)


def test_a_grant_to_a_waiter_that_has_stopped_is_freed_long_before_its_ttl():
    with shipped_cluster() as cluster:
        (process, kv), (stopped, other) = cluster.connect(), cluster.connect()
        first = cluster.result(process.begin(kv.lock("job").acquire))
        stopped.begin(other.lock("job", ttl=120).acquire)
        cluster.world.until(lambda: len(cluster.requests("job")) == 2)
        stopped.loop.pause()
        cluster.result(process.begin(first.release))
        assert cluster.result(process.begin(kv.lock("job").acquire), ATTACH_S + 0.5).held


def test_a_holder_keeps_a_long_lock_through_an_outage_right_after_the_grant():
    with shipped_cluster() as cluster:
        process, kv = cluster.connect()
        lock = cluster.result(process.begin(kv.lock("job", ttl=60).acquire))
        cluster.world.crash("B", "C")
        cluster.world.run(ATTACH_S + 2)
        cluster.world.restart("B", "C")
        assert cluster.result(process.begin(lock.check))
