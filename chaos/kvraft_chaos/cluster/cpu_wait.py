"""Measures how long nodes wait for a CPU.

On an overloaded machine, a correct cluster can miss the time limits of a run.
"""

import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from kvraft_chaos.cluster.observer import ObservedCluster
from kvraft_chaos.history.run_directory import Marks

STARVED_PERCENT = 50
"""If nodes get less than this percentage of the CPU time they need, a missed time limit is blamed
on the machine and not reported as a bug.
"""
WAITING_PERCENT = 20
"""The machine explains a cluster that never recovers only if the nodes waited for a CPU for this
share of the time. One starved node among five reaches it; dead or idle nodes do not.
"""


class ProcessorShare:
    """Measures the CPU time and run queue wait of some processes, using Linux's `schedstat`."""

    def __init__(self, pids: Iterable[int]) -> None:
        self._pids = tuple(pids)
        self._before, self._begun = self._times(), time.monotonic()

    def percent(self) -> int | None:
        """Return the processes' CPU time as a percentage of the time that they were runnable.

        Return None if this cannot be measured.
        """
        ran, waited = (now - then for now, then in zip(self._times(), self._before, strict=True))
        return round(100 * ran / (ran + waited)) if ran > 0 and waited >= 0 else None

    def waited_ms(self) -> int:
        """Return the average time that a process waited for a CPU."""
        waited = self._times()[1] - self._before[1]
        return max(waited, 0) // (1_000_000 * max(len(self._pids), 1))

    def waited_percent(self) -> int:
        """Return `waited_ms` as a percentage of the elapsed time."""
        return round(100 * self.waited_ms() / max(1_000 * (time.monotonic() - self._begun), 1))

    def _times(self) -> tuple[int, int]:
        """Return the total running time and CPU wait time of the processes' threads, in
        nanoseconds.
        """
        ran = waited = 0
        for pid in self._pids:
            with suppress(OSError):  # the process may exit at any point
                for thread in list(Path(f"/proc/{pid}/task").iterdir()):
                    with suppress(OSError, ValueError):  # the thread may exit at any point
                        words = (thread / "schedstat").read_text("ascii").split()
                        ran, waited = ran + int(words[0]), waited + int(words[1])
        return ran, waited


LOOK_MS = 1_000
"""Interval at which the nodes' time spent waiting for a CPU is measured during faults."""
NOTED_MS = 100
"""The nodes' CPU wait time in an interval is recorded only if it is at least this long."""


class CpuWaitRecorder:
    """Records in `faults.jsonl` how long the nodes waited for a CPU while faults were active."""

    def __init__(self, cluster: ObservedCluster, marks: Marks) -> None:
        self._cluster, self._marks = cluster, marks
        self._begin()

    def sample(self) -> None:
        """Record how long the nodes waited for a CPU, if a measurement interval has passed.

        Call this method several times per second.
        """
        ms = round((time.monotonic() - self._begun) * 1_000)
        if ms >= LOOK_MS:
            waited_ms = min(self._share.waited_ms(), ms)
            if waited_ms >= NOTED_MS:
                self._marks.add("busy", "machine", detail=f"{waited_ms} ms", value=waited_ms)
            self._begin()

    def _begin(self) -> None:
        self._begun, self._share = time.monotonic(), ProcessorShare(self._cluster.pids())
