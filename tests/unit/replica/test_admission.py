"""The admission policy on its own. `test_congestion.py` and `test_retries.py` add the queues."""

import pytest

from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.writes.admission import Admission

LIMITS = ReplicaLimits(batch_commands=64, queue_burst=512, command_ms=0.8)


def test_a_burst_of_input_ends_with_half_of_a_timeout_or_with_its_time():
    policy = Admission(LIMITS).input

    def is_late(arrived_at, now, deadline=None):
        return policy.is_late((arrived_at, 0), now, deadline)

    assert not is_late(99.0, 100.0, 100.9), "it waited for other work"
    policy.writes = 2_000
    assert not is_late(99.8, 100.0, 100.1)
    assert not is_late(99.0, 100.0, 104.0)
    assert is_late(99.0, 100.0, 100.9)
    assert not is_late(100.5, 103.0), "it arrived during the burst"
    assert is_late(101.5, 103.0)
    assert not is_late(109.0, 110.0), "this is a new burst"
    assert not is_late(110.5, 112.0)
    policy.on_empty()
    assert not is_late(111.5, 112.0), "the node had caught up"


def test_the_leader_measures_its_drain_rate_only_during_a_backlog():
    policy, now = Admission(LIMITS).leader, 100.0
    for _ in range(50):
        policy.on_proposed(now, 100, is_backlog=True)
        now += 0.1
    assert policy.command_s == pytest.approx(0.001, rel=0.01)
    assert policy.room == pytest.approx(300, rel=0.01)
    policy.on_proposed(now, 100, is_backlog=False)
    assert policy.room == LIMITS.queue_burst
    before = policy.command_s
    for _ in range(50):
        now += 1.0
        policy.on_proposed(now, 1, is_backlog=False)
    assert policy.command_s == before
