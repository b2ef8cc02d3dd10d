"""Simulation runs that corrupt the files of running nodes, in addition to the usual faults.

The nodes must repair their files without an operator, even if all disks are corrupt at once.

A node that exits before it has finished a repair must discard its data and rejoin. The cluster
tolerates this for only one node at a time. If it would happen to a second node, the simulator
checks that the offline salvage tool handles the data directories correctly. It then undoes the
corruption, so that the run can continue.
"""

from dataclasses import replace
from typing import Final

from kvraft.consensus.log.records import FIRST_INDEX
from kvraft.consensus.settings import Timing
from kvraft.datadir.salvage import salvage
from kvraft.storage.errors import StorageError
from kvraft.storage.set_aside import folders_set_aside
from kvraft_sim.clients.lifecycle import Clients
from kvraft_sim.clients.named_workloads import WorkloadClients
from kvraft_sim.cluster.nemesis import (
    CURRENT,
    Nemesis,
    PlannedFault,
    draw_plan,
    guarded_spots,
)
from kvraft_sim.cluster.node import Settings, SimulatedNode
from kvraft_sim.cluster.node_log import DATA
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.disk import SimulatedDisk
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.scenarios.campaign import PATIENCE, Campaign

DAMAGE: Final = "damage"
"""The `--workload` name that selects runs with file corruption."""
TIMING: Final = Timing(scrub_step_ms=20, scrub_pause_ms=400, scrub_idle_ms=0, repair_pause_ms=1_000)
"""Intervals for scrubbing (the background check of files for corruption). They are shorter than in
production, because the simulator's files are smaller.
"""
KINDS: Final = ("rot", "hidden_rot", "bad_sector")
"""Kinds of corruption to inject: a flipped bit, a bit that is flipped on disk but still correct in
the page cache, and a read error.
"""
BY_HAND: Final = ("bit_flip", "wipe_without_flag")
"""Faults that are not injected in file corruption runs, because a node cannot recover from them
without an operator.
"""
PAUSE: Final = 3.0
"""Mean interval between two corruption faults, in seconds."""
MARK_BYTES: Final = 58
"""Size of the first record in the file that stores the commit index. The simulator corrupts only
this record, because nodes never check or repair the padding after it.
"""
COUNTED: Final = ("files_healed", "disks_set_aside", "salvages", "salvages_refused")
SMALL_FILES: Final = (
    *(f"{DATA}/{name}" for name in ("identity", "standing", "terms", "committed", "cluster")),
    CURRENT,
)


def draw_damage(seed: int, names: list[str], horizon: float) -> list[PlannedFault]:
    """Return the seed's normal fault plan, extended with faults that corrupt files on one or
    several nodes at a time.
    """
    rng = RandomStream(seed, "damage")
    plan = [each for each in draw_plan(seed, names, horizon) if each.kind not in BY_HAND]
    time = rng.waiting_time(PAUSE)
    while time < horizon:
        nodes = rng.sample(names, rng.pick((1, 1, 2, len(names))))
        plan.append(PlannedFault(round(time, 3), rng.pick(KINDS), tuple(nodes), 0.0))
        time += rng.waiting_time(PAUSE)
    return sorted(plan)


def damaged_files(node: SimulatedNode) -> list[str]:
    """Return the corrupt files that the node would read at startup, ignoring obsolete snapshots."""
    pointer = node.disk.intended(CURRENT) if node.disk.exists(CURRENT) else b""
    return [
        path
        for path in node.disk.rotten()
        if not path.endswith(".snapshot") or path.rpartition("/")[2].encode() in pointer
    ]


def _has_set_aside(node: SimulatedNode) -> bool:
    return node.disk.exists(f"{DATA}/identity") and bool(folders_set_aside(node.disk, DATA))


class DamageNemesis(Nemesis):
    """Injects file corruption into running nodes, in addition to the usual faults."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        world.shared.process_ended.append(self._process_ended)

    def heal_everything(self) -> None:
        """Remove all faults except file corruption, and restart any nodes that are down."""
        super().heal_everything()
        for node in self._world.nodes.values():
            self._start(node)

    def _rot(self, fault: PlannedFault) -> None:
        for name in fault.nodes:
            node = self._world.nodes[name]
            if node.process is None or not node.process.is_member():
                continue
            disk, rng = node.disk, node.disk_rng
            whole = disk.clone()
            whole.mend()
            spots = guarded_spots(whole, node.process.directory.identity.disk_id)
            if not spots or rng.happens(0.2):
                spots = [(path, disk.size(path)) for path in SMALL_FILES if disk.exists(path)]
            path, size = rng.pick(spots)
            offset = rng.below(MARK_BYTES if path.endswith("/committed") else size)
            if fault.kind == "bad_sector":
                disk.fail_reads(path, offset)
            else:
                disk.flip_bit(path, offset, rng.below(8), cached=fault.kind == "rot")
            self.flips += 1
            node.note(f"has {fault.kind} in {path}:{offset}")

    _hidden_rot = _bad_sector = _rot

    def _process_ended(self, name: str, _power: bool) -> None:  # noqa: FBT001 - a callback
        node = self._world.nodes[name]
        others = [each for each in self._world.nodes.values() if each is not node]
        is_second = any(e.wiped or (e.process is None and e.disk.rotten()) for e in others)
        if node.disk.rotten() and is_second:
            if not any(each.wiped and not _has_set_aside(each) for each in others):
                self._check_salvage()
            node.disk.mend()
            node.insert(node.disk)

    def _check_salvage(self) -> None:
        """Check that the salvage tool, given all nodes' data directories, either recovers every
        committed entry or fails with an error.

        An error is acceptable, because an entry may be corrupt on two nodes and missing on the
        third.
        """
        world, disk = self._world, SimulatedDisk()
        for name, node in world.nodes.items():
            disk.mount(name, node.disk.clone())
        try:
            found = salvage(disk, [f"{name}/{DATA}" for name in world.names])
        except StorageError as error:
            world.shared.count("salvages_refused")
            world.shared.trace(f"salvage is refused: {error}")
            return
        world.shared.count("salvages")
        base = FIRST_INDEX if found.snapshot is None else found.snapshot.index
        has = {entry.log_index: (entry.term, entry.command) for entry in found.entries}
        for index, entry in world.invariants.committed.items():
            if index > base and has.get(index) != entry:
                world.invariants.report("salvage-loses", f"entry {index} is committed")


class DamageCampaign(Campaign):
    """A simulation run with file corruption."""

    def __init__(self, seed: int, size: int, plan: list[PlannedFault] | None = None) -> None:
        super().__init__(seed, size, plan, DAMAGE)
        if plan is None:
            self._plan = draw_damage(seed, self._world.names, self._horizon)

    def _settings(self, drawn: Settings) -> Settings:
        return replace(drawn, timing=TIMING)

    def _nemesis(self) -> Nemesis:
        return DamageNemesis(self._world)

    def _clients(self) -> Clients:
        return Clients(self._world, self._seed, self._horizon)

    def _boot(self) -> None:
        super()._boot()
        for node in self._world.nodes.values():
            node.rejoin = True

    def _judge(self, clients: Clients | WorkloadClients) -> None:
        world = self._world
        # Allow extra time for repairs, because the background check for corruption waits for all
        # other I/O on a slow disk.
        end = world.now + PATIENCE
        while world.now < end and any(map(damaged_files, world.nodes.values())):
            world.run(0.5)
        super()._judge(clients)
        for node in world.nodes.values():
            if left := damaged_files(node):
                world.invariants.report("damage-left", f"{node.name}: {left}")
            node.rejoin = False
            node.crash(power=True)
        for node in world.nodes.values():
            if not node.start():
                world.invariants.report("healed-disk-refused", f"{node.name}: {node.refusal}")
        world.invariants.sweep(world.nodes)
