"""A phase of the workloads `slow` and `disks`, in which several faults last at the same time.

Each disk stays healthy, slow, low on space, full or hung. One node may be down, and the leader may
be cut off from a minority. While nothing changes, leadership must settle, a healthy majority must
commit, and a lease that its holder keeps renewing must survive.
"""

from collections.abc import Collection, Mapping
from enum import StrEnum
from typing import Final

from kvraft_sim.clients.lease_holder import LeaseHolder
from kvraft_sim.cluster.handlers import application
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.scenarios.campaign import PATIENCE

FIVE_NODES_EVERY: Final = 4
"""Seeds that are multiples of this number have at least five nodes."""
SLOW_FSYNC_S: Final = (2.4, 2.6)
STABLE_S: Final = 16.0
"""Seconds without an election after which leadership has settled. A circle takes about 10 s."""
LIMIT_S: Final = 90.0
"""Seconds within which the stable period must end. Each election takes several slow fsyncs."""
POLL_S: Final = 0.25


class Condition(StrEnum):
    """The lasting state of a node or of its disk."""

    HEALTHY = "healthy"
    SLOW = "slow"
    LOW = "low on space"
    FULL = "full"
    HUNG = "hung"
    DOWN = "down"


HEALTHY, SLOW, LOW, FULL, HUNG, DOWN = Condition
_STORING: Final = (HEALTHY, SLOW, LOW)
_OF_LEADERS: Final = (HEALTHY, HEALTHY, HEALTHY, SLOW, SLOW, SLOW, LOW, FULL, HUNG)
_OF_FOLLOWERS: Final = (HEALTHY, HEALTHY, HEALTHY, SLOW, LOW, LOW, FULL, HUNG, HUNG)


def size_for(seed: int, size: int) -> int:
    """Return the number of nodes of a run, given the number that was asked for."""
    return size if seed % FIVE_NODES_EVERY else max(size, 5)


def strike_at_random(world: World, rng: RandomStream) -> None:
    """Wait until the cluster has recovered, and let a random combination of faults last."""
    for node in world.nodes.values():
        node.speed.stall = 0.0  # a random stall would justify an election
    end = world.now + PATIENCE
    while not ((leader := world.leader()) and _has_recovered(world)):
        if world.now > end:
            world.invariants.report("no-convergence", world.summary())
            return
        world.run(POLL_S)
    followers = [name for name in world.names if name != leader]
    conditions = {name: rng.pick(_OF_FOLLOWERS) for name in followers}
    conditions[leader] = rng.pick(_OF_LEADERS)
    minority = len(followers) // 2
    cut = rng.sample(followers, minority) if rng.happens(0.3 * minority) else []
    down = rng.pick(world.names)
    if rng.happens(0.2 if cut else 0.5) and not world[down].disk_lost:
        conditions[down] = DOWN
    LastingFaults(world, conditions, cut).run()


def _has_recovered(world: World) -> bool:
    """Return whether all nodes are voters that have caught up, also with the bulk writer."""
    return world.converged() and len({node.commit_index for node in world.running()}) == 1


class LastingFaults:
    """Keeps the nodes in their conditions until the cluster has settled, and checks the result."""

    def __init__(
        self, world: World, conditions: Mapping[str, Condition], cut: Collection[str] = ()
    ) -> None:
        """Nodes without a condition are healthy. `cut` are the nodes that lose the leader."""
        self._world, self._cut = world, cut
        self._conditions = dict.fromkeys(world.names, HEALTHY) | dict(conditions)
        self._first_leader = world.leader() or world.names[0]
        self.last_leader: str | None = None
        """The leader just before the faults were removed."""

    def run(self) -> None:
        """Inject the faults, report the violations, and remove the faults."""
        world = self._world
        holder = LeaseHolder(world)
        world.until(lambda: holder.renewals, PATIENCE)
        before = {it: (it.speed.fsync, it.disk.capacity_bytes) for it in world.nodes.values()}
        self._inject()
        if finding := self._await_settling(holder):
            self._report(finding)
        self.last_leader = world.leader()
        for node, (fsync, capacity_bytes) in before.items():
            node.speed.fsync, node.disk.capacity_bytes = fsync, capacity_bytes
            node.speed.is_frozen = False
        world.heal()
        world.restart(*world.names)
        renewals = holder.renewals + 1  # the first may have been proposed during the faults
        world.until(lambda: holder.renewals > renewals or holder.has_expired, PATIENCE)
        holder.stop()
        if holder.has_expired:
            self._report("renewed-lease-expired")

    def _inject(self) -> None:
        world = self._world
        world.shared.trace(f"from now on {self._description()}")
        for name in self._cut:
            world.cut(self._first_leader, name)
        for name, condition in self._conditions.items():
            if condition is SLOW:
                world[name].speed.fsync = SLOW_FSYNC_S
            elif condition is HUNG:
                world[name].speed.is_frozen = True
            elif condition is DOWN:
                world.crash(name)

    def _hold_free_space(self) -> None:
        """Let other files take or release space, so that the nodes' own files change no level."""
        reserve = self._world.settings.bounds.replica.disk_reserve_bytes
        for node in self._world.running():
            if self._conditions[node.name] is LOW:
                node.disk.fill(left=(reserve + application(node).disk.needed_bytes) // 2)
            elif self._conditions[node.name] is FULL:
                node.disk.fill(left=reserve * 3 // 4)

    def _await_settling(self, holder: LeaseHolder) -> str:
        """Run until the cluster has settled or the time is up. Return the violation, if any."""
        world, can_commit = self._world, self._has_healthy_majority()
        must_stay, term = not can_commit and self._has_no_cause_to_leave(), self._term()
        stable_since, renewals, end = world.now, holder.renewals, world.now + LIMIT_S
        finding = ""
        while world.now < end:
            self._hold_free_space()
            world.run(POLL_S)
            if self._term() != term:
                if must_stay:
                    return "futile-election"
                term, stable_since = self._term(), world.now
            if world.now - stable_since < STABLE_S / 2:
                renewals = holder.renewals
            if world.now - stable_since < STABLE_S:
                finding = "leadership-circles"
            elif can_commit and world.leader() is None and not self._has_electable_node():
                return ""
            elif can_commit and holder.renewals == renewals and not holder.has_expired:
                finding = "healthy-majority-does-not-commit"
            elif can_commit and self._conditions.get(world.leader() or "") not in _STORING:
                finding = "unfit-leader-stays"
            else:
                return ""
        return finding

    def _term(self) -> int:
        return max(node.term for node in self._world.running())

    def _reaches_majority(
        self, name: str, conditions: Collection[Condition], without: Collection[str] = ()
    ) -> bool:
        """Return whether a node reaches a majority of nodes, with itself, in these conditions."""
        lost = {self._first_leader} if name in self._cut else set()
        if name == self._first_leader:
            lost = set(self._cut)
        lost.update(without)
        reached = {it for it, condition in self._conditions.items() if condition in conditions}
        return name in reached and 2 * len(reached - lost) > len(self._conditions)

    def _has_healthy_majority(self) -> bool:
        return any(self._reaches_majority(name, _STORING) for name in self._conditions)

    def _has_electable_node(self) -> bool:
        """Return whether a node reaches a storing majority that has no longer log than its own.

        A majority whose nodes all reach each other always has such a node.
        """
        ends = {node.name: node.log.last_index for node in self._world.running()}
        return any(
            self._reaches_majority(name, _STORING, [it for it in ends if ends[it] > own_end])
            for name, own_end in ends.items()
        )

    def _has_no_cause_to_leave(self) -> bool:
        """Return whether a healthy first leader serves reads, and can know that no node commits.

        A node without a leader writes nothing, so not even that node knows that its disk hangs.
        """
        if any(self._conditions[name] is HUNG for name in self._cut):
            return False
        is_healthy = self._conditions[self._first_leader] is HEALTHY
        return is_healthy and self._reaches_majority(self._first_leader, set(Condition) - {DOWN})

    def _description(self) -> str:
        states = ", ".join(f"{name} is {condition}" for name, condition in self._conditions.items())
        return f"{states}; {self._first_leader} is cut off from {', '.join(self._cut) or 'nobody'}"

    def _report(self, kind: str) -> None:
        self._world.invariants.report(kind, f"{self._description()}; {self._world.summary()}")
