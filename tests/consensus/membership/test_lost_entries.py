"""How a node that has lost acknowledged entries becomes a voter again."""

import pytest

from kvraft.datadir.offline import outdated
from kvraft.problems import Code
from kvraft.storage.node_metadata import Move
from kvraft_sim.cluster.node import DATA
from kvraft_sim.cluster.world import World
from kvraft_sim.schedules.members import REAL, serves
from kvraft_sim.schedules.moves import roll_back


@pytest.fixture
def world():
    with World(settings=REAL) as world:
        yield world
        assert world.violations == []


def metadata(node):
    return node.process.directory.facts.metadata


def votes_with_a_new_disk_id(world, old_id):
    world.until(world.converged)
    world.run(0.5)
    world.crash("A")
    is_new = (
        world["B"].engine().hello().members["C"] == world["C"].engine().hello().disk_id != old_id
    )
    return is_new and serves(world) and not world.lost()


@pytest.mark.tier("slow")
@pytest.mark.parametrize("rejoin", [False, True])
@pytest.mark.parametrize("restarted", ["A", "C", "AC"])
def test_the_node_votes_once_the_other_voters_have_recorded_its_new_disk_id(
    world, restarted, rejoin
):
    roll_back(world)
    old_id, world["C"].rejoin = world["C"].engine().hello().disk_id, rejoin
    world.crash(*restarted, power=True)
    world.restart(*restarted)
    world.run(2.0)
    assert not serves(world), "without B, the other voters have no quorum"

    world.restart("B")

    assert votes_with_a_new_disk_id(world, old_id)
    assert (metadata(world["C"]).move, metadata(world["C"]).has_lost_entries) == (Move.NONE, False)


def test_the_node_votes_after_it_has_rejoined_with_an_empty_directory(world):
    roll_back(world)
    old_id = world["C"].engine().hello().disk_id
    world.wipe("C")
    world["C"].rejoin = True

    world.restart("B", "C")

    assert votes_with_a_new_disk_id(world, old_id)


def test_the_node_cannot_be_confirmed_and_its_directory_is_outdated(world):
    roll_back(world)
    world.crash("C")
    assert outdated(world["C"].disk, [DATA])
    world.restart("C")

    refusal = world["C"].engine().confirm_move()

    assert refusal in map(str, world["C"].problems())
    assert "confirm-move" not in refusal
    assert not serves(world)


def test_a_copy_that_turns_out_to_lack_entries_cannot_be_confirmed(world):
    world.boot("A")
    world.crash("A", "B", "C")
    world["C"].insert(world["C"].disk.copy_files())
    world.restart("C")
    node, refusal = world["C"], Code.LOST_ENTRIES.of(node="C", index=9)
    node.run(lambda: node.engine().on_dial_failed("A", "", refusal))
    world.run(0.1)
    world.crash("C")
    world.restart("C")

    assert node.engine().confirm_move() is not None
    assert metadata(node).move == Move.UNCONFIRMED


@pytest.mark.tier("slow")
def test_the_leader_that_noticed_the_loss_accepts_the_node_after_another_has_registered_it():
    with World(5, settings=REAL) as world:
        world.boot("A")
        snapshot = world["C"].disk.clone()
        assert serves(world)
        world.crash("C")
        world["C"].insert(snapshot)
        world.restart("C")
        world.until(lambda: world["C"].refused_by("A") is Code.LOST_ENTRIES)
        world.cut_off("A", reset=True)
        world.until(lambda: metadata(world["C"]).move == Move.NONE)

        world.heal()
        world.run(3.0)

        assert (metadata(world["C"]).move, list(world["C"].problems())) == (Move.NONE, [])
        assert world.violations == []


def test_a_duplicate_process_is_not_marked(world):
    world.boot("A")
    node, refusal = world["C"], Code.DUPLICATE_PROCESS.of(node="C", peer="A")
    node.run(lambda: node.engine().on_dial_failed("A", "", refusal))
    world.run(0.1)
    assert metadata(node).move == Move.NONE
