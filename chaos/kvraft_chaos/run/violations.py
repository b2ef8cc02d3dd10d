"""Describes the calls behind a violation, with one line per call."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any

from kvraft_chaos.checkers.linearizability import LINEARIZABILITY, shortened
from kvraft_chaos.checkers.store_log import TimedCall, timed_calls
from kvraft_chaos.checkers.verdict import Finding
from kvraft_chaos.history import Event

SHOWN_CALLS = 5
"""Maximum number of calls that a violation lists. The timeline shows all of them."""


def explained(findings: Sequence[Finding], events: Iterable[Event], start_ns: int) -> list[Finding]:
    """Add the conflicting calls to each finding that has any. Times count from `start_ns`."""
    if not any(each.contradiction for each in findings):
        return list(findings)
    calls = {index: call for call in timed_calls(events) for index in call.indexes}
    return [_explained(each, calls, start_ns) for each in findings]


def _explained(finding: Finding, calls: dict[int, TimedCall], start_ns: int) -> Finding:
    shown = [calls[index] for index in finding.contradiction]
    if finding.checker == LINEARIZABILITY and shown:
        impossible, order = shown[0], [calls[index] for index in finding.prefix]
        # The last call of the valid order may be concurrent, so also show the last earlier call.
        earlier = [call for call in order if call.is_ok and impossible.follows(call)]
        shown = [*earlier[-1:], *order[-1:], impossible]
        nodes = ", ".join(sorted({call.node for call in shown if call.node})) or "the cluster"
        sentence = f"no order of the calls explains the responses of {nodes}"
        finding = replace(finding, sentence=f"{finding.key}: {sentence}")
    lines = list(dict.fromkeys(_line(call, start_ns) for call in shown))
    return replace(finding, calls=lines[:SHOWN_CALLS])


def _line(call: TimedCall, start_ns: int) -> str:
    times = [(it.time_ns - start_ns) / 1e9 for it in (call.invoke, call.end) if it is not None]
    when = "-".join(f"{seconds:.3f}" for seconds in times)
    request = " ".join(filter(None, (call.f, call.key, _fields(call.invoke.value))))
    if call.end is None or call.is_unknown:
        outcome = "unknown outcome"
    else:
        outcome = (_fields(call.end.value) if call.is_ok else call.end.error) or call.end.type
    return f"{when} s  {call.node or '?'}  {request} -> {outcome}  (event {call.indexes[-1]})"


def _fields(value: Any) -> str:
    if not isinstance(value, dict):
        return "" if value is None else shortened(value)
    return " ".join(
        f"{name}=({_fields(it)})" if isinstance(it, dict) else f"{name}={shortened(it)}"
        for name, it in value.items()
    )
