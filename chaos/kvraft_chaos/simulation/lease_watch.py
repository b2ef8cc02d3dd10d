"""Checks that leases and waits end in time, by the true time: never early, and late by a bound.

The model tells what ends and when by cluster time; here it is measured in simulated time, whatever
the nodes' clocks did.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from kvraft.core.commands import Command
from kvraft.core.results import CasResult, LeaseResult, LockRequestState, PutResult, Refused, Result
from kvraft_chaos.model.state import Lease
from kvraft_chaos.model.store import Model
from kvraft_chaos.simulation.application import Store
from kvraft_chaos.simulation.applied_log import AppliedEntry, AppliedLog
from kvraft_chaos.simulation.node import SimulatedNode
from kvraft_client.policy.progress import LeaseClock, LeaseState

# -- The published bound of how late a lease may end, computed in simulated time
#
# For each change of leader min(smallest TTL / 4, 10 s) and a commit, plus the time without a
# leader, stalls, and the time in which proposals wait for a leadership transfer. In doubt, time
# counts as without a leader, because the check must have no false alarms.


SAMPLE = 0.1
"""Seconds between samples; a shorter outage delays no lease by more."""
COMMIT = 0.25
"""Seconds for a commit on a working cluster: the slowest normal fsync and two samples."""
TICK_MAX = 10.0
"""The longest pause between timestamps, as published."""


class Availability:
    """Sums up the time by which leases may be late."""

    def __init__(self, nodes: Mapping[str, SimulatedNode]) -> None:
        self._nodes = nodes
        self.excused = 0.0
        """Seconds since the start. A lease renewed at time `a` may be late by what was added since
        `a`.
        """
        self._before = 0.0
        self._worked = False
        self._leader = ("", 0)
        self._commit = 0

    def look(self, now: float) -> None:
        """Take a sample of the cluster; call it every `SAMPLE` seconds."""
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
        """Whether the leader's proposals are not being committed."""
        return leader.log.last_index > leader.commit_index == self._commit


def _period(leader: SimulatedNode) -> float:
    store = leader.ledger
    assert isinstance(store, Store)
    smallest_ms = store.machine.smallest_ttl_ms()
    return TICK_MAX if smallest_ms is None else min(smallest_ms / 4000.0, TICK_MAX)


# -- The check of leases


RATE_ERROR = 0.01
"""Largest clock rate error that is allowed."""
ROUNDING = 0.005
"""Seconds: timestamps are whole milliseconds, and reading a simulated clock takes time."""
SLACK = 0.5
"""Seconds added to the bound for committing the end of the lease, and for entries before it."""


@dataclass(slots=True)
class Timed:
    """Something that must end within a time."""

    limit_ms: int
    begun: float
    """Simulated time at which its newest renewal was first applied."""
    excused: float
    """What was excused before."""


@dataclass(slots=True)
class Ended:
    """A lease that expired."""

    index: int
    time: float
    ttl_ms: int


@dataclass(slots=True)
class Holder:
    """A client that relies on a lease, and its clock."""

    clock: LeaseClock
    now: Callable[[], float]


@dataclass(slots=True)
class Acked:
    """A grant, renewal or write with a TTL that was acknowledged to a client."""

    ttl_ms: int
    sent_true: float
    index: int


@dataclass(slots=True)
class LeaseWatch:
    """Looks at the model after every entry."""

    applied_log: AppliedLog
    availability: Availability
    model: Model
    live: dict[int, tuple[Lease, Timed]] = field(default_factory=dict)
    waiting: dict[int, Timed] = field(default_factory=dict)
    """By place: the waits for locks that have a limit."""
    ended: dict[int, list[Ended]] = field(default_factory=dict)
    holders: dict[int, Holder] = field(default_factory=dict)
    acked: dict[int, list[Acked]] = field(default_factory=dict)
    expired: int = 0

    def told(self, lease_id: int, ttl_ms: int, sent_true: float, index: int) -> None:
        """Note that a client was told that its lease holds, in answer to a request sent at
        `sent_true`.
        """
        self.acked.setdefault(lease_id, []).append(Acked(ttl_ms, sent_true, index))

    def on_applied(self, applied: AppliedEntry) -> None:
        """Check what has ended, and note what has begun or was renewed."""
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
        for place in self.model.places:
            wait_ms = None if place.tokens else place.request.wait_ms
            if wait_ms is not None and place.number not in self.waiting:
                self.waiting[place.number] = self._begin(wait_ms)

    def _begin(self, limit_ms: int) -> Timed:
        return Timed(limit_ms, self.applied_log.now(), self.availability.excused)

    def _check_end(self, lease_id: int, applied: AppliedEntry) -> None:
        lease, timed = self.live[lease_id]
        self._check_late("lease-late", lease_id, timed)
        self.ended.setdefault(lease_id, []).append(Ended(applied.index, applied.time, lease.ttl_ms))
        holder = self.holders.pop(lease_id, None)
        if holder is not None and holder.clock.state(holder.now()) is not LeaseState.LOST:
            detail = f"lease {lease_id} expired while its client counted on it"
            self.applied_log.report("lease-lost-while-held", detail)

    def _check_late(self, kind: str, name: object, timed: Timed) -> None:
        """Check that something that has not ended before now is not overdue."""
        allowed = timed.limit_ms / 1000.0 / (1.0 - RATE_ERROR) + SLACK
        allowed += self.availability.excused - timed.excused
        lasted = self.applied_log.now() - timed.begun
        if lasted > allowed:
            detail = f"{name} of {timed.limit_ms} ms lasted {lasted:.3f} s"
            self.applied_log.report(kind, f"{detail}, at most {allowed:.3f} s are promised")

    def judge(self) -> None:
        """Check at the end that nothing is overdue, and compare every end of a lease with all
        earlier acknowledgements.
        """
        for lease_id, (_, timed) in self.live.items():
            self._check_late("lease-late", lease_id, timed)
        for place, timed in self.waiting.items():
            self._check_late("waiter-late", place, timed)
        for lease_id, endings in self.ended.items():
            for acked in self.acked.get(lease_id, ()):
                end = next((each for each in endings if each.index > acked.index), None)
                earliest = acked.sent_true + acked.ttl_ms / 1000.0 * (1.0 - RATE_ERROR) - ROUNDING
                # With another TTL it is a later lease, which got the ID of a revoked one.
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
