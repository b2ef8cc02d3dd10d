"""With distant followers, the leader keeps several entries in flight, within fixed bounds."""

import pytest

from kvraft.consensus.interface import Failure
from kvraft.core.format.commands import (
    Action,
    ActionKind,
    DeleteRange,
    LeaseGrant,
    Outcome,
    Put,
    Update,
)
from kvraft.replica.limits import ReplicaLimits
from kvraft.scheduling.window import MAX_SIZE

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


def test_the_window_stays_narrow_while_many_leases_expire(rig):
    for _ in range(5):
        for _ in range(200):
            rig.submit(LeaseGrant(4_000))
        rig.tick()
        rig.consensus.commit()
    learn(rig, 0.051)
    rig.submit(Put(b"k", b"v"))
    for _ in range(4):  # the leases fall due while an entry is in flight
        rig.tick(0.4)
    offer(rig, Put(b"k", b"v"))

    assert rig.replica.store.leases.granted_count == 1_000
    assert len(rig.consensus.proposed) == 3


def test_the_cost_of_an_update_counts_the_value_in_an_earlier_entry(rig):
    learn(rig, 0.051)
    rig.submit(Put(b"json", b'{"a": "%s"}' % (b"x" * 500_000)))
    rig.tick()
    for _ in range(100):
        rig.submit(Update(b"json", (Action(ActionKind.JSON_SET, b"1", "/b"),)))
    rig.tick(0.005)

    assert max(len(entry.commands) for entry in rig.consensus.entries()) <= 2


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
