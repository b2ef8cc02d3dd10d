"""Measures callers that always have one operation in flight, in Python or Go processes."""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

from benchmarks import one_loop
from benchmarks.loads.programs import Program, go_program, started
from benchmarks.process import Meter
from kvraft.cli.testing.closed_loop import Measured
from tests.harness.cluster import Cluster

PYTHON, UNARY, GO, CLIENTV3 = "python", "unary", "go", "clientv3"
"""The clients. clientv3 uses etcd's API on both stores, and the others use each store's own API."""
RATE, P50, P99 = "rate", "p50 ms", "p99 ms"
QUANTILES = {P50: 0.5, P99: 0.99, "longest ms": 1.0}
WARM_SHARE = 0.2
"""The duration of the warm-up, as a share of the measuring time."""


@dataclass(frozen=True, slots=True)
class Callers:
    client: str
    workload: str
    count: int
    """The number of callers in each process."""
    processes: int = 1
    is_spread: bool = False
    """Whether clientv3 uses all nodes in turn, instead of only the leader."""
    is_secured: bool = False
    """Whether clientv3 logs in, and uses the TLS files in the cluster's folder."""
    stretch: int = 1
    """Factor for the measuring time, for operations that take about a second."""
    background: Callers | None = None
    """Other callers, which run at the same time and are not measured."""

    def measure(self, cluster: Cluster, seconds: float) -> dict[str, float]:
        with self.running(cluster) as own, ExitStack() as stack:
            others = (
                stack.enter_context(self.background.running(cluster)) if self.background else []
            )
            loop, pids = partial(_closed_loop, own, others), [each.pid for each in own]
            return one_loop.run(details_of(loop, meter(cluster, pids), seconds * self.stretch))

    @contextmanager
    def running(self, cluster: Cluster) -> Iterator[list[Program]]:
        """Start the processes, and wait until each has connected and written its keys."""
        if self.client in (GO, CLIENTV3):
            own_api = "etcd" if cluster.is_etcd else "kvraft"
            command = [go_program(), own_api if self.client == GO else CLIENTV3]
        else:
            client = "etcd" if cluster.is_etcd else self.client
            command = [sys.executable, "-m", "benchmarks.loads.python_client", client]
        if self.is_secured:
            command = ["env", f"CERTIFICATES={cluster.folder}", *command]
        endpoints = cluster.endpoints if self.is_spread else cluster.leader().endpoint
        command += [self.workload, self.count, endpoints]
        with ExitStack() as stack:
            found = [stack.enter_context(started(cluster, command)) for _ in range(self.processes)]
            for program in found:
                program.receive()
            yield found


def meter(cluster: Cluster, clients: Sequence[int] = ()) -> Meter:
    return Meter([node.pid for node in cluster], cluster.leader().pid, clients)


async def details_of(
    loop: Callable[..., Awaitable[Measured]], meter: Meter, seconds: float
) -> dict[str, float]:
    """Run a closed loop, and return its rate, latencies and CPU time per operation."""
    # If no operation finished, the machine probably stalled, so measure again for longer.
    for factor in (1, 10, 100):
        measured = await loop(factor * seconds, warm_s=WARM_SHARE * seconds, at_edge=meter.mark)
        if measured.first_error:
            raise RuntimeError(f"an operation failed: {measured.first_error}")
        if measured.took_ms:
            latencies = {name: measured.quantile_ms(share) for name, share in QUANTILES.items()}
            return {RATE: measured.rate, **latencies, **meter.of_each(len(measured.took_ms))}
    raise RuntimeError("no operation finished")


async def _closed_loop(
    measured: list[Program], others: list[Program], seconds: float, **options: Any
) -> Measured:
    reports = await reports_of(others + measured, seconds, **options)
    return added([Measured(**each) for each in reports[len(others) :]])


async def reports_of(
    programs: list[Program],
    seconds: float,
    *words: object,
    warm_s: float,
    at_edge: Callable[[], object],
) -> list[Any]:
    """Let all programs run their loops at the same time, and return their reports."""
    for program in programs:
        program.send(warm_s, seconds, *words)
    for pause_s in (warm_s, seconds):
        await asyncio.sleep(pause_s)
        at_edge()
    return [program.receive() for program in programs]


def added(parts: Sequence[Measured]) -> Measured:
    """Combine measurements that were taken concurrently."""
    return Measured(
        seconds=sum(each.seconds for each in parts) / len(parts),
        took_ms=sorted(ms for each in parts for ms in each.took_ms),
        first_error=next((each.first_error for each in parts if each.first_error), ""),
    )
