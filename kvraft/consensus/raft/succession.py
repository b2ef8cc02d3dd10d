"""Decides what a leader does while its own disk stalls.

The leader hands over if a follower stores entries clearly faster, and a majority may store votes.
Otherwise an election would only add to the delay, so the leader keeps leading. The leader judges
its followers by their acknowledgements, so they may run any release.
"""

from math import inf

from kvraft.consensus.latency import SLOWER_FACTOR, WriteLatency
from kvraft.consensus.raft.disk_watch import DiskWatch
from kvraft.consensus.raft.leader import LeaderState
from kvraft.consensus.raft.transfer import Transfer
from kvraft.consensus.shared import Shared


class Succession:
    """Transfers leadership away from a stalling disk, and sets `LeaderState.is_blocked`."""

    def __init__(self, shared: Shared, watch: DiskWatch, transfer: Transfer) -> None:
        self._shared, self._watch, self._transfer = shared, watch, transfer
        self._tried_at = -inf
        self._tried: dict[str, float] = {}  # when each follower was chosen during this stall

    def poll(self, leader: LeaderState, now: float) -> None:
        shared, watch = self._shared, self._watch
        throttled_s = self._throttled_s(now) if leader.proposals.held else 0.0
        if not (watch.hung_s or throttled_s):
            leader.is_blocked, self._tried = False, {}
            return
        storing, is_quorum = self._storing(leader, now), shared.configuration.is_quorum
        silent = {peer for peer in shared.peers if not leader.contact.is_recent(peer, now)}
        can_commit = is_quorum(storing - silent) and not shared.disk.queue.is_saving
        leader.is_blocked = shared.disk_stalled and not can_commit
        can_elect = is_quorum(storing | silent)  # a successor may reach the silent peers
        is_urgent = shared.disk_stalled or bool(throttled_s)
        if not can_elect or not self._is_due(leader, now, is_urgent=is_urgent):
            return
        if successor := self._successor(leader, now, max(watch.hung_s, throttled_s)):
            self._tried_at = self._tried[successor] = now
            self._transfer.start(successor, lambda _: None, is_urgent=is_urgent)

    def _throttled_s(self, now: float) -> float:
        """Return the latency of a disk that does not hang, but keeps delaying proposals; else 0."""
        shared, own = self._shared, self._shared.disk_latency
        lasting_s = min(own.last_s, own.age_s(now))
        is_full = shared.journal.unsynced_bytes >= shared.flow.backlog_bytes
        return lasting_s if is_full and lasting_s > shared.timing.disk_slow_ms / 1000 else 0.0

    def _is_due(self, leader: LeaderState, now: float, *, is_urgent: bool) -> bool:
        timing, watch = self._shared.timing, self._watch
        if self._transfer.current is not None:
            return False
        if is_urgent:
            return now - self._tried_at >= timing.disk_stall_ms / 1000
        if watch.has_hung_call:
            return now - self._tried_at >= timing.disk_task_stall_ms / 1000
        # Acknowledgements reveal nothing about the followers' background work. If that hangs too,
        # a second attempt would make leadership circle.
        return max(self._tried_at, leader.elected_at) < watch.noticed_at

    def _storing(self, leader: LeaderState, now: float) -> set[str]:
        """Return the members whose disks do not appear to hang."""
        shared = self._shared
        latencies = {peer: it.latency for peer, it in leader.replication.followers.items()}
        if not shared.disk.queue.is_saving:
            latencies[shared.name] = shared.disk_latency
        return {name for name, latency in latencies.items() if not self._hangs(latency, now)}

    def _hangs(self, latency: WriteLatency, now: float) -> bool:
        """Tell a hung disk from a slow one. The limit backs off after a slow write has finished."""
        timing = self._shared.timing
        limit_s = min(SLOWER_FACTOR * latency.last_s, timing.disk_patience_ms / 1000)
        return latency.age_s(now) > max(limit_s, timing.disk_stall_ms / 1000)

    def _is_healthier(self, latency: WriteLatency, now: float, own_s: float) -> bool:
        """Until a follower has been measured, assume the usual latency of this node's disk."""
        follower_s = max(latency.last_s or self._shared.disk_latency.last_s, latency.age_s(now))
        return SLOWER_FACTOR * follower_s < own_s

    def _successor(self, leader: LeaderState, now: float, own_s: float) -> str | None:
        journal, followers = self._shared.journal, leader.replication.followers
        # A hung read or metadata write stops replication, so lag is then no fault of a follower.
        least = 0 if self._watch.has_hung_call else min(journal.durable_index, journal.commit)
        healthier = [
            (-self._tried.get(peer, -inf), followers[peer].match, peer)
            for peer in self._transfer.candidates(leader)
            if followers[peer].match >= least
            and self._is_healthier(followers[peer].latency, now, own_s)
        ]
        return max(healthier)[-1] if healthier else None
