"""Measures puts per second by the number of keys and by the value size."""

from collections.abc import Iterator
from functools import partial
from itertools import count

from benchmarks import one_loop
from benchmarks.loads.callers import P50, RATE, details_of, meter
from benchmarks.loads.keys import STRIDE, VALUE, key
from benchmarks.loads.programs import make_backup
from benchmarks.part import Figure, Part, Trial
from benchmarks.process import CPU
from kvraft.cli.testing.closed_loop import closed_loop
from kvraft_client import AsyncClient
from tests.harness.cluster import Cluster

VALUES_BYTES = 64 << 20
"""Maximum total size of large values, far below the store's size limit."""
STATE_MIB = 1024
"""Raised size limit of the store: two million values of 256 bytes exceed the default."""
CASES = {f"{keys:,} keys": (keys, len(VALUE)) for keys in (10_000, 100_000, 500_000, 2_000_000)} | {
    f"values of {size:,} bytes": (min(1_000, VALUES_BYTES // size), size)
    for size in (16, 256, 4 << 10, 64 << 10, 1 << 20)
}


def _measure(trial: Trial) -> Iterator[Figure]:
    for name in trial.cases:
        keys, size = CASES[name]
        keys = min(keys, trial.sizes["max_keys"])
        with trial.store.cluster() as cluster:
            cluster.start(f"--restore={make_backup(cluster, keys)}", f"--state-mib={STATE_MIB}")
            details = one_loop.run(_puts(cluster, trial, keys, b"v" * size))
        yield Figure(name, details[RATE], details)


async def _puts(cluster: Cluster, trial: Trial, keys: int, value: bytes) -> dict[str, float]:
    names = (key(number % keys) for number in count(0, STRIDE))
    async with AsyncClient(cluster.endpoints, timeout=60.0) as client:
        loop = partial(
            closed_loop, lambda _: client.put(next(names), value), trial.sizes["callers"]
        )
        return await details_of(loop, meter(cluster), trial.sizes["seconds"])


SIZES = {"seconds": (2.0, 0.1), "callers": (64, 2), "max_keys": (2_000_000, 500)}
PART = Part(_measure, SIZES, CASES, columns=(P50, CPU), rounds=3, runs_on_etcd=False)
