"""Simulation runs in which an operator adds, removes, replaces and moves members during faults."""

from dataclasses import replace
from functools import partial
from typing import Final

from kvraft.core.checks.members import by_name
from kvraft.problems import Code, Problem
from kvraft_sim.clients.lifecycle import Clients
from kvraft_sim.clients.named_workloads import WorkloadClients
from kvraft_sim.cluster.application import PATIENCE as DEADLINE
from kvraft_sim.cluster.handlers import application
from kvraft_sim.cluster.nemesis import CLIENTS, Nemesis, PlannedFault
from kvraft_sim.cluster.node import Settings, SimulatedNode
from kvraft_sim.cluster.world import STEP, World
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.scenarios.campaign import FINAL_IDENTITY, PATIENCE, Campaign
from kvraft_sim.scenarios.members.cluster import Cluster, disk_ids
from kvraft_sim.scenarios.members.nemesis import MACHINES, MemberNemesis
from kvraft_sim.scenarios.members.replacements import ReplacementNemesis

MEMBERS: Final = "members"
"""The `--workload` name that selects runs with membership changes."""
COUNTED: Final = (
    "learners_added",
    "promotions",
    "removals",
    "moves",
    "removed_nodes_told",
    "directories_copied",
    "stale_copies",
    "copies_while_a_voter_is_down",
    "moves_confirmed",
    "old_directories_revived",
    "empty_machines_revived",
    "removed_members_revived",
    "power_cuts_with_old_machines_first",
    "replacements",
    "replacements_of_dead_members",
    "leaders_crashed_in_replacements",
    "new_machines_late",
    "new_machines_wiped",
    "learner_disks_filled",
    "stalls_of_a_healthy_quorum",
)
"""The events that the report counts. A fault counts only if it found a target."""
WITH_CLIENTS: Final = 16
"""One in this many seeds runs the full client workload. The other seeds send only occasional reads
and writes.
"""
PROBE_S: Final = 0.1
"""Mean interval between requests, in seconds, in runs that send only occasional reads and
writes.
"""
LIGHT_HORIZON: Final = 12.0
"""Duration of fault injection, in seconds, in runs that send only occasional reads and writes."""


class Probe:
    """Sends occasional writes and linearizable reads to random nodes, and checks that the reads are
    not stale.
    """

    def __init__(self, world: World, seed: int) -> None:
        self._world = world
        self._rng = RandomStream(seed, "probe")

    def send_until(self, until: float) -> None:
        """Send requests at random intervals until the simulated time `until`."""
        world = self._world
        running = [node for node in world.machines() if node.process is not None]
        if running:
            node = self._rng.pick(running)
            if self._rng.happens(0.6):
                world.write(node.machine)
            else:
                node.post(partial(self._read, node, len(world.invariants.order)))
        if world.now < until:
            world.scheduler.after(self._rng.waiting_time(PROBE_S), partial(self.send_until, until))

    def _read(self, node: SimulatedNode, applied_anywhere: int) -> None:
        def confirmed(failure: object) -> None:
            if failure is None and len(node.applied) < applied_anywhere:
                self._world.invariants.report("stale-read", f"{node.machine} lacks a write")

        node.ledger.barrier(confirmed)


class MembersCampaign(Campaign):
    """A simulation run with membership changes, under either the full client workload or occasional
    reads and writes.
    """

    def __init__(
        self,
        seed: int,
        plan: list[PlannedFault] | None = None,
        workload: str = MEMBERS,
        horizon: float = LIGHT_HORIZON,
    ) -> None:
        """Prepare a run. Most seeds, and all runs with a `workload` other than `members`, send only
        occasional reads and writes. Such runs inject faults for `horizon` seconds.
        """
        self._is_light = workload != MEMBERS or bool(seed % WITH_CLIENTS)
        super().__init__(
            seed, MACHINES, plan, workload, horizon=horizon if self._is_light else None
        )
        if self._is_light:
            # After the faults end, wait just long enough for the last membership request to finish.
            # The final checks have their own wait for the cluster to recover.
            self._quiet = DEADLINE
        first = self._world.names[: RandomStream(seed, "size").pick((1, 3, 3, 3, 5))]
        self._cluster = Cluster(self._world, first)

    def _settings(self, drawn: Settings) -> Settings:
        return drawn

    def _nemesis(self) -> Nemesis:
        return ReplacementNemesis(self._world, self._cluster, self._seed)

    def _clients(self) -> Clients:
        return Clients(self._world, self._seed, self._horizon, () if self._is_light else CLIENTS)

    def _boot(self) -> None:
        self._cluster.boot()
        self._start_probe()

    def _start_probe(self) -> None:
        self._world.identity = FINAL_IDENTITY // 2  # above the IDs of the clients' writes
        if self._is_light:
            Probe(self._world, self._seed).send_until(self._world.now + self._horizon)

    def _let_faults_strike(self, nemesis: Nemesis, clients: Clients | WorkloadClients) -> None:
        super()._let_faults_strike(nemesis, clients)
        assert isinstance(nemesis, MemberNemesis)
        while nemesis.availability.suspends_faults:
            self._world.run(STEP)

    def _sweep(self) -> None:
        super()._sweep()
        for node in self._world.running():
            counted = {*node.engine().status().voters}
            if node.ledger.state.cluster_id and counted != node.voters:
                detail = f"{node.name} counts {sorted(counted)}, its log has {sorted(node.voters)}"
                self._world.invariants.report("other-voters", detail)

    def _judge(self, clients: Clients | WorkloadClients) -> None:
        """Check the cluster's membership at the end of the run.

        Every recorded replacement must finish, every running learner must become a voter, and the
        Raft log must contain every member's address. Afterwards, stop all nodes that are not
        members, and run the general final checks.
        """
        world, cluster = self._world, self._cluster
        end = world.now + PATIENCE
        while world.now < end and self._left_to_do():
            self._tidy_up()
            world.run(0.5)
        if left := self._left_to_do():
            kind = "replacement-unfinished" if cluster.listed.replacements else "members-unsettled"
            says = [f"{it.name}: {line}" for it in world.running() for line in _warnings(it)]
            world.invariants.report(kind, f"{left}; {world.summary()}; {'; '.join(says)}")
        world.invariants.sweep(world.nodes)
        for name in sorted(world.nodes.keys() - {*cluster.members}):
            world.crash(name)
            cluster.in_use.discard(name)
            del world.nodes[name]
        super()._judge(clients)

    def _left_to_do(self) -> str:
        cluster = self._cluster
        if cluster.listed.replacements:
            return f"{cluster.listed.replacements} are not finished"
        if lost := [name for name in sorted(cluster.voters) if self._world[name].disk_lost]:
            return f"{lost} do not run on their recorded disks"
        learners = sorted({*cluster.members} - cluster.voters)
        if len(learners) > (len(cluster.voters) == 1):
            return f"{learners} do not vote"
        if any(not self._has_data(self._world[name]) for name in cluster.members):
            return "a member has no data"
        return "" if cluster.is_recorded(cluster.members) else "addresses are not recorded"

    @staticmethod
    def _has_data(node: SimulatedNode) -> bool:
        return node.process is not None and bool(node.ledger.state.cluster_id)

    def _tidy_up(self) -> None:
        """Fix stuck members as an operator would. Remove learners that cannot join. If a member has
        no data and knows no voter's address, restart it with `--join` set to the leader.

        The operator changes no member list while a replacement is unfinished.
        """
        world, cluster = self._world, self._cluster
        for name in cluster.members:
            self._restore_machine(world[name])
        leader = world.leader()
        for peer in cluster.listed.peers:
            node = world[peer.name]
            # An empty node that was started with `--join ADDRESS` trusts only the member at
            # ADDRESS.
            join = node.addresses.join
            seeds = {join} if join else {*node.addresses.peers.values()}
            is_led = any(world[name].addresses.own in seeds for name in cluster.voters)
            if leader is None or leader == peer.name:
                continue
            is_absent = node.process is None or not cluster.is_recorded([peer.name])
            if peer.is_learner and is_absent and not cluster.listed.replacements:
                cluster.remove(leader, peer.name)
            elif node.name in cluster.in_use and not self._has_data(node) and not is_led:
                node.crash()
                node.addresses = replace(node.addresses, join=world[leader].addresses.own)
                node.start()

    def _restore_machine(self, node: SimulatedNode) -> None:
        """Give a member a machine that the cluster accepts.

        Restart a dead member, unless it is being replaced. If the log records the disk of one of
        the member's former machines, move the member back to that machine. If the member runs on a
        copied disk that the leader rejects, erase that disk and let the member rejoin.
        """
        world, cluster = self._world, self._cluster
        if all(each.old != node.name for each in cluster.listed.replacements):
            cluster.bring_back(node.name)
        if node.name not in cluster.in_use:
            return
        if old := cluster.old_machine_of(node.name) if node.replaced else self._needed_source(node):
            world.crash(node.name)
            old.insert(node.insert(old.disk))
            node.addresses, old.addresses = old.addresses, node.addresses
            node.peers, node.rejoin, node.wiped = old.peers, old.rejoin, old.wiped
            node.replaced = False
            node.start()
        elif node.disk_lost and self._is_unusable_copy(node):
            world.wipe(node.name)
            # An empty node is accepted only at the address that the log records for the member.
            listed = by_name(cluster.listed)[node.name].address or node.addresses.own
            for old in world.old_machines.values():
                if old.addresses.own == listed:
                    old.addresses = replace(old.addresses, own=cluster.new_address(old.name))
            node.addresses, node.rejoin = replace(node.addresses, own=listed), True
            node.start()

    def _is_unusable_copy(self, node: SimulatedNode) -> bool:
        """Return whether the leader rejects a node's disk, or a voter has moved with a copy that
        was taken before it joined. The members ignore the new address of such an empty node.
        """
        cluster = self._cluster
        has_moved = node.name in cluster.voters and not cluster.is_recorded([node.name])
        is_empty = node.process is not None and not self._has_data(node)
        is_copy = len(disk_ids(node.disk)) > 1  # an empty node draws a second ID only after a move
        is_rejected = node.refused_by(self._world.leader()) is Code.DISK_MISMATCH
        return is_rejected or (has_moved and is_empty and is_copy)

    def _needed_source(self, node: SimulatedNode) -> SimulatedNode | None:
        """If there is no leader and the voters reject the node's copied disk, return the machine
        that has the original disk. Otherwise return None.

        The original may have taken part in a disk ID rotation that cannot commit without it.
        """
        world, recorded = self._world, self._cluster.disks.get(node.name)
        is_rejected = any(node.refused_by(it) is Code.DISK_MISMATCH for it in self._cluster.voters)
        if world.leader() is not None or not (node.disk_lost and is_rejected):
            return None
        namesakes = [old for old in world.old_machines.values() if old.name == node.name]
        return next((old for old in reversed(namesakes) if recorded in disk_ids(old.disk)), None)


def _warnings(node: SimulatedNode) -> list[Problem]:
    return [*application(node).problems(), *node.problems()]
