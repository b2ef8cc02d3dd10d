"""Faults in which members move to other machines, and their old machines boot again.

An old machine keeps its address and its settings. It has the directory from before a move, the
directory of a removed member, or an empty disk.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

from kvraft_sim.cluster.nemesis import PlannedFault
from kvraft_sim.cluster.node import SimulatedNode
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.disk import UNLIMITED_BYTES, SimulatedDisk
from kvraft_sim.scenarios.members.cluster import Cluster, disk_ids
from kvraft_sim.scenarios.members.nemesis import MemberNemesis

OLD_MACHINES: Final = 6
"""Once a run has this many old machines, it stops keeping the machines of removed members."""
RUNNING: Final = 2
"""Maximum number of old machines that run at the same time."""
CALM_S: Final = 5.0
"""Minimum interval between power cuts. More frequent ones would leave no time for any change."""
CONFIRM_S: Final = 0.3
"""Interval at which the operator repeats the confirmation of a move."""


class OldMachineNemesis(MemberNemesis):
    """Extends `MemberNemesis` with faults that move a member by copying its data directory to a new
    machine, and later boot the old machine again.
    """

    def __init__(self, world: World, cluster: Cluster, seed: int) -> None:
        super().__init__(world, cluster, seed)
        self._revivable: dict[SimulatedNode, str] = {}
        """The old machines that may boot again, each with the name of the report counter for such a
        boot.
        """
        self._power_cut_at = float("-inf")

    def _steps(self) -> dict[Callable[[], None], int]:
        return super()._steps() | {self._copy: 4, self._revive_one: 2, self._power_cut: 1}

    # -- moves
    def _may_move(self) -> bool:
        return not self._is_over and self._is_settled() and self._is_quiet()

    def _copy(self) -> None:
        """Move a member to a new machine. The copy is sometimes taken while the node still runs."""
        node = self._world[self._rng.pick(self._cluster.members)]
        if not self._may_move():
            return
        if self._rng.happens(0.3):
            early = node.disk.copy_files()
            self._after(self._rng.between(0.1, 1.5), partial(self._move_to, node, early))
        else:
            self._move_to(node, None)

    def _move_to(self, node: SimulatedNode, early: SimulatedDisk | None) -> None:
        cluster, rng, count = self._cluster, self._rng, self._world.shared.count
        recorded = cluster.disks.get(node.name)
        if not self._may_move() or node.disk_lost or recorded not in disk_ids(early or node.disk):
            return
        is_alone = cluster.fewest_voters() < 3  # the other voters have no quorum
        if early and is_alone:
            return
        others = [self._world[name] for name in sorted(cluster.voters - {node.name})]
        if others and rng.happens(0.3):
            self._kill(PlannedFault(0.0, "kill", (rng.pick(others).name,), rng.between(0.5, 4.0)))
        self._crash(node, power=False)
        old = self._world.leave_behind(node.name, early or node.disk.copy_files())
        node.disk.capacity_bytes, node.wiped = UNLIMITED_BYTES, True
        node.addresses = replace(node.addresses, own=cluster.new_address(node.name))
        self._world.shared.trace(f"{node.name} is copied from {old.machine}, stale: {bool(early)}")
        self._point_to_a_member(node)
        self._after(rng.between(0.01, 1.0), partial(self._start, node))
        count("directories_copied")
        if early:
            count("stale_copies")
        if any(each.process is None for each in others):
            count("copies_while_a_voter_is_down")
        if is_alone or (not early and rng.happens(0.15)):
            self._empty(old)
            self._confirm(node, node.disk)
        else:
            self._keep(old, "old_directories_revived")

    def _confirm(self, node: SimulatedNode, disk: SimulatedDisk) -> None:
        """Confirm a move until the node votes. The source directory must have been deleted."""
        if node.disk is not disk or not node.disk_lost:
            return
        if node.process is not None and not node.paused:
            node.post(lambda: node.engine().confirm_move())
            if not node.disk_lost:
                self._world.shared.count("moves_confirmed")
        self._after(CONFIRM_S, partial(self._confirm, node, disk))

    # -- old machines
    def _join(self, name: str) -> None:
        if self._rng.happens(0.4):
            self._retire(self._world[name])
        super()._join(name)

    def _retire(self, node: SimulatedNode, *, always: bool = False) -> None:
        """Keep a removed member's machine as an old machine that may boot again, before a new
        machine takes over the member's name.
        """
        has_room = always or len(self._world.old_machines) < OLD_MACHINES
        if has_room and disk_ids(node.disk) and node.name in self._cluster.former_members:
            is_informed = node.is_removed
            old = self._world.leave_behind(node.name, SimulatedDisk())
            node.addresses = replace(node.addresses, own=self._cluster.new_address(node.name))
            self._cluster.in_use.discard(node.name)
            if is_informed:  # the node would refuse to start on its directory
                self._empty(old)
            else:
                self._keep(old, "removed_members_revived")

    def _keep(self, old: SimulatedNode, counter: str) -> None:
        if self._rng.happens(0.3):
            self._empty(old)
        else:
            self._may_revive(old, counter)

    def _empty(self, old: SimulatedNode) -> None:
        """Erase an old machine's disk.

        The manual asks for `--rejoin` on every node. Here only the first of the `--peers` gets it,
        because one such node keeps the erased machines from bootstrapping a new cluster.
        """
        old.wipe()
        self._cluster.erased.add(old)
        old.rejoin |= old.name == min(old.peers or self._world.names)
        self._may_revive(old, "empty_machines_revived")

    def _may_revive(self, old: SimulatedNode, counter: str) -> None:
        old.disk.capacity_bytes = UNLIMITED_BYTES
        self._revivable[old] = counter
        self._world.shared.trace(f"{old.machine} may boot again: {counter}")
        if self._rng.happens(0.3):
            self._after(self._rng.between(0.5, 3.0), self._power_cut)
        elif self._rng.happens(0.5):
            self._after(self._rng.between(0.0, 3.0), partial(self._revive, old))

    def _revive_one(self) -> None:
        cluster, rng = self._cluster, self._rng
        gone = sorted(cluster.former_members - {*cluster.members} - cluster.awaited)
        if gone and rng.happens(0.5):
            self._retire(self._world[rng.pick(gone)])
        if self._revivable:
            self._revive(rng.pick([*self._revivable]))

    def _revive(self, old: SimulatedNode) -> bool:
        """Boot an old machine for some seconds. Return whether its node has started."""
        running = sum(each.process is not None for each in self._revivable)
        if self._is_over or old.process is not None or running >= RUNNING:
            return False
        if old not in self._revivable or not old.start():
            self._revivable.pop(old, None)
            return False
        self._world.shared.trace(f"{old.machine} boots again")
        self._world.shared.count(self._revivable[old])
        self._after(self._rng.between(1.0, 8.0), partial(self._shut_down, old, old.process))
        return True

    def _shut_down(self, old: SimulatedNode, process: object) -> None:
        if old.process is process:
            self._crash(old, power=self._rng.happens(0.3))

    def _power_cut(self) -> None:
        """Let some voters fall behind, and cut the power of all machines. The old machines boot
        first, and some members stay down for seconds.
        """
        if self._is_over or not self._revivable or self._world.now < self._power_cut_at + CALM_S:
            return
        self._power_cut_at = self._world.now
        rng, voters = self._rng, sorted(self._cluster.voters)
        lagging = rng.sample(voters, rng.integer(0, (len(voters) - 1) // 2))
        for name in lagging:
            self._crash(self._world[name], power=False)
        self._after(rng.between(0.2, 0.8), partial(self._boot_old_machines_first, lagging))

    def _boot_old_machines_first(self, lagging: list[str]) -> None:
        if self._is_over:
            return
        rng = self._rng
        for node in self._world.machines():
            self._crash(node, power=True)
        booted = [self._revive(old) for old in reversed([*self._revivable])]
        if any(booted):
            self._world.shared.count("power_cuts_with_old_machines_first")
        for node in self._machines.values():
            is_late = node.name not in lagging and rng.happens(0.5)
            pause = rng.between(2.0, 4.0) if is_late else rng.between(0.05, 0.6)
            self._after(pause, partial(self._start, node))

    def heal_everything(self) -> None:
        """Remove all faults, and shut the old machines down."""
        for old in self._world.old_machines.values():
            self._crash(old, power=False)
        for node in self._machines.values():
            if node.wiped and disk_ids(node.disk) and not node.disk.rotten():
                node.rejoin = True  # keeps a copy from being erased like a damaged directory
        super().heal_everything()
