"""Checks availability: while a quorum is up and connected, some operation must succeed in time."""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import combinations, pairwise
from typing import Any

from kvraft.consensus.settings import Timing
from kvraft_chaos.checkers.verdict import Finding, Verdict
from kvraft_chaos.history import Event
from kvraft_chaos.nemesis.fault import Cost
from kvraft_chaos.nemesis.plan import FAULTS, Plan
from kvraft_chaos.run.directory import Mark
from kvraft_chaos.run.processors import STARVED_PERCENT
from kvraft_chaos.workloads.perform import CALL_SECONDS

SILENT_MS = 2 * Timing().election_max_ms + round(1_000 * CALL_SECONDS)
"""The longest allowed period without a successful operation while a quorum is available. It covers
one election timeout, a second one for a split vote, and the timeout of a call that was sent to the
old leader.
"""
NOTICED_NS = 600_000_000
"""Grace period after a fault ends. If a node is found unresponsive during this period, the fault is
still considered the cause, because status polls detect unresponsive nodes with a delay.
"""

MS = 1_000_000

Span = tuple[int, int]
"""The start and end of a period, in nanoseconds."""


@dataclass(frozen=True, slots=True)
class Silence:
    """The longest period in which no operation succeeded although a quorum was available."""

    begun_ns: int
    ended_ns: int
    around: tuple[int, ...]
    """The history positions of the last success before the outage and the first success after
    it.
    """
    waited_ms: int
    """The time during the outage that the nodes spent waiting for a CPU."""

    @property
    def ms(self) -> int:
        return (self.ended_ns - self.begun_ns) // 1_000_000

    @property
    def is_of_the_machine(self) -> bool:
        """Whether the outage can be blamed on an overloaded machine.

        This is true in two cases:

        - Without the time that the nodes spent waiting for a CPU, the outage would have been short
          enough to pass the check.
        - The nodes spent most of the outage waiting for a CPU, which makes elections time out
          repeatedly.
        """
        served_percent = 100 * (self.ms - self.waited_ms) / self.ms
        return self.ms - self.waited_ms <= SILENT_MS or served_percent < STARVED_PERCENT


def served(silence: Silence | None, marks: Iterable[Mark]) -> list[Finding]:
    """Check that no outage lasted too long while a quorum was available.

    Returns no finding if the run did not record when nodes were responsive.
    """
    if not _is_measured(marks):
        return []
    if silence is None:
        return [Finding("served", Verdict.VALID, "there was no quorum during the faults")]
    words = f"with a quorum available, clients waited at most {silence.ms} ms for a success"
    words += f" ({SILENT_MS} allowed)"
    if silence.ms <= SILENT_MS:
        return [Finding("served", Verdict.VALID, words)]
    if silence.is_of_the_machine:
        words += f"; the machine is too busy: nodes waited {silence.waited_ms} ms for a processor"
        return [Finding("served", Verdict.UNKNOWN, words)]
    return [Finding("served", Verdict.INVALID, words, contradiction=silence.around)]


def longest_silence(plan: Plan, events: Iterable[Event], marks: Sequence[Mark]) -> Silence | None:
    """Return the longest period in which no operation succeeded although a quorum was available.

    Only the phase with faults is considered. Returns None if there was never a quorum, or if the
    run did not record when nodes were responsive.
    """
    if not _is_measured(marks):
        return None
    successes = list(_successes(events))
    times = [event.time_ns for event in successes]
    found: list[tuple[int, int, int, int]] = []
    for begun, ended in _majorities(plan, marks):
        low, high = bisect_left(times, begun), bisect_left(times, ended)
        ends = pairwise((begun, *times[low:high], ended))
        found += [(b - a, a, b, at) for at, (a, b) in enumerate(ends, low)]
    if not found:
        return None
    _, begun, ended, after = max(found)
    busy = [mark.value for mark in marks if mark.type == "busy" and begun < mark.time_ns <= ended]
    around = tuple(event.index for event in successes[max(after - 1, 0) : after + 1])
    return Silence(begun, ended, around, sum(busy))


def longest_outage_ms(events: Sequence[Event], marks: Iterable[Mark]) -> int | None:
    """Return the longest period in which no client had an operation succeed.

    Unlike `longest_silence`, this includes the periods without a quorum and the recovery after the
    last fault. Returns None if the workload never started.
    """
    phases = {mark.name: mark.time_ns for mark in marks if mark.type == "phase"}
    if "faults" not in phases or not events:
        return None
    begun = phases["faults"]
    ended = phases.get("finals", max(begun, events[-1].time_ns))
    times = [each.time_ns for each in _successes(events) if begun <= each.time_ns <= ended]
    return max(b - a for a, b in pairwise((begun, *times, ended))) // MS


def _is_measured(marks: Iterable[Mark]) -> bool:
    return any(mark.type == "back" for mark in marks)


def _successes(events: Iterable[Event]) -> Iterator[Event]:
    """Yield the successful completions of operations that require a quorum."""
    arguments: dict[int, Any] = {}
    for event in events:
        if event.type == "invoke":
            arguments[event.process] = event.value
        elif event.type == "ok" and _needs_majority(event, arguments.get(event.process)):
            yield event


def _needs_majority(event: Event, argument: Any) -> bool:
    match event.f:
        case "list":  # a read at a past revision needs no quorum
            return not (argument or {}).get("revision")
        case "pause" | "hold":
            return False
        case "watch":
            return bool(event.value["events"])
        case "release":
            return event.value["released"] is not None
    return True


# -- Periods with a quorum, according to the faults and the status polls
# To decide whether a quorum was available, a node counts as down from the start of a fault that
# affects it until it responds again. A node that stops responding without any fault still counts as
# up, so the resulting outage is reported as a bug.


def _majorities(plan: Plan, marks: Sequence[Mark]) -> Iterator[Span]:
    """Yield the periods in which the same majority of nodes stayed up, connected and reachable."""
    phases = {mark.name: mark.time_ns for mark in marks if mark.type == "phase"}
    if "faults" not in phases:
        return
    end = phases.get("healed", marks[-1].time_ns)
    away = unavailable(plan, marks, end, FAULTS)
    for majority in combinations(plan.nodes, len(plan.nodes) // 2 + 1):
        yield from gaps((span for node in majority for span in away[node]), phases["faults"], end)


def gaps(spans: Iterable[Span], since: int, end: int) -> Iterator[Span]:
    """Yield the periods between `since` and `end` that none of the spans covers."""
    for gone, back in sorted(spans):
        if since < min(gone, end):
            yield since, min(gone, end)
        since = max(since, back)
    if since < end:
        yield since, end


def unavailable(
    plan: Plan, marks: Sequence[Mark], end: int, faults: Collection[str]
) -> dict[str, list[Span]]:
    """Return the periods in which each node was unavailable because of one of these faults."""
    healed = {mark.stroke: mark.time_ns for mark in marks if mark.type == "heal"}
    away: dict[str, list[Span]] = defaultdict(list)
    for mark in marks:
        if mark.type == "strike" and mark.stroke is not None:
            step = plan.steps[mark.stroke]
            if step.fault in faults and FAULTS[step.fault].cost(step.arguments) is not Cost.NOTHING:
                for node in mark.nodes:
                    away[node].append((mark.time_ns, healed.get(mark.stroke, end)))
    for node, spans in away.items():
        seen = [mark for mark in marks if mark.type in ("lost", "back") and mark.name == node]
        backs = [*(mark.time_ns for mark in seen[1:]), end]
        spans += [
            (mark.time_ns, back)
            for mark, back in zip(seen, backs, strict=False)
            if mark.type == "lost"
            and any(a <= mark.time_ns <= b + NOTICED_NS for a, b in tuple(spans))
        ]
    return away
