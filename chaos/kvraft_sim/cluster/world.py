"""A complete simulated cluster in one thread, used by scripted tests and random runs."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from types import TracebackType
from typing import Self

from kvraft.consensus.interface import Applied, Failure, Role
from kvraft_sim.cluster.applied_log import AppliedLog
from kvraft_sim.cluster.client_network import ClientNetwork
from kvraft_sim.cluster.invariants import Invariants
from kvraft_sim.cluster.ledger import Command
from kvraft_sim.cluster.node import ClusterEnvironment, Settings, SimulatedNode
from kvraft_sim.runtime.disk import SimulatedDisk
from kvraft_sim.runtime.load import Load
from kvraft_sim.runtime.network import Network
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.runtime.scheduler import Scheduler
from kvraft_sim.runtime.syncobj_globals import world_of_nodes

STEP = 0.005
"""Polling interval while waiting for a condition, in seconds."""
COMMIT_NOTICE_S = 0.05
"""Seconds within which followers learn of a commit. This covers twice the leader's delay in
announcing commits, one event loop poll, and the network latency.
"""


@dataclass(slots=True)
class Outcome:
    """The outcome of one request. Every call to the request's callback is recorded, so that tests
    can detect duplicate responses.
    """

    calls: list[object] = field(default_factory=list)
    value: str | None = None
    """The value that a read returned when its read barrier completed."""

    @property
    def done(self) -> bool:
        """Whether the request has completed."""
        return bool(self.calls)

    @property
    def acknowledged(self) -> bool:
        """Whether the request succeeded."""
        return any(call is None or isinstance(call, Applied) for call in self.calls)

    @property
    def failure(self) -> Failure | None:
        """The reason why the request failed, or None if it has not failed."""
        call = self.calls[0] if self.calls else None
        return call if isinstance(call, Failure) else None


class World:
    """A simulated cluster with nodes named A, B, C and so on."""

    def __init__(
        self,
        size: int = 3,
        seed: int = 0,
        settings: Settings | None = None,
        spares: Sequence[str] = (),
    ) -> None:
        """Create a cluster. `spares` lists extra machines that get network links, but whose nodes
        the caller must create.
        """
        self.settings = settings or Settings()
        self.names = [chr(ord("A") + i) for i in range(size)]
        self.scheduler = Scheduler()
        self.invariants = Invariants(lambda: self.scheduler.now)
        self.network = Network(
            self.scheduler,
            RandomStream(seed, "network"),
            [*self.names, *spares],
            delay=self.settings.delay,
            timing=self.settings.timing,
            flow=self.settings.flow,
        )
        self.log: list[str] = []
        """The human-readable log of the simulation run."""
        self.nodes: dict[str, SimulatedNode] = {}
        self.old_machines: dict[str, SimulatedNode] = {}
        """The machines that `add_namesake` has created, by machine name."""
        self.shared = ClusterEnvironment(
            self.scheduler,
            self.network,
            self.invariants,
            self.settings,
            self.nodes,
            self.names,
            seed,
            self._trace,
            AppliedLog(self.invariants.report, lambda: self.scheduler.now, self.invariants.order),
            Load(RandomStream(seed, "load")),
        )
        for name in self.names:
            self.nodes[name] = SimulatedNode(name, self.shared)
        self.network.hosts.update(self.nodes)
        self.front = ClientNetwork(
            self.scheduler, RandomStream(seed, "front"), self.nodes, self.invariants.report
        )
        self.shared.process_ended.append(self.front.on_process_end)
        self.acknowledged: list[int] = []
        self.identity = 0
        """The ID of the most recent test write. Each write gets the next number."""
        self._patch = world_of_nodes()

    def __enter__(self) -> Self:
        self._patch.__enter__()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._patch.__exit__(kind, error, traceback)

    def _trace(self, line: str) -> None:
        self.log.append(f"{self.scheduler.now:9.4f} {line}")

    @property
    def now(self) -> float:
        """Simulated seconds since the start of the run."""
        return self.scheduler.now

    def run(self, seconds: float) -> None:
        """Advance simulated time by `seconds`."""
        self.scheduler.run_until(self.scheduler.now + seconds)

    def until(self, condition: Callable[[], object], limit: float = 10.0) -> float:
        """Advance time until `condition()` is true, and return the elapsed seconds. Raises
        AssertionError after `limit` seconds.
        """
        begun = self.scheduler.now
        while not condition():
            assert self.scheduler.now - begun < limit, f"not within {limit} s; {self.summary()}"
            self.run(STEP)
        return self.scheduler.now - begun

    def boot(self, leader: str = "A") -> None:
        """Start every node, wait for the bootstrap, and make `leader` the leader."""
        for node in self.nodes.values():
            node.start()
        self.until(lambda: all(n.ledger.state.cluster_id for n in self.nodes.values()))
        self.lead(leader)
        self.run(0.3)

    def __getitem__(self, name: str) -> SimulatedNode:
        return self.nodes.get(name) or self.old_machines[name]

    def leave_behind(self, name: str, disk: SimulatedDisk) -> SimulatedNode:
        """Stop a node, and continue it on a new machine with `disk`. Return the old machine.

        The old machine keeps the node's name, disk, address and settings, and can be started again.
        The caller must give the node a new address.
        """
        self.crash(name)
        return self.add_namesake(name, self.nodes[name].insert(disk))

    def add_namesake(self, name: str, disk: SimulatedDisk) -> SimulatedNode:
        """Return a further machine, not yet started, with `disk` and the settings of a node."""
        node = self.nodes[name]
        old = SimulatedNode(name, self.shared, f"{name}'{len(self.old_machines) + 1}")
        old.insert(disk)
        old.peers, old.addresses, old.rejoin = node.peers, node.addresses, node.rejoin
        old.wiped = node.wiped
        self.old_machines[old.machine] = old
        self.network.add_namesake(old.machine, old)
        return old

    def machines(self) -> list[SimulatedNode]:
        """Return the nodes and the old machines."""
        return [*self.nodes.values(), *self.old_machines.values()]

    def running(self) -> list[SimulatedNode]:
        """Return the nodes that are running."""
        return [node for node in self.nodes.values() if node.process is not None]

    def leader(self) -> str | None:
        """Return the name of the leader with the highest term, or None if there is no leader."""
        leading = [node for node in self.running() if node.leads]
        return max(leading, key=lambda node: node.term).name if leading else None

    def lead(self, name: str, limit: float = 10.0) -> None:
        """Transfer leadership to `name`, and wait until that node can accept proposals."""
        begun = self.scheduler.now
        while not self.leads(name):
            assert self.scheduler.now - begun < limit, f"{name} does not lead; {self.summary()}"
            leader = self.leader()
            if leader is not None and leader != name:
                self.transfer(leader, name)
            self.run(0.2)

    def transfer(self, leader: str, to: str) -> None:
        """Ask `leader` to transfer its leadership."""
        node = self.nodes[leader]
        node.post(lambda: node.engine().transfer_leadership(to, lambda _: None))

    def leads(self, name: str) -> bool:
        """Whether `name` is the leader with the highest term and can accept proposals."""
        node = self.nodes[name]
        return self.leader() == name and node.term in node.ledger.leading

    def summary(self) -> str:
        """Return a one-line summary of all nodes' states, for failure messages."""
        parts = []
        for node in self.machines():
            if node.process is None:
                parts.append(f"{node.machine}: down ({node.refusal})")
                continue
            status = node.process.engine.status()
            parts.append(
                f"{node.machine}: {status.role} term {status.term} log {status.last_index} "
                f"commit {status.commit_index} applied {status.applied_index}"
            )
        return "; ".join(parts)

    def cut(self, one: str, other: str) -> None:
        """Partition two nodes from each other. Data in flight is delayed, not dropped."""
        self.network.cut(one, other)
        self.network.cut(other, one)

    def cut_off(self, name: str, *, reset: bool = False) -> None:
        """Isolate a node from all other nodes."""
        for other in self.names:
            if other != name:
                if reset:
                    self.reset(name, other)
                self.cut(name, other)

    def reset(self, one: str, other: str) -> None:
        """Break both connections between two nodes."""
        self.network.reset(one, other)
        self.network.reset(other, one)

    def heal(self, *names: str) -> None:
        """Heal all partitioned links, or only the links of the named nodes."""
        for source, target in self.network.links:
            if not names or source in names or target in names:
                self.network.heal(source, target)

    def crash(self, *names: str, power: bool = False) -> None:
        """Kill the named nodes, or cut their power if `power` is true."""
        for name in names:
            if self.nodes[name].process is not None or power:
                self.nodes[name].crash(power=power)

    def restart(self, *names: str) -> None:
        """Start nodes that are down."""
        for name in names:
            if self.nodes[name].process is None:
                self.nodes[name].start()

    def wipe(self, name: str) -> None:
        """Crash a node and give it an empty disk."""
        self.crash(name)
        self.nodes[name].wipe()

    def hold_timers(self, *names: str) -> None:
        """Stop the clocks of the named nodes, so that their timers do not expire."""
        for name in names:
            self.nodes[name].clock.set_rate(0.0)

    def release_timers(self, *names: str) -> None:
        """Let the clocks of the named nodes (by default, all nodes) run normally again."""
        for name in names or self.names:
            self.nodes[name].clock.set_rate(1.0)

    def write(self, name: str, value: str | None = None, key: str = "k") -> Outcome:
        """Propose a write on a node, and assign the write a new unique ID."""
        self.identity += 1
        wanted = value if value is not None else str(self.identity)
        return self.propose(name, Command("write", self.identity, key, value=wanted))

    def propose(self, name: str, command: Command) -> Outcome:
        outcome = Outcome()

        def done(result: Applied | Failure) -> None:
            outcome.calls.append(result)
            if isinstance(result, Applied):
                self.acknowledged.append(command.identity)

        node = self[name]
        node.post(lambda: node.ledger.propose(command, done))
        return outcome

    def read(self, name: str, key: str = "k") -> Outcome:
        """Start a linearizable read of a key on a node."""
        outcome = Outcome()
        node = self[name]

        def done(failure: Failure | None) -> None:
            outcome.calls.append(failure)
            if failure is None:
                outcome.value = node.ledger.state.registers.get(key)

        node.post(lambda: node.ledger.barrier(done))
        return outcome

    @property
    def violations(self) -> list[str]:
        """Run a final invariant check, and return the kinds of violation found so far."""
        self.invariants.sweep(self.nodes)
        return list(self.invariants.violations)

    def lost(self, names: Iterable[str] | None = None) -> list[int]:
        """Wait until followers have had time to learn of recent commits. Then return the
        acknowledged writes that any running node lacks. If `names` is given, check only those
        nodes.
        """
        self.run(COMMIT_NOTICE_S)
        return self._missing(names)

    def _missing(self, names: Iterable[str] | None = None) -> list[int]:
        nodes = [n for n in self.running() if names is None or n.name in names]
        missing = [i for i in self.acknowledged for n in nodes if i not in n.applied]
        return sorted(set(missing))

    def converged(self) -> bool:
        """Whether all nodes are running, are voters, and have applied the same entries."""
        nodes = list(self.nodes.values())
        if any(n.process is None or n.process.role is Role.REJOINING for n in nodes):
            return False
        return all(n.applied == nodes[0].applied for n in nodes) and not self._missing()
