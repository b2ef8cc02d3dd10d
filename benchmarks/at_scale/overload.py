"""Puts at three times the rate that the cluster can serve, spread over all nodes.

The load program gets half of the processors and the nodes get the other half. Otherwise the program
would take more time from the nodes as it sends more puts.
"""

import os
from pathlib import Path

from benchmarks.at_scale.figures import Figure
from benchmarks.at_scale.stores import Store
from benchmarks.clusters import NODES

OVERLOAD_S = 20
TIMES = 3
CALLERS = (256, 1_024)
"""The capacity is the highest rate that one of these numbers of concurrent callers reaches."""
TIMEOUT_S = 5.0
SHARE = 0.8
RECOVERY_S = 5.0
PROBES, PROBE_S = 80, 0.1
"""After the load has ended, the load program starts this many puts at this interval."""
NORMAL_TIMES, NORMAL_LEAST_MS = 10, 50.0
"""A latency is normal up to this multiple of an idle cluster's median, or up to this value."""


def run(store: Store, seconds: int = OVERLOAD_S) -> list[Figure]:
    """Measure the capacity, and then overload the cluster for `seconds`."""
    _separate_processors(store)
    idle = store.ask("saturate", callers=1, seconds=seconds / 20, timeout=TIMEOUT_S)["completed"]
    tried = (
        store.ask("saturate", callers=n, seconds=seconds / 4, timeout=TIMEOUT_S) for n in CALLERS
    )
    capacity = max(each["completed"]["count"] / each["seconds"] for each in tried)
    puts = store.ask(
        "offer", rate=TIMES * capacity, seconds=seconds, timeout=TIMEOUT_S, count=PROBES
    )
    completed, refused, failed = puts["completed"], puts["refused"], puts["failed"]
    offered = completed["count"] + refused["count"] + failed["count"]
    normal_ms = max(NORMAL_TIMES * idle["p50_ms"], NORMAL_LEAST_MS)
    slow = [number for number, ms in enumerate(puts["after_ms"], 1) if ms > normal_ms]
    return [
        Figure("capacity, puts per second", capacity),
        Figure("offered, puts per second", offered / seconds),
        Figure(
            "completed, share of the capacity", puts["in_time"] / seconds / capacity, least=SHARE
        ),
        Figure("completed put, median ms", completed["p50_ms"]),
        Figure("completed put, p99 ms", completed["p99_ms"]),
        Figure("refused puts", refused["count"]),
        Figure("refused put, median ms", refused["p50_ms"]),
        Figure("refused put, p99 ms", refused["p99_ms"]),
        Figure(f"puts without an answer in {TIMEOUT_S:.0f} s", failed["count"], most=0),
        Figure("back to normal latency, s", max(slow, default=0) * PROBE_S, most=RECOVERY_S),
    ]


def _separate_processors(store: Store) -> None:
    processors = sorted(os.sched_getaffinity(0))
    if half := len(processors) // 2:
        _pin(store.load.pid, processors[:half])
        for node in NODES:
            _pin(store.cluster.pid(node), processors[half:])


def _pin(pid: int, processors: list[int]) -> None:
    """Restrict all threads of a process. Later threads inherit the restriction."""
    for thread in Path(f"/proc/{pid}/task").iterdir():
        os.sched_setaffinity(int(thread.name), processors)
