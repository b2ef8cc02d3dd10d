"""How the leader and a follower judge a peer that is connected, but stores nothing."""

import pytest

from kvraft.core.format.commands import Reason
from kvraft.problems import Code
from kvraft_sim.cluster.world import World
from kvraft_sim.schedules.members import REAL, bootstrapped

FAULTS = {
    "frozen": lambda node: node.pause(),
    "hung": lambda node: setattr(node.speed, "is_frozen", True),
    "full": lambda node: node.disk.fill(left=10 << 20),
    "down": lambda node: node.crash(),
}


@pytest.fixture
def cluster():
    with World(settings=REAL) as world:
        yield bootstrapped(world, "ABC")


def storing(world):
    return [set(world[name].engine().storing_peers()) for name in "AB"]


@pytest.mark.parametrize("fault", FAULTS)
def test_both_roles_notice_a_peer_that_stops_storing(cluster, fault):
    world = cluster.world
    world.until(lambda: storing(world) == [{"B", "C"}, {"A", "C"}])

    FAULTS[fault](world["C"])
    world.write("A")

    world.until(lambda: storing(world) == [{"B"}, {"A"}], 4.0)


@pytest.mark.tier("slow")
def test_no_member_is_removed_if_the_rest_would_need_a_full_disk(cluster):
    world = cluster.world
    FAULTS["full"](world["C"])
    world.run(2.0)

    outcomes = cluster.remove("A", "B")

    world.until(lambda: outcomes)
    assert outcomes[0].reason is Reason.MEMBER_SILENT


@pytest.mark.parametrize("writes", [0, 1])
def test_a_frozen_follower_is_reported_as_silent_until_it_responds(cluster, writes):
    world = cluster.world
    world["C"].pause()
    for _ in range(writes):
        world.write("A")
    world.until(world["A"].problems, 4.0)
    assert world["A"].problems() == (Code.PEER_SILENT.of(peer="C"),)

    world["C"].resume()

    world.until(lambda: not world["A"].problems(), 1.0)
