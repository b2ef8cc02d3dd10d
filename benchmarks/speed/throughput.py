"""Measures operations per second: on the callers' own keys, and on locks and a shared key."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import partial
from itertools import groupby

from benchmarks.loads.callers import CLIENTV3, GO, P99, PYTHON, RATE, UNARY, Callers
from benchmarks.part import Figure, Part, Trial
from benchmarks.process import CPU
from tests.harness.cluster import Tls
from tests.support.net.certificate_files import certificates

_RANGES = Callers(CLIENTV3, "range", 64, stretch=4)
CASES = {
    "CAS, 1 caller": Callers(PYTHON, "cas", 1),
    **{f"CAS, {count} callers": Callers(PYTHON, "cas", count) for count in (16, 64, 256)},
    "CAS, 16 client processes": Callers(PYTHON, "cas", 1, processes=16),
    "CAS by unary calls, 64 callers": Callers(UNARY, "cas", 64),
    "linearizable read, 1 caller": Callers(PYTHON, "read", 1),
    "linearizable read, 256 callers": Callers(PYTHON, "read", 256),
    "CAS from Go, 64 connections": Callers(GO, "cas", 64),
    "linearizable read from Go, 64 connections": Callers(GO, "read", 64),
    "put by clientv3, 1 caller": Callers(CLIENTV3, "put", 1),
    "put by clientv3, 64 connections": Callers(CLIENTV3, "put", 64),
    "linearizable read by clientv3, 64 connections": Callers(CLIENTV3, "read", 64),
    "put by clientv3, 64 callers on all nodes": Callers(CLIENTV3, "put", 64, is_spread=True),
    "linearizable read by clientv3, 64 callers on all nodes": Callers(
        CLIENTV3, "read", 64, is_spread=True
    ),
    "range of 10,000 keys by clientv3, 64 connections": _RANGES,
    "puts and reads by clientv3 beside such ranges, 1 caller": replace(
        _RANGES, workload="mixed", count=1, background=_RANGES
    ),
    "put by clientv3, 64 connections with TLS and a login": Callers(
        CLIENTV3, "put", 64, is_secured=True
    ),
    "linearizable read by clientv3, 64 connections with TLS and a login": Callers(
        CLIENTV3, "read", 64, is_secured=True
    ),
}
CONTENTION_CASES = {
    "lock and unlock, 1 caller": Callers(PYTHON, "lock", 1),
    "lock and unlock, 16 callers with their own locks": Callers(PYTHON, "lock", 16),
    "lock handover, 64 callers": Callers(PYTHON, "handover", 64),
    # On etcd, both increments are a loop that reads, compares and puts.
    "increment of one key by update, 64 callers": Callers(PYTHON, "update", 64),
    "increment of one key by modify, 64 callers": Callers(PYTHON, "modify", 64),
    "increment of 20 keys by modify, 40 callers in 4 processes": Callers(PYTHON, "spread", 10, 4),
}


def _measure(cases: Mapping[str, Callers], trial: Trial) -> Iterator[Figure]:
    for is_secured, names in groupby(trial.cases, lambda name: cases[name].is_secured):
        with trial.store.cluster(metrics=is_secured) as cluster:
            if is_secured:
                cluster.tls = Tls(**certificates(cluster.folder))
            cluster.start()
            for name in names:
                callers = _limited(cases[name], trial.sizes["max_callers"])
                details = callers.measure(cluster, trial.sizes["seconds"])
                yield Figure(name, details[RATE], details)


def _limited(callers: Callers, most: int) -> Callers:
    return replace(
        callers,
        count=min(callers.count, most),
        processes=min(callers.processes, most),
        background=callers.background and _limited(callers.background, most),
    )


def _part(cases: Mapping[str, Callers], seconds: float) -> Part:
    sizes = {"seconds": (seconds, 0.1), "max_callers": (256, 2)}
    return Part(partial(_measure, cases), sizes, cases, columns=(P99, CPU))


PART, CONTENTION = _part(CASES, 1.5), _part(CONTENTION_CASES, 3.0)
