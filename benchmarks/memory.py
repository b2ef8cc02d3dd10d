"""Measures a node's memory with 100,000 keys, before and after overwrites, and its restart time.

The benchmark reports resident memory (VmRSS) and its peak (VmHWM). Overwrites need extra memory
because the history keeps the replaced values. With the `dev` extra installed, PySyncObj imports
`cryptography`, which adds about 7 MiB that a production node does not use.
"""

import time

from benchmarks import one_loop
from benchmarks.private_cluster import bury, kill, memory_mib, private_cluster, start
from benchmarks.report import Progress, Row, spread
from benchmarks.sizes import Sizes
from benchmarks.writers import STEP, VALUE, key, write_keys
from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.local_cluster import ClusterError, LocalCluster
from kvraft.cli.admin.readiness import wait_until_ready
from kvraft_client import Client

FRESH_MIB = 125.0
MOST_MIB = 150.0
"""Memory goal after the overwrites, when the node also holds their history."""
SAMPLES = 100
"""Number of keys that are read back after a restart, evenly spaced over all keys."""


def run(progress: Progress, sizes: Sizes) -> list[Row]:
    """Measure resident memory and restart time."""
    keys, overwrites = sizes.keys, sizes.overwrites
    with private_cluster() as cluster:
        start(cluster)
        empty = _resident(cluster, "resident, no keys")
        step = progress(f"writing {keys} keys", keys // STEP)
        one_loop.run(write_keys(cluster.endpoints, range(keys), keys, step))
        fresh = _resident(cluster, f"resident, {keys} keys of {len(VALUE)} B", FRESH_MIB)
        step = progress(f"overwriting {overwrites} times", overwrites // STEP)
        one_loop.run(write_keys(cluster.endpoints, range(overwrites), keys, step))
        old = _resident(cluster, f"resident, after {overwrites} overwrites", MOST_MIB)
        step, took = progress("kill -9 of all three, restart", sizes.restarts), []
        for _ in range(sizes.restarts):
            took.append(_restart(cluster, keys))
            step()
        again = _resident(cluster, "resident, after the restart", MOST_MIB)
    name = "kill -9 of all three, restart to serving"
    return [empty, fresh, old, again, Row(name, "s", spread(took), {"high": 5.0})]


def _resident(cluster: LocalCluster, name: str, most_mib: float | None = None) -> Row:
    now, peak = zip(*(memory_mib(node) for node in cluster.nodes), strict=True)
    goals = {} if most_mib is None else {"high": most_mib}
    return Row(name, "MiB", spread(now), goals, f"peak {max(peak):.0f} MiB")


def _restart(cluster: LocalCluster, keys: int) -> float:
    """Kill and restart all nodes; return the seconds until all are ready and a read succeeds."""
    for node in cluster.nodes:
        kill(node)
    for node in cluster.nodes:
        bury(node)
    begun = time.monotonic()
    started = local_cluster.start(cluster)
    wait_until_ready(cluster, started, 60.0)
    took = time.monotonic() - begun
    with Client(cluster.endpoints) as client:
        for number in range(0, keys, max(1, keys // SAMPLES)):
            found = client.get(key(number))
            if found is None or found.value != VALUE:
                raise ClusterError(f"{key(number)} is missing or wrong after the restart")
    return took
