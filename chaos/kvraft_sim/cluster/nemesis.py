"""Generates random fault plans, and injects their faults into a simulated cluster."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import NamedTuple

from kvraft.storage.errors import DiskFailed
from kvraft.storage.segment import read_segment, segment_names, segment_path
from kvraft_sim.cluster.client_network import DELAY, ClientLink
from kvraft_sim.cluster.handlers import application
from kvraft_sim.cluster.node import Process, SimulatedNode
from kvraft_sim.cluster.node_log import DATA
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.disk import UNLIMITED_BYTES, SimulatedDisk, Step
from kvraft_sim.runtime.network import UNLIMITED
from kvraft_sim.runtime.randomness import RandomStream

# -- Fault plans: lists of (time, kind, nodes, duration)
#
# A fault plan can be printed, stored, replayed and minimized. Every fault has a limited duration.
# All faults are removed at the end of the run, and the cluster must then recover.


class PlannedFault(NamedTuple):
    """One planned fault. `seconds` is its duration, or 0 for an instantaneous fault."""

    time: float
    kind: str
    nodes: tuple[str, ...]
    seconds: float
    amount: float = 0.0
    """A parameter whose meaning depends on the kind of fault: latency, bandwidth, free disk space,
    number of messages still delivered, loss probability, or delay before the fault's next step.
    """


CLIENTS = ("c1", "c2", "c3", "c4")
"""The names of the simulated clients. A `client_*` fault affects one client and one node."""

WEIGHTS: dict[str, int] = {
    "kill": 18,
    "power_loss": 10,
    "stop": 6,
    "kill_all": 3,
    "power_loss_all": 3,
    "isolate": 12,
    "halves": 4,
    "cut_pair": 10,
    "cut_one_way": 10,
    "flap": 4,
    "reset_pair": 6,
    "reset_one_way": 10,
    "slow_link": 8,
    "narrow_link": 4,
    "pause": 8,
    "slow_fsync": 6,
    "failed_fsync": 2,
    "clock_rate": 3,
    "transfer": 8,
    "wipe_and_rejoin": 3,
    "wipe_without_flag": 1,
    "rejoin_in_lag": 2,
    "suspend": 4,
    "disk_full": 3,
    "bit_flip": 3,
    "snapshot_in_lag": 4,
    "client_crash": 5,
    "client_cut": 4,
    "client_reset": 4,
    "client_loss": 4,
    "client_slow": 3,
}

_SECONDS: dict[str, tuple[float, float]] = {
    "kill": (0.002, 4.0),
    "stop": (0.002, 4.0),
    "power_loss": (0.05, 4.0),
    "pause": (0.02, 3.0),
    "suspend": (3.0, 9.0),
    "transfer": (0.0, 0.0),
    "client_reset": (0.0, 0.0),
    "reset_pair": (0.0, 0.0),
    "reset_one_way": (0.0, 0.0),
}
_OTHER_SECONDS = (0.02, 6.0)

_AMOUNT: dict[str, tuple[float, float]] = {
    "slow_link": (0.005, 1.2),
    "narrow_link": (5_000.0, 2_000_000.0),
    "clock_rate": (0.99, 1.01),
    "slow_fsync": (0.005, 2.5),
    "reset_pair": (0.0, 4.0),
    "reset_one_way": (0.0, 4.0),
    "kill": (0.0, 4.0),
    "disk_full": (0.0, 6_000.0),
    "snapshot_in_lag": (0.0, 3.0),
    "client_loss": (0.05, 0.8),
    "client_slow": (0.02, 1.0),
}

PAUSES = (0.7, 1.2, 2.0)
"""Mean intervals between faults, in seconds. Each run picks one value, and faults may overlap."""
AT_ONCE, AT_ONCE_SECONDS = 0.4, (0.001, 0.3)
"""Some faults start almost immediately after the previous fault. `AT_ONCE` is the probability of
this, and `AT_ONCE_SECONDS` is the minimum and maximum delay.
"""
SAME_NODE = 0.6
"""Probability that two closely spaced faults hit the same node."""


def draw_plan(seed: int, names: Sequence[str], horizon: float) -> list[PlannedFault]:
    """Return the fault plan for a seed. All faults start within `horizon` seconds."""
    rng = RandomStream(seed, "faults")
    kinds = rng.mix(WEIGHTS)
    plan: list[PlannedFault] = []
    pause = rng.pick(PAUSES)
    time, struck = rng.waiting_time(pause), ""
    while time < horizon:
        kind = rng.pick(kinds)
        nodes = rng.sample(names, len(names) // 2 if kind == "halves" else 2)
        if struck:
            nodes = [struck, *(name for name in nodes if name != struck)][: len(nodes)]
        struck = nodes[0]
        if kind.startswith("client_"):
            nodes = [rng.pick(CLIENTS), struck]
        seconds = _draw(rng, _SECONDS.get(kind, _OTHER_SECONDS))
        amount = _draw(rng, _AMOUNT.get(kind, (0.0, 0.0)))
        plan.append(
            PlannedFault(round(time, 3), kind, tuple(nodes), round(seconds, 3), round(amount, 4))
        )
        if rng.happens(AT_ONCE):
            time += rng.spread(*AT_ONCE_SECONDS)
            struck = struck if rng.happens(SAME_NODE) else ""
        else:
            time += rng.waiting_time(pause)
            struck = ""
    return plan


def _draw(rng: RandomStream, bounds: tuple[float, float]) -> float:
    """Return a random value within `bounds`, from a uniform or log-uniform distribution."""
    low, _ = bounds
    if low > 0.0 and rng.happens(0.5):
        return rng.spread(*bounds)
    return rng.between(*bounds)


# -- Locations where corruption must be detected: durable log records and snapshots
#
# Bits are never flipped in the last batch of the log, because recovery cannot distinguish
# corruption there from a torn write (see `kvraft.storage.recovery`).


WAL = f"{DATA}/wal"
SNAPSHOTS = f"{DATA}/snapshots"
SNAPSHOT = ".snapshot"
CURRENT = f"{SNAPSHOTS}/CURRENT"


def guarded_spots(disk: SimulatedDisk, disk_id: int) -> list[tuple[str, int]]:
    """Return the parts of a node's files in which the node must detect any corruption. Each part is
    a (path, length) pair, and starts at the beginning of the file.
    """
    spots = []
    firsts = segment_names(disk.listdir(WAL))
    for first in firsts:
        path = segment_path(WAL, first)
        size = disk.size(path)
        if first == firsts[-1]:
            size = read_segment(disk, path, first, disk_id).proven_bytes
        spots.append((path, size))
    # Corrupt only the current snapshot, because a restarting node deletes all other snapshot files
    # without reading them.
    current = disk.read(CURRENT) if disk.exists(CURRENT) else b""
    names = [name for name in disk.listdir(SNAPSHOTS) if name.endswith(SNAPSHOT)]
    used = [f"{SNAPSHOTS}/{name}" for name in names if name.encode() in current]
    spots += [(path, disk.size(path)) for path in used]
    return [(path, size) for path, size in spots if size]


def flip(disk: SimulatedDisk, disk_id: int, rng: RandomStream) -> str | None:
    """Flip a bit at a position where the node must detect the corruption. Return the file and
    offset, or None if there is no such position.
    """
    spots = guarded_spots(disk, disk_id)
    if not spots:
        return None
    path, size = rng.pick(spots)
    offset = rng.below(size)
    disk.flip_bit(path, offset, rng.below(8))
    return f"{path}:{offset}"


# -- Injecting the faults


WHOLE_SECONDS = 3.0
"""If a `slow_link` fault lasts longer than this many seconds, it slows all outgoing links of the
node instead of just one link.
"""
WHOLE_CLIENT_SECONDS = 4.0
"""If a client's network fault lasts longer than this many seconds, it affects the client's links to
all nodes instead of just one link.
"""
STOP_SECONDS = (1.0, 2.0)
"""The two timeouts of a graceful shutdown, in seconds: for transferring leadership, and for
finishing pending requests. The real server uses the same values.
"""
STOP_POLL_SECONDS = 0.01
STOP_GRACE_SECONDS = 0.1
"""Time in which a node that shuts down can tell its clients why their calls end."""
AGAIN_SECONDS = 0.1
"""Downtime of a process that is restarted immediately, in seconds."""
FLAP_SECONDS = 0.15
"""Seconds that a flapping link stays up or down: longer than a reconnect, but shorter than an
election timeout.
"""


class Nemesis:
    """Injects the faults of a plan into a simulated cluster."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._delay = world.settings.delay
        self.crashes = 0
        self.wipes = 0
        self.flips = 0
        self._stopping: set[Process] = set()
        self._is_over = False

    def schedule(self, plan: Sequence[PlannedFault]) -> None:
        """Schedule the plan's faults, with times relative to now."""
        for fault in plan:
            self._after(fault.time, partial(self._begin, fault))

    def heal_everything(self) -> None:
        """Remove all faults, and start every node that is down."""
        self._is_over = True
        world = self._world
        world.heal()
        world.front.heal()
        for link in world.network.links.values():
            link.delay, link.bytes_per_second = self._delay, UNLIMITED
        for node in world.nodes.values():
            self._repair(node)
            if node.process in self._stopping:
                self._crash(node, power=False)
            if node.wiped and not node.rejoin:
                self._rejoin(node)
            elif node.process is None:
                node.start()

    def _repair(self, node: SimulatedNode) -> None:
        """Remove the faults of one machine, without starting its node."""
        node.resume()
        node.clock.set_rate(1.0)
        node.speed.extra = 0.0
        node.disk.on_step = None
        node.disk.capacity_bytes = self._disk_size(node.name)

    def _disk_size(self, name: str) -> int:
        """Return the capacity of a node's disk when no fault fills it."""
        del name
        return UNLIMITED_BYTES

    def _begin(self, fault: PlannedFault) -> None:
        self._world.log.append(f"{self._world.now:9.4f} fault {fault}")
        act: Callable[[PlannedFault], None] = getattr(self, f"_{fault.kind}")
        act(fault)

    def _after(self, seconds: float, action: Callable[[], object]) -> None:
        self._world.scheduler.after(seconds, action)

    def _node(self, fault: PlannedFault) -> SimulatedNode:
        return self._world.nodes[fault.nodes[0]]

    def _crash(self, node: SimulatedNode, *, power: bool, keep: int = 0) -> None:
        if node.process is not None:
            self.crashes += 1
            node.crash(power=power, keep=keep)

    def _start(self, node: SimulatedNode) -> None:
        """Start a stopped node, and occasionally crash it again during recovery."""
        if node.process is not None:
            return
        rng = node.disk_rng
        steps = rng.below(12) if rng.happens(0.1) else None
        if not node.start(crash_after_steps=steps):
            self._after(0.3, partial(self._start, node))

    def _kill(self, fault: PlannedFault) -> None:
        self._crash(self._node(fault), power=False, keep=int(fault.amount))
        self._after(fault.seconds, partial(self._start, self._node(fault)))

    def _stop(self, fault: PlannedFault) -> None:
        """Shut a node down as SIGTERM does: reject new requests, transfer leadership, finish
        pending requests, and exit.
        """
        node = self._node(fault)
        process = node.process
        if process is None or process in self._stopping:
            return
        self._stopping.add(process)
        ended: list[object] = []

        def begin() -> None:
            application(node).stop_accepting()
            if node.leads:
                process.engine.transfer_leadership(None, ended.append)

        def poll(since: float, limits: tuple[float, ...]) -> None:
            if node.process is not process:
                return
            now = self._world.now
            done = application(node).idle if len(limits) == 1 else ended or not node.leads
            if not node.paused and (done or now - since > limits[0]):
                since, limits = now, limits[1:]
            if limits:
                self._world.scheduler.after(STOP_POLL_SECONDS, partial(poll, since, limits))
            else:
                self._leave(node, process, fault.seconds)

        node.post(begin)
        poll(self._world.now, STOP_SECONDS)

    def _leave(self, node: SimulatedNode, process: Process, seconds: float) -> None:
        """End a shutdown: fail the open calls, exit, and start again after `seconds`."""

        def leave() -> None:
            if node.process is process:
                self._crash(node, power=False)
                self._after(seconds, partial(self._start, node))

        if (stop_services := self._world.front.stop_services) is None:
            leave()
        else:
            node.post(partial(stop_services, node))
            self._world.scheduler.after(STOP_GRACE_SECONDS, leave)

    def _power_loss(self, fault: PlannedFault) -> None:
        self._crash(self._node(fault), power=True)
        self._after(fault.seconds, partial(self._start, self._node(fault)))

    def _kill_all(self, fault: PlannedFault) -> None:
        self._all(fault, power=False)

    def _power_loss_all(self, fault: PlannedFault) -> None:
        self._all(fault, power=True)

    def _all(self, fault: PlannedFault, *, power: bool) -> None:
        nodes = list(self._world.nodes.values())
        for position, node in enumerate(nodes):
            self._crash(node, power=power)
            pause = fault.seconds * (position + 1) / (2 * len(nodes))
            self._after(pause, partial(self._start, node))

    def _pause(self, fault: PlannedFault) -> None:
        node = self._node(fault)
        node.pause()
        self._after(fault.seconds, node.resume)

    # The `suspend` fault is the same as `pause`, but usually lasts longer than the TTLs of the
    # clients' leases.
    _suspend = _pause

    def _clock_rate(self, fault: PlannedFault) -> None:
        clock = self._node(fault).clock
        clock.set_rate(fault.amount)
        self._after(fault.seconds, lambda: clock.set_rate(1.0))

    def _transfer(self, fault: PlannedFault) -> None:
        leader = self._world.leader()
        if leader is not None:
            self._world.transfer(leader, fault.nodes[0])

    def _slow_fsync(self, fault: PlannedFault) -> None:
        speed = self._node(fault).speed
        speed.extra = fault.amount

        def end() -> None:
            speed.extra = 0.0

        self._after(fault.seconds, end)

    def _failed_fsync(self, fault: PlannedFault) -> None:
        node = self._node(fault)

        def on_step(step: Step) -> None:
            if step.operation == "sync":
                raise DiskFailed(step.path, "fdatasync", "Input/output error")

        if node.process is not None:
            node.disk.on_step = on_step
        self._after(fault.seconds, partial(self._start, node))

    def _disk_full(self, fault: PlannedFault) -> None:
        """Fill a node's disk. The node must then either reject writes that need space or exit."""
        disk = self._node(fault).disk
        disk.fill(left=int(fault.amount))

        def end() -> None:
            disk.capacity_bytes = UNLIMITED_BYTES
            self._start(self._node(fault))

        self._after(fault.seconds, end)

    def _bit_flip(self, fault: PlannedFault) -> None:
        """Flip a bit on disk, and check that the node refuses to start. The node later rejoins with
        an empty disk.
        """
        node = self._node(fault)
        if not self._may_lose_a_disk() or node.process is None:
            return
        disk_id = node.process.directory.identity.disk_id
        self._crash(node, power=False)
        spot = flip(node.disk, disk_id, node.disk_rng)
        if spot is None:
            self._after(fault.seconds, partial(self._start, node))
            return
        self.flips += 1
        node.wiped, node.rejoin = True, False
        if node.start():
            self._world.invariants.report("damage-accepted", f"{node.name} started on {spot}")
            return
        self._after(fault.seconds, partial(self._rejoin, node))

    def _may_lose_a_disk(self) -> bool:
        """Whether the simulator may destroy a node's disk now. All nodes must be running members,
        because the cluster tolerates only one lost disk at a time.
        """
        nodes = self._world.nodes.values()
        return all(n.process is not None and n.process.is_member() for n in nodes)

    def _wipe_and_rejoin(self, fault: PlannedFault) -> None:
        if self._may_lose_a_disk():
            self._lose_disk(self._node(fault))
            self._node(fault).rejoin = True
            self._after(fault.seconds, partial(self._start, self._node(fault)))

    def _wipe_without_flag(self, fault: PlannedFault) -> None:
        if self._may_lose_a_disk():
            node = self._node(fault)
            self._lose_disk(node)
            # This fault tests a start without `--rejoin`, so clear the flag in case an earlier
            # fault has set it.
            node.rejoin = False
            self._start(node)
            self._after(fault.seconds, partial(self._rejoin, node))

    def _rejoin_in_lag(self, fault: PlannedFault) -> None:
        """Test that a lagging node and a node with an empty disk cannot form a quorum.

        First, isolate one node so that it lags. Then wipe a second node, and let it rejoin while it
        can reach only the lagging node. In a three-node cluster, these two nodes are a majority.
        """
        late, wiped = fault.nodes
        half = fault.seconds / 2
        self._split([late], half)

        def lose() -> None:
            if self._is_over or not self._may_lose_a_disk():
                return
            self._split([name for name in self._world.names if name not in fault.nodes], half)
            node = self._world.nodes[wiped]
            self._lose_disk(node)
            node.rejoin = True
            self._start(node)

        self._after(half, lose)

    def _lose_disk(self, node: SimulatedNode) -> None:
        self.wipes += 1
        self._crash(node, power=False)
        node.wipe()

    def _rejoin(self, node: SimulatedNode) -> None:
        """Restart a node with an empty data directory and `--rejoin`, as the server's error message
        tells an operator to do.
        """
        if node.process is not None:
            node.crash()
        node.wipe()
        node.rejoin = True
        self._start(node)

    def _block(self, links: Iterable[tuple[str, str]], seconds: float) -> None:
        for link in links:
            self._world.network.cut(*link)
            self._after(seconds, partial(self._world.network.heal, *link))

    def _isolate(self, fault: PlannedFault) -> None:
        self._split(fault.nodes[:1], fault.seconds)

    def _halves(self, fault: PlannedFault) -> None:
        self._split(fault.nodes, fault.seconds)

    def _split(self, side: Sequence[str], seconds: float) -> None:
        links = self._world.network.links
        self._block([(a, b) for a, b in links if (a in side) != (b in side)], seconds)

    def _cut_pair(self, fault: PlannedFault) -> None:
        a, b = fault.nodes
        self._block([(a, b), (b, a)], fault.seconds)

    def _cut_one_way(self, fault: PlannedFault) -> None:
        a, b = fault.nodes
        self._block([(a, b)], fault.seconds)

    def _flap(self, fault: PlannedFault) -> None:
        for number in range(int(fault.seconds / (2 * FLAP_SECONDS))):
            cut = fault._replace(seconds=FLAP_SECONDS)
            self._after(number * 2 * FLAP_SECONDS, partial(self._cut_pair, cut))

    def _reset_pair(self, fault: PlannedFault) -> None:
        a, b = fault.nodes
        self._world.network.reset(a, b, keep=int(fault.amount))
        self._world.network.reset(b, a, keep=int(fault.amount))

    def _reset_one_way(self, fault: PlannedFault) -> None:
        a, b = fault.nodes
        self._world.network.reset(a, b, keep=int(fault.amount))

    def _slow_link(self, fault: PlannedFault) -> None:
        source, target = fault.nodes
        every = fault.seconds > WHOLE_SECONDS
        links = self._world.network.links
        slow = [links[a, b] for a, b in links if a == source and (every or b == target)]
        for link in slow:
            link.delay = (0.0, fault.amount)

        def end() -> None:
            for link in slow:
                link.delay = self._delay

        self._after(fault.seconds, end)

    def _snapshot_in_lag(self, fault: PlannedFault) -> None:
        """Isolate a node while the other nodes take snapshots and compact the log entries that it
        needs.

        Shortly after the partition heals, the node restarts from the snapshot that it received and
        the rest of its log.
        """
        self._split(fault.nodes[:1], fault.seconds)

        def take() -> None:
            for name, node in self._world.nodes.items():
                if name != fault.nodes[0]:
                    node.post(partial(_snapshot, node))

        def start_again() -> None:
            if not self._is_over:
                self._kill(fault._replace(seconds=AGAIN_SECONDS, amount=0.0))

        for part in (0.5, 0.9):
            self._after(fault.seconds * part, take)
        self._after(fault.seconds + fault.amount, start_again)

    def _narrow_link(self, fault: PlannedFault) -> None:
        link = self._world.network.links[fault.nodes[0], fault.nodes[1]]
        link.bytes_per_second = fault.amount

        def end() -> None:
            link.bytes_per_second = UNLIMITED

        self._after(fault.seconds, end)

    def _client_links(self, fault: PlannedFault) -> list[ClientLink]:
        """Return the client's links that a fault affects, either to one node or to all nodes."""
        client, node = fault.nodes
        every = fault.seconds > WHOLE_CLIENT_SECONDS
        links = self._world.front.links
        return [links[a, b] for a, b in links if a == client and (every or b == node)]

    def _client_crash(self, fault: PlannedFault) -> None:
        self._world.front.crash_client(fault.nodes[0], fault.seconds)

    def _client_reset(self, fault: PlannedFault) -> None:
        self._world.front.reset(*fault.nodes)

    def _client_cut(self, fault: PlannedFault) -> None:
        for link in self._client_links(fault):
            link.cut = True

        def end() -> None:
            for link in self._client_links(fault):
                link.cut = False

        self._after(fault.seconds, end)

    def _client_loss(self, fault: PlannedFault) -> None:
        for link in self._client_links(fault):
            link.loss = fault.amount

        def end() -> None:
            for link in self._client_links(fault):
                link.loss = 0.0

        self._after(fault.seconds, end)

    def _client_slow(self, fault: PlannedFault) -> None:
        for link in self._client_links(fault):
            link.delay = (0.0, fault.amount)

        def end() -> None:
            for link in self._client_links(fault):
                link.delay = DELAY

        self._after(fault.seconds, end)


def _snapshot(node: SimulatedNode) -> None:
    node.ledger.snapshot()
