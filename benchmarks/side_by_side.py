"""Compares kvraft's compare-and-set and linearizable reads with those of other stores.

The stores run in interleaved rounds on the same file system, and fsync before each response. Redis
runs as a single server without replicas.
"""

import sys
from collections.abc import Iterable, Sequence
from dataclasses import replace

from benchmarks import go_load
from benchmarks.contenders import (
    BESIDE_RANGES,
    CAS,
    ETCD_PUT,
    ETCD_RANGE,
    ETCD_READ,
    GO,
    GO_CAS,
    GO_READ,
    OWN,
    PROCESSES,
    READ,
    RELEASED,
    UNARY,
    Contender,
    contenders,
    missing,
)
from benchmarks.contest import BenchmarkCase, Contest
from benchmarks.report import Progress, Row
from benchmarks.sizes import Sizes

GO_WRITERS = BenchmarkCase(GO_CAS, 64, (("etcd", 1.1), (RELEASED, 0.9)), aims=(("etcd", 1.5),))
GO_READERS = BenchmarkCase(GO_READ, 64, (("etcd", 0.95), (RELEASED, 0.9)), aims=(("etcd", 1.5),))
UNARY_WRITERS = BenchmarkCase(UNARY, 64, (("etcd", 1.3),), aims=(("etcd", 1.7),))
WRITING_PROCESSES = BenchmarkCase(PROCESSES, 16, (("etcd", 0.9),), aims=(("etcd", 1.1),))
ONE_WRITER = BenchmarkCase(CAS, 1, (("etcd", 0.7),), aims=(("etcd", 1.0),))

CASES = {
    "cas": (
        ONE_WRITER,
        BenchmarkCase(CAS, 16, times=(("etcd", 1.7),)),
        BenchmarkCase(CAS, 64, times=(("etcd", 1.7),)),
        BenchmarkCase(CAS, 256, times=(("etcd", 2.0),)),
        WRITING_PROCESSES,
    ),
    "reads": (
        BenchmarkCase(READ, 1, times=(("etcd", 1.1),)),
        BenchmarkCase(READ, 256, times=(("etcd", 3.5),)),
    ),
    "unary": (UNARY_WRITERS,),
    "go": (GO_WRITERS, GO_READERS),
    "clientv3": (
        BenchmarkCase(ETCD_PUT, 64, (("etcd", 0.85),), aims=(("etcd", 1.2),)),
        BenchmarkCase(ETCD_READ, 64, (("etcd", 0.85),), aims=(("etcd", 1.2),)),
        BenchmarkCase(ETCD_RANGE, 64, (("etcd", 0.5),), stretch=4),
        BenchmarkCase(BESIDE_RANGES, 64, longest_ms=100, stretch=4),
    ),
    "unbatched": (GO_WRITERS, GO_READERS, UNARY_WRITERS, WRITING_PROCESSES, ONE_WRITER),
}
"""The benchmark cases of each part. The `unary` and `go` parts use unary gRPC calls instead of the
pipeline. The `unbatched` part selects cases of the other parts in which no client batches calls.
The `clientv3` part uses kvraft through its etcd API.
"""
STORES = {"unbatched": {OWN, "etcd"}}
"""The kinds of stores that a part is limited to."""


def run(parts: Sequence[str], progress: Progress, sizes: Sizes) -> list[Row]:
    """Measure the given parts, which share one set of servers per store and round."""
    contest = Contest(_prepared(cases_of(parts, sizes)))
    workloads = {case.workload for case in contest.cases}
    found = [each for each in contenders() if each.does & workloads and _takes_part(each, parts)]
    step = progress("comparing stores", sizes.rounds * len(found) * len(contest.cases))
    contest.run(found, sizes, step)
    lacks = missing()
    return contest.rows(f"skipped because not installed: {lacks}" if lacks else "")


def cases_of(parts: Iterable[str], sizes: Sizes) -> list[BenchmarkCase]:
    """Return the benchmark cases of the given parts that `sizes` selects, each only once."""
    given = dict.fromkeys(case for part in parts for case in CASES.get(part, ()))
    named = [case for case in given if any(text in case.name for text in sizes.case_names)]
    sized = [_sized(case, sizes) for case in named]
    return [case for case in sized if case.callers <= sizes.case_callers]


def _prepared(cases: list[BenchmarkCase]) -> list[BenchmarkCase]:
    """Build the Go client before any server starts; without Go, leave out the client's cases."""
    others = [case for case in cases if case.workload not in GO]
    if others == cases:
        return cases
    if not go_load.has_go():
        print("benchmarks: skipping the Go client: `go` is not on the PATH", file=sys.stderr)
        return others
    go_load.build()
    return cases


def _takes_part(contender: Contender, parts: Iterable[str]) -> bool:
    return any(part not in STORES or contender.kind in STORES[part] for part in parts)


def _sized(case: BenchmarkCase, sizes: Sizes) -> BenchmarkCase:
    if case.workload in (ETCD_RANGE, BESIDE_RANGES):
        return replace(case, callers=min(case.callers, sizes.case_range_callers))
    if case.workload != PROCESSES:
        return case
    return replace(case, callers=min(case.callers, sizes.case_processes))
