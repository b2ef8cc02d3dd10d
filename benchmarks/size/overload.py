"""Offers more puts than the cluster can serve: by clientv3, and in pipelines to the leader.

The load program gets half of the processors and the nodes get the other half. Otherwise the program
would take more time from the nodes as it sends more puts.
"""

import os
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from multiprocessing import get_context
from pathlib import Path

from benchmarks.loads import at_scale, flood
from benchmarks.loads.at_scale import Load
from benchmarks.part import Figure, Part, Trial
from kvraft_client import LeaseState
from tests.harness.cluster import Cluster

CALLERS = (256, 1_024)
"""The capacity is the highest rate that one of these numbers of concurrent callers reaches."""
TIMEOUT_S = 5.0
LEASE_TTL_S = 5.0
PROBES, PROBE_S = 80, 0.1
"""After the load has ended, the load program starts this many puts at this interval."""
NORMAL_TIMES, NORMAL_LEAST_MS = 10, 50.0
"""A latency is normal up to this multiple of an idle cluster's median, or up to this value."""


def _measure(trial: Trial) -> Iterator[Figure]:
    if "clientv3" in trial.cases:
        yield from at_scale.run(_by_clientv3, trial)
    if "pipelines" in trial.cases and not trial.store.etcd:
        yield from _by_pipelines(trial)


def _by_pipelines(trial: Trial) -> Iterator[Figure]:
    """A normal client holds leases meanwhile, to check that keepalives still get through."""
    seconds = trial.sizes["seconds"]
    with trial.store.cluster() as cluster, ExitStack() as stack:
        leader = cluster.start().leader().endpoint
        submit = stack.enter_context(ProcessPoolExecutor(1, get_context("spawn"))).submit
        _separate_processors(cluster, submit(os.getpid).result())
        capacity = max(
            submit(flood.saturate, leader, n, seconds / 4).result().rate for n in CALLERS
        )
        client, count = stack.enter_context(cluster.client()), trial.sizes["leases"]
        leases = [stack.enter_context(client.lease(ttl=LEASE_TTL_S)) for _ in range(count)]
        puts = submit(flood.overload, leader, trial.sizes["times"] * capacity, seconds).result()
        yield Figure("pipelines: capacity, puts per second", capacity)
        yield Figure("pipelines: offered, puts per second", puts.offered / seconds)
        yield Figure("pipelines: completed, puts per second", puts.rate)
        yield Figure("pipelines: completed, share of the capacity", puts.rate / capacity)
        yield Figure("pipelines: completed put, p99 ms", puts.p99_ms)
        yield Figure("pipelines: refused, share of the puts", puts.refused)
        lost = sum(lease.state is LeaseState.LOST for lease in leases)
        yield Figure("pipelines: lost leases", lost, is_fault=True)


def _by_clientv3(load: Load, trial: Trial) -> list[Figure]:
    """Measure the capacity, and then overload all nodes."""
    seconds, times = trial.sizes["seconds"], trial.sizes["times"]
    _separate_processors(load.cluster, load.program.pid)
    idle = load.ask("saturate", callers=1, seconds=seconds / 20, timeout=TIMEOUT_S)["completed"]
    tried = (
        load.ask("saturate", callers=n, seconds=seconds / 4, timeout=TIMEOUT_S) for n in CALLERS
    )
    capacity = max(each["completed"]["count"] / each["seconds"] for each in tried)
    puts = load.ask(
        "offer", rate=times * capacity, seconds=seconds, timeout=TIMEOUT_S, count=PROBES
    )
    completed, refused, failed = puts["completed"], puts["refused"], puts["failed"]
    offered = completed["count"] + refused["count"] + failed["count"]
    normal_ms = max(NORMAL_TIMES * idle["p50_ms"], NORMAL_LEAST_MS)
    slow = [number for number, ms in enumerate(puts["after_ms"], 1) if ms > normal_ms]
    return [
        Figure("capacity, puts per second", capacity),
        Figure("offered, puts per second", offered / seconds),
        Figure("completed, puts per second", puts["in_time"] / seconds),
        Figure("completed, share of the capacity", puts["in_time"] / seconds / capacity),
        Figure("completed put, median ms", completed["p50_ms"]),
        Figure("completed put, p99 ms", completed["p99_ms"]),
        Figure("refused puts", refused["count"]),
        Figure("refused put, median ms", refused["p50_ms"]),
        Figure("refused put, p99 ms", refused["p99_ms"]),
        Figure(f"puts without an answer in {TIMEOUT_S:.0f} s", failed["count"]),
        Figure("back to normal latency, s", max(slow, default=0) * PROBE_S),
    ]


def _separate_processors(cluster: Cluster, program: int) -> None:
    processors = sorted(os.sched_getaffinity(0))
    if half := len(processors) // 2:
        _pin(program, processors[:half])
        for node in cluster:
            _pin(node.pid, processors[half:])


def _pin(pid: int, processors: list[int]) -> None:
    """Restrict all threads of a process. Later threads inherit the restriction."""
    for thread in Path(f"/proc/{pid}/task").iterdir():
        os.sched_setaffinity(int(thread.name), processors)


SIZES = {"seconds": (20.0, 2.0), "times": (3.0, 3.0), "leases": (200, 5)}
PART = Part(_measure, SIZES, ("clientv3", "pipelines"))
