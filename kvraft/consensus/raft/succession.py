"""Decides when a leader hands over, and to which follower.

A leader leaves only for a follower that is better in one order, so leadership cannot circle. From
the most important criterion to the least:

1. The node can commit: its disk does not hang, and it reaches a majority that stores entries.
2. The node has more disk space.
3. The node's disk is clearly faster.

A disk that hangs repeatedly would rise and fall in this order with each hang, so it counts as a
slow disk during and between its hangs, unless the leader's disk is delaying proposals.

A successor can also lose its election, for example if it needs the vote of a slow disk. A leader
that can commit then waits longer and longer before it chooses that follower again.

The leader judges latencies by acknowledgements, so its followers may run any release.
"""

from math import inf
from typing import Final, NamedTuple

from kvraft.consensus.interface import Fitness, Space
from kvraft.consensus.latency import SLOWER_FACTOR, WriteLatency
from kvraft.consensus.raft.disk_watch import DiskWatch
from kvraft.consensus.raft.leader import LeaderState
from kvraft.consensus.raft.storing import StoringPeers
from kvraft.consensus.raft.transfer import Transfer
from kvraft.consensus.shared import Shared

DEFEAT_BACKOFF: Final = 4
"""Factor by which each further lost election lengthens the pause before the next handover."""


class Survey(NamedTuple):
    """What the leader knows of the members at one moment."""

    fitness: dict[str, Fitness]
    silent: set[str]
    """The peers that do not answer the leader's heartbeats."""
    responsive: set[str]
    """The other members, including the leader, whose disks do not appear to hang."""
    storing: set[str]
    """Those of `responsive` that are connected, and whose disks are not full."""


class Succession:
    """Transfers leadership to a fitter follower, and sets `LeaderState.is_blocked`."""

    def __init__(
        self, shared: Shared, watch: DiskWatch, transfer: Transfer, peers: StoringPeers
    ) -> None:
        self._peers = peers
        self._shared, self._watch, self._transfer = shared, watch, transfer
        self._poll_at = self._tried_at = -inf
        self._tried: dict[str, float] = {}  # when each follower was chosen for the current cause
        self._chosen: str | None = None  # the successor whose election has not ended yet
        self._defeats: dict[str, tuple[float, float]] = {}  # the end and length of each pause

    def on_leader(self, name: str) -> None:
        """Record the winner of an election, which may be this node."""
        chosen, self._chosen, timing = self._chosen, None, self._shared.timing
        self._defeats.pop(name, None)
        if chosen is not None and chosen != name:
            _, pause_s = self._defeats.get(chosen, (0.0, timing.disk_stall_ms / 1000))
            pause_s = min(DEFEAT_BACKOFF * pause_s, timing.disk_memory_ms / 1000)
            self._defeats[chosen] = self._shared.runtime.now() + pause_s, pause_s

    def poll(self, leader: LeaderState, now: float) -> None:
        shared, timing = self._shared, self._shared.timing
        throttled_s = self._throttled_s(now) if leader.proposals.held else 0.0
        stall_s = max(self._watch.hung_s, throttled_s)
        if not (stall_s or leader.is_blocked) and now < self._poll_at:
            return
        self._poll_at = now + timing.measure_disk_ms / 1000
        survey, is_quorum = self._survey(leader, now), shared.configuration.is_quorum
        can_send = not shared.disk.queue.is_saving
        leader.is_blocked = shared.disk_stalled and not (can_send and is_quorum(survey.responsive))
        can_commit = is_quorum(survey.storing)
        leader.stuck_since = inf if can_commit else min(leader.stuck_since, now)
        if can_commit and not stall_s and survey.fitness[shared.name].space is Space.AMPLE:
            self._tried = {}
            return
        if self._transfer.current or now - self._tried_at < timing.disk_stall_ms / 1000:
            return
        is_urgent = shared.disk_stalled or bool(throttled_s)
        if not (is_urgent or self._may_leave_hung_work(leader, now)):
            stall_s = 0.0
        if successor := self._successor(leader, survey, now, stall_s):
            self._tried_at = self._tried[successor] = now
            self._chosen = successor
            cause = self._cause(survey, stall_s)
            shared.runtime.event(f"{cause}: handing leadership over to {successor}", warning=True)
            self._transfer.start(successor, lambda _: None, is_urgent=is_urgent)

    def best(self, leader: LeaderState, now: float) -> str | None:
        """Return the fittest responding voter, for a leader that has to leave in any case."""
        survey = self._survey(leader, now)
        candidates = self._transfer.candidates(leader)
        return max(candidates, key=lambda it: self._rank(leader, survey, it, now), default=None)

    # -- the state of the members
    def _survey(self, leader: LeaderState, now: float) -> Survey:
        shared = self._shared
        fitness = {it: shared.application.fitness(it) for it in (shared.name, *shared.peers)}
        silent = {peer for peer in shared.peers if not leader.contact.is_recent(peer, now)}
        responsive = {it for it in shared.peers if self._peers.is_responsive(it, fitness[it])}
        storing = set(filter(self._peers.stores_entries, shared.peers))
        if not (shared.disk.queue.is_saving or shared.disk_latency.hangs(now, shared.timing)):
            responsive.add(shared.name)
            if fitness[shared.name].space is not Space.FULL:
                storing.add(shared.name)
        return Survey(fitness, silent, responsive, storing)

    def _throttled_s(self, now: float) -> float:
        """Return the latency of a disk that does not hang, but keeps delaying proposals; else 0."""
        shared, own = self._shared, self._shared.disk_latency
        lasting_s = min(own.last_s, own.age_s(now))
        is_full = shared.journal.unsynced_bytes >= shared.flow.backlog_bytes
        return lasting_s if is_full and lasting_s > shared.timing.disk_slow_ms / 1000 else 0.0

    def _has_waited_enough(self, leader: LeaderState, now: float) -> bool:
        """Return whether a leader that cannot commit should give up.

        Until its first commit, a leader takes its slow followers for hung ones. Its successor could
        make the same mistake, and hand back.
        """
        timing = self._shared.timing
        limit_ms = timing.stuck_ms if leader.may_propose else timing.disk_patience_ms
        return now - leader.stuck_since >= limit_ms / 1000

    def _may_leave_hung_work(self, leader: LeaderState, now: float) -> bool:
        """Return whether a hung read or background operation is a cause to hand over now."""
        if self._watch.has_hung_call:
            return now - self._tried_at >= self._shared.timing.disk_task_stall_ms / 1000
        # Acknowledgements reveal nothing about the followers' background work. If that hangs too,
        # a second attempt would make leadership circle.
        return max(self._tried_at, leader.elected_at) < self._watch.noticed_at

    # -- the choice
    def _successor(
        self, leader: LeaderState, survey: Survey, now: float, stall_s: float
    ) -> str | None:
        """Return the fittest of the followers that would lead better than this node, or None."""
        journal, followers = self._shared.journal, leader.replication.followers
        # A hung read or metadata write stops replication, so lag is then no fault of a follower.
        least = 0 if self._watch.has_hung_call else min(journal.durable_index, journal.commit)
        better = [
            (-self._tried.get(peer, -inf), self._rank(leader, survey, peer, now), peer)
            for peer in self._transfer.candidates(leader)
            if followers[peer].match >= least
            and self._could_commit(leader, survey, peer)
            and self._is_better(leader, survey, peer, now, stall_s)
        ]
        return max(better)[-1] if better else None

    def _could_commit(self, leader: LeaderState, survey: Survey, peer: str) -> bool:
        """Return whether a follower stores entries, and reaches a majority that stores them."""
        shared, reach = self._shared, survey.fitness[peer].reach
        is_quorum = shared.configuration.is_quorum
        if reach is None:
            # A futile election would stop the reads, unless the leader serves none anyway.
            reached = survey.storing | survey.silent if leader.is_blocked else survey.storing
        else:
            reached = survey.storing & {shared.name, peer, *reach}
            reached |= {name for name in survey.silent if reach.get(name)}
        return peer in survey.storing and is_quorum(reached)

    def _is_better(
        self, leader: LeaderState, survey: Survey, peer: str, now: float, stall_s: float
    ) -> bool:
        """Compare a follower that could commit with this node. `stall_s` is 0 without a stall."""
        shared, theirs = self._shared, survey.fitness[peer]
        is_faster = self._is_faster(leader.replication.followers[peer].latency, now, stall_s)
        own, space = survey.fitness[shared.name].space, _space_to_lead(theirs)
        if leader.is_blocked or stall_s > shared.disk_latency.hang_limit_s(shared.timing):
            return is_faster and (space >= own or not self._can_outlast_hang(leader, now, stall_s))
        if leader.stuck_since < inf:
            return self._has_waited_enough(leader, now)
        if peer in self._defeats and now < self._defeats[peer][0]:
            return False
        has_more = min(space, self._space_of_majority(survey)) > own
        is_faster = is_faster and not self._may_hang_again(leader, theirs, now)
        return (has_more and not theirs.is_hung) or (is_faster and space >= own)

    def _can_outlast_hang(self, leader: LeaderState, now: float, stall_s: float) -> bool:
        """Return whether this hang delays no write, and will probably end as the last one did.

        A successor with less space would refuse puts, and hand back as soon as the hang ends.
        """
        timing, watch = self._shared.timing, self._watch
        is_harmless = not (leader.is_blocked or leader.proposals.held or watch.has_hung_call)
        is_repeat = now - watch.recovered_at < timing.disk_memory_ms / 1000
        return is_harmless and is_repeat and stall_s < timing.disk_patience_ms / 1000

    def _may_hang_again(self, leader: LeaderState, theirs: Fitness, now: float) -> bool:
        """Return whether a follower has hung recently. Delayed proposals outweigh that risk."""
        is_recent = now - theirs.hung_at < self._shared.timing.disk_memory_ms / 1000
        return is_recent and not leader.proposals.held

    def _space_of_majority(self, survey: Survey) -> Space:
        """Return the most space that is of use to a leader, which needs a majority to store."""
        spaces = {name: int(each.space) for name, each in survey.fitness.items()}
        return Space(self._shared.configuration.reached(spaces, Space.FULL))

    def _is_faster(self, latency: WriteLatency, now: float, own_s: float) -> bool:
        return SLOWER_FACTOR * self._write_s(latency, now) < own_s

    def _write_s(self, latency: WriteLatency, now: float) -> float:
        """Until a follower has been measured, assume the usual latency of this node's disk."""
        return max(latency.last_s or self._shared.disk_latency.last_s, latency.age_s(now))

    def _rank(
        self, leader: LeaderState, survey: Survey, peer: str, now: float
    ) -> tuple[bool, Space, bool, int, str]:
        """Return a follower's position in the order. Among equals, the longest log is best."""
        fitness, follower = survey.fitness[peer], leader.replication.followers[peer]
        is_able = self._could_commit(leader, survey, peer) and not fitness.is_hung
        is_fast = self._write_s(follower.latency, now) <= self._shared.timing.disk_slow_ms / 1000
        return is_able, _space_to_lead(fitness), is_fast, follower.match, peer

    def _cause(self, survey: Survey, stall_s: float) -> str:
        shared = self._shared
        if stall_s:
            return "the disk is slow or hangs"
        if survey.fitness[shared.name].space is not Space.AMPLE:
            return f"only {shared.disk.gauge.usage().free_bytes >> 20} MiB of disk space left"
        return "no majority of the reachable members stores entries"


def _space_to_lead(fitness: Fitness) -> Space:
    """A follower without a margin could be low on space as soon as it leads, and leave again."""
    return fitness.space if fitness.has_margin else min(fitness.space, Space.LOW)
