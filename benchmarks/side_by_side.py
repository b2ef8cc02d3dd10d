"""Compares kvraft's compare-and-set and linearizable reads with those of other stores.

The stores run in interleaved rounds on the same file system, and fsync before each response. Redis
runs as a single server without replicas.
"""

from collections.abc import Iterable
from dataclasses import replace

from benchmarks.contenders import CAS, PROCESSES, READ, RELEASED, UNARY, contenders, missing
from benchmarks.contest import Contest, Heat
from benchmarks.report import Progress, Row
from benchmarks.sizes import Sizes

HEATS = {
    "cas": (
        Heat(CAS, 1, times=(("etcd", 1.0),)),
        Heat(CAS, 16, times=(("etcd", 1.7),)),
        Heat(CAS, 64, times=(("etcd", 1.7),)),
        Heat(CAS, 256, times=(("etcd", 2.0),)),
        Heat(PROCESSES, 16, times=((RELEASED, 1.0),)),
    ),
    "reads": (
        Heat(READ, 1, times=(("etcd", 1.1),)),
        Heat(READ, 256, times=(("etcd", 3.5),)),
    ),
    "unary": (Heat(UNARY, 64, times=(("etcd", 1.1),)),),
}
"""The benchmark cases of each part. The `unary` part uses unary gRPC calls instead of the
pipeline.
"""


def run(parts: Iterable[str], progress: Progress, sizes: Sizes) -> list[Row]:
    """Measure the given parts, which share one set of servers per store and round."""
    given = [_sized(heat, sizes) for part in parts for heat in HEATS[part]]
    contest = Contest([heat for heat in given if heat.callers <= sizes.heat_callers])
    workloads = {heat.workload for heat in contest.heats}
    found = [each for each in contenders() if each.does & workloads]
    step = progress("beside other stores", sizes.rounds * len(found) * len(contest.heats))
    contest.run(found, sizes, step)
    lacks = missing()
    return contest.rows(f"not installed here, so not compared: {lacks}" if lacks else "")


def _sized(heat: Heat, sizes: Sizes) -> Heat:
    if heat.workload != PROCESSES:
        return heat
    return replace(heat, callers=min(heat.callers, sizes.heat_processes))
