"""Simulates a rolling upgrade from an older release to the current version.

A node that is not yet upgraded runs the older release's state machine beside the current state
machine. Both must return the same results and reach the same state.
"""

from functools import partial

from kvraft.core.format.commands import Limit, Outcome, Reason, SetLimits, version_of
from kvraft.core.format.etcd_commands import EtcdPut
from kvraft.core.format.results import Refused
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft_chaos.simulation.cluster.application import Release
from kvraft_chaos.simulation.cluster.handlers import application
from kvraft_chaos.simulation.cluster.node import SimulatedNode
from kvraft_chaos.simulation.cluster.world import World
from kvraft_chaos.simulation.runtime.randomness import RandomStream

ETCD_SINCE = version_of(EtcdPut(b"key", b""))
"""The first cluster version with etcd's API."""
UPGRADE_EVERY = 3
"""In the `etcd` workload, a run includes a rolling upgrade if its seed is a multiple of this
number.
"""
OLD_VERSIONS = range(ETCD_SINCE - 1, NEWEST_VERSION)
"""The cluster versions from which these runs upgrade, in turn. The oldest is the last version
without etcd's API.
"""
REPLACING = (1.0, 12.0)
"""Start and end, in seconds, of the phase in which nodes are randomly upgraded and rolled back."""
PAUSE = 1.5
"""Mean interval between two upgrades or rollbacks of a node, in seconds."""
BACK = 0.3
"""Probability that a node is rolled back to the older release instead of being upgraded."""
ASK = 0.7
"""Interval, in seconds, between attempts to change the cluster's limit on the number of leases. If
the older release is 0.1, the change succeeds only after all nodes are upgraded.
"""


class RollingUpgrade:
    """Upgrades the nodes one at a time, and randomly rolls some of them back.

    Rolling back is safe because one node stays on the old release until the end. Throughout the
    upgrade, the test keeps trying to change a cluster limit, which release 0.1 does not support.
    """

    def __init__(self, world: World, seed: int, release: Release | None) -> None:
        """Without a `release`, old nodes run the current code, limited to an older version."""
        self._world, self._release = world, release
        position = (seed // UPGRADE_EVERY - 1) % len(OLD_VERSIONS)
        self._old_version = release.version if release else OLD_VERSIONS[position]
        self._chance = RandomStream(seed, "upgrade")
        self._last = self._chance.pick(world.names)
        self.changed = 0
        """Number of requests to change a cluster limit that have succeeded."""
        for node in world.nodes.values():
            node.release, node.command_version = release, self._old_version

    def start(self, length: float) -> None:
        """Schedule the upgrades and rollbacks. `length` scales their times for a shorter run."""
        after, chance = self._world.scheduler.after, self._chance
        others = [name for name in self._world.names if name != self._last]
        begin, end = REPLACING
        time = begin + chance.waiting_time(PAUSE)
        while time < end:
            is_old = chance.happens(BACK)
            after(time * length, partial(self._replace, chance.pick(others), is_old=is_old))
            time += chance.waiting_time(PAUSE)
        for number, name in enumerate([*others, self._last]):
            time = end + number * chance.between(0.1, PAUSE)
            after(time * length, partial(self._replace, name))
        self._ask()

    def finish(self) -> None:
        """Upgrade any nodes that still run the old release."""
        for node in self._world.nodes.values():
            if _is_old(node):
                self._replace(node.name)

    def judge(self) -> None:
        """Check that the upgrade completed: all nodes use the newest protocol version, and a
        cluster limit has been changed.
        """
        if not self.changed:
            self._world.invariants.report("not-upgraded", "no limit could be changed")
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

    def _ask(self) -> None:
        world, chance = self._world, self._chance
        node = world.nodes[chance.pick(world.names)]
        world.scheduler.after(ASK, self._ask)
        if node.process is None or _is_old(node):
            return
        store = application(node)
        command = SetLimits((Limit("leases", chance.pick((20_000, 30_000))),))
        node.post(lambda: store.submit(command, store.now() + PAUSE, self._answered))

    def _answered(self, outcome: Answer | RequestFailure) -> None:
        if isinstance(outcome, Answer):
            self.changed += not isinstance(outcome.result, Refused)
        elif (
            outcome.reason is Reason.UPGRADE_PENDING and outcome.outcome is not Outcome.NOT_APPLIED
        ):
            self._world.invariants.report("wrong-outcome", outcome.message)


def _is_old(node: SimulatedNode) -> bool:
    return node.release is not None or node.command_version < NEWEST_VERSION
