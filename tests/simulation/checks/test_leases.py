"""The check that leases and waits end in time, measured in simulated time."""

from types import SimpleNamespace

import pytest

from kvraft.core.format.commands import Acquire, LeaseGrant, LeaseKeepAlive
from kvraft_client._policy.leases import LeaseClock
from kvraft_sim.checks.leases import COMMIT, SAMPLE, SLACK, Availability, Holder
from tests.support.chaos.watched_log import WatchedLog

TTL_MS = 1000


@pytest.fixture
def run():
    return WatchedLog()


def judged(run):
    run.leases.judge()
    return run.reported


def test_a_lease_that_ends_in_time_is_no_finding(run):
    run.at(0.1, LeaseGrant(TTL_MS, 5))
    run.leases.acknowledged(5, TTL_MS, 0.0, run.machine.store.index)
    run.at(1.2)
    assert judged(run) == []
    assert run.leases.expired == 1


def test_a_lease_that_ends_before_its_ttl_is_reported(run):
    run.at(0.1, LeaseGrant(TTL_MS, 5))
    run.leases.acknowledged(5, TTL_MS, 0.05, run.machine.store.index)
    run.at(0.9, stamp_ms=1100)
    assert judged(run) == ["lease-early"]


def test_an_acknowledgement_after_the_expiry_is_no_finding(run):
    run.at(0.1, LeaseGrant(TTL_MS, 5))
    run.at(1.2)
    run.at(1.3, LeaseGrant(TTL_MS, 5))
    run.leases.acknowledged(5, TTL_MS, 1.25, run.machine.store.index)
    assert judged(run) == []


@pytest.mark.parametrize(("excused", "is_wrong"), [(0.0, True), (5.0, False)])
def test_a_lease_that_ends_after_the_bound_is_reported(run, excused, is_wrong):
    run.at(0.1, LeaseGrant(TTL_MS, 5))
    run.availability.excused += excused
    run.at(0.1 + TTL_MS / 990 + SLACK + 0.1)
    assert judged(run) == (["lease-late"] if is_wrong else [])


def test_a_lease_that_never_ends_is_reported(run):
    run.at(0.1, LeaseGrant(TTL_MS, 5))
    run.now = 3.0
    assert judged(run) == ["lease-late"]


def test_a_renewal_moves_the_bound(run):
    run.at(0.1, LeaseGrant(TTL_MS, 5))
    run.at(0.9, LeaseKeepAlive(5))
    run.at(1.9)
    assert judged(run) == []
    assert run.leases.live == {}


def test_an_expiry_while_the_client_still_relies_on_the_lease_is_reported(run):
    run.at(0.1, LeaseGrant(TTL_MS, 5))
    run.leases.holders[5] = Holder(LeaseClock(TTL_MS / 1000, 1.0), lambda: 1.2)
    run.at(1.2)
    assert judged(run) == ["lease-lost-while-held"]


@pytest.mark.parametrize(("seconds", "found"), [(0.9, []), (2.0, ["waiter-late"])])
def test_a_waiter_past_its_time_limit_is_reported(run, seconds, found):
    run.at(0.0, LeaseGrant(60_000, 5))
    one, two = (Acquire(key, (b"lock",), lease_id=5, wait_ms=400) for key in (b"one", b"two"))
    run.at(0.01, one, two)
    run.now = seconds
    assert judged(run) == found


def leader(term=1, commit=5, last=5):
    ledger = SimpleNamespace(leading=[term])
    log = SimpleNamespace(last_index=last)
    return SimpleNamespace(
        name="A",
        leads=True,
        term=term,
        paused=False,
        holds=False,
        ledger=ledger,
        log=log,
        commit_index=commit,
    )


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr("kvraft_sim.checks.leases._period", lambda _: 0.25)
    nodes = {"A": leader()}
    availability = Availability(nodes)
    availability.sample(0.0)
    assert availability.excused == pytest.approx(0.25 + COMMIT)
    availability.excused = 0.0
    return nodes, availability


def test_time_with_a_working_leader_is_not_excused(cluster):
    _, availability = cluster
    availability.sample(SAMPLE)
    availability.sample(2 * SAMPLE)
    assert availability.excused == 0.0


@pytest.mark.parametrize("change", ["paused", "gone", "stuck", "not ready", "hands over"])
def test_time_without_a_working_leader_is_excused(cluster, change):
    nodes, availability = cluster
    if change == "paused":
        nodes["A"].paused = True
    elif change == "gone":
        nodes["A"].leads = False
    elif change == "hands over":
        nodes["A"].holds = True
    elif change == "stuck":
        nodes["A"].log.last_index = 6
    else:
        nodes["A"].ledger.leading = []
    availability.sample(1.0)
    assert availability.excused == pytest.approx(1.0)


def test_a_change_of_leader_is_excused_once(cluster):
    nodes, availability = cluster
    nodes["A"] = leader(term=2)
    availability.sample(SAMPLE)
    availability.sample(2 * SAMPLE)
    assert availability.excused == pytest.approx(0.25 + COMMIT)
