"""Measures how the cost of a put grows with the number of keys and with the value size.

One client process runs 64 callers. Values have 256 bytes unless their size is being varied.
"""

from collections.abc import Callable, Sequence
from statistics import median

from benchmarks import one_loop
from benchmarks.bulk import make_backup
from benchmarks.private_cluster import private_cluster, start
from benchmarks.processor_time import Used
from benchmarks.report import SCALE_UNIT, Progress, Row, spread
from benchmarks.scale_load import Round, measured
from benchmarks.sizes import Sizes
from benchmarks.writers import VALUE, key
from kvraft.cli.admin.local_cluster import LocalCluster
from kvraft_client import AsyncClient

CALLERS = 64
KEYS = 1_000
VALUES_BYTES = 64 << 20
"""Maximum total size of the values, far below the store's size limit."""
STRIDE = 7919
"""A prime step between key numbers, so that successive puts are spread over all keys."""
STATE_MIB = 1024
"""Raised size limit of the store: two million values of 256 bytes exceed the default."""


def run(progress: Progress, sizes: Sizes) -> list[Row]:
    """Measure each key count and each value size on a fresh cluster."""
    step = progress("puts by key count and value size", len(sizes.scale_keys + sizes.scale_values))
    rows = []
    for keys in sizes.scale_keys:
        with private_cluster() as cluster:
            backup = make_backup(cluster.directory, keys)
            start(cluster, ["--restore", str(backup), "--state-mib", str(STATE_MIB)])
            rows.append(summarize(f"{keys:,} keys", _rounds(cluster, sizes, keys, VALUE)))
        step()
    for size in sizes.scale_values:
        with private_cluster() as cluster:
            start(cluster)
            rounds = _rounds(cluster, sizes, min(KEYS, VALUES_BYTES // size), b"v" * size)
            rows.append(summarize(f"values of {size:,} B", rounds))
        step()
    return rows


def summarize(name: str, rounds: Sequence[Round]) -> Row:
    """Return the put rate of the rounds, with the median latency and CPU time per put."""

    def us_per_put(seconds: Callable[[Used], float]) -> float:
        return median(seconds(each.used) / each.puts * 1e6 for each in rounds)

    details = {
        "p50_ms": median(each.p50_ms for each in rounds),
        "leader_us": us_per_put(lambda used: used.leader),
        "follower_us": us_per_put(lambda used: used.follower),
        "client_us": us_per_put(lambda used: used.client),
    }
    rates = spread([each.puts / each.seconds for each in rounds])
    return Row(name, SCALE_UNIT, rates, details=details)


def _rounds(cluster: LocalCluster, sizes: Sizes, keys: int, value: bytes) -> list[Round]:
    async def load() -> list[Round]:
        async with AsyncClient(cluster.endpoints, timeout=60.0) as client:
            return await measured(
                cluster,
                lambda number: client.put(key(number * STRIDE % keys), value),
                callers=CALLERS,
                rounds=sizes.scale_rounds,
                seconds=sizes.scale_s,
            )

    return one_loop.run(load())
