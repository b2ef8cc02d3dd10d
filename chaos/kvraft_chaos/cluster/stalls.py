"""Measures the periods in which the machine or its disk stands still, independently of the nodes.

A node that waits for an fsync still answers promptly and needs no processor, so only such a
measurement can tell a busy disk from a bug.
"""

import os
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress

from kvraft_chaos.cluster.watcher import watching
from kvraft_chaos.history.run_directory import Mark, Marks

POLL_MS = 200
STALL_MS = 200
"""A poll that is late by this long is a stall. An election needs several fsyncs in 500 ms."""
MS = 1_000_000


@contextmanager
def stalls_recorded(marks: Marks, *, of_disk: bool) -> Iterator[None]:
    """Record stalls during the block. `of_disk` includes the disk of the temporary directory."""

    def watch(done: threading.Event) -> None:
        with tempfile.TemporaryFile(buffering=0) as file:
            begun_ns = time.monotonic_ns()
            while not done.wait(POLL_MS / 1_000):
                if of_disk:
                    with suppress(OSError):  # the nodes report a full disk
                        file.write(b".")
                        os.fsync(file.fileno())
                now_ns = time.monotonic_ns()
                ms, begun_ns = (now_ns - begun_ns) // MS - POLL_MS, now_ns
                if ms >= STALL_MS:
                    marks.write(Mark(now_ns, "stall", "machine", detail=f"{ms} ms", value=ms))

    with watching("stalls", watch):
        yield


def stalls(marks: Iterable[Mark]) -> list[tuple[int, int]]:
    """Return the start and end of each recorded stall, in nanoseconds."""
    return [(it.time_ns - it.value * MS, it.time_ns) for it in marks if it.type == "stall"]


def stalled_ms(marks: Iterable[Mark], begun_ns: int, ended_ns: int) -> int:
    """Return the duration of the stalls within a period."""
    return sum(max(min(b, ended_ns) - max(a, begun_ns), 0) for a, b in stalls(marks)) // MS
