"""Divides a node's memory and disk space among the parts of the replica."""

from collections.abc import Callable
from functools import partial
from math import inf

from kvraft.problems import Problem
from kvraft.replica.cluster.disk_space import DiskSpace, Level
from kvraft.replica.cluster.reports import Reports
from kvraft.replica.large_commands import LargeCommands
from kvraft.replica.leader_state import LeaderView
from kvraft.replica.limits import is_memory_ample
from kvraft.replica.snapshots import Snapshotter
from kvraft.replica.streams.watches import WatchHub
from kvraft.replica.view_budget import ViewBudget
from kvraft.replica.writes.batcher import (
    Batcher,
)
from kvraft.replica.writes.catch_up import Throttle, log_room
from kvraft.replica.writes.space import SpaceGuard


class Resources:
    """Passes the current memory limit and free disk space to the parts that depend on them."""

    def __init__(
        self,
        node: LeaderView,
        *,
        state_bytes: int,
        space: SpaceGuard,
        disk: DiskSpace,
        reports: Reports,
        problems: Callable[[], tuple[Problem, ...]],
        batcher: Batcher,
        throttle: Throttle,
        snapshotter: Snapshotter,
        views: ViewBudget,
        large: LargeCommands,
        watches: WatchHub,
    ) -> None:
        """`state_bytes` is this node's setting for the size of the store, and `problems` returns
        the node's warnings.
        """
        self._node, self._state_bytes, self._space, self._disk = node, state_bytes, space, disk
        self._reports, self._problems = reports, problems
        self._batcher, self._throttle, self._snapshotter = batcher, throttle, snapshotter
        self._views, self._large, self._watches = views, large, watches

    def check_disk(self) -> list[Problem]:
        """Update the estimate of disk space, and return its warnings. Called once per second."""
        self._disk.update_peers(self._node.now())
        self.update_disk()
        self._snapshotter.reconsider(self._node.store)
        return self._disk.problems(leads=self._node.leader_state is not None)

    def update_disk(self) -> None:
        disk, before = self._disk, self._disk.level
        disk.update(self._node.store, self._batcher.queue_bytes)
        if disk.level is not before and max(disk.level, before) >= Level.LOW:
            self._reports.amend(self._problems(), disk.free_bytes)

    def pace_snapshots(self, memory_used: int, memory_limit: int) -> None:
        """Let large writes postpone snapshots only while memory and disk space are ample."""
        is_ample = is_memory_ample(memory_used, memory_limit) and not self._disk.is_near_limit
        self._snapshotter.allow_long_log(is_allowed=is_ample)

    def help_lagging_followers(self, memory_limit: int) -> None:
        """Update the log retention and the write throttle for lagging followers."""
        room = log_room(self._node.store.keys.size_bytes, memory_limit)
        self._node.consensus.keep_log(room if self._disk.may_retain_log else 0)
        self._throttle.adjust()

    def free_deleted(self, memory_limit: int) -> None:
        """Free the records of large deletes once watches have sent them, or if memory is short."""
        needed = partial(self._space.memory.needed_bytes, self._node.store, memory_limit)
        self._large.check_memory(lambda: memory_limit - needed() if memory_limit else inf)

    def fit_watches(self, memory_limit: int) -> None:
        """Limit new watches and frozen views to the memory that the store does not need."""
        if memory_limit:
            needed = self._space.memory.needed_bytes(self._node.store, memory_limit)
            self._watches.fit_into(memory_limit - needed)
            self._views.fit_into(memory_limit - needed, memory_limit)

    def update_limits(self) -> None:
        """Derive the limits on the store's size from the members' settings and memory."""
        limits, status = self._reports.memory_limits(), self._node.consensus.status()
        counted = {status.name, *(peer.name for peer in status.peers if not peer.is_learner)}
        by_settings = self._reports.state_limit(self._state_bytes)
        memory = {name: limits[name] for name in counted & limits.keys()}
        self._space.set_limits(self._node.store.limits.state_bytes or by_settings, memory)

    def too_small(self, name: str) -> str | None:
        """Return why a member has too little memory to become a voter, or None."""
        allowed = self._reports.memory_limits().get(name, 0)
        return self._space.memory.too_small(self._node.store, allowed)
