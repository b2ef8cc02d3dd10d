"""Reads a run directory: events, faults, leaders and the verdict."""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from kvraft_chaos.history.events import Event, HistoryError, load
from kvraft_chaos.history.run_directory import (
    Injection,
    Mark,
    RunDirectory,
    certain_cuts,
    load_marks,
    outcomes,
)
from kvraft_chaos.nemesis.fault import Fault
from kvraft_chaos.nemesis.plan import FAULTS

FAMILIES: dict[str, tuple[str, str]] = {
    "disk": ("#7d7a12", "#c9c35a"),
    "clock": ("#b04f90", "#e39ac9"),
    "process": ("#8c5636", "#d3a07c"),
    "link": ("#127f83", "#57c2c4"),
    "partition": ("#6d55b0", "#a995e8"),
    "duty": ("#5c6c7c", "#9db0c2"),
    "other": ("#666666", "#a8a8a8"),
}
"""The colours of faults on light and on dark pages. They differ in lightness, so they remain
distinguishable with common kinds of colour blindness, and they differ from those of operations.
"""


@dataclass(frozen=True, slots=True)
class FaultPeriod:
    """The period in which a fault was active. `end_ns` is None if it was never removed."""

    name: str
    family: str
    start_ns: int
    end_ns: int | None
    detail: str
    nodes: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Leadership:
    """A node's period as leader, until it stopped responding, was replaced, or the run finished."""

    node: str
    term: int | None
    start_ns: int
    end_ns: int


@dataclass(frozen=True)
class Evidence:
    """The data that a run recorded, as input for reports. Faults and the verdict may be missing."""

    events: Sequence[Event]
    marks: Sequence[Mark] = ()
    verdict: Mapping[str, Any] = field(default_factory=dict)

    @cached_property
    def start_ns(self) -> int:
        return min(self._times(), default=0)

    @cached_property
    def end_ns(self) -> int:
        return max(self._times(), default=0)

    def _times(self) -> Iterator[int]:
        yield from (event.time_ns for event in self.events)
        yield from (mark.time_ns for mark in self.marks)

    def fault_periods(self) -> list[FaultPeriod]:
        phases = {mark.name: mark.time_ns for mark in self.marks if mark.type == "phase"}
        ends = {
            mark.stroke: phases.get("healed") if mark.is_failed_heal else mark.time_ns
            for mark in self.marks
            if mark.type == "heal"
        }
        starts = {it.stroke: it.time_ns for it in reversed(self.marks) if it.type == "strike"}
        return [
            FaultPeriod(
                f"{mark.name} ({mark.value})" if mark.is_missed else mark.name,
                "other" if mark.is_missed else FAULTS.get(mark.name, Fault).family,
                starts[stroke],
                ends.get(stroke, mark.time_ns if mark.value == Injection.SKIPPED else None),
                mark.detail,
                () if mark.is_missed else mark.nodes,
            )
            for stroke, mark in outcomes(self.marks).items()
        ]

    def cut_periods(self) -> list[tuple[int, int]]:
        """Return the periods in which peer links were certainly cut.

        A fault's own period is longer, because it includes the time to cut and restore the links.
        """
        seen = certain_cuts(self.marks)
        ends = [mark.time_ns for mark in seen[1:]] + [self.end_ns]
        return [(mark.time_ns, end) for mark, end in zip(seen, ends, strict=False) if mark.value]

    def leaderships(self) -> list[Leadership]:
        seen = [mark for mark in self.marks if mark.type == "leader"]
        nexts = [mark.time_ns for mark in seen[1:]] + [self.end_ns]
        return [
            Leadership(
                mark.name,
                mark.value if isinstance(mark.value, int) else None,
                mark.time_ns,
                min([end, *self._lost(mark.name, mark.time_ns)]),
            )
            for mark, end in zip(seen, nexts, strict=False)
        ]

    def _lost(self, node: str, after_ns: int) -> Iterator[int]:
        for mark in self.marks:
            if mark.type == "lost" and mark.name == node and mark.time_ns > after_ns:
                yield mark.time_ns


def read(directory: RunDirectory) -> Evidence:
    """Read a run directory. Raise HistoryError if a file is malformed."""
    marks = load_marks(directory.faults) if directory.faults.exists() else []
    return Evidence(
        load(directory.history), sorted(marks, key=lambda mark: mark.time_ns), _verdict(directory)
    )


def _verdict(directory: RunDirectory) -> Mapping[str, Any]:
    if not directory.verdict.exists():
        return {}
    try:
        given = json.loads(directory.verdict.read_text(encoding="utf-8"))
    except (ValueError, RecursionError) as error:
        raise HistoryError(f"{directory.verdict}: not JSON: {error}") from error
    if not isinstance(given, dict):
        raise HistoryError(f"{directory.verdict}: the verdict must be a JSON object")
    return given
