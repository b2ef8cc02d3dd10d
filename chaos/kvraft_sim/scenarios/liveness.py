"""Liveness tests, in which a minority stays faulty while the majority must keep serving clients.

Runs in which every fault heals would not detect a cluster that needs all nodes to make progress.
"""

from collections.abc import Callable
from functools import partial

from kvraft_chaos.verdict.availability import SILENT_MS
from kvraft_sim.clients.lifecycle import Clients
from kvraft_sim.clients.named_workloads import WorkloadClients
from kvraft_sim.cluster.nemesis import Nemesis, PlannedFault, draw_plan
from kvraft_sim.cluster.node import SimulatedNode
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.scenarios import campaign
from kvraft_sim.scenarios.campaign import QUIET, Campaign

ALONE = 16.0
"""Duration of the phase in which only a majority of the nodes is healthy, in seconds."""
POLL_S = 0.25
"""Interval, in seconds, at which the run checks that clients make progress and injects the faults
into the faulty minority again.
"""
SLOW_SYNC = 1.5
SLOW_LINK = (0.0, 1.2)


class LivenessCampaign(Campaign):
    """A simulation run that injects random faults, and then restores only a majority of the
    nodes.
    """

    def __init__(
        self,
        seed: int,
        size: int,
        plan: list[PlannedFault] | None = None,
        workload: str | None = None,
    ) -> None:
        super().__init__(seed, size, plan, workload, horizon=campaign.HORIZON + ALONE)
        if plan is None:
            self._plan = draw_plan(seed, self._world.names, campaign.HORIZON)
        self._lasting = RandomStream(seed, "liveness")

    def _let_faults_strike(self, nemesis: Nemesis, clients: Clients | WorkloadClients) -> None:
        world = self._world
        world.run(self._horizon - ALONE)
        nemesis.heal_everything()
        spoil = [self._spoiler(each) for each in self._outsiders()]
        begun, served_at, done = world.now, world.now + QUIET, clients.done
        while world.now < begun + ALONE:
            for break_again in spoil:
                break_again()
            world.run(POLL_S)
            if clients.done > done:
                served_at, done = max(served_at, world.now), clients.done
            elif world.now - served_at > SILENT_MS / 1_000:
                world.invariants.report("no-service", world.summary())
                return

    def _outsiders(self) -> list[SimulatedNode]:
        """Choose the faulty minority. Nodes that lost their disks are chosen first, because the
        majority needs intact disks.
        """
        nodes = self._lasting.sample(list(self._world.nodes.values()), len(self._world.nodes))
        nodes.sort(key=lambda node: not node.disk_lost)
        return nodes[: (len(nodes) - 1) // 2]

    def _spoiler(self, node: SimulatedNode) -> Callable[[], None]:
        """Choose a random fault for a node, and return a function that injects it. Calling the
        function repeatedly keeps the fault in effect.
        """
        spoilers: dict[str, Callable[[], None]] = {
            "is down": partial(self._down, node),
            "is paused": node.pause,
            "is cut off": partial(self._cut, node, into=True, out=True),
            "hears nobody": partial(self._cut, node, into=True, out=False),
            "is heard by nobody": partial(self._cut, node, into=False, out=True),
            "comes and goes": partial(self._flap, node),
            "is slow": partial(self._slow, node),
        }
        name = self._lasting.pick(tuple(spoilers))
        self._world.log.append(f"{self._world.now:9.4f} from now on {node.name} {name}")
        return spoilers[name]

    def _down(self, node: SimulatedNode) -> None:
        if node.process is not None:
            node.crash()

    def _cut(self, node: SimulatedNode, *, into: bool, out: bool) -> None:
        network = self._world.network
        for (source, target), link in network.links.items():
            affected = (into and target == node.name) or (out and source == node.name)
            if affected and not link.cut:
                network.cut(source, target)

    def _flap(self, node: SimulatedNode) -> None:
        if any(link.cut for link in self._world.network.links.values()):
            self._world.heal(node.name)
        else:
            self._cut(node, into=True, out=True)

    def _slow(self, node: SimulatedNode) -> None:
        node.speed.extra = SLOW_SYNC
        for (source, _), link in self._world.network.links.items():
            if source == node.name:
                link.delay = SLOW_LINK
