"""Simulation runs in which an operator makes mistakes and then corrects them.

The operator starts nodes with an empty disk, another node's disk, a restored backup or a wrong
`--peers` list. The operator also runs copies of nodes alongside the originals. After each mistake
is corrected, all nodes must serve requests again, in a single cluster that has every acknowledged
write.

As the last mistake, the operator rolls some nodes back to old copies of their disks. These nodes
may be a majority, so they cannot detect the rollback until they contact an up-to-date node. After
that contact, they must not serve requests while they lack committed entries.
"""

import json
import time
import zlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import permutations
from math import inf

from kvraft.consensus.interface import Consensus, Failure, Hello
from kvraft.consensus.log.pickles import NO_OP, payload_of
from kvraft.problems import Code, Problem
from kvraft.storage.directory import DataDirectory
from kvraft.storage.snapshots import SnapshotStore
from kvraft_sim.cluster.invariants import Invariants
from kvraft_sim.cluster.ledger import Command, State, decode
from kvraft_sim.cluster.node import ClusterEnvironment, Settings, SimulatedNode
from kvraft_sim.cluster.node_log import DATA, stored_log
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.disk import SimulatedDisk
from kvraft_sim.runtime.network import Network, Reach
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.scenarios.campaign import Run, draw_settings

# -- Machines with arbitrary disks, `--peers` lists and duplicate node names
#
# A node addresses its peers by member name, whereas the network addresses machines. Each machine
# has an address book that maps member names to machines, as `--peers` does.


SEEDS_APART = 1 << 32
"""Offset between the random seeds of different machines, so that two nodes with the same name
generate different random IDs.
"""


class SimulatedDns:
    """A simulated DNS server that resolves a member name to any machine that runs that member."""

    def __init__(self, rng: RandomStream) -> None:
        self._rng = rng
        self._machines: dict[str, list[Machine]] = {}
        self._copies: Sequence[Machine] = ()
        self.have_met = False
        """Whether any copied node has exchanged a handshake with any original node."""
        self.met_at = inf

    def share(self, machines: Sequence[Machine], copies: Sequence[Machine] = ()) -> None:
        """Replace the DNS records, so that each member name resolves to every given machine that
        runs a node with that name.
        """
        self._machines, self._copies, self.have_met = {}, copies, False
        for machine in (*machines, *copies):
            self._machines.setdefault(machine.node.name, []).append(machine)

    def on_hello(self, machine: Machine, hello: Hello) -> None:
        """Inspect a received handshake, to detect the first contact between a copied node and an
        original node.
        """
        if self._copies and not self.have_met:
            boots = {one.hello().boot_id for one in self._copies if one.node.process is not None}
            self.have_met = (machine in self._copies) is not (hello.boot_id in boots)
            self.met_at = machine.network.now if self.have_met else inf

    def look_up(self, member: str) -> Machine | None:
        """Return a random machine that runs the member, or None if the name is not registered."""
        found = self._machines.get(member, [])
        running = [machine for machine in found if machine.node.process is not None]
        return self._rng.pick(running or found) if found else None


class Machine:
    """Connects a node to the simulated network, and translates between member names and machine
    names.

    If several connections claim the same member name, the machine reads only from the newest
    connection, as the real transport does.
    """

    def __init__(
        self, name: str, member: str, number: int, shared: ClusterEnvironment, names: SimulatedDns
    ) -> None:
        """Create a machine called `name` that runs the node called `member`. `number` selects the
        random seed, and must be unique per machine.
        """
        assert isinstance(shared.network, Network)
        self.name = name
        self._names = names
        self.network = shared.network
        self.addresses: Mapping[str, str] = {each: each for each in shared.members}
        """Maps each member name to the machine that this node dials for it, as the `--peers` option
        does.
        """
        self._inbound: dict[str, tuple[str, int]] = {}
        """For each member name, the machine and the ID of the process that opened the accepted
        inbound connection.
        """
        self._outbound: dict[str, int] = {}
        """For each member name, the ID of the process that accepted this node's outbound
        connection.
        """
        environment = replace(shared, network=self, seed=shared.seed + SEEDS_APART * number)
        self.node = SimulatedNode(member, environment)
        self.network.hosts[name] = self

    def reach(self) -> Reach:
        return self.node.reach()

    def dials(self, target: str) -> bool:
        return target != self.name and any(
            self.addresses.get(peer) == target for peer in self.node.peers if peer != self.node.name
        )

    def address_of(self, target: str) -> str:
        """Return an empty address, because these runs route connections by machine name."""
        del target
        return ""

    def resolve(self, target: str) -> str:
        member = self._member_at(target)
        found = None if member is None else self._names.look_up(member)
        if member is None or found is None or self.network.is_open(self.name, target):
            return target
        self.addresses = {**self.addresses, member: found.name}
        return found.name

    def engine(self) -> Machine:
        """Return this object as the receiver of network events. It translates machine names to
        member names, and forwards the events to the consensus engine.
        """
        return self

    def post(self, action: Callable[[], object]) -> None:
        self.node.post(action)

    def note(self, text: str) -> None:
        self.node.note(text)

    def start(self, name: str) -> None:
        del name
        self._inbound.clear()
        self._outbound.clear()
        self.network.start(self.name)

    def connect(self, source: str, target: str) -> None:
        del source
        self.network.connect(self.name, self.addresses[target])

    def node_up(self, name: str) -> None:
        del name
        self.network.node_up(self.name)

    def node_down(self, name: str, *, silent: bool, keep: int = 0) -> None:
        del name
        self.network.node_down(self.name, silent=silent, keep=keep)

    def send(self, source: str, target: str, message: bytes, *, bulk: bool) -> bool:
        del source
        return self.network.send(self.name, self.addresses[target], message, bulk=bulk)

    def dial_now(self, source: str, target: str) -> None:
        del source
        if self.dials(self.addresses[target]):
            self.network.dial_now(self.name, self.addresses[target])

    def close(self, name: str, peer: str) -> None:
        del name
        self._hang_up_outbound(peer)
        self._hang_up_inbound(peer)

    def is_whole(self, one: str, other: str) -> bool:
        del one
        return self.network.is_whole(self.name, self.addresses[other])

    @property
    def _consensus(self) -> Consensus:
        return self.node.engine()

    def _member_at(self, machine: str) -> str | None:
        """Return the member name that this node's `--peers` assigns to a machine."""
        peers = (peer for peer in self.node.peers if peer != self.node.name)
        return next((peer for peer in peers if self.addresses.get(peer) == machine), None)

    def _accepted_as(self, machine: str) -> str | None:
        """Return the member name under which this node accepted a machine's connection."""
        return next((name for name, (at, _) in self._inbound.items() if at == machine), None)

    @property
    def may_greet(self) -> bool:
        return self._consensus.may_greet

    def hello(self) -> Hello:
        return self._consensus.hello()

    def check_hello(self, hello: Hello) -> Problem | None:
        self._names.on_hello(self, hello)
        return self._consensus.check_hello(hello)

    def on_outbound_up(self, peer: str, ack: Hello, address: str) -> None:
        member = self._member_at(peer)
        if member is None:
            return
        if member in self._inbound and self._inbound[member][1] != ack.boot_id:
            self._hang_up_inbound(member)
        self._outbound[member] = ack.boot_id
        self._consensus.on_outbound_up(member, ack, address)

    def on_introduced(self, hello: Hello) -> None:
        self._consensus.on_introduced(hello)

    def on_outbound_down(self, peer: str) -> None:
        member = self._member_at(peer)
        if member is not None:
            self._outbound.pop(member, None)
            self._consensus.on_outbound_down(member)

    def on_inbound_up(self, peer: str, hello: Hello) -> None:
        self._hang_up_inbound(hello.name)
        if self._outbound.get(hello.name, hello.boot_id) != hello.boot_id:
            self._hang_up_outbound(hello.name)
        self._inbound[hello.name] = peer, hello.boot_id
        self._consensus.on_inbound_up(hello.name, hello)

    def on_inbound_down(self, peer: str) -> None:
        member = self._accepted_as(peer)
        if member is not None:
            del self._inbound[member]
            self._consensus.on_inbound_down(member)

    def on_message(self, peer: str, message: bytes, *, more: bool = False) -> None:
        member = self._accepted_as(peer)
        if member is not None:
            self._consensus.on_message(member, message, more=more)

    def on_piece(self, peer: str) -> None:
        member = self._accepted_as(peer)
        if member is not None:
            self._consensus.on_piece(member)

    def on_writable(self, peer: str) -> None:
        member = self._member_at(peer)
        if member is not None:
            self._consensus.on_writable(member)

    def on_dial_failed(self, peer: str, address: str, refusal: Problem | None = None) -> None:
        member = self._member_at(peer)
        if member is not None:
            self._consensus.on_dial_failed(member, address, refusal)

    def _hang_up_outbound(self, member: str) -> None:
        machine = self.addresses[member]
        if self.dials(machine):
            self.network.hang_up(self.name, machine, by=self.name)

    def _hang_up_inbound(self, member: str) -> None:
        if member not in self._inbound:
            return
        machine, _ = self._inbound.pop(member)
        self._consensus.on_inbound_down(member)
        self.network.hang_up(machine, self.name, by=self.name)


# -- Runs with operator mistakes
#
# The simulated operator wipes, swaps, copies and restores disks, starts nodes with wrong names in
# `--peers`, and runs copies of the cluster next to the original. No mistake may lose an
# acknowledged write, or bootstrap a second cluster while the data still exists. After the mistakes
# are corrected, the cluster must serve requests again.


OPERATORS = "operators"
"""The `--workload` name that selects runs with operator mistakes."""
SPARES = ("X1", "X2", "X3")
OLD_COPIES = "old copies"
KINDS = ("disks", "disks", "names", "copies", "neighbours", OLD_COPIES)
"""The kinds of operator mistake. Restoring old disk copies always comes last in a run, because
recovery from it needs a human decision.
"""
EPISODES = 3
RENEWAL_S = 0.2
"""Seconds that the members need to assign new IDs to their data directories after they detect a
copy of a node.
"""
PATIENCE = 40.0
"""Seconds within which all nodes must serve again after a mistake is corrected."""
RESTORED_INDEX = 2


def draw_lean_settings(seed: int) -> Settings:
    """Return random settings that use the minimal test state machine, because runs with operator
    mistakes test only consensus.
    """
    settings = draw_settings(seed)
    return replace(
        settings, replica=False, snapshot_every=RandomStream(seed, "lean").pick((0, 15, 40))
    )


class Operators:
    """One simulation run with operator mistakes, including its final checks."""

    def __init__(self, seed: int, size: int, kinds: Sequence[str] = KINDS) -> None:
        """Prepare a run that chooses its operator mistakes from `kinds`."""
        self._seed = seed
        self._kinds = [kind for kind in kinds if kind != OLD_COPIES]
        self._ends_with_old_copies = OLD_COPIES in kinds
        self._rng = RandomStream(seed, "operator")
        settings = draw_lean_settings(seed)
        self._world = world = World(size, seed, settings, spares=SPARES)
        self._names = SimulatedDns(RandomStream(seed, "names"))
        self._machines: dict[str, Machine] = {}
        for number, name in enumerate(world.names, 1):
            self._machines[name] = machine = Machine(name, name, number, world.shared, self._names)
            world.nodes[name] = machine.node
        self._spares: dict[str, Machine] = {}
        """The spare machines that currently run a node."""
        self._copied: dict[str, int] = {}
        """The ID that each member's data directory had when the cluster was copied. Empty unless a
        copy of the cluster is running.
        """
        self._astray: set[str] = set()
        """The members that were unreachable when a copy of the cluster started.

        An operator may have to repair such a member. The original cluster may have accepted the
        member's copy in its place, or the member may have joined the copied cluster.
        """
        self._retired: set[SimulatedNode] = set()
        self._set_up = len(world.names)
        """Number of machines created so far, used to give each machine its own random seed."""
        for name in SPARES:
            # Register each spare machine with the network now, although the machine runs no node
            # yet.
            self._spare(name, name)
        self._spares.clear()
        self._cluster_id = 0
        self._written = 0
        self._wipes = 0
        self._crashes = 0

    def run(self) -> Run:
        """Run the simulation, and return its result."""
        begun, world = time.perf_counter(), self._world
        with world:
            self._first_start()
            self._write()
            for number in range(EPISODES if self._kinds else 0):
                if world.invariants.violations:
                    break
                self._episode(number)
                if self._is_undecided:
                    self._keep_all()
                    break
            if not (world.invariants.violations or self._is_undecided) and (
                self._ends_with_old_copies
            ):
                self._old_copies()
        return Run(
            seed=self._seed,
            size=len(world.names),
            violations=list(world.invariants.violations.values()),
            simulated_seconds=world.now,
            wall_seconds=time.perf_counter() - begun,
            operations=len(world.acknowledged),
            elections=world.invariants.elections,
            crashes=self._crashes,
            client_crashes=0,
            snapshots=world.shared.counters.get("snapshots", 0),
            wipes=self._wipes,
            bit_flips=0,
            expired_leases=0,
            compared_hashes=0,
            undecided_keys=0,
            messages=world.network.streams.delivered,
            trace=zlib.crc32("\n".join(world.log).encode()),
            plan=[],
            log=world.log,
            workload=OPERATORS,
        )

    @property
    def _nodes(self) -> list[SimulatedNode]:
        return list(self._world.nodes.values())

    def _report(self, kind: str, detail: str) -> None:
        self._world.invariants.report(kind, detail)

    def _start(self, node: SimulatedNode) -> None:
        if node.process is None and node not in self._retired:
            node.start()

    def _stop(self, node: SimulatedNode, power: float = 0.3) -> None:
        if node.process is not None:
            if node is self._world.nodes.get(node.name) and self._is_exposed(node):
                self._lose(node)
            self._crashes += 1
            node.crash(power=self._rng.happens(power))

    def _start_all(self, nodes: Sequence[SimulatedNode], within: float) -> None:
        """Start nodes in random order."""
        for node in nodes:
            pause = self._rng.between(0.0, within)
            self._world.scheduler.after(pause, partial(self._start, node))

    def _first_start(self) -> None:
        """Start the cluster. Some runs kill all nodes during bootstrap, up to three times."""
        world, rng = self._world, self._rng
        for _ in range(rng.pick((0, 0, 1, 3))):
            self._start_all(self._nodes, 0.3)
            world.run(rng.between(0.0, 1.0))
            for node in self._nodes:
                self._stop(node)
            # Some nodes were scheduled to start later. Wait until they have started, and stop them
            # too.
            world.run(0.5)
            for node in self._nodes:
                self._stop(node)
        self._start_all(self._nodes, rng.pick((0.1, 4.0)))
        if not self._settles():
            return
        self._cluster_id = self._nodes[0].ledger.state.cluster_id

    def _settles(self) -> bool:
        """Wait until all nodes are voters with the same state, and the cluster acknowledges a
        write. Report a violation and return False on timeout.
        """
        world = self._world
        end = world.now + PATIENCE
        while world.now < end:
            world.run(0.25)
            self._follow_advice()
            before, leader = len(world.acknowledged), world.leader()
            if leader is None or not world.converged():
                continue
            world.write(leader, key="settled")
            world.run(0.25)
            if len(world.acknowledged) > before and world.converged():
                world.invariants.sweep(world.nodes)
                return True
        says = [f"{node.name}: {line}" for node in self._nodes for line in node.problems()]
        self._report("does-not-settle", f"{world.summary()}; {'; '.join(says)}")
        return False

    def _follow_advice(self) -> None:
        """Wipe and rejoin each node whose data directory the cluster no longer accepts.

        This is the remedy that the server's warning recommends to operators.
        """
        for node in self._nodes:
            refusal = node.refused_by(self._world.leader())
            replaced = refusal in (Code.DISK_MISMATCH, Code.HISTORY_MISMATCH)
            if node.name in self._astray:
                replaced |= refusal is Code.LOST_ENTRIES
                replaced |= self._is_apart(node)
                replaced |= node.is_diverged
            elif replaced and self._copied:
                self._report("replaced-by-a-copy", f"{node.name}: {node.problems()}")
            if replaced and self._runs_without(node):
                node.note("is told to join again")
                self._stop(node)
                node.wipe()
                node.rejoin = True
                self._start(node)

    def _is_apart(self, node: SimulatedNode) -> bool:
        """Whether a node rejects the leader's connection because their logs have diverged.

        This happens if the node has previously followed the leader of a copied cluster.
        """
        leader = self._world.leader()
        refusal = None if leader is None else self._world.nodes[leader].refused_by(node.name)
        return refusal is Code.HISTORY_MISMATCH

    def _runs_without(self, node: SimulatedNode) -> bool:
        leader = self._world.leader()
        return leader is not None and leader != node.name

    def _write(self) -> None:
        """Write to the leader periodically, and check that reads see every acknowledged write."""
        world, rng = self._world, self._rng
        for node in world.running():
            if node.leads and not node.paused and node.name not in self._astray:
                self._written += 1
                world.write(node.name, key=f"k{self._written % 7}")
                self._read(node)
        world.scheduler.after(rng.between(0.03, 0.2), self._write)

    def _read(self, node: SimulatedNode) -> None:
        acknowledged = self._world.acknowledged[-10:]

        def done(failure: Failure | None) -> None:
            missing = set(acknowledged).difference(node.applied)
            if failure is None and missing:
                self._report("stale-read", f"{node.name} serves without {sorted(missing)}")

        node.post(lambda: node.ledger.barrier(done))

    def _episode(self, number: int) -> None:
        """Make one operator mistake, run the cluster for a few seconds, and correct the mistake."""
        world, rng = self._world, self._rng
        acts: dict[str, Callable[[], Callable[[], None]]] = {
            "disks": self._change_disks,
            "names": self._change_names,
            "copies": self._run_copies,
            "neighbours": self._run_neighbours,
        }
        kind = rng.pick(self._kinds)
        world.log.append(f"{world.now:9.4f} episode {number}: {kind}")
        put_right = acts[kind]()
        self._disturb()
        world.run(rng.between(0.5, 8.0))
        self._search_for_another_cluster()
        world.log.append(f"{world.now:9.4f} put right")
        world.heal()
        put_right()
        for machine in self._spares.values():
            self._stop(machine.node)
            self._retired.add(machine.node)
        self._spares.clear()
        for node in self._nodes:
            self._start(node)
        if not (world.invariants.violations or self._is_undecided):
            # The original nodes may have dialed the copied cluster and been rejected. Wait until
            # their reconnect backoff has expired.
            world.run(2.0 if self._copied else 0.0)
            self._settles()
        if self._copied:
            self._forget_copies()

    def _disturb(self) -> None:
        """Randomly add a partition or a node restart while the operator's mistake is still
        uncorrected.
        """
        world, rng = self._world, self._rng
        if rng.happens(0.3):
            pair = rng.sample(world.names, 2)
            world.cut(*pair)
            if self._copied and world.now - self._names.met_at < RENEWAL_S:
                self._watch_places([world.nodes[name] for name in pair])
        if rng.happens(0.3):
            node = rng.pick(self._nodes)
            world.scheduler.after(rng.between(0.0, 2.0), partial(self._stop, node))
            world.scheduler.after(rng.between(2.0, 4.0), partial(self._start, node))

    def _watch_places(self, cut: Sequence[SimulatedNode]) -> None:
        """Stop checking a member's invariants if the cluster accepts a copy in its place.

        When the cluster notices a copy, every member announces a new ID for its data directory. If
        the original is partitioned from the leader at that moment, the copy's ID may be accepted.
        """
        if not self._copied:
            return
        copies = [each.hello() for each in self._spares.values() if each.node.process is not None]
        for node, other in permutations(cut):
            disk = other.ledger.state.disks.get(node.name) if other.leads else None
            is_new = disk != self._copied.get(node.name) and node.name not in self._astray
            if is_new and any(copy.is_disk(disk) for copy in copies):
                self._lose(node)
        self._world.scheduler.after(0.005, partial(self._watch_places, cut))

    def _search_for_another_cluster(self) -> None:
        for node in self._world.running():
            found = node.ledger.state.cluster_id
            if found not in (0, self._cluster_id):
                self._report("another-cluster", f"{node.name} is in {found}")

    def _change_disks(self) -> Callable[[], None]:
        """Start some nodes with an empty disk, another node's disk, or a restored backup."""
        world, rng = self._world, self._rng
        count = rng.integer(1, len(world.names))
        chosen = [world.nodes[name] for name in rng.sample(world.names, count)]
        backup = _backup_of(self._nodes[0], origin=rng.below(1 << 40) | 1)
        for node in self._nodes if rng.happens(0.5) else chosen:
            self._stop(node)
        for node in chosen:
            self._stop(node)
        own = {node.name: node.disk for node in chosen}
        # If all nodes get a new disk, at least one must use `--rejoin`. Otherwise the empty nodes
        # would correctly bootstrap a new cluster.
        everyone = count == len(world.names)
        for number, node in enumerate(chosen):
            other = chosen[number - 1]
            what = rng.pick(("empty", "rejoin", "swapped", "copied", "restored"))
            if everyone:
                what = "rejoin" if number == 0 else rng.pick(("empty", "rejoin"))
            world.log.append(f"{world.now:9.4f} {node.name} gets a disk: {what}")
            disk = SimulatedDisk()
            if what == "swapped" and other is not node:
                disk = own[other.name].clone()
            elif what == "copied":
                source = rng.pick([one for one in self._nodes if one is not node])
                disk = own.get(source.name, source.disk).clone()
            elif what == "restored":
                disk = backup(node.name)
            node.insert(disk)
            node.rejoin = what == "rejoin"
            node.wiped = True
            self._wipes += 1
        self._start_all(self._nodes, rng.pick((0.1, 2.0)))
        return partial(self._put_back, own)

    def _put_back(self, own: dict[str, SimulatedDisk]) -> None:
        for name, disk in own.items():
            node = self._world.nodes[name]
            if node.process is not None and node.process.is_member():
                # Keep the new disk, because the node has already rejoined the cluster with it.
                continue
            self._stop(node)
            node.insert(disk)
            # Sometimes keep the `--rejoin` flag, to simulate an operator who forgets to remove it.
            node.rejoin = self._rng.happens(0.2)
            node.wiped = False

    def _change_names(self) -> Callable[[], None]:
        """Start some nodes, possibly including new ones, with a different `--peers` list."""
        world, rng = self._world, self._rng
        names = world.names
        others = [name for name in "DEFGH" if name not in names][:2]
        renamed = [*names[:-1], others[0]]
        wanted = rng.pick(([*names, *others], renamed, names[:3] if len(names) > 3 else renamed))
        changed = rng.sample(wanted, rng.integer(1, len(wanted)))
        addresses = {name: name for name in names} | dict(zip(others, SPARES, strict=False))
        world.log.append(f"{world.now:9.4f} {changed} start with --peers {wanted}")
        for name in changed:
            if name in world.nodes:
                node, machine = world.nodes[name], self._machines[name]
                self._stop(node)
            else:
                machine = self._spare(addresses[name], name, rejoin=rng.happens(0.5))
            machine.addresses, machine.node.peers = addresses, wanted
        self._start_all([self._node_called(name) for name in changed], 1.0)
        return partial(self._restore_names, changed)

    def _node_called(self, name: str) -> SimulatedNode:
        spares = [each.node for each in self._spares.values() if each.node.name == name]
        return self._world.nodes.get(name) or spares[0]

    def _restore_names(self, changed: Sequence[str]) -> None:
        for name in changed:
            if name in self._world.nodes:
                self._stop(self._world.nodes[name])
                self._machines[name].node.peers = self._world.names
                self._machines[name].addresses = {each: each for each in self._world.names}

    def _spare(self, machine: str, member: str, *, rejoin: bool = False) -> Machine:
        """Set up a node on a spare machine, with a separate invariant checker."""
        world = self._world
        shared = replace(world.shared, invariants=Invariants(lambda: world.now), nodes={})
        self._set_up += 1
        found = Machine(machine, member, self._set_up, shared, self._names)
        found.node.rejoin = rejoin
        shared.nodes[member] = found.node
        self._spares[machine] = found
        return found

    def _run_copies(self) -> Callable[[], None]:
        """Copy some data directories, and run nodes on the copies alongside the originals."""
        world, rng = self._world, self._rng
        copied = rng.sample(world.names, rng.integer(1, min(len(SPARES), len(world.names))))
        if rng.happens(0.3):
            for name in copied:
                self._stop(world.nodes[name])
        own = {name: SPARES[number] for number, name in enumerate(copied)}
        # In the `--peers` list of the copied nodes, each name randomly points to either the copy or
        # the original node.
        kept = [name for name in copied if rng.happens(0.7)]
        addresses = {name: own[name] if name in kept else name for name in world.names}
        world.log.append(f"{world.now:9.4f} copies {own}, with --peers {addresses}")
        shared = replace(world.shared, invariants=Invariants(lambda: world.now), nodes={})
        for name, machine in own.items():
            copy = self._spare(machine, name)
            copy.node.shared.nodes = shared.nodes
            copy.node.shared.invariants = shared.invariants
            shared.nodes[name] = copy.node
            copy.addresses = addresses | {name: machine}
            copy.node.insert(world.nodes[name].disk.clone())
            # Sometimes let time pass, so that the copies are taken at different points in the log.
            world.run(rng.pick((0.0, 0.3)))
        self._start_all([copy.node for copy in self._spares.values()], 1.0)
        self._write_there(shared.nodes)
        return lambda: None

    def _run_neighbours(self) -> Callable[[], None]:
        """Run a copy of the cluster on the same network as the original. Each member name then
        resolves randomly to either the original node or its copy.
        """
        world, rng = self._world, self._rng
        away = rng.pick(world.names) if rng.happens(0.25) else ""
        if away:
            self._lose(world.nodes[away])
            self._stop(world.nodes[away])
            world.run(1.5)
        nodes: dict[str, SimulatedNode] = {}
        for name, machine in zip(rng.sample(world.names, len(SPARES)), SPARES, strict=True):
            copy = self._spare(machine, name)
            copy.node.shared.nodes = nodes
            nodes[name] = copy.node
            copy.node.insert(world.nodes[name].disk.clone())
            world.run(rng.pick((0.0, 0.3)))
        self._copied = dict(world.running()[0].ledger.state.disks)
        own = {copy.node.name: machine for machine, copy in self._spares.items()}
        for copy in self._spares.values():
            copy.addresses = {name: own.get(name, name) for name in world.names}
        world.log.append(f"{world.now:9.4f} copies {own}; {away or 'nobody'} is away")
        self._write_there(nodes)
        if rng.happens(0.3):  # Sometimes the copied cluster runs in isolation first.
            self._start_all(list(nodes.values()), 0.1)
            world.run(3.0)
            for node in nodes.values():
                self._stop(node)
        self._names.share([*self._machines.values()], [*self._spares.values()])
        self._start_all(list(nodes.values()), rng.pick((0.01, 1.0)))
        limit = world.now + 10.0
        while not self._names.have_met and world.now < limit:
            world.run(0.005)
            # The copied nodes may be connected only to each other. Occasionally reset their
            # connections, so that they get a chance to reach an original node.
            if rng.happens(0.01):
                for one, other in permutations(own.values(), 2):
                    world.network.reset(one, other)
        pause = rng.pick((0.5, 3.0) if away else (0.0, 0.01, 0.03, 0.1, 0.5, 3.0))
        world.run(pause)
        self._restart_beside(nodes, rng.pick(("no", "in turn", "all" if pause > 0.1 else "no")))
        return self._end_sharing

    def _restart_beside(self, copies: Mapping[str, SimulatedNode], how: str) -> None:
        """Restart the original nodes while a copy of the cluster is running. `how` selects no
        restart, a rolling restart, or a simultaneous restart of all originals and copies.
        """
        world, rng = self._world, self._rng
        world.log.append(f"{world.now:9.4f} restarts: {how}")
        if how == "in turn":
            for node in rng.sample(self._nodes, len(self._nodes)):
                self._stop(node)
                world.run(rng.between(0.0, 0.5))
                self._start(node)
                world.run(rng.between(0.5, 3.0))
        elif how == "all":
            everyone = [*self._nodes, *copies.values()]
            for node in everyone:
                self._stop(node)
            world.run(0.5)
            self._start_all(everyone, 0.3)

    def _is_exposed(self, node: SimulatedNode) -> bool:
        """Whether a node has had no chance yet to get a data directory ID that differs from its
        copy's ID.
        """
        if node.ledger.state.disks.get(node.name) != self._copied.get(node.name):
            return False
        links = self._world.network.links.values()
        is_cut = any(link.cut for link in links if node.name in (link.source, link.target))
        # If an original member is down, the cluster sees only its copy and detects no duplicate.
        # The data directories then keep their IDs.
        return is_cut or bool(self._astray) or self._world.now - self._names.met_at < RENEWAL_S

    def _forget_copies(self) -> None:
        """After the copied cluster has stopped, wait until all original members have reconnected,
        and enable the invariant checks for all of them again.
        """
        world = self._world
        pairs = list(permutations(world.names, 2))
        if not (world.invariants.violations or self._is_undecided):
            world.until(lambda: all(world.network.is_up(*pair) for pair in pairs))
        self._names.share(())
        self._copied.clear()
        for name in self._astray:
            world.nodes[name].replaced = False
            world.nodes[name].shared.invariants = world.invariants
            world.invariants.process_started(name)
        if not self._is_undecided:
            self._astray.clear()

    def _lose(self, node: SimulatedNode) -> None:
        """Exclude a node from the invariant checks until the operator has repaired it."""
        node.replaced = True
        node.shared.invariants = Invariants(lambda: self._world.now)
        node.shared.invariants.process_started(node.name)
        self._astray.add(node.name)

    @property
    def _is_undecided(self) -> bool:
        """Whether an operator must decide if the original cluster or its copy has the valid data.

        This is necessary in two cases:

        - When the copied cluster started, no majority of the original nodes was connected.
        - A member was down, and a diverged copy of that member reached the cluster first.
        """
        contradicted = any(node.is_diverged for node in self._nodes)
        return 2 * len(self._astray) > len(self._nodes) or (bool(self._astray) and contradicted)

    def _keep_all(self) -> None:
        """Check only that every acknowledged write is still on some disk. Raft's other guarantees
        do not hold with copied disks.
        """
        world = self._world
        for kind in set(world.invariants.violations) - {"assertion"}:
            del world.invariants.violations[kind]
        missing = set(world.acknowledged).difference(*map(history_on, self._nodes))
        if missing:
            self._report("gave-up-committed", f"no disk has {sorted(missing)[:9]}")

    def _end_sharing(self) -> None:
        """Update the simulated DNS so that each member name resolves only to its original
        machine.
        """
        self._names.share([*self._machines.values()])

    def _write_there(self, nodes: dict[str, SimulatedNode]) -> None:
        """Write to the copied cluster periodically. These writes must never appear in the original
        cluster.
        """
        if not self._spares:
            return
        for node in nodes.values():
            if node.process is not None and node.leads:
                self._world.identity += 1
                command = Command("write", self._world.identity, "copy", value="copy")
                node.post(partial(node.ledger.propose, command, lambda _: None))
        self._world.scheduler.after(0.05, partial(self._write_there, nodes))

    def _old_copies(self) -> None:
        """Roll some nodes back to old copies of their disks.

        The nodes cannot detect the rollback until they contact an up-to-date node. From then on,
        the test checks that no node serves outdated data, and that no node discards the newer data.
        """
        world, rng = self._world, self._rng
        names = rng.sample(world.names, rng.integer(1, len(world.names) - 1))
        old = {name: world.nodes[name].disk.clone() for name in names}
        world.run(rng.between(0.2, 3.0))
        world.log.append(f"{world.now:9.4f} {names} go back in time")
        intact = [node for node in self._nodes if node.name not in names]
        settled = {node.name: list(node.applied) for node in intact}
        for node in self._nodes:
            # Stop the nodes without a power loss, which could lose the most recently saved commit
            # index.
            self._stop(node, power=0.0)
        known = set(world.invariants.violations)
        for name, disk in old.items():
            world.nodes[name].insert(disk)
        self._start_all([world.nodes[name] for name in names], 0.2)
        world.run(rng.pick((0.0, 3.0)))
        self._start_all(intact, 0.2)
        world.run(12.0)
        for kind in set(world.invariants.violations) - known - {"assertion"}:
            # Ignore the violations of Raft's invariants that this rollback caused, because Raft
            # assumes that disks never lose data.
            del world.invariants.violations[kind]
        for node in intact:
            had, has = settled[node.name], history_on(node)
            if has[: len(had)] != had:
                lost = next(at for at, one in enumerate(had) if has[at : at + 1] != [one])
                detail = f"{node.name} had {had[lost:][:9]}, has {has[lost:][:9]}"
                self._report("gave-up-committed", detail)
        needed = {operation for each in settled.values() for operation in each}
        for node in world.running():
            if node.leads and node.term in node.ledger.leading and needed - set(node.applied):
                missing = sorted(needed - set(node.applied))
                self._report("serves-without", f"{node.name} leads without {missing[:5]}")


def history_on(node: SimulatedNode) -> list[int]:
    """Return the IDs of all writes that a node's disk contains, in its snapshot and in its log."""
    disk, history, log = node.disk.clone(), [], stored_log(node.disk, node.name)
    snapshot = SnapshotStore.open(disk, f"{DATA}/snapshots").current
    if snapshot is not None:
        history = State(*json.loads(b"".join(snapshot.blocks()))).history
    for index in range(snapshot.index + 1 if snapshot else 1, log.last_index + 1):
        entry = log.entry(index)
        assert entry is not None
        if entry[1] != NO_OP:
            command = decode(bytes(payload_of(entry[1])))
            history += [command.identity] if command.kind == "write" else []
    return history


def _backup_of(node: SimulatedNode, origin: int) -> Callable[[str], SimulatedDisk]:
    """Take a backup of a node. Return a function that builds a new disk from the backup, as
    `--restore` would.
    """
    state = State(index=RESTORED_INDEX)
    if node.process is not None:
        state.history = list(node.applied)

    def restored(name: str) -> SimulatedDisk:
        disk = SimulatedDisk()
        new_disk_id = origin + ord(name[0]) << 1 | 1
        directory = DataDirectory.open(disk, DATA, name, rejoin=False, new_disk_id=new_disk_id)
        writer = SnapshotStore.open(disk, directory.snapshot_path).create(RESTORED_INDEX, 0, b"")
        writer.write(state.encode())
        writer.commit()
        directory.save_identity(replace(directory.identity, origin=origin))
        directory.close()
        return disk

    return restored
