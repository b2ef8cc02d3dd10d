"""Simulation runs with lasting slowness, of the disk or of `apply`, on one node or on all.

The usual clients and faults come first. The slowness outlasts them, and the cluster must then serve
a bulk writer, survive a crash of its leader, and keep the next leader. Every node's queues must
stay within their bounds throughout. Finally, slow disks are combined with other lasting faults.
"""

from dataclasses import replace
from typing import Final

from kvraft.core.format.commands import Put, Txn
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft_sim.clients.lifecycle import Clients
from kvraft_sim.clients.named_workloads import WorkloadClients
from kvraft_sim.cluster.handlers import application
from kvraft_sim.cluster.nemesis import Nemesis, PlannedFault
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.disk import DiskSpeed
from kvraft_sim.runtime.processor import Costs
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.scenarios.campaign import Campaign
from kvraft_sim.scenarios.lasting_faults import size_for, strike_at_random

SLOW: Final = "slow"
"""The `--workload` name that selects runs with lasting slowness."""
FSYNCS_S: Final = (0.3, 0.6, 1.5, 3.0)
SLOW_APPLY: Final = Costs(entry_s=0.04, command_s=0.002)
FAULTS_S: Final = 8.0
"""Duration of the usual clients and faults."""
SERVE_S: Final = 30.0
"""Seconds within which a slow cluster must acknowledge a write, once no node is catching up."""
SETTLE_S, STABLE_S = 5.0, 8.0
"""Seconds in which a slow leader may hand over, and in which the term must then stay the same."""
BULK_S, BULK_WRITERS, BULK_VALUE = 0.03, 4, b"v" * 900


def with_small_queues(settings: Settings) -> Settings:
    """Return settings with which a few kilobytes fill the queues of log entries."""
    flow = replace(
        settings.flow,
        backlog_bytes=5_000,
        append_bytes=2_500,
        apply_bytes=1_000,
        recovered_bytes=1_000,
    )
    return replace(settings, flow=flow)


def check_queues(world: World) -> None:
    """Report a node that holds more log entries in memory than its flow control allows."""
    flow = world.settings.flow
    queue = flow.backlog_bytes + 2 * flow.append_bytes
    # Unapplied entries are committed, or are uncommitted and either durable or not.
    limits = {"unsynced": queue, "deferred": queue, "unapplied": 3 * queue}
    for node in world.nodes.values():
        for name, size in node.process.queued_bytes().items() if node.process else ():
            if size > limits[name]:
                detail = f"{node.name} holds {size} bytes of {name} entries, above {limits[name]}"
                world.invariants.report(f"too-much-{name}", detail)


class SlowCampaign(Campaign):
    """A simulation run in which nodes stay slow."""

    def __init__(self, seed: int, size: int, plan: list[PlannedFault] | None = None) -> None:
        super().__init__(seed, size_for(seed, size), plan, SLOW, horizon=FAULTS_S)
        rng = RandomStream(seed, "slowness")
        self._fsync_s = rng.pick(FSYNCS_S) if rng.happens(0.7) else 0.0
        """The latency of a slow disk, or 0 if `apply` is slow instead."""
        self._victims = rng.pick(("leader", "follower", "all", "all"))
        self._acknowledged = 0
        self._busy_until = [0.0] * BULK_WRITERS

    def _settings(self, drawn: Settings) -> Settings:
        # Each block of a snapshot counts as a disk operation, so tiny blocks would take minutes.
        flow = replace(drawn.flow, snapshot_chunk_bytes=64 << 10)
        return with_small_queues(replace(drawn, flow=flow))

    def _clients(self) -> Clients:
        return Clients(self._world, self._seed, self._horizon)

    def _let_faults_strike(self, nemesis: Nemesis, clients: Clients | WorkloadClients) -> None:
        del clients
        world, speeds = self._world, {it: it.speed.fsync for it in self._world.nodes.values()}
        slow = self._slow_down()
        self._write_for(self._horizon)
        nemesis.heal_everything()
        self._require_service()
        if leader := world.leader():
            world.crash(leader)
            world.restart(leader)
        self._require_service()
        self._require_stable_leader(slow)
        for node, fsync in speeds.items():
            node.speed.fsync, node.processor.costs = fsync, Costs()
        strike_at_random(world, RandomStream(self._seed, "lasting slowness"))

    def _slow_down(self) -> list[str]:
        world = self._world
        leader = world.leader() or world.names[0]
        follower = next(name for name in world.names if name != leader)
        slow = {"leader": [leader], "follower": [follower], "all": world.names}[self._victims]
        for node in world.nodes.values():
            node.speed.stall = 0.0  # a random stall would justify an election
            if node.name in slow and self._fsync_s:
                node.speed.fsync = (0.9 * self._fsync_s, 1.1 * self._fsync_s)
            elif node.name in slow:
                node.processor.costs = SLOW_APPLY
        what = f"fsyncs of {self._fsync_s} s" if self._fsync_s else "a slow apply"
        world.shared.trace(f"from now on {', '.join(slow)}: {what}")
        return slow

    def _require_service(self) -> None:
        world, before = self._world, self._acknowledged
        end, committed, copied = world.now + SERVE_S, world.invariants.max_committed, 0
        while self._acknowledged == before and world.now < end:
            self._write_for(BULK_S)
            # The quorum may need a lagging node, which a tiny window gives few entries per fsync.
            held = sum(min(node.log.last_index, committed) for node in world.running())
            if held > copied:
                end, copied = world.now + SERVE_S, held
        if self._acknowledged == before:
            world.invariants.report("no-service-while-slow", world.summary())

    def _require_stable_leader(self, slow: list[str]) -> None:
        world = self._world
        stalls = len(slow) == 1 and self._fsync_s > world.settings.timing.disk_stall_ms / 1000
        if stalls:  # the node could not catch up and win an election on its slow disk
            speed = world[slow[0]].speed
            fsync, speed.fsync = speed.fsync, DiskSpeed().fsync
            world.lead(slow[0], SERVE_S)
            speed.fsync = fsync
        self._write_for(SETTLE_S)
        # Below the limit for a stall, a leader hands over whenever two writes in a row are slow.
        may_hand_over = self._fsync_s and not stalls and slow == [world.leader()]
        elections = self._count_elections()
        if may_hand_over and elections == 1 and world.leader() not in slow:
            elections = self._count_elections()
        if elections:
            world.invariants.report("leadership-circles", world.summary())
        if stalls and world.leader() in slow:
            world.invariants.report("stalling-leader-stays", world.summary())

    def _count_elections(self) -> int:
        """Write for `STABLE_S`, and return the number of elections meanwhile."""
        before = self._world.invariants.elections
        self._write_for(STABLE_S)
        self._require_service()
        return self._world.invariants.elections - before

    def _write_for(self, seconds: float) -> None:
        world, end = self._world, self._world.now + seconds
        while world.now < end:
            writer = self._busy_until.index(min(self._busy_until))
            if self._busy_until[writer] <= world.now and (leader := world.leader()):
                self._write(writer, leader)
            world.run(BULK_S)
            check_queues(world)

    def _write(self, writer: int, leader: str) -> None:
        def done(outcome: Answer | RequestFailure) -> None:
            self._busy_until[writer] = 0.0
            self._acknowledged += isinstance(outcome, Answer)

        node, timeout_s = self._world[leader], 1.0 + 4 * self._fsync_s
        store, command = application(node), Txn(None, (Put(b"~bulk/%d" % writer, BULK_VALUE),))
        self._busy_until[writer] = self._world.now + timeout_s
        node.post(lambda: store.submit(command, store.now() + timeout_s, done))
