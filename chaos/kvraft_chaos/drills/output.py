"""The `Drill` type, and the printing of a drill's progress and results."""

import contextlib
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, TextIO
lazy import termios  # Windows lacks it
lazy import tty

from rich.console import Console
from rich.table import Table
from rich.text import Text

from kvraft import platforms
from kvraft_chaos.drills.environment import Environment

# -- Reading single keys, without Enter


@contextlib.contextmanager
def keyboard(keys: TextIO = sys.stdin) -> Iterator[Callable[[], None]]:
    """Yield a function that waits for a key press, and restore the terminal mode afterwards.

    The mode is restored even if the function is still waiting in another thread. Ctrl-C still sends
    SIGINT.
    """
    platforms.require_unix()
    before = termios.tcgetattr(keys)
    tty.setcbreak(keys)
    try:
        yield lambda: _wait(keys)
    finally:
        termios.tcsetattr(keys, termios.TCSADRAIN, before)


def _wait(keys: TextIO) -> None:
    os.read(keys.fileno(), 1)  # bypasses Python's buffer; end of input counts as a key press


# -- Printing the steps, measurements and checks of a drill


Figure = int | float | str
"""A value that a drill measured. A float is always a duration in seconds."""
WHO_WIDTH = 12
"""Width of the output column that names who performed each step of a drill."""


@dataclass(frozen=True, slots=True)
class Check:
    """One assertion of a drill: the naive program failed as predicted, or kvraft kept a
    guarantee.
    """

    side: str
    what: str
    held: bool


@dataclass(slots=True)
class Report:
    """The results of a drill."""

    drill: str
    question: str
    figures: dict[str, tuple[Figure | None, Figure | None]] = field(default_factory=dict)
    """The drill's measurements by name. Each is a pair of values, for the naive program and for
    kvraft, with None where nothing was measured.
    """
    checks: list[Check] = field(default_factory=list)
    lesson: str = ""
    call: str = ""
    seconds: float = 0.0
    interrupted: bool = False

    @property
    def passed(self) -> bool:
        """Whether the drill finished and all its checks passed.

        There must be at least one check of the naive program and one of kvraft.
        """
        sides = {check.side for check in self.checks}
        whole = bool(self.lesson) and sides == {"naive", "store"} and not self.interrupted
        return whole and all(check.held for check in self.checks)

    def as_json(self) -> dict[str, Any]:
        """Return the report as a JSON-compatible dictionary."""
        return {
            "drill": self.drill,
            "question": self.question,
            "figures": {
                name: {"naive": _rounded(naive), "store": _rounded(store)}
                for name, (naive, store) in self.figures.items()
            },
            "checks": [
                {"side": each.side, "what": each.what, "held": each.held} for each in self.checks
            ],
            "lesson": self.lesson,
            "call": self.call,
            "seconds": round(self.seconds, 2),
            "passed": self.passed,
        }


def no_wait() -> None:
    """Return immediately. Used when the drill runs without waiting for key presses."""


class Output:
    """Prints one drill, and collects its report. Thread-safe."""

    def __init__(self, out: TextIO, wait: Callable[[], None] = no_wait) -> None:
        """`wait` is called before each scenario, and blocks until the user wants to continue."""
        self._console = Console(
            file=out, highlight=False, soft_wrap=True, markup=False, emoji=False
        )
        self._wait, self._lock = wait, threading.Lock()
        self._acts = 0
        self._begun = self._act_begun = time.monotonic()
        self.report = Report("", "")

    def open(self, drill: str, question: str) -> None:
        """Print the drill's name and the question that it answers."""
        self.report.drill, self.report.question = drill, question
        self._print(Text.assemble((drill, "bold"), "\n", (question, "italic")))

    def note(self, text: str) -> None:
        """Print a remark."""
        self._print(Text(text, "dim"))

    def act(self, title: str) -> None:
        """Wait for the user, and print the title of the drill's next scenario."""
        self._print(Text())
        if self._wait is not no_wait:
            self._print(Text("(any key for the next act, Ctrl-C to stop)", "dim"))
            self._wait()
        self._acts += 1
        self._print(Text(f"Act {self._acts}: {title}", "bold"))
        self._act_begun = time.monotonic()

    def say(self, who: str, what: str) -> None:
        """Print one step of the drill, with the time since the current scenario started."""
        at = f"{time.monotonic() - self._act_begun:6.2f} s  "
        self._print(Text.assemble((at, "dim"), (f"{who:<{WHO_WIDTH}} ", "cyan"), what))

    def figure(
        self, name: str, *, naive: Figure | None = None, store: Figure | None = None
    ) -> None:
        """Record a measurement for the drill's summary.

        `naive` is the value for the program without safeguards, and `store` is the value for the
        program that uses kvraft. Either may be omitted.
        """
        self.report.figures[name] = (naive, store)

    def check_naive(self, held: bool, what: str) -> None:  # noqa: FBT001 - reads as a sentence
        """Record whether the naive program failed as predicted."""
        self._check("naive", what, held=held)

    def check_store(self, held: bool, what: str) -> None:  # noqa: FBT001 - reads as a sentence
        """Record whether the store kept a guarantee."""
        self._check("store", what, held=held)

    def close(self, lesson: str, call: str) -> None:
        """Print the drill's summary: measurements, checks, conclusion and recommended API call."""
        self.report.lesson, self.report.call = lesson, call
        table = Table(box=None, pad_edge=False, padding=(0, 3, 0, 0), title_justify="left")
        table.add_column("measured", style="bold")
        table.add_column("naive", justify="right", style="red")
        table.add_column("store", justify="right", style="green")
        for name, both in self.report.figures.items():
            table.add_row(name, *(_shown(each) for each in both))
        self._print(Text())
        with self._lock:
            self._console.print(table)
        self._print(Text())
        for check in self.report.checks:
            mark = ("ok     ", "green") if check.held else ("FAILED ", "bold red")
            self._print(Text.assemble(mark, (f"{check.side}: ", "dim"), check.what))
        self._print(Text.assemble("\n", ("Lesson: ", "bold"), lesson, "\n        ", (call, "cyan")))
        self.report.seconds = time.monotonic() - self._begun

    def _check(self, side: str, what: str, *, held: bool) -> None:
        self.report.checks.append(Check(side, what, held))
        if not held:
            self.say(side, f"NOT AS {'PREDICTED' if side == 'naive' else 'PROMISED'}: {what}")

    def _print(self, text: Text) -> None:
        with self._lock:
            self._console.print(text)


def _rounded(figure: Figure | None) -> Figure | None:
    return round(figure, 3) if isinstance(figure, float) else figure


def _shown(figure: Figure | None) -> str:
    if figure is None:
        return "-"
    return f"{figure:.2f} s" if isinstance(figure, float) else str(figure)


@dataclass(frozen=True, slots=True)
class Drill:
    """A demonstration of one failure scenario. `run` executes it on a cluster and prints each
    step.
    """

    name: str
    question: str
    run: Callable[[Output, Environment], None]
