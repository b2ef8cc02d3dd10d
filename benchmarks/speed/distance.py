"""Measures median latencies in ms while a relay delays the traffic between the nodes."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import groupby

from benchmarks.loads.callers import CLIENTV3, P50, PYTHON, RATE, Callers
from benchmarks.loads.programs import relayed
from benchmarks.part import Figure, Part, Store, Trial
from tests.harness.cluster import Cluster

LOADS = {
    "put, 1 caller": Callers(CLIENTV3, "put", 1),
    **{f"put, {count} callers": Callers(CLIENTV3, "put", count) for count in (4, 16, 64)},
    "put, 200 a second": Callers(CLIENTV3, "steady", 40),
    "put, 16 callers on all nodes": Callers(CLIENTV3, "put", 16, is_spread=True),
    "linearizable read, 16 callers": Callers(CLIENTV3, "read", 16),
    "linearizable read, 16 callers on all nodes": Callers(CLIENTV3, "read", 16, is_spread=True),
    "lock handover, 4 callers": Callers(CLIENTV3, "lock", 4),
    "lock handover, 4 callers on all nodes": Callers(CLIENTV3, "lock", 4, is_spread=True),
    "put from Python, 1 caller": Callers(PYTHON, "put", 1),
    "put from Python, 16 callers": Callers(PYTHON, "put", 16),
    "linearizable read from Python, 16 callers": Callers(PYTHON, "read", 16),
    "lock handover from Python, 4 callers": Callers(PYTHON, "handover", 4),
}
CASES = {
    f"round trip of {ms} ms: {name}": (ms, callers)
    for ms in (0, 2, 20, 50)
    for name, callers in LOADS.items()
}


def _measure(trial: Trial) -> Iterator[Figure]:
    for round_trip_ms, names in groupby(trial.cases, lambda name: CASES[name][0]):
        with _distant(trial.store, round_trip_ms) as cluster:
            for name in names:
                _, callers = CASES[name]
                details = callers.measure(cluster, trial.sizes["seconds"])
                # The lock is never free, so each cycle that ends is one handover.
                is_lock = callers.workload in ("lock", "handover")
                yield Figure(name, 1_000 / details[RATE] if is_lock else details[P50], details)


@contextmanager
def _distant(store: Store, round_trip_ms: int) -> Iterator[Cluster]:
    with store.cluster() as cluster, ExitStack() as stack:
        if round_trip_ms:
            stack.enter_context(relayed(cluster, f"{round_trip_ms / 2}ms"))
        yield cluster.start()


PART = Part(_measure, {"seconds": (1.5, 0.2)}, CASES)
