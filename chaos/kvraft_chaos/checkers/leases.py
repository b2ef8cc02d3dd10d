"""Checks that leases expire on time, and that all keys of a lease are deleted in one revision.

Both bounds refer to the last acknowledged renewal. A lease must not expire earlier than one TTL
after that renewal was sent. It should expire no later than one TTL after the response arrived.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace

from kvraft_chaos.checkers.store_log import (
    Change,
    TimedCall,
    contradicted,
    final_log,
    timed_calls,
    writes,
)
from kvraft_chaos.checkers.verdict import Finding, MissedLimit, Verdict, gravest
from kvraft_chaos.history.events import Event

TIMES, KEYS = "lease times", "lease keys"
MS = 1_000_000
RATE_ERROR = 0.01
"""Maximum relative difference between clock rates that the check tolerates."""
LATE_MS = 4_000
"""Maximum time by which a lease may outlive its TTL while no fault is active. The limit allows for
a busy machine, and for the interval between the leader's expiry checks (a quarter of the smallest
TTL). It also allows two election timeouts of 1.1 s, because a node that returns after a fault can
trigger a leader change.
"""


@dataclass(slots=True)
class ObservedLease:
    """The calls in a history that concern one lease."""

    grant: TimedCall
    renewals: list[TimedCall] = field(default_factory=list)
    """The acknowledged calls that started or restarted the lease's TTL: its grant and renewals."""
    unsure: bool = False
    """Whether a renewal got no response. Such a renewal may have taken effect at any time."""
    revoke: TimedCall | None = None
    written: dict[str, TimedCall] = field(default_factory=dict)
    """Maps each key to the acknowledged write that attached it to the lease."""
    alive: list[TimedCall] = field(default_factory=list)
    """The reads that found one of the lease's keys, and so prove that the lease still existed."""
    gone: list[TimedCall] = field(default_factory=list)
    """The calls whose responses show that the lease no longer existed."""

    @property
    def ttl_ns(self) -> int:
        return int(self.grant.argument["ttl_ms"]) * MS

    @property
    def last_renewal(self) -> TimedCall:
        """The most recently sent lease renewal that the store acknowledged."""
        return max(self.renewals, key=lambda each: each.sent_ns)

    @property
    def earliest_ns(self) -> int:
        """The earliest time at which the lease may expire."""
        return self.last_renewal.sent_ns + int(self.ttl_ns * (1 - RATE_ERROR))

    @property
    def latest_ns(self) -> int | None:
        """The latest time at which the lease should expire.

        None if a renewal got no response, because that renewal may have extended the lease.
        """
        if self.unsure:
            return None
        return max(each.ended_ns for each in self.renewals) + int(self.ttl_ns * (1 + RATE_ERROR))

    @property
    def first_gone(self) -> TimedCall | None:
        """The first call whose response showed that the lease had expired.

        None if there is no such call, or if the lease may have been revoked instead of expiring.
        """
        first = min(self.gone, key=lambda each: each.ended_ns, default=None)
        if first is None or self.revoke is None:
            return first
        return None if self.revoke.invoke.index < first.ended_index else first

    @property
    def ends(self) -> list[TimedCall]:
        """The calls whose responses prove that the lease has expired or was revoked."""
        revoke = self.revoke
        if revoke is not None and (revoke.is_ok or revoke.failed_with("LEASE_NOT_FOUND")):
            return [revoke, *self.gone]
        return self.gone

    @property
    def last_alive(self) -> TimedCall | None:
        return max(self.alive, key=lambda each: each.sent_ns, default=None)

    @property
    def late_ms(self) -> float:
        """The time in milliseconds by which the lease is known to have outlived its TTL."""
        latest_ns, last = self.latest_ns, self.last_alive
        if latest_ns is None or last is None:
            return 0.0
        return max(0.0, (last.sent_ns - latest_ns) / MS)


def check_lease_times(events: Iterable[Event], healed: str) -> Finding:
    """Check that no lease expires early, and that no lease expires late while no fault is active.

    Late expiry is checked only for the leases that the workload creates after the last fault. Their
    keys have the prefix given in `healed`.
    """
    leases = _observed(timed_calls(events))
    wrong = (each for lease in leases for each in _wrong_times(lease, healed))
    return gravest(wrong) or _figures(leases)


def _wrong_times(lease: ObservedLease, healed: str) -> Iterator[Finding]:
    first, last = lease.first_gone, lease.last_alive
    if first is not None and first.ended_ns < lease.earliest_ns:
        early_ms = (lease.earliest_ns - first.ended_ns) / MS
        ended = f"expired {early_ms:.0f} ms early (event {first.ended_index})"
        yield _invalid(TIMES, lease, ended, lease.last_renewal, first)
    over = min(lease.ends, key=lambda each: each.ended_index, default=None)
    if over is not None:
        cause = "was revoked" if over is lease.revoke and over.is_ok else "had expired"
        lives = (*lease.alive, *lease.renewals, *lease.written.values())
        for sign in [each for each in lives if each.follows(over)][:1]:
            lived = f"existed again (event {sign.ended_index}) after it {cause}"
            yield _invalid(TIMES, lease, lived, over, sign)
    is_healed = any(key.startswith(healed) for key in lease.written)
    if is_healed and last is not None and lease.late_ms > LATE_MS:
        lived = f"expired {lease.late_ms:.0f} ms late, although no fault was active"
        missed = MissedLimit(last.sent_ns - round(lease.late_ms * MS), last.sent_ns, LATE_MS)
        yield replace(_invalid(TIMES, lease, lived, lease.last_renewal, last), missed=missed)


def _figures(leases: Sequence[ObservedLease]) -> Finding:
    ended = [(each, each.first_gone) for each in leases]
    late_ms = [(gone.ended_ns - each.earliest_ns) / MS for each, gone in ended if gone is not None]
    if not late_ms:
        return Finding(TIMES, Verdict.UNKNOWN, "no lease expiry was observed")
    at_least_ms = max(each.late_ms for each in leases)
    sentence = (
        f"{len(late_ms)} of {len(leases)} leases were seen to expire, none early; the largest "
        f"delay was {at_least_ms:.0f} to {max(late_ms):.0f} ms, including periods with faults"
    )
    return Finding(TIMES, Verdict.VALID, sentence)


def check_lease_keys(events: Iterable[Event], prefix: str, healed: str) -> Finding:
    """Check that the keys of a lease are deleted in one revision, and that
    none outlives the lease.
    """
    calls = timed_calls(events)
    log = final_log(calls, prefix)
    if log is None:
        return Finding(KEYS, Verdict.UNKNOWN, "the change log of the leases' keys was not read")
    wrong = contradicted(KEYS, writes(calls), log)
    if wrong is not None:
        return wrong
    leases = _observed(calls)
    present, deleted = _ends(log)
    healed_ns = next((call.sent_ns for call in calls if call.key.startswith(healed)), None)
    read = next(it for it in reversed(calls) if (it.f, it.key, it.is_ok) == ("log", prefix, True))
    late = None
    for lease in leases:
        revisions = {deleted[key] for key in lease.written if key in deleted}
        left = [key for key in lease.written if key in present]
        if len(revisions) > 1 or (revisions and left):
            torn = f"was not deleted atomically: revisions {sorted(revisions)}, remaining {left}"
            return _invalid(KEYS, lease, torn, *lease.written.values())
        end = next((each for each in lease.ends if read.follows(each)), None)
        if left and end is not None:
            kept = f"still had {left} after it had ended (event {end.ended_index})"
            return _invalid(KEYS, lease, kept, end, read, *lease.written.values())
        latest_ns = lease.latest_ns
        if not left or latest_ns is None or healed_ns is None:
            continue
        missed = MissedLimit(max(latest_ns, healed_ns), read.sent_ns, LATE_MS)
        late_ms = (read.sent_ns - missed.begun_ns) / MS
        if late is None and late_ms > LATE_MS:  # a later lease may still show a violation of safety
            kept = f"still had {left} {late_ms:.0f} ms after its expiry, with no fault active"
            late = replace(_invalid(KEYS, lease, kept, *lease.written.values()), missed=missed)
    sentence = f"{len(deleted)} keys were deleted, in one revision for each lease"
    return late or Finding(KEYS, Verdict.VALID, sentence)


def _observed(calls: Sequence[TimedCall]) -> list[ObservedLease]:
    """Group the calls by the lease that they concern.

    This assumes that the workload attaches each key to a lease once, and never deletes a key
    itself.
    """
    leases: dict[int, ObservedLease] = {}
    by_key: dict[str, ObservedLease] = {}
    for call in calls:
        if call.f == "grant" and call.is_ok:
            leases[call.result["lease_id"]] = ObservedLease(call, [call])
            continue
        if call.f == "get" and call.is_ok and call.key in by_key:
            reads = by_key[call.key]
            (reads.gone if call.result["value"] is None else reads.alive).append(call)
            continue
        lease = leases.get(call.argument.get("lease_id", 0))
        if lease is None:
            continue
        if call.f == "revoke" and lease.revoke is None:
            lease.revoke = call
        elif call.f == "keep_alive":
            _renewed(lease, call)
        elif call.f == "put_leased" and call.is_ok:
            lease.written[call.key] = call
            by_key[call.key] = lease
        elif call.f == "put_leased" and call.failed_with("LEASE_NOT_FOUND"):
            lease.gone.append(call)
    return list(leases.values())


def _renewed(lease: ObservedLease, call: TimedCall) -> None:
    if not call.is_ok:
        lease.unsure = True
    elif call.result["alive"]:
        lease.renewals.append(call)
    else:
        lease.gone.append(call)


def _ends(log: Iterable[Change]) -> tuple[set[str], dict[str, int]]:
    """Return the keys that still exist, and the revision at which each deleted key was deleted."""
    present: set[str] = set()
    deleted: dict[str, int] = {}
    for change in log:
        if change.value is None:
            deleted[change.key] = change.revision
            present.discard(change.key)
        else:
            present.add(change.key)
    return present, deleted


def _invalid(checker: str, lease: ObservedLease, what: str, *calls: TimedCall) -> Finding:
    lease_id, ttl_ms = lease.grant.result["lease_id"], lease.grant.argument["ttl_ms"]
    sentence = f"lease {lease_id} (TTL {ttl_ms} ms) {what}"
    indexes = tuple(dict.fromkeys(index for call in calls for index in call.indexes))
    return Finding(checker, Verdict.INVALID, sentence, calls[-1].key or None, indexes)
