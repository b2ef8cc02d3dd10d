"""Clusters of one node, and of seven."""

import pytest

from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import World
from kvraft_sim.runs import run_seed
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.schedules.guards import without
from tests.support.consensus.engines import ask, status, write

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]


def lost_by_a_single_node(seed):
    """Write, read and take snapshots while the node is killed or loses power at any moment."""
    chance = RandomStream(seed, "moments")
    settings = Settings(snapshot_every=7, segment_bytes=1_000)
    with World(1, seed, settings) as world:
        node = world["A"]
        for _ in range(20):
            if not node.start(crash_after_steps=chance.pick((None, None, chance.below(12)))):
                continue
            world.run(chance.between(0.1, 0.8))
            for _ in range(chance.below(20)):
                before, read = world.acknowledged[-1:], world.read("A")
                world.write("A")
                world.run(chance.between(0.0, 0.003))
                assert not read.acknowledged or int(read.value or 0) >= max(before, default=0)
            node.crash(power=chance.happens(0.5))
        node.start()
        world.lead("A")
        assert len(world.acknowledged) > 20
        return world.lost() or world.violations


@pytest.mark.parametrize("seed", range(10))
def test_a_single_node_loses_nothing_that_it_has_acknowledged(seed):
    assert lost_by_a_single_node(seed) == []


def test_it_would_if_it_did_not_wait_for_its_disk():
    with without("leader_counts_own_disk"):
        assert lost_by_a_single_node(0)


def test_a_single_node_with_rejoin_bootstraps_only_on_command():
    with World(1) as world:
        world["A"].rejoin = True
        world.restart("A")
        world.run(5.0)
        assert world.leader() is None
        assert "kvraft bootstrap" in status(world, "A").problems[0].advice

        assert ask(world, "A", lambda engine: engine.bootstrap(())) is None

        world.lead("A")
        write(world)


def test_a_single_node_says_that_nobody_can_take_over():
    with World(1) as world:
        world.boot("A")
        told = []

        ask(world, "A", lambda engine: engine.transfer_leadership(None, told.append))

        assert [each.why for each in told] == ["A is the only member of this cluster"]


def test_seven_nodes_go_on_without_three_and_not_without_four():
    with World(7) as world:
        world.boot("A")
        world.crash(*"EFG")
        write(world)
        world.crash("D")
        refused = world.write("A")
        world.run(3.0)

        assert not refused.acknowledged
        assert world.violations == []


@pytest.mark.tier("release")
def test_seven_nodes_keep_every_promise():
    assert run_seed(1, size=7).violations == []
