"""The files of a run, from which it can be checked, viewed and repeated."""

import json
import threading
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Literal, Self, get_args

from kvraft.formats.printable import printable
from kvraft.formats.text_file import opened
from kvraft_chaos.history import HistoryError, decode_lines


class RunError(Exception):
    """A run could not be done or checked; the message has one line, and then the nodes' logs."""

    def __init__(self, text: str, logs: str = "") -> None:
        super().__init__("\n".join(map(printable, (text, *logs.splitlines()))))


@dataclass(frozen=True, slots=True)
class Mark:
    """One line of `faults.jsonl`: an observation of the nemesis or the observer, with the history's
    clock.
    """

    time_ns: int
    type: "MarkType"
    name: str
    """The name of the fault, node or phase (`setup`, `faults`, `healed`, `finals`)."""
    stroke: int | None = None
    """The number of the fault in the plan, the same for its start and its end."""
    detail: str = ""
    nodes: tuple[str, ...] = ()
    """The nodes affected."""
    value: Any = None
    """Leader: the term. Recovered: {"leader_ms", "operations_ms", "processor_percent"}. Busy: the
    milliseconds for which the average node waited for a processor. Phase setup: the addresses of
    nodes that the run did not start.
    """


@dataclass(frozen=True, slots=True)
class RunDirectory:
    """Returns the run's files by name."""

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
    def verdict(self) -> Path:
        return self.path / "verdict.json"

    @property
    def logs(self) -> Path:
        """Return the log of each node, `NAME.log`."""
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


# -- `faults.jsonl`, written line by line, so that a killed run leaves its marks


MarkType = Literal["strike", "heal", "leader", "lost", "back", "busy", "recovered", "phase"]
"""A node is `lost` when it stops answering as a member, and `back` when it does so again."""
MARK_TYPES = get_args(MarkType)
VALUES = {"leader": "a term", "busy": "milliseconds"}
"""Marks whose value is a number."""


class Marks:
    """Appends marks to a file and calls a listener. Thread-safe."""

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
        """Add a mark with the current time."""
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
    """Read a file of marks. HistoryError names a malformed line."""
    with opened(path) as lines:
        return [_mark(given, where) for where, given in decode_lines(lines, str(path))]


def _mark(given: Any, where: str) -> Mark:
    if not isinstance(given, dict) or given.keys() - Mark.__dataclass_fields__.keys():
        raise HistoryError(f"{where}: no mark: {json.dumps(given)[:80]}")
    if given.get("type") not in MARK_TYPES:
        raise HistoryError(f"{where}: unknown type of mark {given.get('type')!r}")
    if not isinstance(given.get("time_ns"), int) or not isinstance(given.get("name"), str):
        raise HistoryError(f"{where}: a mark has a time_ns and a name")
    nodes = given.get("nodes", [])
    if not isinstance(nodes, list) or not all(isinstance(node, str) for node in nodes):
        raise HistoryError(f"{where}: nodes: names are needed, not {nodes!r}")
    mark = Mark(**{**given, "nodes": tuple(nodes)})
    problem = _problem(mark)
    if problem is not None:
        raise HistoryError(f"{where}: {problem}")
    return mark


def _problem(mark: Mark) -> str | None:
    """Return what is wrong with the optional parts of a mark."""
    if not isinstance(mark.stroke, int | None):
        return f"stroke: a number is needed, not {mark.stroke!r}"
    if not isinstance(mark.detail, str):
        return f"detail: a text is needed, not {mark.detail!r}"
    if mark.type in VALUES and not isinstance(mark.value, int):
        return f"a {mark.type} has {VALUES[mark.type]}, not {mark.value!r}"
    if mark.type == "phase" and not isinstance(mark.value, str | None):
        return f"a phase has a text or nothing, not {mark.value!r}"
    if mark.type == "recovered" and not _is_measured(mark.value):
        return f"recovered has leader_ms and operations_ms, not {mark.value!r}"
    return None


def _is_measured(value: Any) -> bool:
    measured = ("leader_ms", "operations_ms")
    return (
        isinstance(value, dict)
        and all(part in value and isinstance(value[part], int | None) for part in measured)
        and isinstance(value.get("processor_percent"), int | None)
    )
