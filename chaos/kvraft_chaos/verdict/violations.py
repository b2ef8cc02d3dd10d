"""Describes the calls behind a violation, with one line per call."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Any

from kvraft_chaos.checkers.linearizability import LINEARIZABILITY, shortened
from kvraft_chaos.checkers.register import STEPS
from kvraft_chaos.checkers.store_log import TimedCall, timed_calls
from kvraft_chaos.checkers.verdict import Finding
from kvraft_chaos.history.events import Event, JepsenEvent

SHOWN_CALLS = 6
"""Maximum number of calls that a violation lists. The timeline shows all of them."""
WITHOUT_VALUES = frozenset({"served", "split-brain"})
"""The checks that dispute the time of a response, and not its value."""


def explained(findings: Sequence[Finding], events: Iterable[Event], start_ns: int) -> list[Finding]:
    """Add the conflicting calls to each finding that has any. Times count from `start_ns`."""
    if not any(each.contradiction for each in findings):
        return list(findings)
    calls = {index: call for call in timed_calls(events) for index in call.indexes}
    return [_explained(each, calls, start_ns) for each in findings]


def with_calls(findings: Sequence[Finding], events: Sequence[Event]) -> list[Finding]:
    """Like `explained`, for a user's history. Each finding keeps its checker's sentence."""
    shown = explained(findings, events, events[0].time_ns if events else 0)
    return [replace(each, calls=it.calls) for each, it in zip(findings, shown, strict=True)]


def _explained(finding: Finding, calls: dict[int, TimedCall], start_ns: int) -> Finding:
    shown = [calls[index] for index in finding.contradiction]
    if finding.checker == LINEARIZABILITY and shown:
        impossible, order = shown[0], [calls[index] for index in finding.prefix]
        shown = [*_context(impossible, order), *_writer(impossible, calls.values()), impossible]
        shown.sort(key=lambda call: call.indexes[-1])
        nodes = ", ".join(sorted({call.node for call in shown if call.node})) or "the cluster"
        sentence = f"no order of the calls explains the responses of {nodes}"
        finding = replace(finding, sentence=f"{finding.key}: {sentence}")
    elif finding.checker not in WITHOUT_VALUES:
        shown += [it for call in shown[:SHOWN_CALLS] for it in _writer(call, calls.values())]
    lines = list(dict.fromkeys(_line(call, start_ns) for call in shown))
    return replace(finding, calls=lines[:SHOWN_CALLS])


def _context(impossible: TimedCall, order: Sequence[TimedCall]) -> list[TimedCall]:
    """Return the calls of the longest valid order with which the impossible call conflicts."""
    writes = [call for call in order if _may_write(call)]
    shown = writes[-1:]
    if not (shown and shown[0].is_ok and impossible.follows(shown[0]) and shown[0].f in STEPS):
        # The last write may be concurrent, so also show the last call that was certainly earlier.
        shown += [call for call in order if call.is_ok and impossible.follows(call)][-1:]
    if impossible.result.get("succeeded") and (expect := _argument(impossible).get("expect")):
        # The other winner is the write that replaced the expected state, whatever its condition.
        shown += [after for before, after in pairwise(writes) if _wrote(before, expect)][-1:]
    return shown


def _may_write(call: TimedCall) -> bool:
    refusals = (call.result.get(field) is False for field in ("succeeded", "deleted", "done"))
    return call.f not in ("get", "read") and not any(refusals)


def _writer(call: TimedCall, calls: Iterable[TimedCall]) -> list[TimedCall]:
    """Return the write of the value that a call saw, even if that write was reported as failed."""
    seen = call.result if call.f == "get" else call.result.get("current")
    if call.result.get("succeeded"):
        seen = _argument(call).get("expect")
    writers = [it for it in calls if it.key == call.key and it is not call and _wrote(it, seen)]
    earlier = [it for it in writers if not it.follows(call)]
    applied = [it for it in earlier if it.is_ok and _may_write(it)]
    return applied[-1:] or earlier[-1:] or writers[:1]


def _wrote(call: TimedCall, entry: Any) -> bool:
    """Whether a call tried to write the entry's value or, for lack of a value, got its revision."""
    argument = _argument(call)
    if not isinstance(entry, dict) or "value" not in argument:
        return False
    if entry.get("value") is not None:
        return bool(argument["value"] == entry["value"])
    return "mod_revision" in call.result and call.result["mod_revision"] == entry.get(
        "mod_revision"
    )


def _argument(call: TimedCall) -> dict[str, Any]:
    """Return the argument's fields. In a user's own model, an argument can be any JSON value."""
    return call.invoke.value if isinstance(call.invoke.value, dict) else {}


def _line(call: TimedCall, start_ns: int) -> str:
    times = [(it.time_ns - start_ns) / 1e9 for it in (call.invoke, call.end) if it is not None]
    when = "-".join(f"{seconds:.3f}" for seconds in times) + " s  "
    if isinstance(call.invoke, JepsenEvent):  # only the order of its events is read
        when = ""
    request = " ".join(filter(None, (call.f, call.key, _fields(call.invoke.value))))
    if call.end is None or call.is_unknown:
        outcome = "unknown outcome"
    else:
        outcome = (_fields(call.end.value) if call.is_ok else call.end.error) or call.end.type
    source = call.node or f"process {call.invoke.process}"
    return f"{when}{source}  {request} -> {outcome}  (event {call.indexes[-1]})"


def _fields(value: Any) -> str:
    if not isinstance(value, dict):
        return "" if value is None else shortened(value)
    return " ".join(
        f"{name}=({_fields(it)})" if isinstance(it, dict) else f"{name}={shortened(it)}"
        for name, it in value.items()
    )
