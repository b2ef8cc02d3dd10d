"""A restarted node applies commands that it has left on disk."""

from dataclasses import replace

import pytest

from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.node_log import DATA
from kvraft_sim.cluster.world import World


@pytest.fixture
def world():
    """Return a stopped cluster whose log spans two terms."""
    settings = Settings(replica=True, segment_bytes=500)
    flow = replace(settings.flow, recovered_bytes=0, apply_batch=4)
    with World(settings=replace(settings, flow=flow)) as world:
        world.boot("A")
        for number in range(20):
            if number == 10:
                world.lead("B")
            outcome = world.write(world.leader())
            world.until(lambda: outcome.acknowledged)  # noqa: B023 - called at once
        world.run(0.3)
        world.history = [*world["A"].applied]
        world.crash(*world.names)
        yield world
        assert world.violations == []


def test_startup_applies_the_committed_entries(world):
    world.restart("A")

    assert world["A"].applied == world.history


@pytest.mark.parametrize("is_frozen", [False, True])
def test_entries_beyond_a_lost_commit_index_are_applied_while_serving(world, is_frozen):
    for name in world.names:
        world[name].disk.remove(f"{DATA}/committed")
    world.restart(*world.names)
    assert len(world["C"].applied) < 10
    world["C"].speed.is_frozen = is_frozen
    world.until(lambda: world["C"].commit_index > len(world.history))
    world.run(0.2)
    assert (len(world["C"].applied) < 10) == is_frozen

    world["C"].speed.is_frozen = False

    world.until(world.converged)
    assert world["C"].applied[: len(world.history)] == world.history
