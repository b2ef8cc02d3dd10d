"""Elections after all nodes were started on volume snapshots, of which C has the newest."""

import pytest

from kvraft_sim.cluster.world import World
from kvraft_sim.schedules.copies import restore_volumes
from kvraft_sim.schedules.members import REAL, serves


@pytest.fixture
def world():
    with World(settings=REAL) as world:
        restore_volumes(world)
        yield world


@pytest.mark.parametrize(("informed", "other"), ["BA", "AB"], ids=["candidate", "voter"])
def test_a_node_waits_only_while_the_newer_voter_is_connected(world, informed, other):
    world.cut(other, "C")
    world.restart(*"ABC")
    world.hold_timers("C")
    term = world["B"].term
    world.run(2.0)
    assert world["B"].term == term
    assert sum("waiting for C" in line for line in world[informed].process.events) == 1

    world.crash("C")

    world.until(lambda: world["B"].term > term)


def test_no_node_waits_for_a_copy_that_cannot_lead(world):
    world["C"].insert(world["C"].disk.copy_files())
    world.restart(*"ABC")
    term = world["B"].term

    world.until(lambda: world["B"].term > term)


@pytest.mark.tier("slow")
def test_a_node_that_stops_names_the_way_back(world):
    world.restart(*"AB")
    assert serves(world)
    world.restart("C")
    world.until(lambda: world["C"].is_diverged)
    assert "snapshot save --data-dir" in world["C"].refusal

    assert not world["C"].start()
    assert "snapshot save --data-dir" in world["C"].refusal
