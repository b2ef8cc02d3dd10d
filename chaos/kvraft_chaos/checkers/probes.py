"""Checks the safety of the calls that a run's probes made (see `run.probes`)."""

from collections.abc import Sequence

from kvraft_chaos.checkers.linearizability import linearizable, ordered
from kvraft_chaos.checkers.locks import check_exclusion, check_tokens
from kvraft_chaos.checkers.store_log import TimedCall, timed_calls
from kvraft_chaos.checkers.verdict import Finding, Verdict
from kvraft_chaos.history.events import Event

PREFIX = "~probe/"
"""The key of every probe's call has this prefix, which no workload uses."""
SWEEP_PREFIX = f"{PREFIX}sweep/"
"""The prefix of the calls that only minorities receive (see `run.sweeps`)."""
STATE_HASH = "state_hash"
"""The operation name under which each node's final state hash is recorded in the history."""
NO_RESPONSE = "NO_RESPONSE"
"""The error type of a call to which the node sent neither a result nor an error."""


def is_probe(event: Event) -> bool:
    return event.key is not None and event.key.startswith(PREFIX)


def check_probes(events: Sequence[Event]) -> list[Finding]:
    """Return the checks that the probes' calls fail, or else one finding that they passed.

    `events` is the whole history, because probes and workload share the store's counters for
    revisions, fencing tokens and lease IDs.
    """
    own = [each for each in events if is_probe(each)]
    if not own:
        return []
    findings = [*linearizable(own), ordered(events), _unique_leases(events)]
    if any(each.f == "acquire" and each.type == "ok" for each in own):
        findings += check_exclusion(own), check_tokens(events)
    calls = sum(each.type == "invoke" for each in own)
    sentence = f"{calls} calls to single nodes have consistent values, leases and locks"
    failed = [each for each in findings if each.verdict is not Verdict.VALID]
    return failed or [Finding("probes", Verdict.VALID, sentence)]


def _unique_leases(events: Sequence[Event]) -> Finding:
    granted: dict[int, TimedCall] = {}
    for call in timed_calls(each for each in events if each.f == "grant"):
        if call.is_ok and (first := granted.setdefault(call.result["lease_id"], call)) is not call:
            sentence = f"lease {call.result['lease_id']} was granted twice"
            return Finding(
                "lease IDs", Verdict.INVALID, sentence, None, first.indexes + call.indexes
            )
    return Finding("lease IDs", Verdict.VALID, f"{len(granted)} leases have distinct IDs")
