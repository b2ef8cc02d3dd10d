"""Checks that leases and lock wait timeouts never expire early, and never expire later than the
documented bound.

The reference model decides which leases expire, based on the timestamps in the log. This module
measures when they expire on the simulator's global clock, independently of the nodes' clocks.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from kvraft.core.format.commands import Command
from kvraft.core.format.results import (
    CasResult,
    LeaseResult,
    LockRequestState,
    PutResult,
    Refused,
    Result,
)
from kvraft_client._policy.leases import LeaseClock, LeaseState
from kvraft_sim.cluster.application import Store
from kvraft_sim.cluster.applied_log import AppliedEntry, AppliedLog
from kvraft_sim.cluster.node import SimulatedNode
from kvraft_sim.model.state import Lease
from kvraft_sim.model.store import Model

# -- The documented bound on late lease expiry
# A lease may expire late for two reasons:
# - Each leader change may add the time of one commit, plus a quarter of the smallest TTL (at most
#   10 s).
# - Expiry may be postponed while the cluster has no leader, is stalled, or is transferring
#   leadership. To avoid false alarms, the check assumes such a state whenever it is unsure.


SAMPLE = 0.1
"""Interval between availability samples, in seconds. Shorter outages can go unnoticed."""
COMMIT = 0.25
"""Seconds allowed for a commit on a healthy cluster. This covers the slowest normal fsync, plus two
intervals of the availability sampling.
"""
TICK_MAX = 10.0
"""Maximum interval, in seconds, at which the leader advances the cluster's clock by writing a
timestamp to the log. The manual documents this value.
"""


class Availability:
    """Measures the cluster's total downtime. A lease may expire late by as long as the cluster was
    unavailable.
    """

    def __init__(self, nodes: Mapping[str, SimulatedNode]) -> None:
        self._nodes = nodes
        self.excused = 0.0
        """Total seconds for which the cluster has been unavailable, plus an allowance for each
        leader change. Any time added here after a lease's last renewal may delay the lease's
        expiry.
        """
        self._before = 0.0
        self._worked = False
        self._leader = ("", 0)
        self._commit = 0

    def sample(self, now: float) -> None:
        """Sample the cluster's availability. Call this method every `SAMPLE` seconds."""
        leader = self._leading()
        works = leader is not None and not leader.holds and not self._stuck(leader)
        if not (works and self._worked):
            self.excused += now - self._before
        if leader is not None:
            found = (leader.name, leader.term)
            if found != self._leader:
                self._leader = found
                self.excused += _period(leader) + COMMIT
            self._commit = leader.commit_index
        self._worked, self._before = works, now

    def _leading(self) -> SimulatedNode | None:
        """Return the newest leader, if it is running and has applied an entry of its own term."""
        leading = [node for node in self._nodes.values() if node.leads]
        if not leading:
            return None
        newest = max(leading, key=lambda node: node.term)
        return newest if not newest.paused and newest.term in newest.ledger.leading else None

    def _stuck(self, leader: SimulatedNode) -> bool:
        """Whether the leader has uncommitted entries, and its commit index has not advanced since
        the previous sample, or whether a full disk keeps it from appending entries.
        """
        if isinstance(leader.ledger, Store) and leader.ledger.disk.stops_log:
            return True
        return leader.log.last_index > leader.commit_index == self._commit


def _period(leader: SimulatedNode) -> float:
    store = leader.ledger
    assert isinstance(store, Store)
    smallest_ms = store.machine.store.leases.smallest_ttl_ms()
    return TICK_MAX if smallest_ms is None else min(smallest_ms / 4000.0, TICK_MAX)


# -- Checking lease expiry times


RATE_ERROR = 0.01
"""Maximum allowed clock drift, as a fraction of elapsed time."""
ROUNDING = 0.005
"""Tolerance, in seconds, for timestamp rounding and for the latency of clock reads."""
SLACK = 0.5
"""Extra seconds allowed for committing a lease's expiry and the log entries ahead of it."""


@dataclass(slots=True)
class ExpiryTimer:
    """The timer of a lease or of a lock wait, which must expire within a time limit."""

    limit_ms: int
    begun: float
    """Simulated time at which the lease was last renewed, or the lock wait started."""
    excused: float
    """The cluster's total downtime (`Availability.excused`) at the moment when the timer
    started.
    """


@dataclass(slots=True)
class Ended:
    """A lease that expired."""

    index: int
    time: float
    ttl_ms: int


@dataclass(slots=True)
class Holder:
    """A client that holds a lease, with the client's own clock and its estimate of the lease's
    expiry.
    """

    clock: LeaseClock
    now: Callable[[], float]


@dataclass(slots=True)
class Acked:
    """An acknowledged request that started or renewed a lease: a lease grant, a keepalive, or a
    write with a TTL.
    """

    ttl_ms: int
    sent_true: float
    index: int


@dataclass(slots=True)
class LeaseChecks:
    """Checks the timing of leases and lock waits after every applied log entry."""

    applied_log: AppliedLog
    availability: Availability
    model: Model
    live: dict[int, tuple[Lease, ExpiryTimer]] = field(default_factory=dict)
    waiting: dict[int, ExpiryTimer] = field(default_factory=dict)
    """The timers of the waiting lock requests that have a timeout, by lock request ID."""
    ended: dict[int, list[Ended]] = field(default_factory=dict)
    holders: dict[int, Holder] = field(default_factory=dict)
    acked: dict[int, list[Acked]] = field(default_factory=dict)
    expired: int = 0

    def acknowledged(self, lease_id: int, ttl_ms: int, sent_true: float, index: int) -> None:
        """Record that a client's lease grant or renewal was acknowledged. `sent_true` is the
        simulated time at which the request was sent.
        """
        self.acked.setdefault(lease_id, []).append(Acked(ttl_ms, sent_true, index))

    def on_applied(self, applied: AppliedEntry) -> None:
        """Update the expiry timers after a log entry has been applied.

        For each lease or lock wait that the entry expired, check that it did not expire too late.
        For each new lease or lock wait, start a timer.
        """
        for lease_id in self.model.expired:
            self.expired += 1
            self._check_end(lease_id, applied)
        before, self.live = self.live, {}
        for lease_id, lease in self.model.leases.items():
            known = before.get(lease_id)
            is_same = known is not None and known[0] is lease
            timed = known[1] if known and is_same else self._begin(lease.ttl_ms)
            self.live[lease_id] = lease, timed
        for change in self.model.lock_changes:
            wait = self.waiting.pop(change.place_id, None)
            if wait is not None and change.kind is LockRequestState.ENDED:
                self._check_late("waiter-late", change.key, wait)
        for record in self.model.lock_requests:
            wait_ms = None if record.tokens else record.request.wait_ms
            if wait_ms is not None and record.number not in self.waiting:
                self.waiting[record.number] = self._begin(wait_ms)

    def _begin(self, limit_ms: int) -> ExpiryTimer:
        return ExpiryTimer(limit_ms, self.applied_log.now(), self.availability.excused)

    def _check_end(self, lease_id: int, applied: AppliedEntry) -> None:
        lease, timed = self.live[lease_id]
        self._check_late("lease-late", lease_id, timed)
        self.ended.setdefault(lease_id, []).append(Ended(applied.index, applied.time, lease.ttl_ms))
        holder = self.holders.pop(lease_id, None)
        if holder is not None and holder.clock.state(holder.now()) is not LeaseState.LOST:
            detail = f"lease {lease_id} expired while its client counted on it"
            self.applied_log.report("lease-lost-while-held", detail)

    def _check_late(self, kind: str, name: object, timed: ExpiryTimer) -> None:
        """Report a violation if a lease or a lock wait has outlasted its timeout by more than the
        allowed delay.
        """
        allowed = timed.limit_ms / 1000.0 / (1.0 - RATE_ERROR) + SLACK
        allowed += self.availability.excused - timed.excused
        lasted = self.applied_log.now() - timed.begun
        if lasted > allowed:
            detail = f"{name} of {timed.limit_ms} ms lasted {lasted:.3f} s"
            self.applied_log.report(kind, f"{detail}, at most {allowed:.3f} s are promised")

    def judge(self) -> None:
        """Run the final checks of expiry times.

        No remaining lease or lock wait may be overdue. No lease may have expired less than one TTL
        after the client sent a renewal that the server acknowledged.
        """
        for lease_id, (_, timed) in self.live.items():
            self._check_late("lease-late", lease_id, timed)
        for number, timed in self.waiting.items():
            self._check_late("waiter-late", number, timed)
        for lease_id, endings in self.ended.items():
            for acked in self.acked.get(lease_id, ()):
                end = next((each for each in endings if each.index > acked.index), None)
                earliest = acked.sent_true + acked.ttl_ms / 1000.0 * (1.0 - RATE_ERROR) - ROUNDING
                # Compare only if the TTLs match. A different TTL means that the renewed lease was
                # revoked, and that the expired lease is a newer one with the same ID.
                if end is not None and end.ttl_ms == acked.ttl_ms and end.time < earliest:
                    detail = f"lease {lease_id} ended {end.time - acked.sent_true:.3f} s after the"
                    detail += f" sending of an acknowledged renewal of {acked.ttl_ms} ms"
                    self.applied_log.report("lease-early", detail)


def granted_by(command: Command, result: Result) -> tuple[int, int] | None:
    """Return (lease ID, TTL) if a result grants or renews a lease."""
    if isinstance(result, LeaseResult):
        return result.lease_id, result.ttl_ms
    ttl_ms = getattr(command, "ttl_ms", None)
    if ttl_ms is None or isinstance(result, Refused):
        return None
    if isinstance(result, PutResult) or (isinstance(result, CasResult) and result.succeeded):
        assert result.entry is not None
        return result.entry.lease_id, ttl_ms
    return None
