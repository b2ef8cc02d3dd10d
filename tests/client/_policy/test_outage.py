"""When calls wait during an outage, and how often the clients of a process check the endpoints."""

from collections import Counter

import pytest

from kvraft_client._policy.failures import Effect, Failure
from kvraft_client._policy.outage import (
    CHECK_PAUSE_MAX_S,
    CHECKS_AT_ONCE,
    DIAL_PAUSE_MAX_S,
    DOWN_MAX_S,
    ELECTION_S,
    PERMIT_EXPIRY_S,
    CheckSchedule,
    Finding,
    Outage,
)
from kvraft_client._policy.retry import Attempts, RetrySettings

ALL = ("a:1", "b:1", "c:1")


def failure(address, message="Connection refused", reason=None, *, sent=False):
    return Failure("UNAVAILABLE", message, address, sent=sent, reason=reason)


def outage_of(addresses=ALL, seconds=1.0, **how):
    outage = Outage()
    for now in (0.0, seconds):
        for address in addresses:
            outage.failed(failure(address, **how), now)
    return outage


def call(effect):
    return Attempts(effect, 0.0, 5.0, RetrySettings())


def test_a_failover_is_no_outage():
    assert outage_of().is_on(ALL)
    assert not outage_of(seconds=0.9).is_on(ALL)
    assert not outage_of(ALL[:2], seconds=60).is_on(ALL)


@pytest.mark.parametrize(
    ("how", "lasts"),
    [
        ({"reason": "NO_QUORUM"}, True),
        ({"reason": "DEADLINE"}, True),
        ({"reason": "LEASE_NOT_FOUND"}, False),
        ({"reason": "OTHER_CLUSTER"}, False),
        ({"message": "CERTIFICATE_VERIFY_FAILED"}, False),
    ],
)
def test_a_failure_with_another_cause_ends_the_outage(how, lasts):
    outage = outage_of()
    outage.failed(failure("a:1", **how), 2.0)

    assert outage.is_on(ALL) is lasts


@pytest.mark.parametrize("effect", Effect)
def test_a_node_without_a_quorum_gets_the_calls_that_it_may_serve(effect):
    outage, attempts = outage_of(), call(effect)
    assert outage.holds(attempts, ALL)

    rejection = failure("b:1", "no quorum", "NO_QUORUM", sent=True)
    outage.failed(rejection, 2.0)
    assert outage.holds(attempts, ALL) is (effect not in (Effect.READ, Effect.MUTATION))
    attempts.last = rejection
    assert outage.holds(attempts, ALL)
    assert outage.cause(ALL) == failure("b:1", "no quorum", "NO_QUORUM", sent=False)


def checks(schedule, finding, begin, end):
    """Ask for a turn every 10 ms. Count the port checks and the gRPC dials of each endpoint."""
    counts = Counter()
    for step in range(begin * 100, end * 100):
        if permit := schedule.take(step / 100, ALL, ALL):
            is_cheap = permit.checks_port and finding is Finding.DOWN
            found = finding if is_cheap or finding is not Finding.DOWN else Finding.FAILED
            schedule.found(permit.address, found, step / 100)
            schedule.finish(permit)
            counts["port" if is_cheap else "dial"] += 1
            counts[permit.address] += 1
    return counts


def test_closed_ports_are_checked_often_and_dialed_rarely():
    schedule = CheckSchedule(outage_of())
    checks(schedule, Finding.DOWN, 1, 5)
    counts = checks(schedule, Finding.DOWN, 5, 65)

    assert counts["port"] == pytest.approx(60 / CHECK_PAUSE_MAX_S, rel=0.1)
    assert counts["dial"] == pytest.approx(60 / DOWN_MAX_S, abs=1)
    assert min(counts[each] for each in ALL) > 40


def test_endpoints_without_a_port_check_are_dialed_rarely_and_in_rotation():
    schedule = CheckSchedule(outage_of())
    early = checks(schedule, Finding.FAILED, 1, 2)
    checks(schedule, Finding.FAILED, 2, 5)
    counts = checks(schedule, Finding.FAILED, 5, 65)

    assert early["dial"] >= 3
    assert counts["dial"] == pytest.approx(60 / DIAL_PAUSE_MAX_S, abs=1)
    assert min(counts[each] for each in ALL) >= 6


def test_a_call_after_a_long_pause_tries_every_endpoint():
    schedule = CheckSchedule(outage_of())
    checks(schedule, Finding.FAILED, 1, 10)
    counts = checks(schedule, Finding.FAILED, 100, 102)

    assert [counts[each] for each in ALL] == [1, 1, 1]


def test_a_returned_node_admits_a_limited_number_of_clients_at_once():
    schedule = CheckSchedule(outage_of())
    schedule.found("a:1", Finding.SERVING, 10.0)
    schedule.found("c:1", Finding.SERVING, 10.0)  # the leader

    def admitted(now):
        return [permit for _ in range(100) if (permit := schedule.take(now, ALL, ALL))]

    first = admitted(10.0)
    assert [each.address for each in first] == ["c:1"] * CHECKS_AT_ONCE
    assert not any(each.checks_port for each in first)
    schedule.finish(first[0])
    assert len(admitted(10.0)) == 1
    assert len(admitted(10.0 + PERMIT_EXPIRY_S)) == CHECKS_AT_ONCE, (
        "a blocked loop kept its permits"
    )


def test_clients_connect_to_a_node_without_a_quorum_only_after_time_for_an_election():
    schedule = CheckSchedule(outage_of())
    schedule.found("b:1", Finding.NO_QUORUM, 10.0)

    def admitted(now, unreached):
        taken = [permit for _ in range(5) if (permit := schedule.take(now, ALL, unreached))]
        for permit in taken:
            schedule.finish(permit)
        return len(taken)

    assert admitted(10.0, ALL) == 1
    assert admitted(10.0 + ELECTION_S, ALL) == 5
    assert admitted(10.0 + ELECTION_S, ["a:1", "c:1"]) == 1


@pytest.mark.parametrize(("clients", "pause_s"), [(100, 0.75), (125, 1.0), (10_000, 80.0)])
def test_the_polls_of_a_process_do_not_grow_with_its_clients(clients, pause_s):
    schedule = CheckSchedule(outage_of())
    schedule.clients = clients

    assert schedule.pause_s(10.0, 0.0) == pytest.approx(pause_s)


def test_the_polls_of_many_clients_share_a_few_wakeups():
    schedule = CheckSchedule(outage_of())
    schedule.clients = 250
    starts = [10 + number / 250 for number in range(250)]

    assert len({round(now + schedule.pause_s(now, 0.3), 6) for now in starts}) <= 17
