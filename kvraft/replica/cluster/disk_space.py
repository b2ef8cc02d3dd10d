"""Compares the free disk space of this node and of its peers with what the store needs.

The node's own files count as available, so that the verdict does not swing with each snapshot.
"""

from enum import IntEnum

from kvraft.consensus.interface import Consensus
from kvraft.core.view import StoreView
from kvraft.problems import Code, Problem
from kvraft.replica.cluster.reports import Reports
from kvraft.replica.disk_estimate import (
    disk_size,
    planned_snapshot_bytes,
    room_for_snapshot,
    snapshot_bytes,
)
from kvraft.replica.limits import ReplicaLimits

NEAR_BYTES = 1 << 30
"""Within this distance of the warning, the estimate is updated at every timer tick. Otherwise once
a second is enough, because no node writes that much in a second.
"""
FRESH_S = 3.0
"""A peer whose last report is older than this may have stopped serving."""


class Level(IntEnum):
    """How full a disk is. Each level includes the consequences of the lower ones."""

    AMPLE = 0
    FILLING = 1
    """The node warns."""
    LOW = 2
    """The store must not grow."""
    FULL = 3
    """The log must not grow."""


_REPORTED = {Code.DISK_LOW: Level.LOW, Code.LEADER_DISK_LOW: Level.LOW, Code.DISK_FULL: Level.FULL}


class DiskSpace:
    """The level of this node's disk, and the commands that it must refuse as the leader."""

    def __init__(self, consensus: Consensus, reports: Reports, limits: ReplicaLimits) -> None:
        self._consensus, self._reports, self._limits = consensus, reports, limits
        self.level = Level.AMPLE
        self.free_bytes: int | None = None
        """Free space on this node's disk. If it is None, it is unknown, and nothing is refused."""
        self.snapshot_room_bytes = 0
        """Free space for one snapshot and for the log meanwhile."""
        self.needed_bytes = 0
        """Free space below which the level is LOW."""
        self.recommended_bytes = 0
        """Free space below which the level is FILLING."""
        self.stops_growth: Problem | None = None
        """Why this node, as the leader, refuses the commands that add data."""
        self.stops_log: Problem | None = None
        """Why this node, as the leader, refuses all commands. If set, so is `stops_growth`."""
        self.drops_entries = False
        """Whether this follower has stopped storing the leader's data, so its state is stale."""
        self.has_low_peer = False
        """Whether a voter is low on space, so that the other voters' progress decides on growth."""
        self._full_below = 0
        self._is_dispensable = False  # whether a majority stores entries without this node
        self._low_majority: Problem | None = None
        self._full_majority: Problem | None = None

    @property
    def is_near_limit(self) -> bool:
        """Whether the level could change within a second."""
        usage = self._consensus.disk_usage()
        is_near = usage is not None and usage.free_bytes < self.recommended_bytes + NEAR_BYTES
        return is_near or self.level is not Level.AMPLE

    @property
    def may_lead(self) -> bool:
        """Whether this node has enough space to remain the leader for a while."""
        spare = (self.free_bytes or 0) - self.needed_bytes
        return self.level < Level.LOW and spare >= self._limits.disk_log_bytes

    @property
    def may_retain_log(self) -> bool:
        """Whether there is room to retain the log for a lagging follower."""
        least = 2 * self.snapshot_room_bytes + self._limits.disk_old_log_bytes
        return self.free_bytes is None or self.free_bytes >= least

    def update(self, store: StoreView, queued_bytes: int) -> None:
        """Update the level. `queued_bytes` of commands are accepted, but not yet in the log."""
        usage, limits = self._consensus.disk_usage(), self._limits
        if usage is None:
            return
        amounts, free = store.amounts(), usage.free_bytes
        planned = planned_snapshot_bytes(amounts, store.limits.history_bytes)
        size = disk_size(limits, planned + queued_bytes)
        snapshot = snapshot_bytes(amounts)
        room, unwritten = (
            room_for_snapshot(limits, snapshot),
            max(snapshot - usage.unfinished_bytes, 0),
        )
        # A queued command will take space in the log and in the snapshot.
        rest = room_for_snapshot(limits, unwritten) + 2 * queued_bytes
        self._protect_snapshot(unwritten, free)
        awaited = self._consensus.awaited_disk_bytes()
        self.free_bytes, self.snapshot_room_bytes, self.drops_entries = free, room, bool(awaited)
        self._full_below = max(limits.disk_reserve_bytes, awaited)
        self.needed_bytes = max(size.needed_bytes - usage.file_bytes, rest, awaited)
        self.recommended_bytes = max(
            size.recommended_bytes - usage.file_bytes, self.needed_bytes + limits.disk_log_bytes
        )
        thresholds = self.recommended_bytes, self.needed_bytes, self._full_below
        self.level = Level.FULL if awaited else Level(sum(free < each for each in thresholds))
        self._decide()

    def _protect_snapshot(self, unwritten: int, free: int) -> None:
        """Keep a follower's log out of the room for a snapshot, unless the quorum needs this node.

        The leader does not wait for a minority. Without that room, such a follower could neither
        shorten its log nor receive the smaller snapshot that follows a delete. If other files have
        already taken the room, stopping early would gain nothing.
        """
        limits = self._limits
        kept = unwritten + limits.disk_reserve_bytes + limits.disk_log_bytes // 2
        self._consensus.keep_disk_free(kept if self._is_dispensable and free >= unwritten else 0)

    def level_of(self, peer: str) -> Level:
        """Return LOW or FULL if a peer reports that level, and otherwise AMPLE."""
        levels = (_REPORTED.get(code, Level.AMPLE) for code in self._reports.warnings_of(peer))
        return max(levels, default=Level.AMPLE)

    def update_peers(self, now: float) -> None:
        """Check whether the storing peers with space form a quorum, with or without this node."""
        voters = [peer for peer in self._consensus.status().peers if not peer.is_learner]
        # A rejoining peer counts towards no quorum, and its disk does not hold the store yet.
        levels = {
            peer.name: self.level_of(peer.name)
            for peer in voters
            if peer.connected and Code.JOINING not in self._reports.warnings_of(peer.name)
        }
        self.has_low_peer = any(levels.values())
        lags = self._consensus.storing_peers()
        storing = levels.keys() & lags.keys()
        # A peer's level says nothing about the data that it has yet to receive.
        most_lag = self._limits.disk_reserve_bytes
        roomy = {name for name in storing if not levels[name] and lags[name] <= most_lag}

        def blocking(level: Level, others: set[str]) -> str:
            """Name the peers at that level, unless this node has a quorum with `others`."""
            short = sorted(name for name in levels if levels[name] >= level)
            has_quorum = 2 * (1 + len(others)) > 1 + len(voters)
            return "" if has_quorum else ", ".join(short)

        low, full = blocking(Level.LOW, roomy), blocking(Level.FULL, storing)
        self._low_majority = Code.QUORUM_DISK_LOW.of(members=low) if low else None
        self._full_majority = Code.QUORUM_DISK_FULL.of(members=full) if full else None
        fresh = (self._reports.received_since(name, now - FRESH_S) for name in roomy)
        serving = sum(report is not None and report.reaches_majority for report in fresh)
        self._is_dispensable = 2 * serving > 1 + len(voters)
        self._decide()

    def _decide(self) -> None:
        self.stops_growth, self.stops_log = self._low_majority, self._full_majority
        if self.level >= Level.LOW:
            free, needed = self.free_bytes, self.needed_bytes
            self.stops_growth = Code.LEADER_DISK_LOW.of(free_bytes=free, needed_bytes=needed)
        if self.level is Level.FULL:
            self.stops_log = self._full()

    def problems(self, *, leads: bool) -> list[Problem]:
        """Return the warnings about disk space, the most serious one first."""
        found, free, needed = [], self._free_mib, _mib(self.needed_bytes)
        if leads and self.stops_growth:
            only_deletes = self.stops_growth.after("only deletes are accepted: ")
            found = [self.stops_log, self.stops_growth] if self.stops_log else [only_deletes]
        elif self.level >= Level.LOW:
            found = [Code.DISK_LOW.of(free_mib=free, needed_mib=needed)]
            if self.level is Level.FULL:
                found.insert(0, self._full())
        if self.level is Level.FILLING:
            recommended = _mib(self.recommended_bytes)
            found.append(
                Code.DISK_FILLING.of(free_mib=free, needed_mib=needed, recommended_mib=recommended)
            )
        return found

    def _full(self) -> Problem:
        return Code.DISK_FULL.of(free_mib=self._free_mib, needed_mib=_mib(self._full_below))

    @property
    def _free_mib(self) -> int:
        return (self.free_bytes or 0) >> 20


def _mib(size: int) -> int:
    """Round a size up to whole MiB."""
    return -(-size >> 20)
