"""The files that a chaos run writes, from which it can be checked, viewed and repeated."""

import json
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import Any, Literal, Self, get_args

from kvraft.formats.printable import printable
from kvraft.formats.text_file import opened
from kvraft_chaos.history.events import HistoryError, decode_lines


class RunError(Exception):
    """A run could not be executed or checked.

    The message is one line, followed by any node logs.
    """

    def __init__(self, text: str, logs: str = "") -> None:
        super().__init__("\n".join(map(printable, (text, *logs.splitlines()))))


class Injection(StrEnum):
    """The result of a planned fault, as recorded in `faults.jsonl`."""

    INJECTED = "injected"
    SKIPPED = "skipped"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Mark:
    """One line of `faults.jsonl`, which logs faults, run phases and observations of the cluster.

    Its timestamp comes from the same clock as the history's timestamps.
    """

    time_ns: int
    type: MarkType
    name: str
    """The name of the fault, node or run phase that the record is about."""
    stroke: int | None = None
    """The fault's position in the plan, which links the records of its start and its removal."""
    detail: str = ""
    nodes: tuple[str, ...] = ()
    """The names of the affected nodes."""
    value: Any = None
    """Additional data, which depends on the type of the record:

    - `strike` (a fault started): whether the fault was injected, was skipped or failed. A
      later record with the same `stroke` corrects this result.
    - `heal`: `failed` if the fault could not be removed before the end of the plan.
    - `links`: the names of all peer links that are cut from now on.
    - `uncut`: the names of links whose current cut has turned out to have no effect.
    - `leader` (a new leader was observed): the leader's term.
    - `recovered`: the recovery times, and the share of CPU time that the nodes got.
    - `busy`: the milliseconds for which the average node or, under the name `clients`, the run's
      own process has just waited for a CPU.
    - `stall`: the milliseconds for which the machine or its disk has just stood still.
    - `timing`: the highest election timeout of the nodes in milliseconds, or 0 if a node does not
      report it. Runs of releases before 0.7 have no such record, and keep their rules for `served`.
    - `phase`: for the `setup` phase of a run on an external cluster, the node addresses.
    """

    @property
    def verb(self) -> str:
        """The record's type as the terminal shows it."""
        return "inject" if self.type == "strike" else self.type

    @property
    def is_missed(self) -> bool:
        """Whether this record says that a fault failed or was skipped."""
        return self.type == "strike" and self.value in (Injection.SKIPPED, Injection.FAILED)

    @property
    def is_failed_heal(self) -> bool:
        """Whether this is the `heal` of a fault that may have lasted until the phase `healed`."""
        return (self.type, self.value) == ("heal", Injection.FAILED)


def outcomes(marks: Iterable[Mark]) -> dict[int | None, Mark]:
    """Return the record with the final result of each fault, by the fault's place in the plan."""
    return {mark.stroke: mark for mark in marks if mark.type == "strike"}


def certain_cuts(marks: Sequence[Mark]) -> list[Mark]:
    """Return the `links` records, without the links whose cut had no effect."""
    found: list[Mark] = []
    uncut: set[str] = set()
    for mark in reversed(marks):
        if mark.type == "uncut":
            uncut.update(mark.value)
        elif mark.type == "links":
            uncut.intersection_update(mark.value)
            found.append(replace(mark, value=[it for it in mark.value if it not in uncut]))
    return found[::-1]


@dataclass(frozen=True, slots=True)
class RunDirectory:
    """The paths of the files in a run directory."""

    path: Path

    @property
    def history(self) -> Path:
        return self.path / "history.jsonl"

    @property
    def faults(self) -> Path:
        return self.path / "faults.jsonl"

    @property
    def plan(self) -> Path:
        return self.path / "plan.json"

    @property
    def repeat(self) -> Path:
        """The script that repeats a run on an external cluster."""
        return self.path / "repeat.sh"

    @property
    def verdict(self) -> Path:
        return self.path / "verdict.json"

    @property
    def logs(self) -> Path:
        """The directory with the log file of each node, named `NAME.log`."""
        return self.path / "logs"

    @property
    def timeline(self) -> Path:
        return self.path / "timeline.html"

    @property
    def latency(self) -> Path:
        return self.path / "latency.svg"

    @property
    def rate(self) -> Path:
        return self.path / "rate.svg"


# -- `faults.jsonl`, written line by line, so that its records survive if the run is killed


MarkType = Literal[
    "strike", "heal", "leader", "lost", "back", "busy", "recovered", "phase", "links", "voters",
    "note", "timing", "stall", "stopped", "unread", "uncut",
]  # fmt: skip
"""The types of records in `faults.jsonl`. `strike` and `heal` mark the start and end of a fault.
`lost` and `back` mean that a node became unavailable or available. `voters` lists the voting nodes
when the run starts; runs of releases before 0.6 had no probes, and have no such record.
`note` names a fault or probe that was limited or skipped. `stopped` means that the run was ended
early, and `unread` that its final reads did not succeed.
"""
MARK_TYPES = get_args(MarkType)
VALUES = {"leader": "a term", **dict.fromkeys(("busy", "stall", "timing"), "milliseconds")}
"""The record types that require a numeric value, each with a description for error messages."""


class Marks:
    """Appends records to `faults.jsonl` and passes each one to a callback. Thread-safe."""

    def __init__(
        self,
        path: Path,
        on_mark: Callable[[Mark], None] = lambda _mark: None,
        *,
        now_ns: Callable[[], int] = time.monotonic_ns,
    ) -> None:
        self._file = path.open("w", buffering=1, encoding="utf-8")
        self._on_mark, self._now_ns = on_mark, now_ns
        self._lock = threading.Lock()

    def add(
        self,
        mark_type: MarkType,
        name: str,
        *,
        stroke: int | None = None,
        detail: str = "",
        nodes: tuple[str, ...] = (),
        value: Any = None,
    ) -> Mark:
        """Append a record with the current time."""
        mark = Mark(self._now_ns(), mark_type, name, stroke, detail, nodes, value)
        self.write(mark)
        return mark

    def write(self, mark: Mark) -> None:
        with self._lock:
            self._file.write(json.dumps(asdict(mark), separators=(",", ":")) + "\n")
            self._on_mark(mark)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exc: object) -> None:
        with self._lock:
            self._file.close()


def load_marks(path: Path) -> list[Mark]:
    """Read `faults.jsonl`. Raise HistoryError with the line number if a line is malformed."""
    with opened(path) as lines:
        return [_mark(given, where) for where, given in decode_lines(lines, str(path))]


def _mark(given: Any, where: str) -> Mark:
    if not isinstance(given, dict) or given.keys() - Mark.__dataclass_fields__.keys():
        raise HistoryError(f"{where}: invalid record: {json.dumps(given)[:80]}")
    if given.get("type") not in MARK_TYPES:
        raise HistoryError(f"{where}: unknown record type {given.get('type')!r}")
    if not isinstance(given.get("time_ns"), int) or not isinstance(given.get("name"), str):
        raise HistoryError(f"{where}: a record needs a time_ns and a name")
    nodes = given.get("nodes", [])
    if not _are_names(nodes):
        raise HistoryError(f"{where}: nodes: names are needed, not {nodes!r}")
    if given["type"] in ("links", "uncut") and not _are_names(given.get("value")):
        raise HistoryError(f"{where}: a links record needs names, not {given.get('value')!r}")
    mark = Mark(**{**given, "nodes": tuple(nodes)})
    problem = _problem(mark)
    if problem is not None:
        raise HistoryError(f"{where}: {problem}")
    return _upgraded(mark)


def _upgraded(mark: Mark) -> Mark:
    """Upgrade a fault record that kvraft 0.3 wrote.

    That version marked a skipped or failed fault only by a prefix in the record's `detail` text.
    """
    prefix = mark.detail.partition(":")[0]
    if mark.type == "strike" and mark.value is None and prefix in ("skipped", "failed"):
        return replace(mark, value=Injection(prefix))
    return mark


def _problem(mark: Mark) -> str | None:
    """Describe the first invalid optional field of a record, or return None."""
    if not isinstance(mark.stroke, int | None):
        return f"stroke: a number is needed, not {mark.stroke!r}"
    if not isinstance(mark.detail, str):
        return f"detail: a string is needed, not {mark.detail!r}"
    if mark.type in VALUES and not isinstance(mark.value, int):
        return f"a {mark.type} record needs {VALUES[mark.type]}, not {mark.value!r}"
    if mark.type in ("phase", "strike") and not isinstance(mark.value, str | None):
        return f"a {mark.type} record needs a string or null, not {mark.value!r}"
    if mark.type == "recovered" and not _is_measured(mark.value):
        return f"a recovered record needs leader_ms and operations_ms, not {mark.value!r}"
    return None


def _are_names(value: Any) -> bool:
    return isinstance(value, list) and all(isinstance(each, str) for each in value)


def _is_measured(value: Any) -> bool:
    measured = ("leader_ms", "operations_ms")
    return (
        isinstance(value, dict)
        and all(part in value and isinstance(value[part], int | None) for part in measured)
        and isinstance(value.get("processor_percent"), int | None)
        and isinstance(value.get("waited_percent", 0), int)
    )
