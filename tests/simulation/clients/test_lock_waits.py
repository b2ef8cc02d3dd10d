"""Candidates and lock requests of the real client: outages and withdrawals at every point."""

import logging
from functools import partial
from itertools import count

import pytest

from kvraft_client import AlreadyHeld, LockWithdrawn, NoQuorum
from kvraft_client._policy.locks import RELEASE_GIVE_UP_S
from kvraft_client._policy.retry import RetrySettings
from tests.support.client.simulated_cluster import shipped_cluster

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]

POINTS = 45
"""More than the number of event loop callbacks in one campaign."""
OUTAGES = pytest.mark.parametrize("down", ["BC", "ABC"], ids=["no quorum", "no node"])


@pytest.fixture
def cluster():
    with shipped_cluster() as started:
        yield started


def at_callback(process, point, action):
    """Call `action` after the process's event loop has run `point` more callbacks."""
    steps = count(1)
    process.loop.after_callback = lambda: next(steps) == point and action()


def outage_warnings(caplog):
    warnings = [each for each in caplog.records if each.levelno == logging.WARNING]
    return [each.args[1].reason for each in warnings if each.module == "lock_wait"]


@OUTAGES
@pytest.mark.parametrize("is_queued", [False, True], ids=["new", "queued"])
def test_a_candidate_waits_through_an_outage_and_logs_its_cause(cluster, caplog, down, is_queued):
    (process, kv), (leading, other) = cluster.connect(), cluster.connect()
    if is_queued:
        cluster.result(leading.begin(other.lock("job").acquire))
        leading.kill()
    campaign = process.begin(kv.election("job", candidate="a").campaign)
    if is_queued:
        cluster.world.until(lambda: len(cluster.requests("job")) == 2)
    cluster.world.crash(*down)
    cluster.world.run(20.0)
    assert not campaign.done()
    assert outage_warnings(caplog) == ["NO_QUORUM" if down == "BC" else "UNREACHABLE"]
    cluster.world.restart(*down)
    assert cluster.result(campaign, 30.0).is_leader


@pytest.mark.parametrize("ttl", [10.0, 30.0])
@pytest.mark.tier("release")
def test_an_outage_at_any_point_of_a_campaign_only_delays_it(cluster, ttl):
    campaigns = []
    for point in range(1, POINTS + 1):
        process, kv = cluster.connect()
        at_callback(process, point, process.loop.pause)

        async def campaign(kv=kv, name=f"job/{point}"):
            election = await kv.election(name, candidate="a", ttl=ttl).campaign()
            return election.is_leader

        campaigns.append(process.begin(campaign))
    cluster.world.run(0.3)
    assert campaigns[-1].done()
    cluster.world.crash("B", "C")
    for process in cluster.processes:
        process.loop.resume()
    cluster.world.run(12.0)
    cluster.world.restart("B", "C")
    assert all(cluster.result(each, 30.0) for each in campaigns)


def test_a_deposed_leader_is_elected_again_after_its_release_has_failed(cluster):
    process, kv = cluster.connect()
    first = cluster.result(process.begin(kv.election("job", candidate="a").campaign))
    token = first.lock.token
    cluster.world.run(0.5)
    cluster.world.crash(*"ABC")
    cluster.world.until(first.lost.is_set, 15.0)
    cluster.result(process.begin(first.resign))
    campaign = process.begin(kv.election("job", candidate="a").campaign)
    cluster.world.run(RELEASE_GIVE_UP_S + 15)
    cluster.world.restart(*"ABC")
    assert cluster.result(campaign, 30.0).lock.token > token


def test_a_leader_does_not_wait_for_itself(cluster):
    process, kv = cluster.connect()
    cluster.result(process.begin(kv.election("job", candidate="a").campaign))
    with pytest.raises(AlreadyHeld):
        cluster.result(process.begin(kv.election("job", candidate="a").campaign), 1.0)


def test_locks_and_limited_campaigns_fail_in_an_outage(cluster):
    process, kv = cluster.connect()
    cluster.world.crash("B", "C")
    cluster.world.run(2.0)
    limited = partial(kv.election("job", candidate="a").campaign, wait=8)
    for wait, seconds in (kv.lock("job").acquire, 5), (limited, 8):
        task = process.begin(wait)
        assert cluster.world.until(task.done) == pytest.approx(seconds, abs=0.5)
        assert isinstance(task.exception(), NoQuorum)


def test_a_long_wait_outlasts_the_retries_of_one_call(cluster):
    process, kv = cluster.connect()
    cluster.world.crash("B", "C")
    task = process.begin(kv.lock("job", wait=3_600).acquire)
    cluster.world.run(3.0)
    cluster.world.crash("A")
    cluster.world.run(RetrySettings().resend_s + 20)
    cluster.world.restart(*"ABC")
    assert cluster.result(task, 30.0).held


@pytest.mark.parametrize("ttl", [10.0, 60.0])
@pytest.mark.parametrize("kind", ["lock", "election"])
def test_a_withdrawal_at_any_point_either_frees_the_lock_or_changes_nothing(cluster, kind, ttl):
    waits, withdrawals = {}, {}
    for point in range(1, POINTS + 1):
        (process, kv), name = cluster.connect(), f"job/{point}"
        if kind == "lock":
            waiter = kv.lock(name, ttl=ttl)
            waits[name] = process.begin(waiter.acquire)
        else:
            waiter = kv.election(name, candidate="a", ttl=ttl)
            waits[name] = process.begin(waiter.campaign)

        def withdraw(name=name, process=process, waiter=waiter):
            withdrawals[name] = process.begin(waiter.withdraw)

        at_callback(process, point, withdraw)
    cluster.world.run(1.5)
    assert {each.result() for each in withdrawals.values()} == {True, False}
    for name, withdrawal in withdrawals.items():
        if withdrawal.result():
            assert isinstance(waits[name].exception(), LockWithdrawn)
            assert cluster.requests(name) == []
        else:
            assert cluster.requests(name) == [waits[name].result().fences[0].token]


@OUTAGES
@pytest.mark.parametrize("is_queued", [False, True], ids=["new", "queued"])
def test_a_withdrawal_ends_a_wait_during_an_outage(cluster, down, is_queued):
    (process, kv), (holding, other) = cluster.connect(), cluster.connect()
    held = cluster.result(holding.begin(other.lock("job", ttl=60).acquire))
    lock = kv.lock("job", ttl=60, wait=600)
    wait = process.begin(lock.acquire)
    if is_queued:
        cluster.world.run(0.5)
    cluster.world.crash(*down)
    cluster.world.run(8.0)
    assert cluster.result(process.begin(lock.withdraw), 0.1)
    with pytest.raises(LockWithdrawn):
        cluster.result(wait, 1.0)
    cluster.world.restart(*down)
    cluster.world.run(5.0)
    assert cluster.requests("job") == [held.token]
