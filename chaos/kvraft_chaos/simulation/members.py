"""Simulation runs in which an operator adds, removes, replaces and moves members during faults.

The simulated operator acts at any time, sends requests to any node, and makes mistakes. The
operator follows only two rules from the manual: at most one disk is lost at a time, and a node that
changes its address knows the address of another member.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Final

from kvraft.consensus.membership.addresses import Addresses
from kvraft.consensus.settings import Switches
from kvraft.core.commands import Configure
from kvraft.core.members import voters, with_learners, without
from kvraft.core.results import Refused
from kvraft.replica.outcomes import Answer, Denied
from kvraft_chaos.simulation.application import PATIENCE as DEADLINE
from kvraft_chaos.simulation.applied_log import AppliedEntry
from kvraft_chaos.simulation.campaign import PATIENCE, Campaign
from kvraft_chaos.simulation.chance import Chance
from kvraft_chaos.simulation.client_process import application
from kvraft_chaos.simulation.clients import Clients
from kvraft_chaos.simulation.nemesis import CLIENTS, Fault, Nemesis
from kvraft_chaos.simulation.node import Settings, SimulatedNode
from kvraft_chaos.simulation.workload_clients import WorkloadClients
from kvraft_chaos.simulation.world import World

MEMBERS: Final = "members"
"""The `--workload` name that selects runs with membership changes."""
MACHINES: Final = 7
COUNTED: Final = ("learners_added", "promotions", "removals", "moves", "removed_nodes_told")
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
Change = Callable[[Configure], Configure | Refused]


class Cluster:
    """A simulated cluster as its operator sees it: the machines, and the membership that the Raft
    log records.
    """

    def __init__(self, world: World, first: Sequence[str]) -> None:
        """Configure the initial members in `first`. Other machines stay off until they join."""
        self.world = world
        self.in_use = set(first)
        """Names of the machines that are in use. The simulator restarts their nodes after an
        exit.
        """
        self.listed = Configure(0, ())
        """The newest membership configuration that any node has applied."""
        self._first = tuple(first)
        self._numbers = count(1)
        addresses = {name: self.new_address(name) for name in world.names}
        for name, node in world.nodes.items():
            node.peers = self._first if name in first else ()
            others = {each: addresses[each] for each in node.peers if each != name}
            node.addresses = Addresses(addresses[name], others)
        world.shared.applied_log.listeners.append(self._on_applied)

    def new_address(self, name: str) -> str:
        """Return an address that has never been used."""
        return f"{name.lower()}{next(self._numbers)}:4380"

    @property
    def members(self) -> list[str]:
        """The names of all voters and learners."""
        return [peer.name for peer in self.listed.peers] or [*self._first]

    @property
    def voters(self) -> set[str]:
        """The names of the voters."""
        return voters(self.listed) or {*self._first}

    def _on_applied(self, applied: AppliedEntry) -> None:
        for command in applied.entry.commands:
            if isinstance(command, Configure):
                self._check(command)
                self.listed = command

    def _check(self, new: Configure) -> None:
        shared, names = self.world.shared, {peer.name for peer in new.peers}
        if new.generation != self.listed.generation + 1 or len(voters(new) ^ self.voters) > 1:
            shared.invariants.report("two-changes-at-once", f"{new} follows {self.listed}")
        if not voters(new) <= {*self.members}:
            shared.invariants.report("voter-at-once", f"{new} follows {self.listed}")
        for what, changed in (
            ("learners_added", names - {*self.members}),
            ("promotions", voters(new) - self.voters),
            ("removals", {*self.members} - names),
        ):
            for _ in changed:
                shared.count(what)

    def boot(self) -> None:
        """Start the initial members, and wait until the log contains their addresses."""
        for name in self._first:
            self.world[name].start()
        self.world.until(lambda: all(self.world[it].ledger.state.cluster_id for it in self._first))
        self.world.until(lambda: self.listed.generation)

    def join(self, name: str, member: str) -> str:
        """Prepare a machine to join the cluster through `member`: erase its disk, set `--join`, and
        assign a new address. Return that address.
        """
        node = self.world[name]
        self.world.wipe(name)
        node.peers, node.rejoin = (), True
        node.addresses = Addresses(self.new_address(name), join=self.world[member].addresses.own)
        self.in_use.add(name)
        return node.addresses.own

    def ask(self, at: str, change: Change) -> list[Answer | Denied | Refused]:
        """Send one membership change request to a node. Return an empty list, to which the outcome
        is appended when the request completes.
        """
        node, outcomes = self.world[at], list[Answer | Denied | Refused]()

        def submit() -> None:
            store = application(node)
            present = store.machine.configuration
            wanted = change(present)
            if isinstance(wanted, Refused):
                outcomes.append(wanted)
            elif wanted != present:
                store.submit(wanted, store.now() + DEADLINE, outcomes.append)

        node.post(submit)
        return outcomes

    def add(self, at: str, *names: str) -> list[Answer | Denied | Refused]:
        """Ask node `at` to add the named machines as learners."""
        addresses = {name: self.world[name].addresses.own for name in names}
        return self.ask(at, partial(with_learners, addresses=addresses))

    def remove(self, at: str, name: str) -> list[Answer | Denied | Refused]:
        """Ask node `at` to remove a member, even if only one voter would remain."""
        return self.ask(at, partial(without, name=name, allow_single=True))

    def insist(self, ask: Callable[[str], object], done: Callable[[], object]) -> None:
        """Send a request to the current leader repeatedly, until `done()` is true."""
        world = self.world
        end = world.now + PATIENCE
        while not done():
            assert world.now < end, f"not done; {world.summary()}"
            if (leader := world.leader()) is not None:
                ask(leader)
            world.run(0.05)

    def grow(self, *names: str) -> None:
        """Start new nodes, add them to the cluster, and wait until they are voters."""
        for name in names:
            self.join(name, self.world.leader() or min(self.voters))
            self.world[name].start()
        self.insist(lambda at: self.add(at, *names), lambda: {*names} <= self.voters)

    def shrink(self, name: str) -> None:
        """Remove a member."""
        self.insist(lambda at: self.remove(at, name), lambda: name not in self.members)

    def is_recorded(self, names: Collection[str]) -> bool:
        """Return whether the log contains the current addresses of the named members."""
        wanted = (peer for peer in self.listed.peers if peer.name in names)
        return all(peer.address == self.world[peer.name].addresses.own for peer in wanted)


class MemberNemesis(Nemesis):
    """Injects the usual faults into the machines in use, and simulates the operator."""

    def __init__(self, world: World, cluster: Cluster, seed: int) -> None:
        super().__init__(world)
        self._cluster = cluster
        self._machines = dict(world.nodes)
        """All machines, including non-members. A separate copy is needed because the final checks
        remove the non-members from the simulated cluster.
        """
        self._chance = Chance(seed, "operator")
        self._pause_s = self._chance.pick((0.15, 0.5, 1.2))
        self._size = self._chance.pick((1, 3, 3, 5, 5, MACHINES))
        """Target cluster size. Up to this size the operator mostly adds members, and above it the
        operator mostly removes members.
        """
        self._removed_at = float("-inf")

    # -- faults
    def schedule(self, plan: Sequence[Fault]) -> None:
        """Schedule the faults, and start the simulated operator."""
        super().schedule(plan)
        self._operate()

    def _begin(self, fault: Fault) -> None:
        used = sorted(self._cluster.in_use)
        others = [name for name in self._world.names if name not in used]
        aimed = self._chance.sample(used, len(used)) + others
        if (leader := self._world.leader()) and self._chance.happens(0.3):
            aimed.sort(key=lambda name: name != leader)
        names = iter(aimed)
        nodes = tuple(next(names) if each in self._world.nodes else each for each in fault.nodes)
        super()._begin(fault._replace(nodes=nodes))

    def _node(self, fault: Fault) -> SimulatedNode:
        return self._machines[fault.nodes[0]]

    def _start(self, node: SimulatedNode) -> None:
        if node.is_removed:
            self._cluster.in_use.discard(node.name)
        if node.name in self._cluster.in_use:
            super()._start(node)

    def _may_lose_a_disk(self) -> bool:
        """Whether the simulator may destroy a node's disk now. This requires at least three voters,
        all members healthy, and no member removal in progress.
        """
        nodes = [self._world[name] for name in self._cluster.members]
        is_quiet = self._world.now > self._removed_at + 2 * DEADLINE
        return (
            is_quiet
            and len(self._cluster.voters) >= 3
            and self._cluster.is_recorded(self._cluster.members)
            and all(each.process is not None and each.process.is_member() for each in nodes)
            and all(each.voters == self._cluster.voters for each in nodes)
        )

    def _lose_disk(self, node: SimulatedNode) -> None:
        super()._lose_disk(node)
        self._point_to_a_member(node)

    def _rejoin(self, node: SimulatedNode) -> None:
        self._point_to_a_member(node)
        super()._rejoin(node)

    def _wipe_without_flag(self, fault: Fault) -> None:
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
            member = self._world[self._chance.pick(others)]
            node.addresses = replace(node.addresses, join=member.addresses.own)

    # -- the operator
    def _operate(self) -> None:
        if self._is_over:
            return
        small = len(self._cluster.members) <= self._size
        steps = [self._add] * (5 if small else 1) + [self._remove] * (2 if small else 5)
        self._chance.pick([*steps, self._move, self._move_all_now_and_then])()
        self._after(self._chance.waiting_time(self._pause_s), self._operate)

    def _anybody(self) -> str:
        leader = self._world.leader()
        if leader is not None and self._chance.happens(0.5):
            return leader
        return self._chance.pick(self._cluster.members)

    def _is_settled(self) -> bool:
        """Return whether every voter has an intact disk and listens at the address that the Raft
        log records for it.
        """
        cluster = self._cluster
        is_whole = not any(self._world[name].disk_lost for name in cluster.voters)
        return is_whole and cluster.is_recorded(cluster.voters)

    def _add(self) -> None:
        """Add one or two members, on machines that have an empty disk or old data. The new nodes
        may start late or never.
        """
        cluster, chance = self._cluster, self._chance
        free = [name for name in self._world.names if name not in cluster.members]
        names = chance.sample(free, min(len(free), chance.pick((1, 1, 2))))
        for name in names:
            node = self._world[name]
            if node.process is None or chance.happens(0.3):
                cluster.join(name, chance.pick(sorted(cluster.voters)))
                self._after(chance.pick((0.0, 0.0, 0.0, 1.0, 8.0)), partial(self._start, node))
                node.refusal = None
        if names:
            cluster.add(self._anybody(), *names)

    def _remove(self) -> None:
        if self._is_settled():
            self._removed_at = self._world.now
            name = self._chance.pick((*self._cluster.members, self._anybody()))
            self._cluster.remove(self._anybody(), name)

    def _move(self) -> None:
        """Restart a member at a new address, without reconfiguring the other nodes."""
        node = self._world[self._chance.pick(self._cluster.members)]
        if self._is_settled() and self._world.now > self._removed_at + 2 * DEADLINE:
            self._relocate(node)
            self._point_to_a_member(node)

    def _move_all_now_and_then(self) -> None:
        """Occasionally restart all members at new addresses, and update their `--peers` and
        `--join` options to match.
        """
        world, chance = self._world, self._chance
        leader = world.leader()
        if leader is None or not self._is_settled() or chance.happens(0.6):
            return
        if leader not in self._cluster.members:
            # Skip the move, because this leader was removed from the cluster while it was
            # partitioned.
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

    def _relocate(self, node: SimulatedNode) -> None:
        self._world.shared.count("moves")
        self._crash(node, power=False)
        node.addresses = replace(node.addresses, own=self._cluster.new_address(node.name))
        self._after(self._chance.between(0.01, 1.0), partial(self._start, node))

    def heal_everything(self) -> None:
        """Remove all faults. Machines that are not in use stay off."""
        for name in self._machines.keys() - self._cluster.in_use:
            del self._world.nodes[name]
        super().heal_everything()
        self._world.nodes.clear()
        self._world.nodes.update(self._machines)


class Probe:
    """Sends occasional writes and linearizable reads to random nodes, and checks that the reads are
    not stale.
    """

    def __init__(self, world: World, seed: int) -> None:
        self._world = world
        self._chance = Chance(seed, "probe")

    def go_on(self, until: float) -> None:
        """Send requests at random intervals until the simulated time `until`."""
        world = self._world
        running = world.running()
        if running:
            node = self._chance.pick(running)
            if self._chance.happens(0.6):
                world.write(node.name)
            else:
                node.post(partial(self._read, node, len(world.invariants.order)))
        if world.now < until:
            world.scheduler.after(self._chance.waiting_time(PROBE_S), partial(self.go_on, until))

    def _read(self, node: SimulatedNode, applied_anywhere: int) -> None:
        def confirmed(failure: object) -> None:
            if failure is None and len(node.applied) < applied_anywhere:
                self._world.invariants.report("stale-read", f"{node.name} lacks a write")

        node.ledger.barrier(confirmed)


class MembersCampaign(Campaign):
    """A simulation run with membership changes, under either the full client workload or occasional
    reads and writes.
    """

    def __init__(self, seed: int, switches: Switches, plan: list[Fault] | None = None) -> None:
        self._is_light = bool(seed % WITH_CLIENTS)
        horizon = LIGHT_HORIZON if self._is_light else None
        super().__init__(seed, MACHINES, switches, plan, MEMBERS, horizon=horizon)
        if self._is_light:
            # After the faults end, wait just long enough for the last membership request to finish.
            # The final checks have their own wait for the cluster to recover.
            self._quiet = DEADLINE
        first = self._world.names[: Chance(seed, "size").pick((1, 3, 3, 3, 5))]
        self._cluster = Cluster(self._world, first)

    def _settings(self, drawn: Settings) -> Settings:
        return drawn

    def _nemesis(self) -> Nemesis:
        return MemberNemesis(self._world, self._cluster, self._seed)

    def _clients(self) -> Clients:
        return Clients(self._world, self._seed, self._horizon, () if self._is_light else CLIENTS)

    def _boot(self) -> None:
        self._cluster.boot()
        if self._is_light:
            Probe(self._world, self._seed).go_on(self._world.now + self._horizon)

    def _sweep(self) -> None:
        super()._sweep()
        for node in self._world.running():
            counted = {*node.engine().status().voters}
            if node.ledger.state.cluster_id and counted != node.voters:
                detail = f"{node.name} counts {sorted(counted)}, its log has {sorted(node.voters)}"
                self._world.invariants.report("other-voters", detail)

    def _judge(self, clients: Clients | WorkloadClients) -> None:
        """Check the cluster's membership at the end of the run.

        Every running learner must become a voter, and the Raft log must contain every member's
        address. Afterwards, stop all nodes that are not members, and run the general final checks.
        """
        world, cluster = self._world, self._cluster
        end = world.now + PATIENCE
        while world.now < end and self._left_to_do():
            self._tidy_up()
            world.run(0.5)
        if left := self._left_to_do():
            world.invariants.report("members-unsettled", f"{left}; {world.summary()}")
        world.invariants.sweep(world.nodes)
        for name in sorted(world.nodes.keys() - {*cluster.members}):
            world.crash(name)
            cluster.in_use.discard(name)
            del world.nodes[name]
        super()._judge(clients)

    def _left_to_do(self) -> str:
        cluster = self._cluster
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
        """
        world, cluster = self._world, self._cluster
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
            if peer.is_learner and (node.process is None or not cluster.is_recorded([peer.name])):
                cluster.remove(leader, peer.name)
            elif not self._has_data(node) and not is_led:
                node.crash()
                node.addresses = replace(node.addresses, join=world[leader].addresses.own)
                node.start()
