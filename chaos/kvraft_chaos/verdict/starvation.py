"""Decides whether a starved machine explains a missed time limit.

A correct cluster misses any time limit if its processes rarely run, so such a miss is no evidence
of a bug. A violation of safety is a bug on any machine, and is never excused.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from kvraft_chaos.checkers.verdict import Finding, Verdict
from kvraft_chaos.cluster.cpu_wait import NOTED_MS, POLL_MS, STARVED_PERCENT, waited_ms
from kvraft_chaos.cluster.stalls import MS, stalled_ms
from kvraft_chaos.history.run_directory import Mark
from kvraft_chaos.verdict.time_limits import limits_of, recorded_timeout_ms

LOST_PERCENT = 30
"""The machine is starved if the period of a missed limit loses this share of its time."""
LOADED_PERCENT = 100 * NOTED_MS // POLL_MS
"""The smallest steady load that a run records. It suffices if the whole run loses LOST_PERCENT,
because nodes without a leader are nearly idle, and so seldom wait for a CPU.
"""


@dataclass(frozen=True, slots=True)
class Load:
    """The time that a run lost to its machine in one period."""

    ms: int
    """The length of the period."""
    waited_ms: int
    """The time for which the nodes or the clients waited for a CPU, whichever is longer."""
    stalled_ms: int
    """The time for which the machine or its disk stood still."""

    @property
    def lost_ms(self) -> int:
        """An upper bound, because waits and stalls can overlap."""
        return min(self.waited_ms + self.stalled_ms, self.ms)

    @property
    def percent(self) -> float:
        return 100 * self.lost_ms / max(self.ms, 1)


def load_of(marks: Sequence[Mark], begun_ns: int, ended_ns: int) -> Load:
    period = marks, begun_ns, ended_ns
    return Load((ended_ns - begun_ns) // MS, waited_ms(*period), stalled_ms(*period))


def weighed(
    finding: Finding,
    marks: Sequence[Mark],
    *,
    load: Load | None = None,
    prompt_ms: int = 0,
    lacked_cpu: bool = False,
) -> Finding:
    """Add the machine's figures to a missed time limit, and make it UNKNOWN if they explain it.

    Args:
        finding: Any finding. Only an INVALID one with a missed limit is changed.
        marks: The run's records.
        load: The load in the period of the miss, if the caller has already computed it.
        prompt_ms: The time in that period for which a majority answered promptly and did not
            serve. If it exceeds the limit of `served`, the machine explains nothing. The probes
            end before the final reads, so there is no such time for a later miss.
        lacked_cpu: Whether another measurement has shown that the nodes were starved.
    """
    missed = finding.missed
    if missed is None or finding.verdict is not Verdict.INVALID:
        return finding
    times = [mark.time_ns for mark in marks]
    run = load_of(marks, min(times), max(times))
    load = load or load_of(marks, missed.begun_ns, missed.ended_ns)
    is_starved = lacked_cpu or _explains(load, missed.allowed_ms)
    # The lost share also corrects stored runs, except those before 0.7: their `served` does not
    # consult the probes, so prompt refusals could not overrule it.
    if recorded_timeout_ms(marks) is not None:
        needed = LOADED_PERCENT if run.percent >= LOST_PERCENT else LOST_PERCENT
        is_starved |= load.percent >= needed
    is_excused = is_starved and prompt_ms <= limits_of(marks).silent_ms
    parts = [finding.sentence]
    if prompt_ms and not is_excused:
        parts.append(f"a majority answered promptly for {prompt_ms} ms, and did not serve")
    if is_starved or load.lost_ms or run.lost_ms:
        cause = "the machine is too busy" if is_excused else "the machine does not explain this"
        parts.append(
            f"{cause}: in those {load.ms} ms, nodes or clients waited {load.waited_ms} ms for a "
            f"processor, and the machine or its disk stalled for {load.stalled_ms} ms; "
            f"the whole run lost up to {run.percent:.0f} % of its time"
        )
    verdict = Verdict.UNKNOWN if is_excused else Verdict.INVALID
    return replace(finding, verdict=verdict, sentence="; ".join(parts))


def _explains(load: Load, allowed_ms: int) -> bool:
    """Whether the limit would have been met without the lost time, or most of the time was lost."""
    return load.lost_ms >= max(load.ms - allowed_ms, 1) or load.percent > STARVED_PERCENT
