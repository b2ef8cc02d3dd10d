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


def overloaded(admission, seconds):
    """Let 1,000 writes a second leave a retry queue that is never empty."""
    policy = admission.retries
    policy.on_leader_full(0.0)
    for _ in range(round(1_000 * seconds)):
        policy.on_completed()
    policy.update(seconds, is_waiting=True)
    return policy


@pytest.mark.parametrize(("seconds", "is_late"), [(1.9, False), (2.0, True)])
def test_the_input_absorbs_no_second_burst_behind_that_of_the_retry_queue(seconds, is_late):
    overloaded(admission := Admission(LIMITS), seconds)
    admission.input.writes = 2_000
    assert admission.input.is_late((99.0, 0), 100.0, 104.0) is is_late
    assert not admission.input.is_late((99.8, 0), 100.0, 104.0)


@pytest.mark.parametrize(
    ("seconds", "waiting", "left_s", "is_rejected"),
    [
        (0.2, 9_000, 5.0, False),  # the rate is not known yet
        (0.5, 2_400, 5.0, False),
        (0.5, 2_600, 5.0, True),
        (0.5, 1_400, 1.0, False),  # it leaves the queue within the burst
        (0.5, 1_600, 1.0, True),
        (2.0, 1_000, 5.0, False),
        (2.0, 1_024, 5.0, True),
        (2.0, 600, 1.0, True),
    ],
)
def test_a_burst_admits_no_write_that_would_be_dropped_after_it(
    seconds, waiting, left_s, is_rejected
):
    assert overloaded(Admission(LIMITS), seconds).is_too_long(waiting, left_s) is is_rejected


def test_the_leader_measures_its_drain_rate_only_during_a_backlog():
    policy, now = Admission(LIMITS).leader, 100.0
    for _ in range(50):
        policy.on_proposed(now, 100, is_queueing=True)
        now += 0.1
    assert policy.command_s == pytest.approx(0.001, rel=0.01)
    assert policy.room == pytest.approx(300, rel=0.01)
    policy.on_proposed(now, 100, is_queueing=False)
    assert policy.room == LIMITS.queue_burst
    before = policy.command_s
    for _ in range(50):
        now += 1.0
        policy.on_proposed(now, 1, is_queueing=False)
    assert policy.command_s == before
