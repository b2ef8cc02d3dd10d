"""Simulation runs on disks that are small, that other files fill, and that hang.

A bulk writer fills the store until it is refused, beside the usual clients and faults. At the end,
the other files are removed and the bulk data is deleted. The cluster must then accept writes again
on its small disks. Finally, full and hung disks are combined with other lasting faults.
"""

from collections import Counter
from dataclasses import replace
from functools import partial
from typing import Final

from kvraft.core.format.commands import Command, DeleteRange, Put, Reason, Txn
from kvraft.problems import Code
from kvraft.replica.outcomes import Answer, Done, RequestFailure
from kvraft.storage.errors import DiskFull
from kvraft_sim.clients.lifecycle import Clients
from kvraft_sim.clients.named_workloads import WorkloadClients
from kvraft_sim.cluster.handlers import application
from kvraft_sim.cluster.nemesis import Nemesis, PlannedFault, draw_plan
from kvraft_sim.cluster.node import ENTRY_BYTES, Settings, SimulatedNode
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.disk import UNLIMITED_BYTES
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.scenarios.campaign import PATIENCE, Campaign
from kvraft_sim.scenarios.lasting_faults import size_for, strike_at_random

DISKS: Final = "disks"
"""The `--workload` name that selects runs with small and hung disks."""
SCALE: Final = 512
"""Production's reserves of disk space are divided by this number."""
CAPACITIES: Final = (500_000, 800_000)
"""Sizes of a small disk, in bytes."""
LEFT_BYTES: Final = (12_000, 120_000)
"""Range of the free space that other files leave."""
PAUSE: Final = 5.0
"""Mean interval between two disk faults, in seconds."""
USUAL_SHARE: Final = 0.3
"""Share of the usual faults that is injected. With all of them, the disks would rarely fill."""
BULK_S, BULK_VALUE, BULK_KEYS = 0.03, b"v" * 1_500, 400
BULK_RANGE: Final = DeleteRange(b"~bulk/", b"~bulk0")
POLL_S: Final = 0.25
WARNINGS: Final = {
    Code.DISK_FILLING: "disks_filling",
    Code.DISK_FULL: "logs_stopped",
    Code.QUORUM_DISK_LOW: "quorums_without_space",
    Code.DISK_HUNG: "disks_hung",
}
COUNTED: Final = (*WARNINGS.values(), "writes_without_space", "exits_on_a_full_disk")


def with_small_reserves(settings: Settings) -> Settings:
    """Return the settings for disks of less than a megabyte."""
    flow, limits = settings.flow, settings.bounds.replica
    floor = flow.disk_floor_bytes // SCALE
    limits = replace(
        limits,
        disk_reserve_bytes=limits.disk_reserve_bytes // SCALE,
        disk_log_bytes=limits.disk_log_bytes // SCALE,
        disk_old_log_bytes=limits.disk_old_log_bytes // SCALE // 2,  # the segments are smaller
    )
    flow = replace(
        flow,
        disk_floor_bytes=floor,
        append_bytes=min(flow.append_bytes, floor),
        log_tail_bytes=min(flow.log_tail_bytes, floor),
        snapshot_chunk_bytes=floor,
    )
    bounds = replace(settings.bounds, replica=limits)
    every = limits.disk_reserve_bytes // ENTRY_BYTES
    return replace(settings, flow=flow, bounds=bounds, snapshot_every=every, replica=True)


def draw_disk_faults(seed: int, names: list[str], horizon: float) -> list[PlannedFault]:
    """Return some of the seed's usual faults, and disk faults on one, two or all nodes."""
    rng = RandomStream(seed, "disks")

    def some() -> tuple[str, ...]:
        return tuple(rng.sample(names, rng.pick((1, 1, 2, len(names), len(names)))))

    usual = [each for each in draw_plan(seed, names, horizon) if each.kind != "disk_full"]
    plan = [each for each in usual if rng.happens(USUAL_SHARE)]
    plan.append(PlannedFault(0.0, "small_disk", some(), 0.0, rng.pick(CAPACITIES)))
    time = rng.waiting_time(PAUSE)
    while time < horizon:
        kind, seconds = rng.pick(("other_files", "hung_disk")), rng.between(1.0, 6.0)
        left = round(rng.spread(*LEFT_BYTES)) if kind == "other_files" else 0
        plan.append(PlannedFault(round(time, 3), kind, some(), round(seconds, 3), left))
        time += rng.waiting_time(PAUSE)
    return sorted(plan)


class DiskNemesis(Nemesis):
    """Injects disk faults, and reports a node that fills its disk by itself."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._sizes = dict.fromkeys(world.names, UNLIMITED_BYTES)
        self._fillers: Counter[str] = Counter()
        world.shared.process_ended.append(self._process_ended)

    def heal_everything(self) -> None:
        """Remove all faults, but leave the small disks small."""
        for node in self._world.nodes.values():
            node.speed.is_frozen = False
        super().heal_everything()
        self._fillers.clear()

    def _disk_size(self, name: str) -> int:
        return self._sizes[name]

    def _may_lose_a_disk(self) -> bool:
        """A minority's disk that the store has outgrown already counts as the one lost disk."""
        small = [self._world[name] for name, size in self._sizes.items() if size < UNLIMITED_BYTES]
        minority = small if 2 * len(small) < len(self._sizes) else []
        return super()._may_lose_a_disk() and not any(
            each.code is Code.DISK_LOW for node in minority for each in application(node).problems()
        )

    def _small_disk(self, fault: PlannedFault) -> None:
        for name in fault.nodes:
            self._sizes[name] = self._world[name].disk.capacity_bytes = int(fault.amount)

    def _other_files(self, fault: PlannedFault) -> None:
        def end(node: SimulatedNode) -> None:
            self._fillers[node.name] -= 1
            if not (self._fillers[node.name] or self._is_over):
                node.disk.capacity_bytes = self._sizes[node.name]
                self._start(node)

        for name in fault.nodes:
            node = self._world[name]
            self._fillers[name] += 1
            node.disk.fill(left=min(int(fault.amount), node.disk.free_bytes("/")))
            self._after(fault.seconds, partial(end, node))

    def _hung_disk(self, fault: PlannedFault) -> None:
        def freeze(*, is_frozen: bool) -> None:
            for name in fault.nodes:
                self._world[name].speed.is_frozen = is_frozen

        freeze(is_frozen=True)
        self._after(fault.seconds, partial(freeze, is_frozen=False))

    def _process_ended(self, name: str, _power: bool) -> None:  # noqa: FBT001 - a callback
        """Accept an exit only if other files may have taken the room of a write in flight."""
        world = self._world
        error, world[name].disk_error = world[name].disk_error, None
        if isinstance(error, DiskFull):
            world.shared.count("exits_on_a_full_disk")
            if self._fillers[name] <= 0:
                world.invariants.report("fills-its-own-disk", f"{name}: {error}")


class DiskCampaign(Campaign):
    """A simulation run with small and hung disks."""

    def __init__(self, seed: int, size: int, plan: list[PlannedFault] | None = None) -> None:
        super().__init__(seed, size_for(seed, size), plan, DISKS)
        if plan is None:
            self._plan = draw_disk_faults(seed, self._world.names, self._horizon)
        self._bulk_writes = 0
        self._warned: set[tuple[str, Code]] = set()

    def _settings(self, drawn: Settings) -> Settings:
        return with_small_reserves(drawn)

    def _nemesis(self) -> Nemesis:
        return DiskNemesis(self._world)

    def _clients(self) -> Clients:
        return Clients(self._world, self._seed, self._horizon)

    def _let_faults_strike(self, nemesis: Nemesis, clients: Clients | WorkloadClients) -> None:
        del nemesis, clients
        world = self._world
        for step in range(int(self._horizon / BULK_S) + 1):
            self._write_bulk()
            if step % int(POLL_S / BULK_S) == 0:
                self._count_warnings()
            world.run(BULK_S)

    def _write_bulk(self) -> None:
        def done(outcome: Answer | RequestFailure) -> None:
            if isinstance(outcome, Answer):
                self._bulk_writes += 1
            elif outcome.reason is Reason.NO_SPACE:
                self._world.shared.count("writes_without_space")

        key = b"~bulk/%d" % (self._bulk_writes % BULK_KEYS)
        self._submit(Txn(None, (Put(key, BULK_VALUE),)), done)

    def _submit(self, command: Command, done: Done) -> None:
        if (leader := self._world.leader()) is not None:
            store = application(self._world[leader])
            self._world[leader].post(lambda: store.submit(command, store.now() + 0.5, done))

    def _count_warnings(self) -> None:
        nodes = self._world.running()
        warned = {(node.name, it.code) for node in nodes for it in application(node).problems()}
        for _, code in warned - self._warned:
            if code in WARNINGS:
                self._world.shared.count(WARNINGS[code])
        self._warned = warned

    def _judge(self, clients: Clients | WorkloadClients) -> None:
        world, before = self._world, self._bulk_writes
        end = world.now + PATIENCE
        while self._bulk_writes == before and world.now < end:
            self._submit(BULK_RANGE, lambda _: None)
            world.run(0.5)
            self._write_bulk()
            world.run(0.5)
        if self._bulk_writes == before:
            says = [
                f"{it.name}: {why}" for it in world.running() for why in application(it).problems()
            ]
            world.invariants.report("no-space-after-a-delete", "; ".join([world.summary(), *says]))
        # A minority may need a larger disk, and must then catch up without a restart.
        for node in world.nodes.values():
            node.disk.capacity_bytes = UNLIMITED_BYTES
        strike_at_random(world, RandomStream(self._seed, "lasting disk faults"))
        super()._judge(clients)
