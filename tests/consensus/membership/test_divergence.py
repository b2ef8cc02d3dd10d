"""Old copies of two data directories diverge from the third node within one term."""

from kvraft.replica.cluster.leadership import ClusterClock
from kvraft_sim.cluster.ledger import Command
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import World

FIRST = Command("write", 1_000, "k", value="1000")


def run_history(world, names):
    """Start the nodes, let A lead, commit FIRST and a unique write, and return the term."""
    world.restart(*names)
    world.hold_timers(*names[1:])
    world.until(lambda: world.leads("A"))
    world.release_timers(*names[1:])
    first = world.propose("A", FIRST)
    world.until(lambda: first.acknowledged)
    second = world.write("A")
    world.until(lambda: second.acknowledged)
    world.run(0.3)  # the nodes record their commit index
    return world["A"].process.engine.status().term


def test_histories_that_start_with_the_same_command_and_timestamp_are_distinguished(monkeypatch):
    monkeypatch.setattr(ClusterClock, "advance", lambda *_: 0)
    with World(settings=Settings(replica=True)) as world:
        world.boot("A")
        world.run(2.0)
        world.crash(*"ABC")
        copies = {name: world[name].disk.clone() for name in "AB"}
        term = run_history(world, "ABC")
        world.crash(*"ABC")
        for name, disk in copies.items():
            world[name].insert(disk)
        assert run_history(world, "AB") == term

        world.restart("C")
        world.run(5.0)

        assert world["C"].process is None
        assert len(world.running()) <= 1
