"""Displays the progress of a chaos run: its operations, faults and leader changes."""

import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from rich.console import Console, Group
from rich.live import Live
from rich.panel import Panel
from rich.table import Table
from rich.text import Text

from kvraft.formats.printable import printable
from kvraft_chaos.history.events import Recorder
from kvraft_chaos.history.run_directory import Mark
from kvraft_chaos.nemesis.plan import Plan

RATE_SECONDS = 2.0
"""Time window over which the displayed throughput is averaged. It is long enough to give a steady
number, and short enough to show the effect of a fault.
"""
LAST_EVENTS = 8
SHOWN = frozenset({"strike", "heal", "leader"})
"""The types of records that are shown without `--verbose`: faults and leader changes."""


@dataclass(frozen=True, slots=True)
class Score:
    """The state of a run at one moment."""

    seconds: float
    leader: str
    term: int | None
    active: tuple[str, ...]
    """A description of each active fault and its target."""
    ok: int
    fail: int
    info: int
    per_second: float
    last: tuple[str, ...]
    """The most recent `faults.jsonl` records, formatted as text."""


class Scoreboard:
    """Tracks the leader, active faults and operation counts of a run. Thread-safe."""

    def __init__(
        self, recorder: Recorder, *, now_ns: Callable[[], int] = time.monotonic_ns
    ) -> None:
        self.recorder, self._now_ns = recorder, now_ns
        self._begun_ns = now_ns()
        self._lock = threading.Lock()
        self._leader, self._term = "", None
        self._active: dict[int | None, str] = {}
        self._last: deque[str] = deque(maxlen=LAST_EVENTS)
        self._counted = 0
        self._counts: Counter[str] = Counter()
        self._recent: deque[int] = deque()
        """The completion times of recent operations, for computing the current throughput."""

    def on_mark(self, mark: Mark) -> None:
        """Update the state from a `faults.jsonl` record."""
        with self._lock:
            if mark.type in SHOWN:
                self._last.append(f"{self._seconds(mark.time_ns):6.1f} s  {words(mark)}")
            match mark.type:
                case "phase" if mark.name == "setup":  # the timeline starts here too
                    self._begun_ns = mark.time_ns
                case "phase" if mark.name == "healed":
                    self._active.clear()
                case "leader":
                    self._leader, self._term = mark.name, mark.value
                case "strike" if mark.is_missed:
                    self._active.pop(mark.stroke, None)
                case "strike":
                    self._active[mark.stroke] = printable(f"{mark.name} ({mark.detail})")
                case "heal" if not mark.is_failed_heal:
                    self._active.pop(mark.stroke, None)

    def score(self, time_ns: int | None = None) -> Score:
        """Return the current state, labelled with the time `time_ns` if that is given."""
        with self._lock:
            now_ns = self._now_ns()
            self._count(now_ns)
            return Score(
                self._seconds(now_ns if time_ns is None else time_ns),
                self._leader,
                self._term,
                tuple(self._active.values()),
                self._counts["ok"],
                self._counts["fail"],
                self._counts["info"],
                len(self._recent) / RATE_SECONDS,
                tuple(self._last),
            )

    def _count(self, now_ns: int) -> None:
        events = self.recorder.events[self._counted :]
        self._counted += len(events)
        for event in events:
            self._counts[event.type] += 1
            if event.type != "invoke":
                self._recent.append(event.time_ns)
        while self._recent and self._recent[0] < now_ns - RATE_SECONDS * 1e9:
            self._recent.popleft()

    def _seconds(self, time_ns: int) -> float:
        return (time_ns - self._begun_ns) / 1e9


def words(mark: Mark) -> str:
    """Format a `faults.jsonl` record as one line."""
    match mark.type:
        case "links" | "uncut":
            state = "cut" if mark.type == "links" else "uncut"
            return f"{state} links: {', '.join(mark.value) or 'none'}"
        case "timing":
            return f"election timeout: {f'{mark.value} ms' if mark.value else 'not reported'}"
        case "voters":
            return f"voters: {', '.join(mark.nodes)}"
        case "leader":
            return f"{mark.name} leads term {mark.value}"
        case "recovered":
            value = mark.value
            took = f"a leader {value['leader_ms']} ms, operations {value['operations_ms']} ms"
            return f"recovered: {took} after the last heal"
        case _:
            detail = f": {printable(mark.detail)}" if mark.detail else ""
            return f"{mark.verb} {mark.name}{detail}"


# -- A panel on a terminal, otherwise a line for each event


DRAWN_A_SECOND = 5
"""Redraws of the panel per second. Each redraw takes 1 to 2 ms of CPU time."""


class ProgressDisplay:
    """Shows the progress of a chaos run in the terminal."""

    def __init__(self, console: Console, plan: Plan, lines: bool) -> None:  # noqa: FBT001
        """If `lines` is true, print a line for every record, including the internal ones."""
        self._verbose = lines
        self._console, self._lines = console, lines or not console.is_terminal
        self._title = f" {plan.workload}, seed {plan.seed}, {plan.duration_ms / 1_000:g} s "

    @contextmanager
    def __call__(self, board: Scoreboard) -> Iterator[Callable[[Mark], None]]:
        if not self._lines:
            with Live(
                get_renderable=lambda: panel(self._title, board.score()),
                console=self._console,
                refresh_per_second=DRAWN_A_SECOND,
                transient=True,
            ):
                yield board.on_mark
            return

        def on_mark(mark: Mark) -> None:
            board.on_mark(mark)
            if self._verbose or mark.type in SHOWN:
                self._console.print(Text(line(mark, board.score(mark.time_ns))))

        yield on_mark


def line(mark: Mark, score: Score) -> str:
    """Format a `faults.jsonl` record together with the current operation counts."""
    counts = f"{score.ok} ok, {score.fail} fail, {score.info} unknown"
    return f"{score.seconds:6.1f} s  {words(mark)}  [{counts}]"


def panel(title: str, score: Score) -> Panel:
    """Render the state of the run as a panel."""
    head = Table.grid(padding=(0, 3))
    leader = f"{score.leader} (term {score.term})" if score.leader else "none yet"
    head.add_row(
        Text.assemble(("leader ", "dim"), (leader, "bold")),
        Text.assemble((f"{score.seconds:.0f} s", "bold")),
    )
    counts = Text.assemble(
        (f"{score.per_second:.0f}", "bold"),
        (" operations/s   ", "dim"),
        (f"{score.ok} ok", "green"),
        "   ",
        (f"{score.fail} fail", "yellow" if score.fail else "dim"),
        "   ",
        (f"{score.info} unknown", "magenta" if score.info else "dim"),
    )
    faults = Text("\n").join(Text(each, "bold red") for each in score.active)
    events = Text("\n").join(Text(each, "dim") for each in score.last)
    return Panel(
        Group(head, counts, Text(), faults or Text("no fault", "green"), Text(), events),
        title=title,
        title_align="left",
    )
