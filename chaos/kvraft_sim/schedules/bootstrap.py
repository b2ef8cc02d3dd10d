"""Tests of the bootstrap of a cluster, including operators' mistakes."""

from collections.abc import Iterable

from kvraft.problems import Code
from kvraft_sim.cluster.world import World
from kvraft_sim.scenarios.operators import OLD_COPIES, Operators
from kvraft_sim.schedules.scripting import Findings, findings, logged, process, schedule


@schedule(seeds=tuple(range(8)))
def all_nodes_are_killed_during_the_bootstrap(world: World) -> Findings:
    """All nodes are killed just after `kvraft bootstrap`, and must finish it after a restart."""
    for node in world.nodes.values():
        node.rejoin = True
        node.start()
    world.run(5.0)
    early = world.leader()
    refused = process(world, "A").engine.bootstrap([])
    world.run(0.3 * world["A"].random())
    world.crash(*world.names)
    world.restart(*world.names)
    world.run(10.0)
    written = world.write(world.leader() or "A")
    world.run(3.0)
    return findings(
        began_by_itself=early,
        refused_to_begin=refused,
        does_not_go_on=not written.acknowledged,
        lost=world.lost(),
    )


SEEDS = range(9, 15)
"""Seeds for the tests with random operator mistakes. The first seed fails if the safety checks
under test are disabled.
"""


@schedule(guards={"hear_all": "begins-beside-the-data"})
def two_volumes_are_not_mounted(world: World) -> Findings:
    """A and B start with empty disks and without `--rejoin`. They must not bootstrap a new cluster,
    because C still has the data.
    """
    world.boot("C")
    write = world.write("C")
    world.until(lambda: write.acknowledged)
    mounted = {name: world[name].disk.clone() for name in "AB"}
    for name in "AB":
        world.wipe(name)
    world.restart("A", "B")
    world.run(6.0)
    began = world.leader()
    reported = [it for it in logged(world, "A", Code.CLUSTER_EXISTS) if it.fields["peer"] == "C"]
    for name, disk in mounted.items():
        world.crash(name)
        world[name].insert(disk)
        world[name].wiped = False
    world.restart("A", "B")
    world.until(lambda: began or world.converged(), 20)
    return findings(begins_beside_the_data=began, says_nothing=not reported, lost=world.lost())


@schedule(size=5, guards={"compare_names": "two-majorities"})
def three_names_of_five_are_left(world: World) -> Findings:
    """A and B of a five-node cluster restart with only three names in `--peers`, and must not form
    a second majority.
    """
    world.boot("C")
    write = world.write("C")
    world.until(lambda: write.acknowledged)
    world.crash("A", "B")
    for name in "AB":
        world[name].peers = "ABC"
        for other in "CDE":
            world.cut(name, other)
    world.restart("A", "B")
    world.run(5.0)
    leading = [node.name for node in world.running() if node.leads]
    return findings(two_majorities=len(leading) > 1, accepted=world["A"].process)


def run_mistakes(world: World, kind: str, seeds: Iterable[int] = SEEDS) -> Findings:
    """Simulate random operator mistakes of one kind with each seed, and return the violations of
    the first run that fails.
    """
    for seed in seeds:
        run = Operators(seed, len(world.names), [kind]).run()
        if run.violations:
            return {"violation", *(violation.kind for violation in run.violations)}
    return set()


@schedule(guards={"keep_committed": "violation"})
def some_disks_go_back_in_time(world: World) -> Findings:
    return run_mistakes(world, OLD_COPIES)


@schedule(guards={"one_process": "violation"})
def copies_run_beside_their_nodes(world: World) -> Findings:
    return run_mistakes(world, "copies")
