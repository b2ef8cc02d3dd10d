"""The simulated operator who adds and removes members and changes their addresses during faults.

The operator acts at any time, sends requests to any node, and makes mistakes. The operator follows
only two rules from the manual: at most one disk is lost at a time, and a node that changes its
address knows the address of another member.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from kvraft.consensus.membership.addresses import Addresses
from kvraft.core.format.commands import Outcome
from kvraft.core.format.results import Refused
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft_sim.cluster.application import PATIENCE as DEADLINE
from kvraft_sim.cluster.nemesis import Nemesis, PlannedFault
from kvraft_sim.cluster.node import SimulatedNode
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import SHARES, RandomStream
from kvraft_sim.scenarios.members.availability import AvailabilityCheck
from kvraft_sim.scenarios.members.cluster import Cluster
from kvraft_sim.scenarios.members.promotions import PromotionCheck

MACHINES: Final = 7
SUSPENDED_S: Final = 0.1
"""Interval at which a postponed action checks whether faults are still suspended."""
FREE_BYTES: Final = (3_000, 20 << 20, 20 << 20)
"""Choices for the free bytes on a learner's nearly full disk. With the smaller amount, the node
soon exits. With the larger amount, it would work for a while as a voter.
"""


@dataclass(slots=True)
class Request:
    """A request to remove or replace a member."""

    until: float
    """The time after which the operator assumes that a request with an unknown outcome failed."""
    outcomes: Sequence[Answer | RequestFailure | Refused]

    def is_open(self, now: float) -> bool:
        """Return whether the request may still change the membership."""
        is_known = any(
            not isinstance(it, RequestFailure) or it.outcome is not Outcome.UNKNOWN
            for it in self.outcomes
        )
        return now <= self.until and not is_known


class MemberNemesis(Nemesis):
    """Injects the usual faults into the machines in use, and simulates the operator."""

    def __init__(self, world: World, cluster: Cluster, seed: int) -> None:
        super().__init__(world)
        self._cluster = cluster
        self._machines = dict(world.nodes)
        """All machines, including non-members. A separate copy is needed because the final checks
        remove the non-members from the simulated cluster.
        """
        self._rng = RandomStream(seed, "operator")
        self._pause_s = self._rng.pick((0.15, 0.5, 1.2))
        self._size = self._rng.pick((1, 3, 3, 5, 5, MACHINES))
        """Target cluster size. Up to this size the operator mostly adds members, and above it the
        operator mostly removes members.
        """
        self._requests: list[Request] = []
        self._shares: dict[Callable[[], None], int] = {}
        """The factor by which this run multiplies the frequency of each of the operator's steps."""
        self.availability = AvailabilityCheck(cluster)
        self._promotions = PromotionCheck(cluster)

    # -- faults
    def schedule(self, plan: Sequence[PlannedFault]) -> None:
        """Schedule the faults, and start the simulated operator."""
        super().schedule(plan)
        self._shares = {step: self._rng.pick(SHARES) for step in self._steps()}
        self._shares[self._add] = 1
        self.availability.poll()
        self._promotions.poll()
        self._operate()

    def _after(self, seconds: float, action: Callable[[], object]) -> None:
        """Schedule an action, which waits while the availability check suspends the faults."""

        def due() -> None:
            if self.availability.suspends_faults:
                self._after(SUSPENDED_S, action)
            else:
                action()

        super()._after(seconds, due)

    def _begin(self, fault: PlannedFault) -> None:
        if self._is_over:  # the fault was postponed beyond the end of the run
            return
        used = sorted(self._cluster.in_use)
        others = [name for name in self._world.names if name not in used]
        aimed = self._rng.sample(used, len(used)) + others
        if (leader := self._world.leader()) and self._rng.happens(0.3):
            aimed.sort(key=lambda name: name != leader)
        names = iter(aimed)
        nodes = tuple(next(names) if each in self._world.nodes else each for each in fault.nodes)
        super()._begin(fault._replace(nodes=nodes))

    def _node(self, fault: PlannedFault) -> SimulatedNode:
        return self._machines[fault.nodes[0]]

    def _start(self, node: SimulatedNode) -> None:
        if node.is_removed:
            self._cluster.in_use.discard(node.name)
        if node.name in self._cluster.in_use:
            super()._start(node)

    def _may_lose_a_disk(self) -> bool:
        """Whether the simulator may destroy a node's disk now. This requires at least three voters,
        all members healthy, and no removal or replacement in progress.
        """
        cluster = self._cluster
        return (
            self._is_quiet()
            and len(cluster.voters) >= 3
            and cluster.is_recorded(cluster.members)
            and self._are_healthy(cluster.members)
        )

    def _is_requesting(self) -> bool:
        self._requests = [each for each in self._requests if each.is_open(self._world.now)]
        return bool(self._requests)

    def _is_quiet(self) -> bool:
        """Return whether no removal and no replacement is in progress."""
        return not (self._is_requesting() or self._cluster.listed.replacements)

    def _are_healthy(self, names: Iterable[str]) -> bool:
        nodes = [self._world[name] for name in names]
        return (
            not any(each.disk_lost for each in nodes)
            and all(each.process is not None and each.process.is_member() for each in nodes)
            and all(each.voters == self._cluster.voters for each in nodes)
        )

    def _lose_disk(self, node: SimulatedNode) -> None:
        super()._lose_disk(node)
        self._point_to_a_member(node)

    def _rejoin(self, node: SimulatedNode) -> None:
        self._point_to_a_member(node)
        super()._rejoin(node)

    def _wipe_without_flag(self, fault: PlannedFault) -> None:
        """Erase the node's disk, and restart the node with `--rejoin`.

        In other kinds of run, this fault omits `--rejoin`. That is not possible here, because nodes
        are added with `--join`, which implies `--rejoin`.
        """
        self._wipe_and_rejoin(fault)

    def _point_to_a_member(self, node: SimulatedNode) -> None:
        """Set a node's `--join` option to a voter's address, unless its `--peers` option already
        contains the current address of a voter.
        """
        others = sorted(self._cluster.voters - {node.name})
        given = node.addresses.peers
        if others and not any(given.get(it) == self._world[it].addresses.own for it in others):
            member = self._world[self._rng.pick(others)]
            node.addresses = replace(node.addresses, join=member.addresses.own)

    # -- the operator
    def _operate(self) -> None:
        if self._is_over:
            return
        weights = {step: weight * self._shares[step] for step, weight in self._steps().items()}
        self._rng.pick([step for step, weight in weights.items() for _ in range(weight)])()
        self._after(self._rng.waiting_time(self._pause_s), self._operate)

    def _steps(self) -> dict[Callable[[], None], int]:
        """Return the steps that the operator can take, with their relative frequencies."""
        small = len(self._cluster.members) <= self._size
        return {
            self._add: 5 if small else 1,
            self._remove: 2 if small else 5,
            self._move: 1,
            self._move_all_now_and_then: 1,
            self._fill_a_learner: 1,
        }

    def _anybody(self) -> str:
        leader = self._world.leader()
        if leader is not None and self._rng.happens(0.5):
            return leader
        return self._rng.pick(self._cluster.members)

    def _is_settled(self) -> bool:
        """Return whether every voter has an intact disk and listens at the address that the Raft
        log records for it.
        """
        cluster = self._cluster
        is_whole = not any(self._world[it].disk_lost or it in cluster.dead for it in cluster.voters)
        return is_whole and cluster.is_recorded(cluster.voters)

    def _add(self) -> None:
        """Add one or two members, on machines that have an empty disk or old data. The new nodes
        may start late or never.
        """
        cluster, rng = self._cluster, self._rng
        names = rng.sample(cluster.free, min(len(cluster.free), rng.pick((1, 1, 2))))
        for name in names:
            node = self._world[name]
            if node.process is None or rng.happens(0.3):
                self._join(name)
                self._after(rng.pick((0.0, 0.0, 0.0, 1.0, 8.0)), partial(self._start, node))
        if names:
            cluster.add(self._anybody(), *names)

    def _join(self, name: str) -> None:
        """Prepare a new machine, which sometimes has a full disk."""
        others = sorted(self._cluster.voters - {name})
        self._cluster.join(name, self._rng.pick(others))
        self._world[name].refusal = None
        if self._rng.happens(0.2):
            self._fill(name)

    def _fill_a_learner(self) -> None:
        if learners := sorted({*self._cluster.members} - self._cluster.voters):
            self._fill(self._rng.pick(learners))

    def _fill(self, name: str) -> None:
        if self._is_over:
            return
        seconds, left = self._rng.between(1.0, 6.0), self._rng.pick(FREE_BYTES)
        self._world.shared.trace(f"{name} has {left} bytes free for {seconds:.1f} s")
        self._disk_full(PlannedFault(0.0, "disk_full", (name,), seconds, left))
        self._promotions.note()

    def _remove(self) -> None:
        """Request the removal of a random member. While a replacement is in progress, remove only a
        learner, whose removal may cancel the replacement.
        """
        name = self._rng.pick((*self._cluster.members, self._anybody()))
        is_replacing = self._cluster.listed.replacements
        if self._is_settled() and not (is_replacing and name in self._cluster.voters):
            outcomes = self._cluster.remove(self._anybody(), name)
            self._requests.append(Request(self._world.now + 2 * DEADLINE, outcomes))

    def _move(self) -> None:
        """Restart a member at a new address, without reconfiguring the other nodes."""
        node = self._world[self._rng.pick(self._cluster.members)]
        if self._is_settled() and self._is_quiet():
            self._relocate(node)
            self._point_to_a_member(node)

    def _move_all_now_and_then(self) -> None:
        """Occasionally restart all members at new addresses, and update their `--peers` and
        `--join` options to match.
        """
        world, rng = self._world, self._rng
        leader = world.leader()
        if leader is None or not self._is_settled() or rng.happens(0.6):
            return
        if leader not in self._cluster.members or not self._is_quiet():
            # This leader was removed from the cluster while it was partitioned, or the new machine
            # of a replacement has yet to start at the address that the operator gave for it.
            return
        nodes = [world[name] for name in self._cluster.members]
        for node in nodes:
            self._relocate(node)
        addresses = {node.name: node.addresses.own for node in nodes}
        for node in nodes:
            others = {name: at for name, at in addresses.items() if name != node.name}
            given = others if node.peers or node.name == leader else {}
            join = "" if node.name == leader else addresses[leader]
            join = join or next(iter(others.values()), node.addresses.join)
            node.addresses = Addresses(node.addresses.own, given, join=join)
            if node.peers and not others:
                node.peers = (node.name,)  # as `--single`

    def _relocate(self, node: SimulatedNode) -> None:
        self._world.shared.count("moves")
        self._crash(node, power=False)
        node.addresses = replace(node.addresses, own=self._cluster.new_address(node.name))
        self._after(self._rng.between(0.01, 1.0), partial(self._start, node))

    def heal_everything(self) -> None:
        """Remove all faults. Machines that are not in use stay off."""
        self.availability.stop()
        for node in self._world.machines():
            if node.process is None:  # the operator may start it later, or reuse its disk
                self._repair(node)
        for name in self._machines.keys() - self._cluster.in_use:
            del self._world.nodes[name]
        super().heal_everything()
        self._world.nodes.clear()
        self._world.nodes.update(self._machines)
