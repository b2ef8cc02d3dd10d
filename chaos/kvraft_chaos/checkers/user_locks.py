"""Checks the locks of a user's program.

A chaos workload records proofs that it held a lock. A user's program need not, so its client holds
a lock until it sends a release, unless the history records why the hold may have ended earlier.
"""

from bisect import bisect
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from kvraft_chaos.checkers.locks import (
    SECOND,
    TOKENS,
    HoldPeriod,
    Place,
    check_grants,
    check_periods,
    holdings,
)
from kvraft_chaos.checkers.store_log import TimedCall, timed_calls
from kvraft_chaos.checkers.verdict import Finding, Verdict
from kvraft_chaos.history.events import Event
from kvraft_client._policy.leases import LeaseClock

LOST = "STALE_FENCE", "LOCK_LOST"
"""The error reasons that the store and the client give for a write after a lock was lost."""
_ADVICE = (
    'record a TTL as "ttl_ms" in the argument of the acquire, the release of a lost lock as '
    "`fail`, and a crash as a release of type `info`"
)


def check_holders(events: Sequence[Event]) -> Finding:
    """Check that no lock was granted while another client held it."""
    calls = timed_calls(events)
    proven = holdings(calls)
    if (finding := check_periods(proven)).verdict is not Verdict.VALID:
        return finding
    ends = _HoldEnds(calls, events[-1].time_ns + 1)
    released = [ends.until_release(each) for each in proven]
    if (finding := check_periods(released)).verdict is Verdict.INVALID:
        reason = "a release that returns false does not excuse this"
        return replace(finding, sentence=f"{finding.sentence}; {reason}: {_ADVICE}")
    finding = check_periods([ends.without_release(each) for each in released])
    if finding.verdict is Verdict.INVALID:
        reason = "unless a holder that never sent a release had lost the lock"
        sentence = f"{finding.sentence}, {reason}: {_ADVICE}"
        return replace(finding, verdict=Verdict.UNKNOWN, sentence=sentence)
    return finding


def check_tokens_of_each_lock(events: Iterable[Event]) -> list[Finding]:
    """Check the order of each lock's recorded tokens. A negative token is a placeholder."""
    by_lock: dict[str, list[TimedCall]] = defaultdict(list)
    for call in timed_calls(events):
        if call.f == "acquire" and call.is_ok and call.result["token"] >= 0:
            by_lock[call.key].append(call)
    for grants in by_lock.values():
        if (finding := check_grants(grants)).verdict is not Verdict.VALID:
            return [finding]
    checked = sum(map(len, by_lock.values()))
    sentence = f"{checked} tokens, each larger than earlier ones of its lock"
    return [Finding(TOKENS, Verdict.VALID, sentence)] if checked else []


class _HoldEnds:
    """Extends holds from their last proof to the first recorded reason for their end."""

    def __init__(self, calls: Sequence[TimedCall], end_ns: int) -> None:
        self._end_ns = end_ns
        self._releases: dict[Place, TimedCall] = {}
        """The first release of each hold."""
        self._lost: set[Place] = set()
        """The holds whose fenced write was refused before their release."""
        self._last_releases: dict[tuple[int, str], int] = {}
        """The time of the last release, by process and lock."""
        self._changes: dict[tuple[int, str], list[int]] = defaultdict(list)
        """The times of the grants and releases in ascending order, by process and lock."""
        self._crashes = {it.invoke.process: it.sent_ns for it in calls if it.is_unknown}
        self._lease_ends: dict[int | None, list[int]] = defaultdict(list)
        for call in calls:
            holder = call.invoke.process, call.key
            if call.f == "acquire" and call.is_ok:
                self._changes[holder].append(call.ended_ns)
            elif call.f == "release":
                self._releases.setdefault((call.key, call.argument["token"]), call)
                self._last_releases[holder] = call.sent_ns
                self._changes[holder].append(call.sent_ns)
            elif call.f == "fenced_put" and any(map(call.failed_with, LOST)):
                place = call.argument.get("lock", call.key), call.argument["token"]
                if place not in self._releases:
                    self._lost.add(place)
            elif call.f == "grant":
                self._lease_ends[call.result.get("lease_id")] += _expiry(call)
            elif call.f == "revoke":
                self._lease_ends[call.argument.get("lease_id")].append(call.sent_ns)

    def until_release(self, hold: HoldPeriod) -> HoldPeriod:
        """Extend a hold whose release has returned, whatever the release's result is."""
        release = self._releases.get(place := (hold.name, hold.token))
        if release is None or not release.is_ok or place in self._lost:
            return hold
        return self._extended(hold, release.sent_ns, release)

    def without_release(self, hold: HoldPeriod) -> HoldPeriod:
        """Extend a hold that has no release to the history's end, unless its holder has crashed."""
        if (hold.name, hold.token) in self._releases:
            return hold
        process = hold.acquire.invoke.process
        holder = process, hold.name
        if hold.token < 0 and self._last_releases.get(holder, hold.from_ns) > hold.from_ns:
            # Without tokens, the releases of a reentrant lock all refer to its innermost grant.
            # The outer hold therefore lasts until its process next acquires or releases the lock.
            changes = self._changes[holder]
            return self._extended(hold, changes[bisect(changes, hold.from_ns)], hold.witness)
        has_crashed = self._crashes.get(process, hold.from_ns) > hold.from_ns
        return hold if has_crashed else self._extended(hold, self._end_ns, hold.witness)

    def _extended(self, hold: HoldPeriod, until_ns: int, witness: TimedCall) -> HoldPeriod:
        ends = [until_ns, *_expiry(hold.acquire)]
        if (lease_id := hold.acquire.argument.get("lease_id")) is not None:
            ends += self._lease_ends.get(lease_id) or [hold.from_ns]
        return HoldPeriod(hold.acquire, min(ends), witness) if min(ends) > hold.until_ns else hold


def _expiry(call: TimedCall) -> Iterator[int]:
    """Yield the earliest time at which a call's TTL can run out, if the call records a TTL."""
    if isinstance(ttl_ms := call.argument.get("ttl_ms"), int | float) and 0 < ttl_ms < 2**63:
        yield call.sent_ns + int(LeaseClock(ttl_ms / 1_000, 0.0).deadline * SECOND)
