"""The measurement after the last heal: a leader with a majority, and service by every node."""

import threading
import time

import pytest

from kvraft_chaos.cluster.observer import NodeError, NodeStatus
from kvraft_chaos.run.recovery import Recovery
from kvraft_client._policy.failures import Effect, Failure
from tests.harness.waiting import LIMIT_S, until

NAMES = ("n1", "n2", "n3")


def down():
    failure = Failure("UNAVAILABLE", "down", "x", sent=True)
    return NodeError(failure, Effect.READ)


class FakeClient:
    """Of one node: what it says of itself, and after how many questions it serves."""

    def __init__(self, name, status, refusals):
        self.name, self._status, self._refusals = name, status, refusals

    def __enter__(self):
        return self

    def __exit__(self, *_exc):
        return None

    def status(self, _timeout_s):
        if self._status is None:
            raise down()
        leads, term, leader = self._status
        return NodeStatus(self.name, leads, term, leader)

    def put(self, _key, _value, _timeout_s):
        if self._refusals[self.name] > 0:
            self._refusals[self.name] -= 1
            raise down()

    def get(self, _key, _timeout_s):
        return {}


class FakeCluster:
    names = NAMES

    def __init__(self, statuses, refusals=None):
        self._statuses = statuses
        self._refusals = {**dict.fromkeys(NAMES, 0), **(refusals or {})}

    def client(self, name):
        return FakeClient(name, self._statuses[name], self._refusals)

    direct = client

    def pids(self):
        return []


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr("kvraft_chaos.run.recovery.PATIENCE_SECONDS", 0.3)


@pytest.fixture
def measured(monkeypatch):
    monkeypatch.setattr("kvraft_chaos.run.recovery.START_SECONDS", 0.3)

    def of(statuses, refusals=None):
        cluster = FakeCluster(dict(zip(NAMES, statuses, strict=True)), refusals)
        return Recovery(cluster)

    return of


LEADS, FOLLOWS, LOST = (True, 3, "n1"), (False, 3, "n1"), (False, 3, None)


@pytest.mark.parametrize(
    "statuses",
    [(LEADS, FOLLOWS, FOLLOWS), (LEADS, FOLLOWS, LOST), (LEADS, FOLLOWS, None)],
)
def test_a_leader_that_a_majority_follows_counts(measured, statuses):
    assert measured(statuses).measure()["leader_ms"] is not None


@pytest.mark.parametrize(
    "statuses",
    [
        (LEADS, LOST, LOST),
        (LEADS, LOST, None),
        (LOST, FOLLOWS, FOLLOWS),
        (LEADS, (False, 2, "n1"), (False, 2, "n1")),
        (None, None, None),
    ],
)
@pytest.mark.usefixtures("impatient")
def test_a_leader_without_a_majority_does_not_count(measured, statuses):
    assert measured(statuses).measure()["leader_ms"] is None


def test_a_slow_node_does_not_delay_the_polls_of_the_others(measured, monkeypatch):
    asked, status = threading.Barrier(len(NAMES)), FakeClient.status
    waited = set()

    def together(client, timeout_s):
        if client.name not in waited:
            waited.add(client.name)
            asked.wait(LIMIT_S)
        return status(client, timeout_s)

    monkeypatch.setattr(FakeClient, "status", together)
    assert measured((LEADS, FOLLOWS, FOLLOWS)).measure()["leader_ms"] is not None


def test_the_leader_is_not_reported_later_than_the_first_write(measured, monkeypatch):
    status, written = FakeClient.status, []

    def after_a_write(client, timeout_s):
        until(lambda: written and time.monotonic() > written[0] + 0.02)
        return status(client, timeout_s)

    monkeypatch.setattr(FakeClient, "status", after_a_write)
    monkeypatch.setattr(FakeClient, "get", lambda *_: written.append(time.monotonic()))
    recovery, begun = measured((LEADS, FOLLOWS, FOLLOWS)), time.monotonic()
    assert recovery.measure()["leader_ms"] <= round((written[0] - begun) * 1_000)


def test_the_slowest_node_determines_the_recovery_time(measured):
    quick = measured((LEADS, FOLLOWS, FOLLOWS)).measure()["operations_ms"]
    slow = measured((LEADS, FOLLOWS, FOLLOWS), {"n3": 5}).measure()["operations_ms"]

    assert quick is not None
    assert slow is not None
    assert slow >= 60  # five pauses between two questions


@pytest.mark.usefixtures("impatient")
def test_waiting_for_a_node_that_never_serves_has_a_limit(measured):
    never = measured((LEADS, FOLLOWS, FOLLOWS), {"n2": 10_000}).measure()["operations_ms"]

    assert never is None


def test_silent_nodes_are_named(measured):
    assert measured((LEADS, None, FOLLOWS)).silent() == ["n2"]
    assert measured((LEADS, FOLLOWS, FOLLOWS)).silent() == []
