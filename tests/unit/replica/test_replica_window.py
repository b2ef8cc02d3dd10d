"""With distant followers, the leader keeps several entries in flight, within fixed bounds."""

import pytest

from kvraft.consensus.interface import Failure
from kvraft.core.commands import DeleteRange, Outcome, Put
from kvraft.replica.limits import ReplicaLimits
from kvraft.window import MAX_SIZE

ROUND_TRIP_S = 0.05


def learn(rig, latency_s):
    rig.consensus.round_trip_s = ROUND_TRIP_S
    for _ in range(50):
        rig.submit(Put(b"k", b"v"))
        rig.tick()
        rig.runtime.time += latency_s
        rig.consensus.commit()


def offer(rig, command, count=40):
    """Submit pairs of commands while nothing commits."""
    outcomes = []
    for _ in range(count):
        rig.runtime.time += 0.005
        outcomes += [rig.submit(command), rig.submit(command)]
        rig.tick()
    return outcomes


@pytest.mark.parametrize(
    ("latency_s", "command", "entries"),
    [
        (0.051, Put(b"k", b"v"), MAX_SIZE + 1),
        (0.110, Put(b"k", b"v"), 1),  # the nodes are busy, so batches must stay large
        (0.051, Put(b"k", bytes(400_000)), 3),
        (0.051, DeleteRange(b"a", b"z"), ReplicaLimits().window_cost // ReplicaLimits().wide_cost),
    ],
    ids=["distant", "busy", "large values", "expensive commands"],
)
def test_the_entries_in_flight_are_bounded(rig, latency_s, command, entries):
    for first in range(0, 1_000, 100):
        for number in range(first, first + 100):
            rig.submit(Put(b"k%d" % number, b"v"))
        rig.tick()
        rig.consensus.commit()
    learn(rig, latency_s)
    offer(rig, command)
    assert len(rig.consensus.proposed) == entries


def test_a_deposed_leader_tells_proposed_commands_from_queued_ones(rig):
    learn(rig, 0.051)
    outcomes = offer(rig, Put(b"k", b"v"))
    entries = rig.consensus.entries()
    proposed = sum(len(entry.commands) for entry in entries)
    stamps = [entry.stamp_ms for entry in entries]

    rig.consensus.fail(Failure.LEADERSHIP_LOST)
    rig.replica.on_following("n2", 2, "n2 leads")

    assert stamps == sorted(stamps)
    assert 2 * MAX_SIZE <= proposed < len(outcomes)
    expected = [Outcome.UNKNOWN] * proposed + [Outcome.NOT_APPLIED] * (len(outcomes) - proposed)
    assert [each.outcome for (each,) in outcomes] == expected
