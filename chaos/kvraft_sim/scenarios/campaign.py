"""A random simulation run, in which one seed determines the cluster, clients and faults.

Each run omits some kinds of faults and client operations, and makes other kinds more frequent
(swarm testing). Different seeds therefore reach states that a fixed mix would rarely produce.
"""

import time
import traceback
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from kvraft.core.format.limits import ApplyLimits
from kvraft.replica.limits import ReplicaLimits
from kvraft_sim.clients.etcd.workload import ETCD, EtcdClients
from kvraft_sim.clients.lifecycle import Clients
from kvraft_sim.clients.named_workloads import WorkloadClients, with_history
from kvraft_sim.cluster.application import Bounds
from kvraft_sim.cluster.invariants import Violation
from kvraft_sim.cluster.nemesis import Nemesis, PlannedFault, draw_plan
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.old_release import Release
from kvraft_sim.cluster.rolling_upgrade import RollingUpgrade
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import RandomStream

HORIZON = 20.0
"""Duration of the fault injection phase, in seconds."""
QUIET = 6.0
"""Time that the cluster gets to recover after the last fault, in seconds."""
ETCD_LENGTH = 0.5
"""The relative length of a run of the `etcd` workload, whose handlers make it expensive."""
PATIENCE = 20.0
"""Seconds within which the recovered cluster must accept a write and all nodes must converge."""
SWEEP = 0.5
"""Interval between the invariant checks that compare several nodes, in seconds."""
FINAL_IDENTITY = 1 << 40
"""First ID for the writes that test the cluster after all faults have ended. It is higher than the
ID of any write by a simulated client.
"""

SMALL = Bounds(
    ApplyLimits(
        history_revisions=60,
        history_ms=1_500,
        key_retention_ms=20_000,
        session_idle_ms=5_000,
        session_window=32,
        outcome_reply_bytes=450,
        attach_ms=3_000,
        grants_per_entry=2,
        ended_ms=20_000,
        released_ms=20_000,
    ),
    ReplicaLimits(
        batch_bytes=2_000,
        watch_message_bytes=700,
        watch_buffer_revisions=12,
        watch_slice_revisions=8,
        retry_requests=24,
        node_sessions=2,
        node_session_idle_ms=1_000,
    ),
)
"""Server limits, lowered so that even a short simulation reaches all of them.

The retention time of idempotency keys must still exceed the longest delay of a retry. That delay is
19.5 s: a client sends its last retry within 9.5 s, and a partitioned link can hold the message for
another 10 s.
"""


@dataclass(frozen=True, slots=True)
class Run:
    """The result of one simulation run."""

    seed: int
    size: int
    violations: list[Violation]
    simulated_seconds: float
    wall_seconds: float
    operations: int
    elections: int
    crashes: int
    client_crashes: int
    snapshots: int
    wipes: int
    bit_flips: int
    expired_leases: int
    compared_hashes: int
    """Number of state hashes that were compared between nodes."""
    undecided_keys: int
    """Number of keys for which the linearizability checker gave up without a verdict."""
    messages: int
    trace: int
    """Checksum of all delivered messages and their delivery times."""
    plan: list[PlannedFault]
    log: list[str]
    workload: str | None = None
    """Name of the client workload, or None for the default random mix of operations."""
    skipped: tuple[str, ...] = ()
    """The faults that the simulator could not inject while replaying the fault plan of a test on
    real processes, each with the reason.
    """
    counts: Mapping[str, int] = field(default_factory=dict)
    """How often each rare event, such as a learner promotion or a file repair, occurred in the
    run.
    """
    liveness: bool = False
    """Whether a minority of the nodes stayed faulty."""
    released: Path | None = None
    """Source directory of the older release from which the run upgraded the nodes."""

    def without_details(self) -> Run:
        """Return a copy without the log and fault plan, to save memory when running many seeds."""
        return replace(self, log=[], plan=[])

    def last_log_lines(self, lines: int) -> list[str]:
        """Return the last log lines before the first violation, or before the end of the run."""
        end = min((each.time for each in self.violations), default=self.simulated_seconds)
        return [line for line in self.log if float(line.split(maxsplit=1)[0]) <= end][-lines:]


def _draw_bounds(rng: RandomStream) -> Bounds:
    """Choose random server limits.

    If the server retains few revisions, watches run into compaction. If it allows many uncommitted
    entries, a leader change truncates more of the log.
    """
    return Bounds(
        replace(SMALL.apply, history_revisions=rng.pick((10, 60))),
        replace(SMALL.replica, entries_in_flight=rng.pick((1, 1, 6))),
    )


def draw_settings(seed: int) -> Settings:
    """Return the cluster settings for a seed, including randomly chosen limits."""
    rng = RandomStream(seed, "settings")
    plain = Settings()
    flow = replace(
        plain.flow,
        append_bytes=rng.pick((2_500, 8_000, plain.flow.append_bytes)),
        window_appends=rng.pick((2, 8, plain.flow.window_appends)),
        log_tail_bytes=rng.pick((0, 500, 5_000)),
        snapshot_chunk_bytes=rng.pick((200, 2_000)),
        apply_bytes=rng.pick((1_000, plain.flow.apply_bytes)),
    )
    return Settings(
        flow=flow,
        delay=(0.0002, 0.003),
        tick_delay=0.002,
        tick_jitter=0.5,
        snapshot_every=rng.pick((0, 20, 60)),
        segment_bytes=rng.pick((2_000, 20_000)),
        replica=True,
        bounds=_draw_bounds(rng),
    )


class Campaign:
    """One simulation run: starts the cluster, injects faults, and checks the outcome."""

    def __init__(
        self,
        seed: int,
        size: int,
        plan: list[PlannedFault] | None = None,
        workload: str | None = None,
        *,
        release: Release | None = None,
        horizon: float | None = None,
        upgrades: bool = False,
    ) -> None:
        """Prepare a run. `release` is an older release that all nodes run initially, and `horizon`
        is the duration of fault injection in seconds. With `upgrades`, the nodes start at an
        older cluster version even without a `release`.
        """
        self._seed = seed
        self._length = ETCD_LENGTH if workload == ETCD else 1.0
        self._horizon = HORIZON * self._length if horizon is None else horizon
        self._quiet = QUIET * self._length
        self._workload = workload
        self._world = World(size, seed, self._settings(draw_settings(seed)))
        self._scheduler = self._world.scheduler
        self._trace = 0
        self._world.network.streams.taps.append(self._tap)
        rng = RandomStream(seed, "machines")
        for node in self._world.nodes.values():
            node.clock.offset = rng.between(0.0, 50.0)
            node.speed.fsync = (0.0005, 0.010)
            node.speed.task = (0.002, 0.05)
            node.speed.stall = 1.5
        self._upgrade = RollingUpgrade(self._world, seed, release) if release or upgrades else None
        self._plan = draw_plan(seed, self._world.names, self._horizon) if plan is None else plan

    def _settings(self, drawn: Settings) -> Settings:
        return drawn if self._workload in (None, ETCD) else with_history(drawn)

    def _nemesis(self) -> Nemesis:
        return Nemesis(self._world)

    def _tap(self, source: str, target: str, message: bytes) -> None:
        when = f"{self._scheduler.now:.9f}{source}{target}".encode()
        self._trace = zlib.crc32(message, zlib.crc32(when, self._trace))

    def run(self) -> Run:
        """Run the simulation, and return its result."""
        begun = time.perf_counter()
        world = self._world
        nemesis = self._nemesis()
        clients = self._clients()
        with world:
            try:
                self._run_faults(nemesis, clients)
            except Exception as error:  # noqa: BLE001 - whatever breaks is a finding, with its seed
                at = traceback.extract_tb(error.__traceback__)[-1]
                where = f"{Path(at.filename).name}, line {at.lineno}, in {at.name}"
                world.invariants.report("exception", f"{error!r} ({where})")
        return Run(
            seed=self._seed,
            size=len(world.names),
            violations=list(world.invariants.violations.values()),
            simulated_seconds=world.now,
            wall_seconds=time.perf_counter() - begun,
            operations=clients.done,
            elections=world.invariants.elections,
            crashes=nemesis.crashes,
            client_crashes=clients.crashes,
            snapshots=world.shared.counters.get("snapshots", 0),
            wipes=nemesis.wipes,
            bit_flips=nemesis.flips,
            expired_leases=clients.watch.expired,
            compared_hashes=world.shared.applied_log.hashes,
            undecided_keys=clients.undecided,
            messages=world.network.streams.delivered,
            trace=self._trace,
            plan=self._plan,
            log=world.log,
            workload=self._workload,
            counts=world.shared.counters,
        )

    def _clients(self) -> Clients | WorkloadClients:
        if self._workload is None:
            return Clients(self._world, self._seed, self._horizon)
        if self._workload == ETCD:
            return EtcdClients(self._world, self._seed, self._horizon)
        return WorkloadClients(self._world, self._seed, self._horizon, self._workload)

    def _run_faults(self, nemesis: Nemesis, clients: Clients | WorkloadClients) -> None:
        world = self._world
        self._boot()
        self._sweep()
        clients.prepare()
        nemesis.schedule(self._plan)
        if self._upgrade:
            self._upgrade.start(self._length)
        clients.start()
        self._let_faults_strike(nemesis, clients)
        if self._upgrade:
            self._upgrade.finish()
        nemesis.heal_everything()
        world.run(self._quiet)
        self._judge(clients)

    def _let_faults_strike(self, nemesis: Nemesis, clients: Clients | WorkloadClients) -> None:
        del nemesis, clients
        self._world.run(self._horizon)

    def _boot(self) -> None:
        for node in self._world.nodes.values():
            node.start()
        self._world.run(2.0)

    def _sweep(self) -> None:
        self._world.invariants.sweep(self._world.nodes)
        self._world.scheduler.after(SWEEP, self._sweep)

    def _judge(self, clients: Clients | WorkloadClients) -> None:
        """Check that the recovered cluster accepts a write, that its nodes converge, and that all
        responses to clients were correct.
        """
        world = self._world
        world.identity = FINAL_IDENTITY
        for name, node in world.nodes.items():
            if node.process is None:
                world.invariants.report("down-after-healing", f"{name}: {node.refusal}")
                node.start()
        end = world.now + PATIENCE
        accepted = False
        while world.now < end and not (accepted and world.converged()):
            leader = world.leader()
            if not accepted and leader is not None:
                before = len(world.acknowledged)
                world.write(leader, key="final")
                world.run(1.0)
                accepted = len(world.acknowledged) > before
            world.run(0.2)
        if not accepted:
            world.invariants.report("no-progress", world.summary())
        elif not world.converged():
            world.invariants.report("no-convergence", world.summary())
        world.invariants.sweep(world.nodes)
        if self._upgrade:
            self._upgrade.judge()
        clients.judge()
