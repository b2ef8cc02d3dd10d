"""Whether the cluster served while it could: how long no client at all had a call succeed although
one majority was up and connected all that time.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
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
"""Two election timeouts, one until a node campaigns and one for a split vote, and then a call that
was sent to the old leader runs out of time.
"""
NOTICED_NS = 600_000_000
"""How long after a fault the observer may notice that a node does not answer."""

MS = 1_000_000

Span = tuple[int, int]
"""From one time to another, in nanoseconds."""


@dataclass(frozen=True, slots=True)
class Silence:
    """The longest time without a success while there was a majority."""

    begun_ns: int
    ended_ns: int
    around: tuple[int, ...]
    """Indexes of the successes before and after it."""
    waited_ms: int
    """How much of it the nodes spent waiting for a processor."""

    @property
    def ms(self) -> int:
        return (self.ended_ns - self.begun_ns) // 1_000_000

    @property
    def is_of_the_machine(self) -> bool:
        """Whether it would have been in time with processors, or there were hardly any: then
        elections fail again and again, and each takes its timeouts.
        """
        served_percent = 100 * (self.ms - self.waited_ms) / self.ms
        return self.ms - self.waited_ms <= SILENT_MS or served_percent < STARVED_PERCENT


def served(silence: Silence | None, marks: Iterable[Mark]) -> list[Finding]:
    """Return a finding; none for a run that was recorded before this was measured."""
    if not _is_measured(marks):
        return []
    if silence is None:
        return [Finding("served", Verdict.VALID, "there never was a majority during the faults")]
    words = f"with a majority, clients waited at most {silence.ms} ms for a success"
    words += f" ({SILENT_MS} allowed)"
    if silence.ms <= SILENT_MS:
        return [Finding("served", Verdict.VALID, words)]
    if silence.is_of_the_machine:
        words += f"; the machine is too busy: nodes waited {silence.waited_ms} ms for a processor"
        return [Finding("served", Verdict.UNKNOWN, words)]
    return [Finding("served", Verdict.INVALID, words, contradiction=silence.around)]


def longest_silence(plan: Plan, events: Iterable[Event], marks: Sequence[Mark]) -> Silence | None:
    """Return the longest silence from the first fault to the last heal; None: there never was a
    majority, or it was not measured.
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


def _is_measured(marks: Iterable[Mark]) -> bool:
    return any(mark.type == "back" for mark in marks)


def _successes(events: Iterable[Event]) -> Iterator[Event]:
    """Yield the successes that show that the cluster serves."""
    arguments: dict[int, Any] = {}
    for event in events:
        if event.type == "invoke":
            arguments[event.process] = event.value
        elif event.type == "ok" and _needs_majority(event, arguments.get(event.process)):
            yield event


def _needs_majority(event: Event, argument: Any) -> bool:
    match event.f:
        case "list":  # any node answers a read at a revision by itself
            return not (argument or {}).get("revision")
        case "pause" | "hold":
            return False
        case "watch":
            return bool(event.value["events"])
        case "release":
            return event.value["released"] is not None
    return True


# -- When there was a majority, by the faults and by what the observer saw
#
# A node is of no use while a fault costs it, and then until it answers again. If it does not answer
# and no fault is the reason, that is no excuse.


def _majorities(plan: Plan, marks: Sequence[Mark]) -> Iterator[Span]:
    """Yield the times in which one and the same majority was up, connected, and within reach of
    clients.
    """
    phases = {mark.name: mark.time_ns for mark in marks if mark.type == "phase"}
    if "faults" not in phases:
        return
    end = phases.get("healed", marks[-1].time_ns)
    away = _away(plan, marks, end)
    for majority in combinations(plan.nodes, len(plan.nodes) // 2 + 1):
        since = phases["faults"]
        for gone, back in sorted(span for node in majority for span in away[node]):
            if since < min(gone, end):
                yield since, min(gone, end)
            since = max(since, back)
        if since < end:
            yield since, end


def _away(plan: Plan, marks: Sequence[Mark], end: int) -> dict[str, list[Span]]:
    """Return when each node was of no use because of a fault."""
    healed = {mark.stroke: mark.time_ns for mark in marks if mark.type == "heal"}
    away: dict[str, list[Span]] = defaultdict(list)
    for mark in marks:
        if mark.type == "strike" and mark.stroke is not None:
            step = plan.steps[mark.stroke]
            if FAULTS[step.fault].cost(step.arguments) is not Cost.NOTHING:
                for node in mark.nodes:
                    away[node].append((mark.time_ns, healed.get(mark.stroke, end)))
    for node, spans in away.items():
        seen = [mark for mark in marks if mark.type in ("lost", "back") and mark.name == node]
        backs = [*(mark.time_ns for mark in seen[1:]), end]
        spans += [
            (mark.time_ns, back)
            for mark, back in zip(seen, backs, strict=True)
            if mark.type == "lost"
            and any(a <= mark.time_ns <= b + NOTICED_NS for a, b in tuple(spans))
        ]
    return away
