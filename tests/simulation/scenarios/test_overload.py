"""Overload with further seeds, and the checks that no mutant of `test_mutants.py` reaches."""

import pytest

from kvraft.core.tables.leases import Leases
from kvraft.replica.streams.watches import WatchHub
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.scenarios import overload
from kvraft_sim.scenarios.overload import SETTINGS, Crowd, Overload

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("short_runs")]

SECONDS = 5.0
BUSY = Crowd(writers=100, holders=10, eager_holders=0, watches=2)


def violations(crowd, seed=0):
    with World(3, seed, SETTINGS) as world:
        Overload(world, crowd).run(SECONDS)
        return {kind: world.invariants.violations[kind].detail for kind in world.violations}


@pytest.mark.parametrize("seed", range(1, 17))
def test_a_cluster_keeps_its_promises_under_any_mix_of_overloads(seed):
    pick = RandomStream(seed, "crowd").pick
    crowd = Crowd(
        writers=pick((30, 100, 400)),
        holders=pick((10, 40)),
        eager_holders=pick((0, 20, 60)),
        watches=pick((1, 50, 400)),
    )
    found = violations(crowd, seed)
    assert not found, (crowd, found)


def test_a_lost_lease_is_found(monkeypatch):
    monkeypatch.setattr(Leases, "renew", lambda *_: overload.TTL_S * 1000)
    assert "lost-lease" in violations(BUSY)


def test_a_missed_event_is_found(monkeypatch):
    feed = WatchHub.feed

    def without_one(hub, revisions):
        feed(hub, [each for each in revisions if each.revision != 50])

    monkeypatch.setattr(WatchHub, "feed", without_one)
    assert "missed-event" in violations(BUSY)
