"""Measures how much more CPU time the nodes need for a put while access control is on.

The two modes alternate on one cluster, in many short pairs, because the machine's speed drifts by
more than the cost. While access control is off, the client has no credential.
"""

from collections.abc import Iterator
from functools import partial

from benchmarks import one_loop
from benchmarks.loads.callers import details_of, meter
from benchmarks.loads.keys import VALUE
from benchmarks.part import Figure, Part, Trial
from benchmarks.process import CPU
from kvraft.cli.testing.closed_loop import closed_loop
from kvraft_client import AsyncClient
from tests.harness.cluster import Cluster

CALLERS = 64


def _measure(trial: Trial) -> Iterator[Figure]:
    with trial.store.cluster(metrics=True) as cluster:
        with cluster.start().client() as client:
            client.access.set_role("app", ["read app/", "write app/", "lock app/"])
            for name in ("admin", "app"):
                client.access.add_user(name, roles=[name])
            admin, app = (client.access.create_token(name).secret for name in ("admin", "app"))
        modes, cost = [("off", ""), ("on", app)], {}
        with cluster.client(token=admin) as client:
            for _ in range(trial.sizes["pairs"]):
                for mode, token in modes:
                    client.access.set_mode(mode)
                    cost[mode] = one_loop.run(_put_us(cluster, token, trial.sizes["seconds"]))
                    yield Figure(f"CPU µs per put with access control {mode}", cost[mode])
                yield Figure("ratio of on to off", cost["on"] / cost["off"])
                modes.reverse()


async def _put_us(cluster: Cluster, token: str, seconds: float) -> float:
    async with AsyncClient(cluster.leader().endpoint, token=token, timeout=30.0) as client:
        await client.put("app/0", VALUE)
        loop = partial(closed_loop, lambda caller: client.put(f"app/{caller}", VALUE), CALLERS)
        return (await details_of(loop, meter(cluster), seconds))[CPU]


PART = Part(_measure, {"pairs": (8, 1), "seconds": (1.0, 0.1)}, runs_on_etcd=False)
