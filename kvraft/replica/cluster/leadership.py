"""Background duties of the leader: cluster time, membership records, and leadership transfer."""

from collections.abc import Callable, Mapping
from math import inf

from kvraft.consensus.interface import Consensus, Hello, NotHandedOver
from kvraft.core.format.commands import (
    EMPTY_SLOT,
    Bootstrap,
    Configure,
    Member,
    MemberDisk,
    Outcome,
    Reason,
    Upgrade,
)
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import Refused
from kvraft.core.view import StoreView
from kvraft.problems import Problem
from kvraft.replica.cluster import restores
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, BarrierDone, Caller, Deadlines, Done, RequestFailure

# -- Cluster time
#
# Cluster time is the clock formed by the timestamps of log entries. It starts at 0, and pauses
# while there is no leader or the log is stalled. Leases and locks never expire earlier than a
# client expects, for two reasons. Cluster time never runs faster than the leader's clock, and a
# keepalive gets its timestamp only after the client has sent it.
#
# A leader that is behind also pauses cluster time just before the expiry of a lease whose keepalive
# it has received. It never makes up a pause, because cluster time would then run too fast.

PAUSE_SHARE = 0.1
"""The long-term maximum fraction of time for which a leader may pause cluster time."""


class ClusterClock:
    """Advances cluster time while this node is the leader."""

    def __init__(
        self, cluster_time_ms: int, now: float, step_max_ms: int, pause_max_ms: int = 0
    ) -> None:
        """`step_max_ms` is the most that cluster time may advance at once, even after a stall."""
        self._step_max = step_max_ms / 1000.0
        self._pause_left = self._pause_max = pause_max_ms / 1000.0
        self._seconds = cluster_time_ms / 1000.0
        self._last = now

    def skip(self, now: float) -> None:
        """Let cluster time stand still until `now`."""
        self._last = now

    def advance(self, now: float, until_ms: float = inf) -> int:
        """Advance and return cluster time in ms. Must be called in every loop iteration.

        Cluster time pauses at `until_ms` until the pause budget is used up. An earlier call may
        have returned a later time, but the caller must ensure that no log entry has a timestamp
        after `until_ms`.
        """
        step = min(max(now - self._last, 0.0), self._step_max)
        self._seconds += step
        self._last = now
        if self._pause_left < self._pause_max:
            self._pause_left = min(self._pause_left + step * PAUSE_SHARE, self._pause_max)
        if (excess := self._seconds - (until_ms + 0.5) / 1000) > 0:  # 0.5 survives the rounding
            pause = min(excess, self._pause_left)
            self._seconds -= pause
            self._pause_left -= pause
        return int(self._seconds * 1000)


# -- Empty entries, which make leases and lock requests expire on time
#
# Leases and lock requests can expire only when a log entry is applied, so the leader proposes an
# empty entry at each expiry time. It also proposes one periodically, so that a new leader resumes
# from a recent timestamp. The period is a quarter of the shortest TTL or keepalive timeout, up to
# 10 s. A failover delays an expiry by at most one period plus the election and one commit.


class Ticker:
    """Decides when the leader must propose an empty entry to advance cluster time."""

    def __init__(self, period_max_ms: int) -> None:
        self._period_max_ms = period_max_ms
        self._index = -1
        self._deadline_ms: int | None = None
        self._period_ms = 0

    def due(self, store: StoreView, stamp_ms: int) -> bool:
        """Return whether a log entry is needed now, to advance cluster time to `stamp_ms`."""
        if store.index != self._index:
            self._refresh(store)
        deadline = self._deadline_ms
        if deadline is None:
            return False
        return deadline <= stamp_ms or stamp_ms - store.cluster_time_ms >= self._period_ms

    def overdue(self, store: StoreView) -> bool:
        """Return whether any lease or lock request is past its deadline but not yet expired."""
        if store.index != self._index:
            self._refresh(store)
        deadline = self._deadline_ms
        return deadline is not None and deadline <= store.cluster_time_ms

    def _refresh(self, store: StoreView) -> None:
        self._index = store.index
        self._deadline_ms = store.next_deadline_ms()
        if self._deadline_ms is None:
            return
        smallest_ttl = store.leases.smallest_ttl_ms()
        period = self._period_max_ms
        if smallest_ttl is not None:
            period = min(period, smallest_ttl // 4)
        if len(store.locks):
            period = min(period, store.limits.attach_ms // 4)
        self._period_ms = period


# -- The member table: bootstrap, and members that return with a new disk
#
# The replicated member table stores each member's name and the ID of its data directory (disk ID).


Submit = Callable[[Bootstrap | MemberDisk | Configure | Upgrade, Done], None]


class MemberProposer:
    """Proposes the commands that bootstrap the cluster and change its members or their disk IDs."""

    def __init__(
        self,
        consensus: Consensus,
        limits: ReplicaLimits,
        now: float,
        *,
        submit: Submit,
        random: Callable[[], float],
        unix_ms: Callable[[], int],
        warn: Callable[[str], None],
    ) -> None:
        self._consensus = consensus
        self._limits = limits
        self._submit = submit
        self._random = random
        self._unix_ms, self._warn = unix_ms, warn
        self._clock_problem: Problem | None = None
        self._leading_since = now
        self._bootstrapping = False
        self._joined_at: dict[tuple[str, int], float] = {}
        self._joining = 0
        self.is_configuring = False
        """Whether a configuration change has been proposed and not yet applied."""

    @property
    def is_joining(self) -> bool:
        """Whether the ID of a member's new data directory is proposed but not yet applied."""
        return self._joining > 0

    def step(self, store: StoreView, now: float) -> None:
        """Bootstrap the cluster, after waiting briefly for all members to connect."""
        if store.cluster_id or self._bootstrapping:
            return
        known, status = self._consensus.known_peers(), self._consensus.status()
        names = sorted((status.name, *(peer.name for peer in status.peers)))
        waited_ms = (now - self._leading_since) * 1000
        if len(known) < len(names) and waited_ms < self._limits.bootstrap_wait_ms:
            return
        unix_ms, earlier = self._unix_ms(), self._clock_problem
        offset_s = self._limits.restore_offset_s
        self._clock_problem = restores.clock_problem(status.name, store, unix_ms, offset_s)
        if self._clock_problem:
            if earlier is None:
                self._warn(str(self._clock_problem))
            return
        self._bootstrapping = True
        members = tuple(_member(name, known.get(name)) for name in names)
        cluster_id = 1 + int(self._random() * (1 << 53)) * 1021 % ((1 << 63) - 2)
        plain = Bootstrap(cluster_id, members, ApplyLimits())
        self._submit(restores.dated(plain, store, unix_ms + offset_s * 1000), self._bootstrapped)
        if restores.is_restored(store):
            # A restored cluster can serve after this entry, so the same entry sets its version.
            absent = tuple(each.name for each in members if each.disk_id == EMPTY_SLOT)
            newest = min(each.command_version for each in members if each.name not in absent)
            self._submit(Upgrade(newest, absent), lambda _: None)

    def problems(self) -> tuple[Problem, ...]:
        """Return why this leader does not bootstrap its restored cluster."""
        return (self._clock_problem,) if self._clock_problem else ()

    def join(self, name: str, disk_id: int, command_version: int, now: float) -> None:
        """Propose the ID of a joining member's data directory. Repeated requests are throttled."""
        if self.is_configuring:
            return
        asked = self._joined_at.get((name, disk_id))
        if asked is not None and (now - asked) * 1000 < self._limits.join_retry_ms:
            return
        self._joined_at[(name, disk_id)] = now
        self._joining += 1
        self._submit(MemberDisk(Member(name, disk_id, command_version)), self._joined)

    def renew(self, store: StoreView, disks: Mapping[str, int]) -> None:
        """Propose new IDs for the members' data directories (disk ID rotation), in one entry."""
        for name, disk_id in disks.items():
            # Skip a new learner whose addition has not been applied yet.
            if member := store.members.get(name):
                self._joining += 1
                renewed = Member(name, disk_id, member.command_version)
                self._submit(MemberDisk(renewed), self._joined)

    def configure(self, wanted: Configure | Upgrade, done: Done) -> None:
        """Propose new members or a new version. Join requests are ignored until it completes."""

        def answered(outcome: Answer | RequestFailure) -> None:
            self.is_configuring = False
            done(outcome)

        self.is_configuring = True
        self._submit(wanted, answered)

    def _joined(self, outcome: Answer | RequestFailure) -> None:
        """Handle the result of a disk ID proposal. No retry is needed: the member asks again."""
        self._joining -= 1
        if isinstance(outcome, Answer) and isinstance(outcome.result, Refused):
            self._warn(f"a member's new disk ID was rejected: {outcome.result.message}")

    def _bootstrapped(self, outcome: Answer | RequestFailure) -> None:
        if isinstance(outcome, RequestFailure):  # the bootstrap failed, so allow a retry
            self._bootstrapping = False


def _member(name: str, hello: Hello | None) -> Member:
    if hello is None:
        return Member(name, EMPTY_SLOT)
    return Member(hello.name, hello.disk_id, hello.command_version)


# -- Leadership transfer on request
#
# A transfer is abandoned after one election timeout, even if the caller's deadline is different.


class LeadershipTransfer:
    """Passes requests for a leadership transfer to consensus, and enforces their deadlines."""

    def __init__(self, consensus: Consensus, leader: Callable[[], str | None]) -> None:
        """`leader` returns the leader's name."""
        self._consensus = consensus
        self._leader = leader
        self.deadlines: Deadlines[Caller[RequestFailure | None]] = Deadlines()

    def start(self, to: str | None, deadline: float, done: BarrierDone) -> None:
        """Transfer leadership to `to`, or to the fittest voter if `to` is None.

        If the deadline passes, the outcome is UNKNOWN, because the target may still take over.
        """
        caller: Caller[RequestFailure | None] = Caller(deadline, done)
        self.deadlines.add(caller)

        def finished(why_not: NotHandedOver | None) -> None:
            self.deadlines.discard(caller)
            caller.finish(None if why_not is None else self.refused(why_not))

        self._consensus.transfer_leadership(to, finished)

    def expire(self, now: float) -> None:
        """Report the outcome UNKNOWN to callers that timed out. The transfer continues."""
        for caller in self.deadlines.take_due(now):
            text = "the deadline passed before another node became the leader"
            caller.finish(RequestFailure(Reason.DEADLINE, Outcome.UNKNOWN, text))

    def refused(self, found: NotHandedOver) -> RequestFailure:
        """Convert a failed leadership transfer, or a request to a non-leader, into an error."""
        if found.may_yet:
            return RequestFailure(Reason.UNKNOWN_RESULT, Outcome.UNKNOWN, found.why)
        if found.silent:
            return RequestFailure(Reason.MEMBER_SILENT, Outcome.NOT_APPLIED, found.why)
        leader = self._leader()
        if leader is None:
            text = f"{found.why}, and no leader is known"
            return RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, text)
        return RequestFailure(Reason.NOT_LEADER, Outcome.NOT_APPLIED, found.why, leader)
