"""Measures how long nodes wait for a CPU.

On an overloaded machine, a correct cluster can miss the time limits of a run.
"""

import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from kvraft_chaos.observer import ObservedCluster
from kvraft_chaos.run.directory import Marks

STARVED_PERCENT = 50
"""If nodes get less than this percentage of the CPU time they need, a delay proves no bug."""


class ProcessorShare:
    """Measures the CPU time and run queue wait of some processes, using Linux's `schedstat`."""

    def __init__(self, pids: Iterable[int]) -> None:
        self._pids = tuple(pids)
        self._before = self._times()

    def percent(self) -> int | None:
        """Return running time as a percentage of runnable time, or None if it is not known."""
        ran, waited = (now - then for now, then in zip(self._times(), self._before, strict=True))
        return round(100 * ran / (ran + waited)) if ran > 0 and waited >= 0 else None

    def waited_ms(self) -> int:
        """Return the average time that a process waited for a CPU."""
        waited = self._times()[1] - self._before[1]
        return max(waited, 0) // (1_000_000 * max(len(self._pids), 1))

    def _times(self) -> tuple[int, int]:
        """Return the total nanoseconds that the threads ran, and that they waited for a CPU."""
        ran = waited = 0
        for pid in self._pids:
            with suppress(OSError):  # the process may exit at any point
                for thread in list(Path(f"/proc/{pid}/task").iterdir()):
                    with suppress(OSError, ValueError):  # the thread may exit at any point
                        words = (thread / "schedstat").read_text("ascii").split()
                        ran, waited = ran + int(words[0]), waited + int(words[1])
        return ran, waited


LOOK_MS = 1_000
"""Length of each period over which CPU waits are measured while faults are active."""
NOTED_MS = 100
"""Minimum CPU wait in one period that is recorded in `faults.jsonl`."""


class Waits:
    """Records in `faults.jsonl` how long the nodes waited for a CPU while faults were active."""

    def __init__(self, cluster: ObservedCluster, marks: Marks) -> None:
        self._cluster, self._marks = cluster, marks
        self._begin()

    def look(self) -> None:
        """Record the CPU wait if a measuring period is over. Call this several times per second."""
        ms = round((time.monotonic() - self._begun) * 1_000)
        if ms >= LOOK_MS:
            waited_ms = min(self._share.waited_ms(), ms)
            if waited_ms >= NOTED_MS:
                self._marks.add("busy", "machine", detail=f"{waited_ms} ms", value=waited_ms)
            self._begin()

    def _begin(self) -> None:
        self._begun, self._share = time.monotonic(), ProcessorShare(self._cluster.pids())
