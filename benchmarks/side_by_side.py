"""Compares kvraft's compare-and-set and linearizable reads with those of other stores.

The stores run in interleaved rounds on the same file system, and fsync before each response. Redis
runs as a single server without replicas.
"""

from collections.abc import Iterable
from dataclasses import replace

from benchmarks.contenders import CAS, PROCESSES, READ, RELEASED, UNARY, contenders, missing
from benchmarks.contest import BenchmarkCase, Contest
from benchmarks.report import Progress, Row
from benchmarks.sizes import Sizes

CASES = {
    "cas": (
        BenchmarkCase(CAS, 1, times=(("etcd", 1.0),)),
        BenchmarkCase(CAS, 16, times=(("etcd", 1.7),)),
        BenchmarkCase(CAS, 64, times=(("etcd", 1.7),)),
        BenchmarkCase(CAS, 256, times=(("etcd", 2.0),)),
        BenchmarkCase(PROCESSES, 16, times=((RELEASED, 1.0),)),
    ),
    "reads": (
        BenchmarkCase(READ, 1, times=(("etcd", 1.1),)),
        BenchmarkCase(READ, 256, times=(("etcd", 3.5),)),
    ),
    "unary": (BenchmarkCase(UNARY, 64, times=(("etcd", 1.1),)),),
}
"""The benchmark cases of each part. The `unary` part uses unary gRPC calls instead of the
pipeline.
"""


def run(parts: Iterable[str], progress: Progress, sizes: Sizes) -> list[Row]:
    """Measure the given parts, which share one set of servers per store and round."""
    given = [_sized(case, sizes) for part in parts for case in CASES[part]]
    contest = Contest([case for case in given if case.callers <= sizes.case_callers])
    workloads = {case.workload for case in contest.cases}
    found = [each for each in contenders() if each.does & workloads]
    step = progress("comparing stores", sizes.rounds * len(found) * len(contest.cases))
    contest.run(found, sizes, step)
    lacks = missing()
    return contest.rows(f"skipped because not installed: {lacks}" if lacks else "")


def _sized(case: BenchmarkCase, sizes: Sizes) -> BenchmarkCase:
    if case.workload != PROCESSES:
        return case
    return replace(case, callers=min(case.callers, sizes.case_processes))
