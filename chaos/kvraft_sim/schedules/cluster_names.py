"""Tests of two clusters that share a network and use the same node names."""

from collections.abc import Mapping, Sequence

from kvraft_sim.cluster.node import SimulatedNode
from kvraft_sim.cluster.world import World
from kvraft_sim.scenarios.operators import SPARES, Operators
from kvraft_sim.schedules.scripting import Findings, findings, schedule

SEEDS = range(1, 7)
PATIENCE_S = 60.0
"""Seconds within which both clusters must form. The limit is generous because half of all
connection attempts reach the wrong cluster.
"""


class SameMoment(Operators):
    """Two clusters with the same node names start simultaneously, so only their cluster names
    distinguish them.
    """

    def __init__(self, seed: int, size: int) -> None:
        """Create the first of the two clusters. The second cluster is created when the test
        runs.
        """
        super().__init__(seed, size, ["neighbours"])

    def play(self, *, copied: bool) -> Findings:
        """Run the test, and return its violations. If `copied` is true, the second cluster is a
        copy of the first. Otherwise both clusters are new.
        """
        world = self._world
        with world:
            own = dict(world.nodes)
            if copied:
                for node in own.values():
                    node.start()
                world.until(lambda: all(each.ledger.state.cluster_id for each in own.values()))
                world.until(lambda: world.leader() is not None)
                for _ in range(10):
                    leader = world.leader()
                    assert leader is not None
                    world.write(leader)
                    world.run(0.05)
                for node in own.values():
                    node.crash()
            others = self._beside(copied=copied)
            self._names.share([*self._machines.values(), *self._spares.values()])
            acknowledged = set(world.acknowledged)
            self._start_all([*own.values(), *others.values()], 0.05)
            until = world.now + PATIENCE_S
            while not _serve((own, others), acknowledged) and world.now < until:
                world.run(0.5)
            return findings(
                mixed=_boots(own) & _peers_of(others) or _boots(others) & _peers_of(own),
                does_not_serve=not _serve((own, others), acknowledged),
                violation=world.invariants.violations,
                one_cluster=not copied and len(_clusters(own) | _clusters(others)) != 2,
            )

    def _beside(self, *, copied: bool) -> Mapping[str, SimulatedNode]:
        others = {}
        for name, machine in zip(self._world.names, SPARES, strict=True):
            self._world.nodes[name].cluster_name = "shop"
            other = self._spare(machine, name)
            other.node.cluster_name = "staging"
            other.addresses = dict(zip(self._world.names, SPARES, strict=True))
            if copied:
                other.node.insert(self._world.nodes[name].disk.clone())
            others[name] = other.node
        for node in others.values():
            node.shared.nodes = others
        return others


def _boots(nodes: Mapping[str, SimulatedNode]) -> set[int]:
    return {node.engine().hello().boot_id for node in nodes.values() if node.process}


def _peers_of(nodes: Mapping[str, SimulatedNode]) -> set[int]:
    """Return the IDs of the processes that the given nodes have accepted as peers."""
    running = [node for node in nodes.values() if node.process]
    return {hello.boot_id for each in running for hello in each.engine().known_peers().values()}


def _clusters(nodes: Mapping[str, SimulatedNode]) -> set[int]:
    return {node.ledger.state.cluster_id for node in nodes.values() if node.process}


def _serve(clusters: Sequence[Mapping[str, SimulatedNode]], acknowledged: set[int]) -> bool:
    """Return whether each cluster has one leader, and every node has all acknowledged writes."""
    return all(
        sum(node.leads for node in nodes.values()) == 1
        and all(
            node.process and node.process.is_member() and acknowledged <= set(node.applied)
            for node in nodes.values()
        )
        for nodes in clusters
    )


def _play(world: World, *, copied: bool) -> Findings:
    found: Findings = set()
    for seed in SEEDS:
        found |= SameMoment(seed, len(world.names)).play(copied=copied)
    return found


@schedule(guards={"cluster_names": "mixed"})
def a_copy_with_another_name_starts_at_the_same_moment(world: World) -> Findings:
    return _play(world, copied=True)


@schedule(guards={"cluster_names": "mixed"})
def two_new_clusters_start_under_the_same_names(world: World) -> Findings:
    return _play(world, copied=False)
