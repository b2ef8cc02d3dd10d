"""The `strangers` workload: callers without a valid credential read from every node all the time,
while access control is switched on, members change, and disks are replaced.
"""

from collections.abc import Callable, Sequence
from enum import Enum, auto
from functools import partial
from typing import Final

from kvraft.core.format.access_commands import Mode
from kvraft_sim.checks.serving import ADMIN, INVALID, RECOVERY, ServingChecks
from kvraft_sim.checks.serving_reads import BACKUP, ETCD_RANGE, GET, READS
from kvraft_sim.clients.lifecycle import Clients
from kvraft_sim.cluster.handlers import application
from kvraft_sim.cluster.nemesis import Nemesis, PlannedFault
from kvraft_sim.cluster.node import SimulatedNode
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.scenarios import closed_cluster
from kvraft_sim.scenarios.members.cluster import Cluster
from kvraft_sim.scenarios.members.nemesis import MemberNemesis
from kvraft_sim.scenarios.members.scenario import MembersCampaign

STRANGERS: Final = "strangers"
"""The `--workload` name that selects these runs."""
COUNTED: Final = (
    "closings_confirmed",
    "restores",
    "learners_added",
    "catch_ups_interrupted",
    "strangers_served_while_open",
    "strangers_refused",
    "reads_served",
    "reads_refused_before_catching_up",
)
HORIZON: Final = 8.0
"""Duration of fault injection, in seconds."""
POLL_S: Final = 0.004
"""Interval at which the strangers look for a node that has started or is catching up."""
PAUSE_S: Final = 0.15
"""Mean interval between two reads at any other node."""
BURST: Final = 6
"""Number of reads to send at once to a node that has just started, or that has applied new entries
but still lags.
"""
LAG: Final = 3
"""Number of entries by which a node must be behind to count as catching up."""
CLOSED_EARLY: Final = 0.7
"""Fraction of the runs in which the leader has applied `access on` when the faults begin."""
RETRY_S: Final = 0.1
"""Interval between attempts to switch access control on, and to replace a disk."""
REPLACE_S: Final = 1.5
"""Mean interval between two disk replacements, in seconds."""


class Origin(Enum):
    """The way in which a run's cluster comes to enforce access control."""

    MIGRATED = auto()
    """The cluster already has data when access control is switched on."""
    REQUIRED = auto()
    """The nodes run with `--require-access-control`."""
    OPEN_BACKUP = auto()
    """Nodes with `--require-access-control` restore a backup taken while access control was off."""
    CLOSED_BACKUP = auto()
    """Nodes without `--require-access-control` restore a backup taken while access control was
    on.
    """


ORIGINS: Final = (*(Origin.MIGRATED,) * 4, *Origin)
"""The seed selects a run's `Origin` from this sequence."""


class Strangers(Clients):
    """Sends reads both without a valid credential and as the administrator, and switches access
    control on.
    """

    def __init__(self, cluster: Cluster, checks: ServingChecks, seed: int) -> None:
        super().__init__(cluster.world, seed, HORIZON, ())
        self._cluster, self._checks = cluster, checks
        self._rng = RandomStream(seed, "strangers")
        self._machines = list(cluster.world.nodes.values())
        self._seen: dict[str, tuple[object, int]] = {}
        """The process and the applied index of each node at the last poll."""
        self._due: dict[str, float] = {}
        self._is_confirmed = False
        self._poll()

    def prepare(self) -> None:
        """In most runs, switch access control on before the faults begin, because faults could
        delay the switch for a long time.
        """
        if self._rng.happens(CLOSED_EARLY) and self.model.model.access.mode != Mode.ON:
            closed_cluster.apply(self._world, self._checks, closed_cluster.CLOSE)

    def start(self) -> None:
        """Switch access control on at a random time, unless it is on already."""
        super().start()
        self._world.scheduler.after(self._rng.spread(0.02, HORIZON / 3), self._close)

    def judge(self) -> None:
        """Run the common final checks. Also check that all members have confirmed that access
        control is on, and that each running node serves the administrator's reads.
        """
        world, checks = self._world, self._checks
        super().judge()
        end = world.now + HORIZON
        while world.now < end and not all(map(checks.is_confirmed_by, world.running())):
            world.run(0.1)
        if not all(map(checks.is_confirmed_by, world.running())):
            world.invariants.report("mode-unconfirmed", world.summary())
        replies = [checks.ask(at, it, ADMIN) for at in world.running() for it in (GET, ETCD_RANGE)]
        world.until(lambda: all(each.is_over for each in replies))
        for error in filter(None, (each.error for each in replies)):
            world.invariants.report("local-read-refused", f"after all faults: {error.message}")
        self._machines.clear()
        checks.close()

    def _close(self) -> None:
        world = self._world
        if self.model.model.access.mode != Mode.ON:
            if leader := world.leader():
                self._checks.submit(world[leader], closed_cluster.CLOSE, lambda _: None)
            world.scheduler.after(RETRY_S, self._close)

    def _poll(self) -> None:
        self._world.scheduler.after(POLL_S, self._poll)
        for node in self._machines:
            if node.process is not None and not node.paused:
                self._note_confirmation(node)
                for _ in range(self._reads_due(node)):
                    self._read(node)

    def _note_confirmation(self, node: SimulatedNode) -> None:
        checks, world = self._checks, self._world
        if self._is_confirmed or not checks.is_confirmed_by(node):
            return
        self._is_confirmed = checks.is_closed = True
        world.shared.trace(f"{node.name} reports that all members enforce access control")
        world.shared.count("closings_confirmed")
        for each in self._machines:
            if each.name in self._cluster.former_members:
                checks.excuse(each)

    def _reads_due(self, node: SimulatedNode) -> int:
        now, index = self._world.now, application(node).store.index
        process, before = self._seen.get(node.name, (None, 0))
        self._seen[node.name] = node.process, index
        if process is not node.process or before < index < self.model.model.index - LAG:
            return BURST
        if now < self._due.get(node.name, 0.0):
            return 0
        self._due[node.name] = now + self._rng.waiting_time(PAUSE_S)
        return 1

    def _read(self, node: SimulatedNode) -> None:
        rng = self._rng
        read, by = rng.pick(READS), rng.pick(INVALID)
        if rng.happens(0.3):
            read, by = rng.pick((read, read, GET, ETCD_RANGE)), ADMIN
        elif rng.happens(0.005):
            read, by = BACKUP, RECOVERY
        self.tally.done += 1
        self._checks.ask(node, read, by)


class CatchUpNemesis(MemberNemesis):
    """Adds faults that replace a node's disk, interrupt the node while it catches up, and restart a
    node while its peers are unreachable.
    """

    def schedule(self, plan: Sequence[PlannedFault]) -> None:
        super().schedule(plan)
        self._after(self._rng.waiting_time(REPLACE_S / 3), self._replace_disk)

    def _steps(self) -> dict[Callable[[], None], int]:
        return super()._steps() | {self._restart_alone: 2}

    def _replace_disk(self) -> None:
        if self._is_over:
            return
        if not self._may_lose_a_disk():
            self._after(RETRY_S, self._replace_disk)
            return
        node = self._world[self._rng.pick(self._cluster.members)]
        self._wipe_and_rejoin(PlannedFault(0.0, "wipe_and_rejoin", (node.name,), 0.01))
        self._interrupt(node)
        self._after(self._rng.waiting_time(REPLACE_S), self._replace_disk)

    def _join(self, name: str) -> None:
        super()._join(name)
        self._interrupt(self._world[name])

    def _interrupt(self, node: SimulatedNode) -> None:
        """Sometimes cut a node off, or restart it alone, once it has applied its first entries."""
        give_up_at, goal = self._world.now + 2.0, self._rng.integer(1, 30)

        def poll() -> None:
            if self._is_over or self._world.now > give_up_at:
                return
            if node.process is None or application(node).store.index < goal:
                self._after(POLL_S / 4, poll)
                return
            self._world.shared.count("catch_ups_interrupted")
            self._split([node.name], self._rng.between(0.3, 2.0))
            if self._rng.happens(0.5):
                self._after(self._rng.between(0.0, 0.5), partial(self._restart_alone, node))

        if self._rng.happens(0.6):
            poll()

    def _restart_alone(self, node: SimulatedNode | None = None) -> None:
        node = node or self._world[self._rng.pick(self._cluster.members)]
        if not self._is_over and node.process is not None:
            self._world.shared.trace(f"{node.name} restarts alone")
            self._split([node.name], self._rng.between(0.2, 1.5))
            self._crash(node, power=self._rng.happens(0.5))
            self._after(0.01, partial(self._start, node))


class StrangersCampaign(MembersCampaign):
    """A run with membership changes and occasional writes, in which callers without a valid
    credential keep sending reads.
    """

    def __init__(self, seed: int, plan: list[PlannedFault] | None = None) -> None:
        super().__init__(seed, plan, STRANGERS, HORIZON)
        world = self._world
        self._origin = origin = ORIGINS[seed % len(ORIGINS)]
        self._checks = ServingChecks(world)
        self._checks.is_closed = origin is not Origin.MIGRATED
        for node in world.nodes.values():
            node.requires_access = origin in (Origin.REQUIRED, Origin.OPEN_BACKUP)
        self._backup = None
        if origin in (Origin.OPEN_BACKUP, Origin.CLOSED_BACKUP):
            is_closed = origin is Origin.CLOSED_BACKUP
            self._backup = closed_cluster.backup_of_a_former_cluster(is_closed=is_closed)

    def _nemesis(self) -> Nemesis:
        return CatchUpNemesis(self._world, self._cluster, self._seed)

    def _clients(self) -> Clients:
        clients = Strangers(self._cluster, self._checks, self._seed)
        if self._backup is not None:
            self._backup.restore_model(clients.model.model)
        return clients

    def _boot(self) -> None:
        world = self._world
        if self._backup is not None:
            world.shared.count("restores")
            for name in self._cluster.members:
                self._backup.restore(world[name])
        self._cluster.boot()
        if self._backup is None:
            closed_cluster.fill(world, self._checks)
        self._start_probe()
