"""Measures the time until three nodes serve: new ones, and killed ones that have data."""

import time
from collections.abc import Iterator

from benchmarks import one_loop
from benchmarks.loads.keys import VALUE, key
from benchmarks.part import Figure, Part, Trial
from benchmarks.speed.memory import fill

SAMPLES = 100
"""Number of keys that are read back after the restart, evenly spaced over all keys."""


def _measure(trial: Trial) -> Iterator[Figure]:
    keys = trial.sizes["keys"]
    with trial.store.cluster() as cluster, cluster.client() as client:
        began = time.monotonic()
        cluster.start()
        yield Figure("start of three new nodes, s", time.monotonic() - began)
        one_loop.run(fill(cluster, keys, keys))
        cluster.kill()
        began = time.monotonic()
        cluster.start()
        yield Figure(f"restart of all nodes with {keys:,} keys, s", time.monotonic() - began)
        found = (client.get(key(number)) for number in range(0, keys, max(1, keys // SAMPLES)))
        lost = sum(entry is None or entry.value != VALUE for entry in found)
        yield Figure("lost keys", lost, is_fault=True)


PART = Part(_measure, {"keys": (100_000, 200)}, rounds=3, runs_on_etcd=False)
