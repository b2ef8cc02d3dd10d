"""Faults that interrupt the replacement of a member.

The operator requests a replacement once, and does nothing further for it. The leader may crash, and
the new machine may come late, have a full disk, or lose its disk.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from kvraft.core.checks.members import replacing
from kvraft.core.format.commands import Configure, Replacement
from kvraft_sim.cluster.application import PATIENCE as DEADLINE
from kvraft_sim.cluster.nemesis import PlannedFault
from kvraft_sim.cluster.world import World
from kvraft_sim.scenarios.members.cluster import Change, Cluster
from kvraft_sim.scenarios.members.nemesis import Request
from kvraft_sim.scenarios.members.old_machines import OldMachineNemesis


class ReplacementNemesis(OldMachineNemesis):
    """Adds faults that replace dead and healthy members, and that interfere with these
    replacements.
    """

    def __init__(self, world: World, cluster: Cluster, seed: int) -> None:
        super().__init__(world, cluster, seed)
        cluster.listeners.append(self._on_change)

    def _steps(self) -> dict[Callable[[], None], int]:
        return super()._steps() | {self._replace: 4}

    def _replace(self) -> None:
        """Request the replacement of a voter. The new member may reuse its name or its address."""
        cluster, rng, world = self._cluster, self._rng, self._world
        if len(cluster.voters) < 2 or not self._may_move():
            return
        old, pause = world[rng.pick(sorted(cluster.voters))], rng.pick((0.0, 0.5, 1.0))
        name = rng.pick(cluster.free) if cluster.free and rng.happens(0.7) else old.name
        is_address_reused = name != old.name and rng.happens(0.15)
        address = old.addresses.own if is_address_reused else cluster.new_address(name)
        self._requests.append(request := Request(float("inf"), []))
        if rng.happens(0.6) and self._are_healthy(cluster.voters):
            world.shared.trace(f"{old.name} dies")
            self._crash(old, power=rng.happens(0.5))
            cluster.in_use.discard(old.name)
            cluster.dead.add(old.name)
            self._after(rng.pick((2.5, 6.0, 60.0)), partial(cluster.bring_back, old.name))
        if name != old.name and not is_address_reused and rng.happens(0.5):
            self._install(name, address)
        change = partial(replacing, old=old.name, name=name, address=address)
        self._after(pause, partial(self._request, change, request))

    def _request(self, change: Change, request: Request) -> None:
        request.until = self._world.now + 2 * DEADLINE
        request.outcomes = self._cluster.ask(self._world.leader() or self._anybody(), change)

    def _on_change(self, before: Configure, after: Configure, index: int) -> None:
        del index
        for each in after.replacements:
            if each not in before.replacements:
                self._world.scheduler.after(0.0, partial(self._interfere, each))

    def _interfere(self, recorded: Replacement) -> None:
        """Provide the new machine of a recorded replacement, and schedule faults around it."""
        rng, count = self._rng, self._world.shared.count
        count("replacements")
        if recorded.old in self._cluster.dead:
            count("replacements_of_dead_members")
        pause = rng.pick((0.0, 0.0, 1.0, 3.0))
        self._after(pause, partial(self._provide, recorded, is_late=bool(pause)))
        if rng.happens(0.4):
            self._after(pause + rng.between(0.0, 2.0), partial(self._crash_leader, recorded))
        if rng.happens(0.3):
            self._after(pause + rng.between(0.3, 3.0), partial(self._lose_new_disk, recorded))

    def _provide(self, recorded: Replacement, *, is_late: bool) -> None:
        cluster, node = self._cluster, self._world[recorded.new]
        is_there = node.name in cluster.in_use and node.addresses.own == recorded.address
        if recorded in cluster.listed.replacements and not is_there:
            if is_late:
                self._world.shared.count("new_machines_late")
            self._install(recorded.new, recorded.address)

    def _install(self, name: str, address: str) -> None:
        """Start a new machine at `address`. A former member at that address is switched off."""
        cluster, node = self._cluster, self._world[name]
        self._retire(node, always=name in cluster.dead)
        for other in self._world.machines():
            if other.addresses.own == address:
                self._crash(other, power=False)
                other.addresses = replace(other.addresses, own=cluster.new_address(other.name))
                cluster.in_use.discard(other.machine)
                cluster.dead.discard(other.machine)
                self._revivable.pop(other, None)
        self._join(name)
        node.addresses = replace(node.addresses, own=address)
        self._start(node)

    def _crash_leader(self, recorded: Replacement) -> None:
        leader = self._world.leader()
        if not self._is_over and leader and recorded in self._cluster.listed.replacements:
            self._world.shared.count("leaders_crashed_in_replacements")
            self._kill(PlannedFault(0.0, "kill", (leader,), self._rng.between(0.05, 2.0)))

    def _lose_new_disk(self, recorded: Replacement) -> None:
        """Erase the new member's disk, if the voters that will remain can tolerate that loss."""
        cluster, node = self._cluster, self._world[recorded.new]
        others = cluster.voters - {recorded.old, recorded.new}
        is_tolerated = (
            len(others) >= 2
            and not self._is_requesting()
            and cluster.listed.replacements in ((), (recorded,))
            and not any(self._world[name].disk_lost or name in cluster.dead for name in others)
        )
        is_there = node.process is not None and node.addresses.own == recorded.address
        if not self._is_over and is_tolerated and is_there and node.name in cluster.members:
            self._world.shared.count("new_machines_wiped")
            self._lose_disk(node)
            self._after(self._rng.between(0.05, 3.0), partial(self._start, node))
