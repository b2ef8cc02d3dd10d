"""Measures how long the nodes and clients of a run wait for a CPU.

On an overloaded machine, a correct cluster can miss the time limits of a run.
"""

import os
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kvraft_chaos.cluster.watcher import watching
from kvraft_chaos.history.run_directory import Mark, Marks

STARVED_PERCENT = 50
"""If nodes get less than this percentage of the CPU time they need, a missed time limit is blamed
on the machine and not reported as a bug.
"""
WAITING_PERCENT = 20
"""The machine explains a cluster that never recovers only if the nodes waited for a CPU for this
share of the time. One starved node among five reaches it; dead or idle nodes do not.
"""


def _thread_times(pids: Iterable[int]) -> dict[str, tuple[int, int]]:
    """Return the running time and the CPU wait time of each thread, in nanoseconds."""
    times = {}
    for pid in pids:
        with suppress(OSError):  # the process may exit at any point
            for thread in list(Path(f"/proc/{pid}/task").iterdir()):
                with suppress(OSError, ValueError):  # the thread may exit at any point
                    words = (thread / "schedstat").read_text("ascii").split()
                    times[thread.name] = int(words[0]), int(words[1])
    return times


class ProcessorShare:
    """Measures the CPU time and run queue wait of some processes, using Linux's `schedstat`."""

    def __init__(self, pids: Iterable[int]) -> None:
        self._pids = tuple(pids)
        self._before, self._begun = _thread_times(self._pids), time.monotonic()

    def percent(self) -> int | None:
        """Return the processes' CPU time as a percentage of the time that they were runnable.

        Return None if this cannot be measured.
        """
        threads = self._since_start()
        ran, waited = sum(it for it, _ in threads), sum(it for _, it in threads)
        return round(100 * ran / (ran + waited)) if ran > 0 else None

    def waited_ms(self) -> int:
        """Return the average time that a process waited for a CPU."""
        return sum(it for _, it in self._since_start()) // (1_000_000 * max(len(self._pids), 1))

    def longest_wait_ms(self) -> int:
        """Return the longest time that one thread waited for a CPU.

        Many threads can wait at the same time, so their sum overstates the delay of a process.
        """
        return max((it for _, it in self._since_start()), default=0) // 1_000_000

    def waited_percent(self) -> int:
        """Return `waited_ms` as a percentage of the elapsed time."""
        return round(100 * self.waited_ms() / max(1_000 * (time.monotonic() - self._begun), 1))

    def _since_start(self) -> list[tuple[int, int]]:
        """Return the times of each living thread, counted from the start of the measurement."""
        times = []
        for thread, (ran, waited) in _thread_times(self._pids).items():
            ran_before, waited_before = self._before.get(thread, (0, 0))
            times.append((ran - ran_before, waited - waited_before))
        return times


POLL_MS = 1_000
"""Interval at which the time spent waiting for a CPU is measured."""
NOTED_MS = 100
"""The CPU wait time in an interval is recorded only if it is at least this long."""
NODES, CLIENTS = "machine", "clients"
"""The names of the `busy` records: for the nodes, and for the process of the run's clients."""


@contextmanager
def waits_recorded(marks: Marks, node_pids: Callable[[], Iterable[int]]) -> Iterator[None]:
    """Record how long the nodes and this process wait for a CPU during the block.

    This process runs the clients, the probes and the built-in Toxiproxy server.
    """

    def watch(done: threading.Event) -> None:
        while not done.is_set():
            begun = time.monotonic()
            nodes, clients = ProcessorShare(node_pids()), ProcessorShare([os.getpid()])
            done.wait(POLL_MS / 1_000)
            for name, waited in ((NODES, nodes.waited_ms()), (CLIENTS, clients.longest_wait_ms())):
                if (ms := min(waited, round((time.monotonic() - begun) * 1_000))) >= NOTED_MS:
                    marks.add("busy", name, detail=f"{ms} ms", value=ms)

    with watching("waits", watch):
        yield


def waited_ms(marks: Iterable[Mark], begun_ns: int, ended_ns: int) -> int:
    """Return the recorded CPU wait of the nodes or the clients in a period, whichever is longer."""
    totals: Counter[str] = Counter()
    for mark in marks:
        if mark.type == "busy" and begun_ns < mark.time_ns <= ended_ns:
            totals[mark.name] += mark.value
    return max(totals.values(), default=0)
