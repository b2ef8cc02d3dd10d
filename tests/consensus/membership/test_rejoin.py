"""Disks under a known name: what is said of another one, and who is refused."""

from dataclasses import replace

import pytest

from kvraft.consensus.interface import Role
from kvraft_sim.schedules.rejoin import rejoin
from kvraft_sim.schedules.scripting import ledger, process
from tests.support.consensus.engines import ask, status


def hello(world, name):
    return ask(world, name, lambda engine: engine.hello())


def refusal(world, said):
    """What A says to this HELLO; None: welcome."""
    refused = ask(world, "A", lambda engine: engine.check_hello(said))
    return None if refused is None else str(refused)


def test_the_former_disk_is_refused_after_the_rejoin(world):
    former = hello(world, "B")
    rejoin(world, "B")
    world.until(process(world, "B").is_member)
    world.crash("B")
    assert "different disk" in refusal(world, former)


@pytest.mark.parametrize(
    ("other", "says"),
    [
        ({"cluster_id": 78}, "belongs to cluster"),
        ({"name": "Z"}, "Z is not a member"),
        ({"cluster_id": 0, "origin": 5}, "backup"),
        ({"protocol_min": 9, "protocol_max": 9}, "protocol"),
    ],
)
def test_another_cluster_is_refused(world, other, says):
    said = hello(world, "B")
    assert refusal(world, said) is None
    assert says in refusal(world, replace(said, **other))


def test_a_replaced_leader_steps_down_without_an_error(world):
    """Its name belongs to another disk now; it has no link to itself."""
    state = ledger(world, "A").state
    disks = {**state.disks, "A": state.disks["A"] + 1}
    ask(world, "A", lambda engine: engine.set_members(state.cluster_id, disks))
    world.run(3.0)
    assert status(world, "A").role is Role.REJOINING


def test_a_rejoining_node_names_the_members_that_cannot_reach_it(world):
    world.network.cut("A", "B")
    rejoin(world, "B")
    world.run(6.0)
    said = process(world, "B").events
    assert any("(A), but they do not" in text and "in --peers, or" in text for text in said)
