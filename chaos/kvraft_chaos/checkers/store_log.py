"""Helpers for checkers: pairs calls with their responses, and reads the store's change log.

The change log lists every write in revision order, so it shows whether a call with an unknown
outcome took effect.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

from kvraft_chaos.checkers.verdict import Finding, Verdict
from kvraft_chaos.history.events import Event, HistoryError

# -- Calls with their responses and times, including failures
# If a call took effect, it did so at a single moment between its request and its response.


@dataclass(frozen=True, slots=True)
class TimedCall:
    """An invocation and its completion. `end` is None if the call never completed."""

    invoke: Event
    end: Event | None

    @property
    def f(self) -> str:
        return self.invoke.f

    @property
    def key(self) -> str:
        return self.invoke.key or ""

    @property
    def node(self) -> str | None:
        """The node that answered the call, or to which it was sent, if the history names one."""
        return (self.end or self.invoke).node or self.invoke.node

    @property
    def argument(self) -> dict[str, Any]:
        return self.invoke.value or {}

    @property
    def result(self) -> dict[str, Any]:
        """The result of a successful call, or an empty dictionary if the
        result is not an object.
        """
        value = None if self.end is None else self.end.value
        return value if isinstance(value, dict) else {}

    @property
    def is_ok(self) -> bool:
        return self.end is not None and self.end.type == "ok"

    @property
    def is_unknown(self) -> bool:
        return self.end is None or self.end.type == "info"

    @property
    def sent_ns(self) -> int:
        return self.invoke.time_ns

    @property
    def ended_ns(self) -> int:
        """The time of the completion. The call must have completed."""
        assert self.end is not None
        return self.end.time_ns

    @property
    def ended_index(self) -> int:
        assert self.end is not None
        return self.end.index

    @property
    def indexes(self) -> tuple[int, ...]:
        """The positions of the call's invocation and completion events in the history."""
        return (self.invoke.index,) if self.end is None else (self.invoke.index, self.end.index)

    def follows(self, other: TimedCall) -> bool:
        """Whether this call started after `other` had completed."""
        return other.end is not None and other.end.index < self.invoke.index

    def failed_with(self, reason: str) -> bool:
        """Whether the call failed with an error that contains this reason code."""
        return self.end is not None and self.end.type == "fail" and reason in (self.end.error or "")


def timed_calls(events: Iterable[Event]) -> list[TimedCall]:
    """Pair every invocation with its completion, in order of invocation."""
    found: dict[int, TimedCall] = {}
    pending: dict[int, int] = {}
    for event in events:
        if event.type == "invoke":
            pending[event.process] = event.index
            found[event.index] = TimedCall(event, None)
        elif event.process in pending:
            index = pending.pop(event.process)
            found[index] = TimedCall(found[index].invoke, event)
    return list(found.values())


# -- The store's change log for a key prefix, read at the end of a run


@dataclass(frozen=True, slots=True)
class Change:
    """One change of one key. `value` is None for a deletion."""

    revision: int
    key: str
    value: str | None


def final_log(calls: Iterable[TimedCall], prefix: str) -> list[Change] | None:
    """Return the last change log that was read for the prefix, or None if none was read."""
    found: list[Change] | None = None
    for call in calls:
        if call.f == "log" and call.key == prefix and call.is_ok and call.end is not None:
            found = _changes(call.end.value, call.end.index)
    return found


def revisions_of_values(calls: Iterable[TimedCall]) -> dict[tuple[str, str], int]:
    """Map each (key, value) pair in the store's change log to the revision that wrote it.

    The mapping is unambiguous, because workloads never write the same value twice.
    """
    logs = [call.end for call in calls if call.f == "log" and call.is_ok]
    changes = [each for end in logs if end is not None for each in _changes(end.value, end.index)]
    return {(each.key, each.value): each.revision for each in changes if each.value is not None}


@dataclass(frozen=True, slots=True)
class Write:
    """A call's write to one key, with the acknowledged revision if any.

    `value` is None for a delete.
    """

    call: TimedCall
    key: str
    value: str | None
    revision: int | None


INCREMENTS = frozenset({"locked_add", "modify"})
"""The calls that choose their count, but write their name in every run."""


def writes(calls: Sequence[TimedCall]) -> list[Write]:
    """Return the writes that the calls requested. Transactions with a false condition are
    skipped.
    """
    found: list[Write] = []
    by_name: dict[str, list[str]] = defaultdict(list)
    if any(each.f in INCREMENTS for each in calls):
        for _, value in revisions_of_values(calls):
            by_name[value.partition(" ")[2]].append(value)
    for call in calls:
        if call.f in ("put", "put_leased", "fenced_put"):
            revision = call.result.get("mod_revision")
            found.append(Write(call, call.key, call.argument["value"], revision))
        elif call.f in INCREMENTS:
            name, revision = call.argument["name"], call.result.get("mod_revision")
            values = by_name[name] or [call.result.get("value", name)]
            found += [Write(call, call.key, value, revision) for value in values]
        elif call.f == "txn" and call.result.get("succeeded", True):
            puts = [step for step in call.argument["then"] if step[0] == "put"]
            revision = call.result.get("revision")
            found += [Write(call, key, value, revision) for _, key, value in puts]
        elif call.f == "delete" and call.result.get("deleted"):
            found.append(Write(call, call.key, None, call.result["revision"]))
    return found


def contradicted_write(given: Iterable[Write], log: Iterable[Change]) -> tuple[str, Write] | None:
    """Find the first write whose response contradicts the change log, and describe the problem."""
    changes = list(log)
    at = {(change.key, change.value): change.revision for change in changes}
    deleted = {(change.key, change.revision) for change in changes if change.value is None}
    for write in given:
        call, revision = write.call, at.get((write.key, write.value))
        if write.value is None:  # deletes have no unique value, so identify them by revision
            revision = write.revision if (write.key, write.revision) in deleted else None
        if call.is_ok and (revision is None or write.revision not in (None, revision)):
            found = "is not in the log" if revision is None else f"is logged at revision {revision}"
            claim = f"{write.value!r} of {write.key} was acknowledged at revision {write.revision}"
            return f"{claim}, but {found}", write
        if not call.is_ok and not call.is_unknown and revision is not None:
            claim = f"{write.value!r} of {write.key} was refused"
            return f"{claim}, but is in the log at revision {revision}", write
    return None


def contradicted(checker: str, given: Iterable[Write], log: Iterable[Change]) -> Finding | None:
    """Return a finding if the change log contradicts a response or has a
    write that no client sent.
    """
    every, changes = list(given), list(log)
    wrong = contradicted_write(every, changes)
    if wrong is not None:
        return Finding(checker, Verdict.INVALID, wrong[0], wrong[1].key, wrong[1].call.indexes)
    ghost = _nobodys(every, changes)
    return None if ghost is None else Finding(checker, Verdict.INVALID, ghost)


def _nobodys(given: Iterable[Write], log: Iterable[Change]) -> str | None:
    """Check that every value in the change log was written by a client, and appears only once.

    Return a description of the first violation, or None.
    """
    written = {(write.key, write.value) for write in given}
    seen: dict[tuple[str, str], int] = {}
    for change in log:
        if change.value is None:
            continue
        where = f"revision {change.revision} of {change.key}"
        if (change.key, change.value) not in written:
            return f"{where} is {change.value!r}, which no client wrote"
        first = seen.setdefault((change.key, change.value), change.revision)
        if first != change.revision:
            return f"{where} repeats {change.value!r} of revision {first}"
    return None


def _changes(given: Any, index: int) -> list[Change]:
    try:
        changes = [Change(revision, key, value) for revision, key, value in given]
        in_order = all(a.revision <= b.revision for a, b in pairwise(changes))
    except (TypeError, ValueError) as error:
        raise HistoryError(f"event {index}: malformed log: {error}") from error
    if not in_order:
        raise HistoryError(f"event {index}: malformed log: its revisions decrease")
    return changes
