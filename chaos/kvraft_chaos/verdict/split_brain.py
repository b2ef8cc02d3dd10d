"""The split-brain check: a minority must receive calls during a partition, and acknowledge none.

Only the calls that begin and end within a partition count. A call that overlaps its start or its
end may have reached a majority, so only the history's checkers can judge that call.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass

from kvraft_chaos.checkers.probes import NO_RESPONSE, is_probe
from kvraft_chaos.checkers.store_log import TimedCall, timed_calls
from kvraft_chaos.checkers.verdict import Finding, Verdict
from kvraft_chaos.cluster.topology import peer_link
from kvraft_chaos.history.events import Event
from kvraft_chaos.history.run_directory import Mark, certain_cuts
from kvraft_chaos.nemesis.plan import FAULTS, Plan
from kvraft_chaos.verdict.availability import Span, gaps, unavailable

SPLIT_BRAIN = "split-brain"
LONG_ENOUGH_MS = 2_500
"""A minority that runs for this long must have responded to a probe. A node reports a lost quorum
within 1.1 s, and the rest allows for a probe's pause, its round trip and a busy machine.
"""
NOT_RECEIVED = frozenset({NO_RESPONSE, "UNAUTHENTICATED", "PERMISSION_DENIED"})
"""The errors that do not show what a node does with a call that needs a quorum."""
KINDS = {
    "get": "read",
    "cas": "write",
    "grant": "lease call",
    "acquire": "lock call",
    "release": "lock call",
}
"""The groups in which calls are counted. A sweep's call names its group in its argument."""
WRITES = frozenset({"put", "cas", "update", "put_leased", "fenced_put", "locked_add", "modify"})
"""The operations that have written a key if their result has a revision."""

Group = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Partition:
    """A period in which a group of nodes had no link to any majority."""

    minority: Group
    begun_ns: int
    ended_ns: int


def minorities(nodes: Sequence[str], voters: Collection[str], cut: Collection[str]) -> set[Group]:
    """Return the connected groups of nodes that contain no majority of the voters.

    Two nodes are connected unless the links in both directions are among those in `cut`.
    """
    groups: list[set[str]] = []
    for node in nodes:
        peers = {it for it in nodes if not {peer_link(node, it), peer_link(it, node)} <= {*cut}}
        joined = {node}.union(*(group for group in groups if group & peers))
        groups = [joined, *(group for group in groups if not group & peers)]
    return {tuple(sorted(it)) for it in groups if 2 * len(it.intersection(voters)) <= len(voters)}


def partitions(
    nodes: Sequence[str], voters: Collection[str], marks: Iterable[Mark], end_ns: int
) -> Iterator[Partition]:
    """Yield the partitions of a run, including those that only overlapping faults create."""
    since: dict[Group, int] = {}
    for mark in marks:
        if mark.type == "links":
            now = minorities(nodes, voters, mark.value)
            yield from (Partition(it, since[it], mark.time_ns) for it in since if it not in now)
            since = {group: since.get(group, mark.time_ns) for group in sorted(now)}
    yield from (Partition(group, begun_ns, end_ns) for group, begun_ns in since.items())


def split_brain(plan: Plan, events: Sequence[Event], marks: Sequence[Mark]) -> list[Finding]:
    """Return one finding per partition, or none for a run of a release that had no probes."""
    voters = next((mark.nodes for mark in marks if mark.type == "voters"), None)
    if voters is None:
        return []
    end_ns = max(marks[-1].time_ns, events[-1].time_ns if events else 0)
    stopping = [name for name, fault in FAULTS.items() if fault.stops_nodes]
    stopped = unavailable(plan, marks, end_ns, stopping)
    calls = [call for call in timed_calls(events) if call.end is not None]
    times = [call.sent_ns for call in calls]
    findings = []
    for partition in partitions(plan.nodes, voters, certain_cuts(marks), end_ns):
        begun, ended = partition.begun_ns, partition.ended_ns
        sent = calls[bisect_left(times, begun) : bisect_left(times, ended)]
        running = [it for node in partition.minority for it in gaps(stopped[node], begun, ended)]
        findings.append(_finding(partition, [it for it in sent if it.ended_ns <= ended], running))
    return findings or [Finding(SPLIT_BRAIN, Verdict.VALID, "no fault cut off a minority")]


def _finding(partition: Partition, calls: Sequence[TimedCall], running: Iterable[Span]) -> Finding:
    """Check one partition. `running` has the periods in which a node of the minority was up."""
    minority = partition.minority
    received = [call for call in calls if call.node in minority and _was_received(call)]
    acknowledged = [call for call in received if call.is_ok]
    committed = [call for call in calls if call.node not in minority and _wrote(call)]
    seconds = (partition.ended_ns - partition.begun_ns) / 1e9
    who = f"{'+'.join(minority)}, cut off for {seconds:.1f} s,"
    majority = f"the majority committed {counted(len(committed), 'write')}"
    if received:
        sentence = f"{who} received {_by_kind(received)}, and acknowledged "
        sentence += f"{_by_kind(acknowledged) or 'none'}; {majority}"
        examples = {call.f: call for call in reversed(acknowledged)}.values()
        shown = sorted(index for call in examples for index in call.indexes)
        verdict = Verdict.INVALID if acknowledged else Verdict.VALID
        return Finding(SPLIT_BRAIN, verdict, sentence, contradiction=shown)
    if any(ended - begun >= LONG_ENOUGH_MS * 1_000_000 for begun, ended in running):
        sentence = f"{who} was not tested, because no call reached it; {majority}"
        return Finding(SPLIT_BRAIN, Verdict.UNKNOWN, sentence)
    return Finding(
        SPLIT_BRAIN, Verdict.VALID, f"{who} ran too briefly to answer a call; {majority}"
    )


def _was_received(call: TimedCall) -> bool:
    """Whether the node's response proves that it received this probe's call."""
    return call.end is not None and is_probe(call.end) and call.end.error_type not in NOT_RECEIVED


def _wrote(call: TimedCall) -> bool:
    if call.f == "txn" and call.is_ok:
        steps = call.argument.get("then" if call.result["succeeded"] else "orelse", ())
        return any(step[0] in ("put", "append", "add") for step in steps)
    if call.f == "delete":
        return bool(call.result.get("deleted"))
    return call.f in WRITES and bool(call.result.get("succeeded", "mod_revision" in call.result))


def _by_kind(calls: Iterable[TimedCall]) -> str:
    counts = Counter(call.argument.get("kind") or KINDS[call.f] for call in calls)
    return ", ".join(counted(counts[it], it) for it in dict.fromkeys(KINDS.values()) if counts[it])


def counted(number: int, noun: str) -> str:
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"
