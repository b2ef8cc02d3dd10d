"""Checks locks: mutual exclusion, increasing fencing tokens, and rejection of stale tokens."""

from bisect import bisect
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise

from kvraft_chaos.checkers.store_log import (
    TimedCall,
    contradicted,
    final_log,
    revisions_of_values,
    timed_calls,
    writes,
)
from kvraft_chaos.checkers.verdict import Finding, Verdict
from kvraft_chaos.history.events import Event
from kvraft_client._policy.leases import LeaseClock
from kvraft_client._policy.locks import ATTACH_S

# -- Exclusion and tokens, as clients observed them
# The mutual exclusion check uses only the periods in which a client certainly held a lock. Such a
# period starts when the client receives the grant. It ends at the last moment for which there is
# proof that the lock was still held. The proof can be the client's own expiry timer, a response
# from the store, or an unexpired lease.


EXCLUSION, TOKENS = "one holder", "tokens"
MS = 1_000_000
SECOND = 1_000 * MS
UNCONFIRMED_NS = int(LeaseClock(ATTACH_S, 0.0).deadline * SECOND)
"""Time for which a client may rely on a newly granted lock before confirming that it has received
the lock. The store revokes the lock if the confirmation does not arrive in time.
"""


@dataclass(frozen=True, slots=True)
class HoldPeriod:
    """The period after one successful acquire in which the client certainly held the lock."""

    acquire: TimedCall
    until_ns: int
    witness: TimedCall
    """The call whose response proves that the client held the lock until the end of the period."""

    @property
    def name(self) -> str:
        return self.acquire.key

    @property
    def token(self) -> int:
        return int(self.acquire.result["token"])

    @property
    def from_ns(self) -> int:
        return self.acquire.ended_ns

    def describe_grant(self) -> str:
        """Describe the lock grant for a message.

        A negative fencing token is omitted, because it is a placeholder for an unrecorded token.
        """
        event = f"event {self.acquire.ended_index}"
        return f"token {self.token} ({event})" if self.token >= 0 else f"since {event}"

    def overlaps(self, earlier: HoldPeriod) -> bool:
        """Whether this period of holding the lock overlaps the period `earlier`.

        If this period has zero length, the client still held the lock at some moment during its
        acquire call. The period then counts as overlapping if that whole call lies within
        `earlier`.
        """
        lasts = self.until_ns > self.from_ns
        within = self.acquire.sent_ns >= earlier.from_ns
        return self.from_ns < earlier.until_ns and (lasts or within)


def holdings(calls: Sequence[TimedCall]) -> list[HoldPeriod]:
    """Return the periods in which locks were certainly held, sorted by their start."""
    by_token: dict[tuple[str, int], list[TimedCall]] = {}
    renewals: dict[int, list[TimedCall]] = {}
    for call in calls:
        if "token" in call.argument:
            name = call.argument.get("lock", call.key)
            by_token.setdefault((name, call.argument["token"]), []).append(call)
        lease_id = call.result.get("lease_id") or call.argument.get("lease_id")
        if lease_id is not None:
            renewals.setdefault(lease_id, []).append(call)
    found = []
    for acquire in calls:
        if acquire.f != "acquire" or not acquire.is_ok:
            continue
        uses = by_token.get((acquire.key, acquire.result["token"]), [])
        lease = renewals.get(acquire.argument.get("lease_id", 0), [])
        sure = [*_shown(uses), *_by_lease(acquire, uses, lease), *_by_own_ttl(acquire, uses)]
        until_ns, witness = max(sure, key=lambda each: each[0], default=(0, acquire))
        found.append(HoldPeriod(acquire, max(until_ns, acquire.ended_ns), witness))
    return sorted(found, key=lambda each: each.from_ns)


def check_exclusion(events: Iterable[Event]) -> Finding:
    """Check that no two clients certainly held one lock at the same time."""
    return check_periods(holdings(timed_calls(events)))


def check_periods(found: Sequence[HoldPeriod]) -> Finding:
    """Check that no two periods of one lock overlap. The periods must be sorted by their start."""
    longest: dict[str, HoldPeriod] = {}
    for holding in found:
        other = longest.get(holding.name)
        if other is not None and holding.overlaps(other):
            overlap_ms = (min(holding.until_ns, other.until_ns) - holding.from_ns) / MS
            long = f" for at least {overlap_ms:.0f} ms" if overlap_ms >= 1 else ""
            sentence = (
                f"two clients held {holding.name} at the same time{long}: "
                f"{other.describe_grant()} and {holding.describe_grant()}"
            )
            shown = (other.acquire, other.witness, holding.acquire, holding.witness)
            indexes = tuple(dict.fromkeys(index for each in shown for index in each.indexes))
            return Finding(EXCLUSION, Verdict.INVALID, sentence, holding.name, indexes)
        if other is None or holding.until_ns > other.until_ns:
            longest[holding.name] = holding
    if not found:
        return Finding(EXCLUSION, Verdict.UNKNOWN, "no client held a lock")
    sentence = f"{len(found)} grants of {len(longest)} locks, never two holders at once"
    return Finding(EXCLUSION, Verdict.VALID, sentence)


def check_tokens(events: Iterable[Event]) -> Finding:
    """Check that fencing tokens are unique and increase in real time."""
    calls = timed_calls(events)
    return check_grants([call for call in calls if call.f == "acquire" and call.is_ok])


def check_grants(grants: Sequence[TimedCall]) -> Finding:
    """Check the fencing tokens of successful acquires, which must be sorted by invocation."""
    if not grants:
        return Finding(TOKENS, Verdict.UNKNOWN, "no lock was granted")
    for first, second in pairwise(sorted(grants, key=_token)):
        if _token(first) == _token(second):
            sentence = f"token {_token(first)} was granted twice: {first.key} and {second.key}"
            return _invalid(TOKENS, sentence, first, second)
    newest: TimedCall | None = None
    answers = iter(sorted(grants, key=lambda call: call.ended_index))
    answered = next(answers, None)
    for grant in grants:  # calls are sorted by invocation
        while answered is not None and answered.ended_index < grant.invoke.index:
            if newest is None or _token(answered) > _token(newest):
                newest = answered
            answered = next(answers, None)
        if newest is not None and _token(grant) < _token(newest):
            sentence = (
                f"token {_token(grant)} of {grant.key} was requested after token "
                f"{_token(newest)} of {newest.key} was granted"
            )
            return _invalid(TOKENS, sentence, newest, grant)
    return Finding(TOKENS, Verdict.VALID, f"{len(grants)} tokens, each larger than earlier ones")


def _shown(uses: Iterable[TimedCall]) -> Iterable[tuple[int, TimedCall]]:
    """Find the calls that prove that the client still held the lock.

    Yield (time, call) pairs, where `time` is the time until which the lock was certainly held.
    """
    for use in uses:
        if not use.is_ok:
            continue
        if use.f == "hold" and use.result["held"]:
            yield use.sent_ns + use.argument["ms"] * MS, use
        elif use.f == "fenced_put" or use.result.get("held") or use.result.get("released"):
            yield use.sent_ns, use


def _by_lease(
    acquire: TimedCall, uses: Iterable[TimedCall], lease: Iterable[TimedCall]
) -> Iterable[tuple[int, TimedCall]]:
    """Find the lease renewals that prove that the client still held the lock.

    Yield (time, renewal) pairs, where `time` is the time until which the lock was certainly held.
    The proof relies on the guarantee that leases never expire early.
    """
    given_up = [each.sent_ns for each in uses if each.f == "release"]
    given_up += [each.sent_ns for each in lease if each.f == "revoke"]
    given_up += [acquire.sent_ns + UNCONFIRMED_NS]
    ttl_ms = 0
    for renewal in lease:
        if renewal.f == "grant" and renewal.is_ok:
            ttl_ms = renewal.argument["ttl_ms"]
        elif renewal.f != "keep_alive" or not renewal.result.get("alive"):
            continue
        safe_s = LeaseClock(ttl_ms / 1_000, 0.0).deadline
        yield min(renewal.sent_ns + int(safe_s * SECOND), *given_up), renewal


def _by_own_ttl(acquire: TimedCall, uses: Iterable[TimedCall]) -> Iterable[tuple[int, TimedCall]]:
    """Yield the time until which a grant that the node has confirmed certainly lasted.

    The node restarts the TTL after it has received the request's last attempt.
    """
    if (after_ms := acquire.result.get("renewed_after_ms")) is not None:
        safe_s = LeaseClock(acquire.argument["ttl_ms"] / 1_000, 0.0).deadline
        expiry_ns = acquire.sent_ns + after_ms * MS + int(safe_s * SECOND)
        yield min([expiry_ns, *(each.sent_ns for each in uses if each.f == "release")]), acquire


def _token(grant: TimedCall) -> int:
    return int(grant.result["token"])


def _invalid(checker: str, sentence: str, *calls: TimedCall) -> Finding:
    indexes = tuple(index for call in calls for index in call.indexes)
    return Finding(checker, Verdict.INVALID, sentence, calls[-1].key, indexes)


# -- Fenced writes: only the current token of a lock may be accepted


NAME = "fences"
Place = tuple[str, int]
"""A lock name and a fencing token of that lock."""


def check_fences(events: Iterable[Event]) -> Finding:
    """Check that fenced writes are accepted with a current token and rejected with a stale one."""
    calls = timed_calls(events)
    fenced = [call for call in calls if call.f == "fenced_put"]
    if not fenced:
        return Finding(NAME, Verdict.UNKNOWN, "no write carried a fencing token")
    return (
        _out_of_order(calls, fenced)
        or _accepted_after_its_end(calls)
        or _accepted_beside_the_holder(calls)
        or _refused_while_held(calls)
        or _not_as_logged(calls)
        or _as_promised(fenced)
    )


def _as_promised(fenced: Sequence[TimedCall]) -> Finding:
    accepted = sum(call.is_ok for call in fenced)
    stale = sum(call.failed_with("STALE_FENCE") for call in fenced)
    sentence = f"{accepted} fenced writes accepted, {stale} correctly rejected as stale"
    return Finding(NAME, Verdict.VALID, sentence)


def _not_as_logged(calls: Sequence[TimedCall]) -> Finding | None:
    """Check that the change log contains all acknowledged writes, and no rejected or invented
    ones.
    """
    for prefix in dict.fromkeys(call.key for call in calls if call.f == "log"):
        log = final_log(calls, prefix)
        below = [write for write in writes(calls) if write.key.startswith(prefix)]
        wrong = None if log is None else contradicted(NAME, below, log)
        if wrong is not None:
            return wrong
    return None


def _out_of_order(calls: Sequence[TimedCall], fenced: Iterable[TimedCall]) -> Finding | None:
    """Check that the fencing tokens of a lock's applied writes never decrease in revision order."""
    logged = revisions_of_values(calls)
    applied: list[tuple[int, TimedCall]] = []
    for call in fenced:
        revision = logged.get((call.key, call.argument.get("value", "")))
        if call.is_ok:
            revision = call.result.get("mod_revision")
        if revision is not None:
            applied.append((revision, call))
    newest: dict[str, TimedCall] = {}
    for revision, call in sorted(applied, key=lambda each: each[0]):
        name, token = _place(call)
        before = newest.get(name)
        if before is not None and token < _place(before)[1]:
            sentence = (
                f"revision {revision} of {call.key} was written with token {token} of {name}, "
                f"after a write with token {_place(before)[1]}: a stale token was accepted"
            )
            return _unfenced(sentence, name, before, call)
        newest[name] = call
    return None


def _accepted_after_its_end(calls: Sequence[TimedCall]) -> Finding | None:
    """Check that the store never accepts a fencing token that is already known to be stale.

    A token is known to be stale once a response has said so, or a newer token has been granted.
    """
    newest: dict[str, TimedCall] = {}
    over: dict[Place, TimedCall] = {}
    ends = sorted((call for call in calls if call.end is not None), key=lambda c: c.ended_index)
    answers = iter(ends)
    answered = next(answers, None)
    logged = revisions_of_values(calls)
    for call in calls:  # calls are sorted by invocation
        while answered is not None and answered.ended_index < call.invoke.index:
            _learn(answered, newest, over)
            answered = next(answers, None)
        if not _accepted(call, logged):
            continue
        name, token = _place(call)
        ended_by = over.get((name, token))
        grant = newest.get(name)
        if ended_by is None and grant is not None and grant.result["token"] > token:
            ended_by = grant
        if ended_by is not None:
            sentence = (
                f"token {token} of {name} was accepted (event {call.indexes[-1]}) after event "
                f"{ended_by.ended_index} showed that it was stale"
            )
            return _unfenced(sentence, name, ended_by, call)
    return None


def _accepted(call: TimedCall, logged: Mapping[tuple[str, str], int]) -> bool:
    """Whether the store accepted the call's fencing token.

    If the call's outcome is unknown, the store's change log decides.
    """
    if call.f == "check_fence":
        return call.is_ok and bool(call.result["held"])
    in_log = (call.key, call.argument.get("value", "")) in logged
    return call.f == "fenced_put" and (call.is_ok or (call.is_unknown and in_log))


def _learn(call: TimedCall, newest: dict[str, TimedCall], over: dict[Place, TimedCall]) -> None:
    if call.f == "acquire" and call.is_ok:
        before = newest.get(call.key)
        if before is None or call.result["token"] > before.result["token"]:
            newest[call.key] = call
    elif _reports_loss(call):
        over.setdefault(_place(call), call)


def _accepted_beside_the_holder(calls: Sequence[TimedCall]) -> Finding | None:
    """Check that while a client certainly holds a lock, the store accepts only that client's
    token.
    """
    held: dict[str, list[HoldPeriod]] = {}
    for holding in holdings(calls):
        held.setdefault(holding.name, []).append(holding)
    for call in calls:
        if call.f != "fenced_put" or not call.is_ok:
            continue
        name, token = _place(call)
        begun = held.get(name, [])
        last = bisect(begun, call.sent_ns, key=lambda each: each.from_ns) - 1
        if last >= 0 and token != begun[last].token and call.ended_ns <= begun[last].until_ns:
            sentence = (
                f"token {token} of {name} was accepted (event {call.ended_index}) while "
                f"token {begun[last].token} held the lock"
            )
            return _unfenced(sentence, name, begun[last].acquire, call, begun[last].witness)
    return None


def _refused_while_held(calls: Sequence[TimedCall]) -> Finding | None:
    """Check that the store never rejects a fencing token while its lock is certainly held."""
    refusals: dict[Place, TimedCall] = {}
    for call in calls:
        if call.f in ("fenced_put", "check_fence") and _reports_loss(call):
            refusals.setdefault(_place(call), call)
    for holding in holdings(calls):
        refusal = refusals.get((holding.name, holding.token))
        if refusal is not None and refusal.ended_ns < holding.until_ns:
            early_ms = (holding.until_ns - refusal.ended_ns) / 1_000_000
            sentence = (
                f"token {holding.token} of {holding.name} was refused (event "
                f"{refusal.ended_index}) at least {early_ms:.0f} ms before the lock could expire"
            )
            return _unfenced(sentence, holding.name, holding.acquire, holding.witness, refusal)
    return None


def _reports_loss(call: TimedCall) -> bool:
    match call.f:
        case "fenced_put":
            return call.failed_with("STALE_FENCE")
        case "check_fence":
            return call.is_ok and not call.result["held"]
        case "release":  # the lock was either released by this call or already lost
            return call.is_ok and call.result["released"] is not None
    return False


def _place(call: TimedCall) -> Place:
    return call.argument.get("lock", call.key), call.argument["token"]


def _unfenced(sentence: str, name: str, *calls: TimedCall) -> Finding:
    indexes = tuple(dict.fromkeys(index for call in calls for index in call.indexes))
    return Finding(NAME, Verdict.INVALID, sentence, name, indexes)
