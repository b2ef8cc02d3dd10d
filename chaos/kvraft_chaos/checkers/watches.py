"""Checks watches against the store's change log, using etcd's watch guarantees.

Each recorded watch result covers a range of revisions, given by its fields `from` and `through`.
The result must contain every change in that range, even if the stream was interrupted. Each result
is therefore checked separately.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import replace

from kvraft_chaos.checkers.store_log import (
    Change,
    TimedCall,
    Write,
    contradicted,
    final_log,
    timed_calls,
    writes,
)
from kvraft_chaos.checkers.verdict import Finding, MissedLimit, Verdict
from kvraft_chaos.history.events import Event

NAME = "watches"


def check_watches(events: Iterable[Event], prefix: str) -> Finding:
    """Check that watch events are ordered, unique, complete and equal to the store's change log.

    A watch without a start revision must start at the store's current revision.
    """
    calls = timed_calls(events)
    watches = [call for call in calls if call.f == "watch" and call.is_ok]
    log = final_log(calls, prefix)
    wrong = None if log is None else contradicted(NAME, writes(calls), log)
    if wrong is not None:
        return wrong
    for watch in watches:
        fault = _out_of_itself(watch)
        if fault is None and log is not None:
            fault = _not_the_log(watch, log)
        if fault is not None:
            return _invalid(fault, watch)
    wrong = _late_start(calls) or next(filter(None, map(_behind, watches)), None)
    if wrong is not None:
        return wrong
    if log is None:
        return Finding(NAME, Verdict.UNKNOWN, "the change log of the watched keys was not read")
    if not watches:
        return Finding(NAME, Verdict.UNKNOWN, "no watch call succeeded")
    seen = sum(len(_changes(watch)) for watch in watches)
    sentence = f"{seen} events in {len(watches)} watch results match the change log, with no gaps"
    return Finding(NAME, Verdict.VALID, sentence)


def _out_of_itself(watch: TimedCall) -> str | None:
    """Check that a watch result's events are ordered, unique and within its revision range."""
    begins, through = watch.result["from"], watch.result["through"]
    wanted = watch.argument.get("from")
    if wanted is not None and begins > wanted:
        return f"starts at revision {begins}, but {wanted} was requested"
    before: Change | None = None
    seen: set[tuple[int, str]] = set()
    for change in _changes(watch):
        place = change.revision, change.key
        if place in seen:
            return f"{_words(change)} was delivered twice"
        if before is not None and change.revision < before.revision:
            return f"{_words(change)} was delivered after {_words(before)}: out of order"
        if change.revision < begins:
            return f"{_words(change)} was delivered again: the watch was already at {begins}"
        if change.revision > through:
            return f"{_words(change)} was delivered, but the watch claims to be at {through}"
        seen.add(place)
        before = change
    return None


def _behind(watch: TimedCall) -> Finding | None:
    """Check that a watch caught up to the revision that the call was waiting for.

    Workloads wait for a revision only after all faults have been healed.
    """
    until = watch.argument.get("until")
    if until is None or watch.result["through"] >= until:
        return None
    waited = watch.argument["ms"]
    fault = f"reached only revision {watch.result['through']} of {until} after {waited} ms"
    return replace(_invalid(fault, watch), missed=MissedLimit(watch.sent_ns, watch.ended_ns))


def _not_the_log(watch: TimedCall, log: Sequence[Change]) -> str | None:
    begins, through = watch.result["from"], watch.result["through"]
    within = slice(
        bisect_left(log, begins, key=lambda change: change.revision),
        bisect_right(log, through, key=lambda change: change.revision),
    )
    owed = [change for change in log[within] if change.key.startswith(watch.key)]
    had = _changes(watch)
    if had == owed:
        return None
    values = {(change.revision, change.key): change.value for change in owed}
    for change in had:
        place = change.revision, change.key
        if place not in values:
            return f"{_words(change)} was delivered, but is not in the log"
        if values[place] != change.value:
            return f"{_words(change)} had {change.value!r}, but the log has {values[place]!r}"
    missing = next((change for change in owed if change not in had), None)
    if missing is not None:
        return f"{_words(missing)} is missing from the events of revisions {begins} to {through}"
    return "the events of one revision were delivered out of order"


def _late_start(calls: Sequence[TimedCall]) -> Finding | None:
    """Check the watches that were opened without a start revision.

    Such a watch must not report writes that were acknowledged before the watch was opened.
    """
    acknowledged = sorted(
        (write for write in writes(calls) if write.call.is_ok),
        key=lambda write: write.call.ended_index,
    )
    rest = iter(acknowledged)
    write = next(rest, None)
    newest: Write | None = None
    for watch in calls:  # calls are sorted by invocation
        while write is not None and watch.follows(write.call):
            if newest is None or (write.revision or 0) > (newest.revision or 0):
                newest = write
            write = next(rest, None)
        if watch.f != "watch" or not watch.is_ok or watch.argument["from"] is not None:
            continue
        begins = watch.result["from"]
        if newest is not None and (newest.revision or 0) >= begins:
            fault = f"starts at {begins}, but revision {newest.revision} was acknowledged earlier"
            return _invalid(fault, watch, newest.call)
    return None


def _changes(watch: TimedCall) -> list[Change]:
    return [Change(revision, key, value) for revision, key, value in watch.result["events"]]


def _words(change: Change) -> str:
    return f"revision {change.revision} of {change.key}"


def _invalid(fault: str, watch: TimedCall, *others: TimedCall) -> Finding:
    sentence = f"a watch of {watch.key} (event {watch.ended_index}): {fault}"
    indexes = tuple(index for call in (*others, watch) for index in call.indexes)
    return Finding(NAME, Verdict.INVALID, sentence, watch.key, indexes)
