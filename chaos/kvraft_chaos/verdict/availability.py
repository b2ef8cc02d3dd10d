"""Checks availability: while a quorum is up and connected, the cluster must serve and commit."""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import combinations, pairwise, product
from typing import Any, NamedTuple

from kvraft_chaos.checkers.probes import NO_RESPONSE, is_probe
from kvraft_chaos.checkers.store_log import TimedCall, timed_calls
from kvraft_chaos.checkers.verdict import Finding, MissedLimit, Verdict
from kvraft_chaos.cluster.cpu_wait import waited_ms
from kvraft_chaos.cluster.stalls import stalled_ms, stalls
from kvraft_chaos.history.events import Event
from kvraft_chaos.history.run_directory import Mark
from kvraft_chaos.nemesis.fault import Cost
from kvraft_chaos.nemesis.plan import FAULTS, Plan, Step
from kvraft_chaos.verdict.starvation import Load, weighed
from kvraft_chaos.verdict.time_limits import (
    DEFAULT_LIMITS,
    NOT_REPORTED,
    SLOWEST,
    limits_of,
    recorded_timeout_ms,
)
from kvraft_chaos.workloads.catalogue import WORKLOADS

SILENT_MS = DEFAULT_LIMITS.silent_ms
"""The longest allowed outage while a quorum is available, with the default election timeout."""
PROMPT_MS = 150
"""A node that answers a probe within this time is fast enough to take part in an election."""
PROMPT_EVERY_MS = 750
"""A node counts as responsive between two prompt answers that are at most this far apart."""
NOTICED_NS = 600_000_000
"""Grace period after a fault ends. If a node is found unresponsive during this period, the fault is
still considered the cause, because status polls detect unresponsive nodes with a delay.
"""

MS = 1_000_000

Span = tuple[int, int]
"""The start and end of a period, in nanoseconds."""


class Quorum(NamedTuple):
    """A period in which the same majority of nodes was available."""

    nodes: tuple[str, ...]
    begun_ns: int
    ended_ns: int


@dataclass(frozen=True, slots=True)
class Silence:
    """A period without a success, although a quorum was available."""

    begun_ns: int
    ended_ns: int
    around: tuple[int, ...]
    """The history positions of the last success before the outage and the first success after
    it.
    """
    waited_ms: int
    """The time during the outage that the nodes or the clients spent waiting for a CPU."""
    stalled_ms: int = 0
    """The time during the outage for which the machine or its disk stood still."""
    prompt_ms: int = 0
    """The time outside stalls in which the majority answered promptly, and did not serve."""
    awaited: str = "a success"

    @property
    def ms(self) -> int:
        return (self.ended_ns - self.begun_ns) // MS


def check_served(plan: Plan, history: Sequence[Event], marks: Sequence[Mark]) -> list[Finding]:
    """Check a run's outages. An outage is UNKNOWN if only a failed heal can explain it."""
    found = served(worst_silence(plan, history, marks), marks)
    failed = dict.fromkeys(it.name for it in marks if it.is_failed_heal)
    if not failed or any(it.verdict is not Verdict.VALID for it in found):
        return found
    healed = [replace(it, value=None) if it.is_failed_heal else it for it in marks]
    return [
        it if it.verdict is Verdict.VALID else it.in_doubt(f"healing {', '.join(failed)} failed")
        for it in served(worst_silence(plan, history, healed), healed)
    ]


def served(silence: Silence | None, marks: Sequence[Mark]) -> list[Finding]:
    """Check that an outage did not last too long while a quorum was available.

    Returns no finding if the run did not record when nodes were responsive.
    """
    if not _is_measured(marks):
        return []
    if silence is None:
        return [Finding("served", Verdict.VALID, "there was no quorum during the faults")]
    return [_finding(silence, marks)]


def _finding(silence: Silence, marks: Sequence[Mark]) -> Finding:
    limit_ms = limits_of(marks).silent_ms
    outage = f"{silence.ms} ms for {silence.awaited} ({limit_ms} allowed)"
    if silence.ms <= limit_ms:
        words = f"with a quorum available, clients waited at most {outage}"
        return Finding("served", Verdict.VALID, words)
    words = f"with a quorum available, clients waited {outage}"
    missed = MissedLimit(silence.begun_ns, silence.ended_ns, limit_ms)
    finding = weighed(
        Finding("served", Verdict.INVALID, words, missed=missed),
        marks,
        load=Load(silence.ms, silence.waited_ms, silence.stalled_ms),
        prompt_ms=silence.prompt_ms,
    )
    if finding.verdict is not Verdict.INVALID:
        return finding
    finding = replace(finding, contradiction=silence.around)
    if recorded_timeout_ms(marks) == 0 and silence.ms <= SLOWEST.silent_ms:
        return finding.in_doubt(NOT_REPORTED)
    return finding


def longest_silence(plan: Plan, events: Sequence[Event], marks: Sequence[Mark]) -> Silence | None:
    """Return the longest period in which no operation succeeded although a quorum was available.

    Only the phase with faults is considered. Returns None if there was never a quorum, or if the
    run did not record when nodes were responsive.
    """
    return next(_unserved(plan, events, marks, []), None) if _is_measured(marks) else None


def worst_silence(plan: Plan, history: Sequence[Event], marks: Sequence[Mark]) -> Silence | None:
    """Return the outage that decides the verdict: either no success, or no committed write."""
    if recorded_timeout_ms(marks) is None:  # a run before 0.7 is not required to commit
        return longest_silence(plan, history, marks)
    calls = _completed(history)
    probes = [it for it in calls if is_probe(it.invoke)]
    commits = [it.end for it in calls if it.end and _is_commit(it)]
    slowing = [name for name, fault in FAULTS.items() if fault.slows_nodes]
    slowed = unavailable(plan, marks, marks[-1].time_ns, slowing).values()
    spans = [span for each in slowed for span in each]
    quorums = [part for it in _majorities(plan, marks) for part in _without(it, spans)]
    limit_ms = limits_of(marks).silent_ms
    refused = partial(_refused_ms, probes=probes, marks=marks, serves=_is_commit)
    uncommitted = _silences(quorums, commits, marks, refused, "a committed write")
    found = [
        *_unserved(plan, history, marks, probes),
        *(it for it in uncommitted if it.ms > limit_ms),
    ]
    return max(
        found, key=lambda it: (_finding(it, marks).verdict is Verdict.INVALID, it.ms), default=None
    )


def refusing_ms(
    nodes: Sequence[str], history: Sequence[Event], marks: Sequence[Mark], period: Span
) -> int:
    """Return for how long in a period some majority answered promptly, and committed nothing."""
    probes = [it for it in _completed(history) if is_probe(it.invoke)]
    return max(
        _refused_ms(Quorum(majority, *period), probes, marks, _is_commit)
        for majority in combinations(nodes, len(nodes) // 2 + 1)
    )


def _completed(history: Sequence[Event]) -> list[TimedCall]:
    return sorted((it for it in timed_calls(history) if it.end), key=lambda it: it.ended_ns)


def _unserved(
    plan: Plan, history: Sequence[Event], marks: Sequence[Mark], probes: Sequence[TimedCall]
) -> Iterator[Silence]:
    """Yield the outages that the workload's clients experienced."""
    quorums = list(_majorities(plan, marks))
    if recorded_timeout_ms(marks) is not None:
        quorums = list(_reachable(quorums, plan, marks))
    successes = list(_successes(each for each in history if not is_probe(each)))
    refused = partial(_refused_ms, probes=probes, marks=marks, serves=lambda it: it.is_ok)
    return _silences(quorums, successes, marks, refused, "a success")


def _silences(
    quorums: Iterable[Quorum],
    successes: Sequence[Event],
    marks: Sequence[Mark],
    refused_ms: Callable[[Quorum], int],
    awaited: str,
) -> Iterator[Silence]:
    """Yield the longest period between two successes, and then all others above the limit."""
    times = [event.time_ns for event in successes]
    limit_ns = limits_of(marks).silent_ms * MS
    found: list[tuple[int, int, int, int, tuple[str, ...]]] = []
    for nodes, begun, ended in set(quorums):
        low, high = bisect_left(times, begun), bisect_left(times, ended)
        ends = pairwise((begun, *times[low:high], ended))
        found += [(b - a, a, b, at, nodes) for at, (a, b) in enumerate(ends, low)]
        found = sorted({max(found), *(it for it in found if it[0] > limit_ns)}, reverse=True)
    for _, begun, ended, after, nodes in found:
        around = tuple(event.index for event in successes[max(after - 1, 0) : after + 1])
        waited, stalled = waited_ms(marks, begun, ended), stalled_ms(marks, begun, ended)
        prompt_ms = refused_ms(Quorum(nodes, begun, ended))
        yield Silence(begun, ended, around, waited, stalled, prompt_ms, awaited)


def _refused_ms(
    quorum: Quorum,
    probes: Sequence[TimedCall],
    marks: Sequence[Mark],
    serves: Callable[[TimedCall], bool],
) -> int:
    """Return the time outside stalls in which a majority answered promptly, and served no probe.

    If the majority serves the probes while the workload gets nothing, the clients may be starved.
    """
    nodes, begun, ended = quorum
    slow = [span for node in nodes for span in gaps(_responsive(node, probes), begun, ended)]
    serving = [
        (it.ended_ns - PROMPT_EVERY_MS * MS, it.ended_ns + PROMPT_EVERY_MS * MS)
        for it in probes
        if it.node in nodes and begun < it.ended_ns < ended and serves(it)
    ]
    return sum(b - a for a, b in gaps([*slow, *serving, *stalls(marks)], begun, ended)) // MS


def _responsive(node: str, probes: Iterable[TimedCall]) -> list[Span]:
    """Return the periods in which a node answered promptly, with results or with refusals."""
    answered = (it for it in probes if it.node == node and not it.is_unknown)
    times = [
        it.ended_ns
        for it in answered
        if not it.failed_with(NO_RESPONSE) and it.ended_ns - it.sent_ns <= PROMPT_MS * MS
    ]
    return [(a, b) for a, b in pairwise(times) if b - a <= PROMPT_EVERY_MS * MS]


def _is_commit(call: TimedCall) -> bool:
    """Whether the call's response proves that the cluster has committed a log entry."""
    is_write = call.f in ("put", "cas", "update", "grant", "acquire")
    return is_write and call.is_ok and call.result.get("succeeded") is not False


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


def _majorities(plan: Plan, marks: Sequence[Mark]) -> Iterator[Quorum]:
    """Yield the periods in which the same majority of nodes stayed up and connected."""
    phases = {mark.name: mark.time_ns for mark in marks if mark.type == "phase"}
    if "faults" not in phases:
        return
    end = phases.get("healed", marks[-1].time_ns)
    away = unavailable(plan, marks, end, FAULTS)
    for majority in combinations(plan.nodes, len(plan.nodes) // 2 + 1):
        whole = Quorum(majority, phases["faults"], end)
        yield from _without(whole, [span for node in majority for span in away[node]])


def _reachable(quorums: Iterable[Quorum], plan: Plan, marks: Sequence[Mark]) -> Iterator[Quorum]:
    """Yield the parts of the periods in which a running client had a sound link to the majority."""
    disrupted: dict[str, list[Span]] = defaultdict(list)
    paused: list[list[Span]] = [[] for _ in range(WORKLOADS[plan.workload].clients)]
    for step, nodes, span in _injections(plan, marks, marks[-1].time_ns):
        if FAULTS[step.fault].pauses_client:
            paused[step.arguments["client"] % len(paused)].append(span)
        elif step.arguments.get("where") == "clients":
            for node in nodes:
                disrupted[node].append(span)
    for quorum in quorums:
        for node, pauses in product(quorum.nodes, paused):
            yield from _without(quorum, [*disrupted[node], *pauses])


def _without(quorum: Quorum, spans: Iterable[Span]) -> list[Quorum]:
    return [Quorum(quorum.nodes, *it) for it in gaps(spans, quorum.begun_ns, quorum.ended_ns)]


def _injections(
    plan: Plan, marks: Sequence[Mark], end: int
) -> Iterator[tuple[Step, tuple[str, ...], Span]]:
    """Yield each injected fault, with its nodes and its period.

    A fault whose heal has failed, as it can on a starved machine, lasts until the end.
    """
    heals = (it for it in marks if it.type == "heal" and not it.is_failed_heal)
    healed = {mark.stroke: mark.time_ns for mark in heals}
    for mark in marks:
        if mark.type == "strike" and mark.stroke is not None:
            yield plan.steps[mark.stroke], mark.nodes, (mark.time_ns, healed.get(mark.stroke, end))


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
    away: dict[str, list[Span]] = defaultdict(list)
    for step, nodes, span in _injections(plan, marks, end):
        if step.fault in faults and FAULTS[step.fault].cost(step.arguments) is not Cost.NOTHING:
            for node in nodes:
                away[node].append(span)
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
