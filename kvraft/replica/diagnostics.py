"""Collects a node's status and its warnings from the parts of the replica."""

from collections.abc import Callable, Iterable, Mapping
from math import inf

from kvraft.core.format.versions import (
    NEWEST_VERSION,
)
from kvraft.problems import Problem
from kvraft.replica.access.enforcement import Enforcement
from kvraft.replica.cluster.disk_space import DiskSpace
from kvraft.replica.cluster.growth import growth_warnings
from kvraft.replica.cluster.learners import not_about
from kvraft.replica.cluster.reports import Reports
from kvraft.replica.cluster.upgrades import waits_for
from kvraft.replica.interface import NodeStatus
from kvraft.replica.leader_state import LeaderView
from kvraft.replica.writes.catch_up import Throttle
from kvraft.replica.writes.space import SpaceGuard


class Diagnostics:
    def __init__(
        self,
        node: LeaderView,
        *,
        version: str,
        space: SpaceGuard,
        disk: DiskSpace,
        reports: Reports,
        throttle: Throttle,
        enforcement: Enforcement,
        host_problems: Callable[[], Iterable[Problem]],
        counters: Callable[[], Mapping[str, int]],
    ) -> None:
        self._node, self._version, self._space, self._disk = node, version, space, disk
        self._reports, self._throttle, self._enforcement = reports, throttle, enforcement
        self._host_problems, self._counters = host_problems, counters

    def status(self) -> NodeStatus:
        store, consensus = self._node.store, self._node.consensus.status()
        return NodeStatus(
            consensus=consensus,
            cluster_id=store.cluster_id,
            disk_id=consensus.disk_id,
            revision=store.revision,
            cluster_time_ms=store.cluster_time_ms,
            keys=len(store.keys),
            leases=store.leases.granted_count,
            state_bytes=store.keys.size_bytes,
            version=self._version,
            upgrade_waits_for=waits_for(self._node.consensus, store, NEWEST_VERSION),
            problems=self.problems(),
            state_limit_bytes=self._space.state_limit,
            peer_reports=self._reports.peer_reports(self._node.now()),
            learners_wait_for=self.waits(),
            counters={**consensus.counters, **self._counters()},
        )

    def waits(self) -> dict[str, str]:
        """Return why each promotion or replacement has to wait, according to the leader."""
        if leading := self._node.leader_state:
            waits = leading.reconfiguration.waits
            return {name: str(why) for name, why in waits.items() if why}
        report = self._reports.received_since(self._node.leader or "", -inf)
        return {} if report is None else dict(report.waits)

    def problems(self) -> tuple[Problem, ...]:
        """Return the node's warnings for operators."""
        node, leading = self._node, self._node.leader_state
        short = self._space.problems(node.store) if leading else []
        short += self._disk.problems(leads=leading is not None)
        listed, status = node.store.configuration, node.consensus.status()
        learners = leading.reconfiguration.problems(listed) if leading else ()
        restore = leading.members.problems() if leading else ()
        of_leader = (*self._throttle.problems(), *learners, *restore)
        of_host = (*self._host_problems(), *growth_warnings(status))
        of_access = self._enforcement.problems(leads=leading is not None)
        found = (*of_access, *status.problems, *of_leader, *short, *of_host)
        return tuple(not_about(status.learners if node.leader else (), found))
