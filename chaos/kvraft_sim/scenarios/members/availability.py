"""Checks during faults that the store serves whenever a quorum of its voters is healthy.

Random faults are short, so an outage usually ends by chance before it could be called a violation.
When a healthy quorum has not served for a moment, this check therefore suspends the fault injector:
no fault begins or ends, and the operator does nothing, until a write succeeds or time runs out.
"""

from collections.abc import Mapping, Sequence
from itertools import combinations, permutations
from typing import Final

from kvraft.consensus.log.pickles import payload_of
from kvraft.core.format.encoding import members_in
from kvraft_sim.cluster.node import SimulatedNode
from kvraft_sim.runtime.disk import UNLIMITED_BYTES
from kvraft_sim.runtime.network import UNLIMITED
from kvraft_sim.scenarios.members.cluster import Cluster

POLL_S: Final = 0.25
SUSPEND_S: Final = 1.5
"""Seconds without an acknowledged write, despite a healthy quorum, until faults are suspended."""
LIMIT_S: Final = 10.0
"""Seconds within which a healthy quorum must acknowledge a write. A correct cluster may need a TCP
timeout (3 s), a failed dial of each outdated address (1 to 1.5 s each), and an election.
"""
KEY: Final = "available"


class AvailabilityCheck:
    """Reports a quorum that is up and connected, on its recorded disks, but does not serve."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._joined: dict[str, set[int]] = {}
        """The disk IDs with which each machine has finished joining the cluster."""
        self._acknowledged = self._writes = 0
        self._since: float | None = None
        self._is_stopped = False
        self.suspends_faults = False

    def stop(self) -> None:
        self._is_stopped, self.suspends_faults = True, False

    def poll(self) -> None:
        """Check the cluster now, and then periodically until `stop` is called."""
        if self._is_stopped:
            return
        world = self._world
        world.scheduler.after(POLL_S, self.poll)
        for node in world.machines():
            if node.process is not None and not node.disk_lost and node.process.is_member():
                hello = node.engine().hello()
                self._joined[node.machine] = {hello.disk_id, hello.next_disk_id} - {0}
        has_served = len(world.acknowledged) > self._acknowledged
        self._acknowledged = len(world.acknowledged)
        quorum = () if has_served else self._healthy_quorum()
        if not quorum:
            self._since, self.suspends_faults = None, False
            return
        self._since = world.now if self._since is None else self._since
        self._writes += 1
        world.write(quorum[self._writes % len(quorum)].machine, key=KEY)
        self._judge(world.now - self._since, [node.machine for node in quorum])

    def _judge(self, waited_s: float, quorum: Sequence[str]) -> None:
        world = self._world
        if waited_s > LIMIT_S:
            says = [f"{it.machine}: {line}" for it in world.machines() for line in it.problems()]
            detail = f"{quorum} are healthy; {world.summary()}; {'; '.join(says)}"
            world.invariants.report("quorum-does-not-serve", detail)
            self.stop()
        elif waited_s > SUSPEND_S and not self.suspends_faults:
            self.suspends_faults = True
            world.shared.count("stalls_of_a_healthy_quorum")
            world.shared.trace(f"faults are suspended until {quorum} serve")

    def _healthy_quorum(self) -> Sequence[SimulatedNode]:
        """Return healthy, connected machines that form a quorum, or nothing if there are none.

        A membership change takes effect as soon as it is in a node's log. The machines must
        therefore also form a quorum after each uncommitted change in any of their logs.
        """
        cluster = self._cluster
        healthy = [node for node in self._world.machines() if self._is_healthy(node)]
        views = {node: self._uncommitted(node) for node in healthy}
        for size in range(len(healthy), len(cluster.voters) // 2, -1):
            for group in combinations(healthy, size):
                pending = [view for node in group for view in views[node]]
                if self._are_connected(group) and all(
                    self._is_quorum(group, *view)
                    for view in ((cluster.voters, cluster.disks), *pending)
                ):
                    return group
        return ()

    def _is_healthy(self, node: SimulatedNode) -> bool:
        disk = node.disk
        return (
            node.process is not None
            and not (node.paused or node.speed.extra or node.disk_lost or disk.on_step)
            and disk.capacity_bytes == UNLIMITED_BYTES
            and self._has_disk(node, self._cluster.disks)
        )

    def _has_disk(self, node: SimulatedNode, disks: Mapping[str, int]) -> bool:
        """Return whether a node runs on its recorded disk, and has finished joining with it.

        A node that has not seen the commit of its own disk ID cannot know that it may vote.
        """
        recorded = disks.get(node.name)
        has_joined = recorded in self._joined.get(node.machine, ())
        return has_joined and node.engine().hello().is_disk(recorded)

    def _uncommitted(self, node: SimulatedNode) -> list[tuple[set[str], dict[str, int]]]:
        """Return the voters and their disk IDs after each unapplied change in a node's log."""
        voters, disks, found = self._cluster.voters, self._cluster.disks, []
        first = max(self._world.shared.applied_log.indexes[-1] + 1, node.log.first_index)
        for index in range(first, node.log.last_index + 1):
            entry = node.log.entry(index)
            if change := entry and members_in(payload_of(entry[1])):
                voters = {peer.name for peer in change[1] if not peer.is_learner} or voters
                disks = disks | change[0]
                found.append((voters, disks))
        return found

    def _is_quorum(
        self, group: Sequence[SimulatedNode], voters: set[str], disks: Mapping[str, int]
    ) -> bool:
        present = {node.name for node in group if self._has_disk(node, disks)}
        return 2 * len(present & voters) > len(voters)

    def _are_connected(self, group: Sequence[SimulatedNode]) -> bool:
        world = self._world
        links = (world.network.links[a.machine, b.machine] for a, b in permutations(group, 2))
        usual = (world.settings.delay, UNLIMITED)
        is_intact = all(not it.cut and (it.delay, it.bytes_per_second) == usual for it in links)
        return is_intact and self._can_find_each_other(group)

    def _can_find_each_other(self, group: Sequence[SimulatedNode]) -> bool:
        """Return whether a chain of known addresses links all machines of a group.

        After all members have moved, a group may know only the address of a machine outside it.
        """
        found = [group[0]]
        for one in found:
            others = [it for it in group if it not in found]
            found += [it for it in others if self._knows(one, it) or self._knows(it, one)]
        return len(found) == len(group)

    def _knows(self, node: SimulatedNode, peer: SimulatedNode) -> bool:
        """Return whether a node dials a peer's address, or has it in its settings or the log."""
        return peer.addresses.own in (
            *(it.address for it in self._cluster.listed.peers),
            *node.addresses.given.values(),
            node.address_of(peer.name),
        )
