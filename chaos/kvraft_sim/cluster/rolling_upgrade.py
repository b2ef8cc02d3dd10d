"""Simulates a rolling upgrade from an older release to the current version.

A node that is not yet upgraded runs the older release's state machine beside the current state
machine. Both must return the same results and reach the same state.
"""

from functools import partial

from kvraft.consensus.interface import OLDEST_VERSION
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft_sim.cluster.handlers import application
from kvraft_sim.cluster.node import SimulatedNode
from kvraft_sim.cluster.old_release import Release
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import RandomStream

UPGRADE_EVERY = 3
"""In the `etcd` workload, a run includes a rolling upgrade if its seed is a multiple of this
number.
"""
OLD_VERSIONS = range(OLDEST_VERSION, NEWEST_VERSION)
"""The cluster versions from which these runs upgrade, in turn."""
REPLACING = (1.0, 12.0)
"""Start and end, in seconds, of the phase in which nodes are randomly upgraded and rolled back."""
PAUSE = 1.5
"""Mean interval between two upgrades or rollbacks of a node, in seconds."""
BACK = 0.3
"""Probability that a node is rolled back to the older release instead of being upgraded."""


class RollingUpgrade:
    """Upgrades the nodes one at a time, and randomly rolls some of them back.

    Rolling back is safe because one node stays on the old release until the end.
    """

    def __init__(self, world: World, seed: int, release: Release | None) -> None:
        """Without a `release`, old nodes run the current code, limited to an older version."""
        self._world, self._release = world, release
        position = (seed // UPGRADE_EVERY - 1) % len(OLD_VERSIONS)
        self._old_version = release.version if release else OLD_VERSIONS[position]
        self._rng = RandomStream(seed, "upgrade")
        self._last = self._rng.pick(world.names)
        for node in world.nodes.values():
            node.release, node.command_version = release, self._old_version

    def start(self, length: float) -> None:
        """Schedule the upgrades and rollbacks. `length` scales their times for a shorter run."""
        after, rng = self._world.scheduler.after, self._rng
        others = [name for name in self._world.names if name != self._last]
        begin, end = REPLACING
        time = begin + rng.waiting_time(PAUSE)
        while time < end:
            is_old = rng.happens(BACK)
            after(time * length, partial(self._replace, rng.pick(others), is_old=is_old))
            time += rng.waiting_time(PAUSE)
        for number, name in enumerate([*others, self._last]):
            time = end + number * rng.between(0.1, PAUSE)
            after(time * length, partial(self._replace, name))

    def finish(self) -> None:
        """Upgrade any nodes that still run the old release."""
        for node in self._world.nodes.values():
            if _is_old(node):
                self._replace(node.name)

    def judge(self) -> None:
        """Check that all nodes use the newest cluster version."""
        for node in self._world.nodes.values():
            used = application(node).store.version if node.process else None
            if used != NEWEST_VERSION:
                self._world.invariants.report("not-upgraded", f"{node.name} uses version {used}")

    def _replace(self, name: str, *, is_old: bool = False) -> None:
        node = self._world.nodes[name]
        node.release = self._release if is_old else None
        node.command_version = self._old_version if is_old else NEWEST_VERSION
        self._world.log.append(f"{self._world.now:9.4f} {name} gets {'old' if is_old else 'new'}")
        if node.process is not None:
            node.crash()
            node.start()


def _is_old(node: SimulatedNode) -> bool:
    return node.release is not None or node.command_version < NEWEST_VERSION
