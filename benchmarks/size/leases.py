"""Keeps leases alive: many through leader kills, and short ones on a busy machine.

Each lease of clientv3 has one key. clientv3 renews a lease after a third of its TTL, and repeats an
unanswered keepalive every 500 ms.

kvraft's clients use all three nodes. etcd's clients use only the leader, which is etcd's best case:
its followers forward keepalives one at a time, and fall behind at these rates.
"""

import asyncio
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

from benchmarks import one_loop
from benchmarks.loads import at_scale
from benchmarks.loads.at_scale import NODES, Load
from benchmarks.loads.callers import meter
from benchmarks.loads.keys import for_each
from benchmarks.loads.programs import started
from benchmarks.part import Figure, Part, Trial
from benchmarks.process import CPU
from kvraft_client import AsyncClient, LeaseState
from kvraft_client._policy.leases import RENEWALS_PER_TTL
from tests.harness.cluster import Cluster

KILLS = 2
WRITES_PER_S, WRITE_TIMEOUT_S = 100, 5.0
PYTHON_CASES = {"Python client, granted at once": 0, "Python client, granted evenly": 1}
"""The renewal periods over which leases are granted. Simultaneous keepalives share log entries."""


def _measure(trial: Trial) -> Iterator[Figure]:
    for name in trial.cases:
        if name not in PYTHON_CASES:
            yield from at_scale.run(_through_kills, trial)
        elif not trial.store.etcd:
            with trial.store.cluster() as cluster:
                yield from one_loop.run(_in_one_client(name, cluster.start(), trial))


async def _in_one_client(name: str, cluster: Cluster, trial: Trial) -> list[Figure]:
    """Grant leases, wait for one renewal period, and measure the next two."""
    count, ttl_s = trial.sizes["python_count"], trial.sizes["python_ttl_s"]
    period_s, cost = ttl_s / RENEWALS_PER_TTL, meter(cluster)
    async with AsyncClient(cluster.endpoints, timeout=30.0) as client:
        leases, began = [client.lease(ttl=ttl_s) for _ in range(count)], time.monotonic()

        async def grant(number: int) -> None:
            due = began + PYTHON_CASES[name] * period_s * number / count
            await asyncio.sleep(due - time.monotonic())
            await leases[number].__aenter__()

        await for_each(range(count), grant)
        for periods in (1, 2):
            await asyncio.sleep(periods * period_s)
            cost.mark()
        listed = {each.lease_id async for each in client.leases.list()}
        lost = sum(each.state is LeaseState.LOST or each.id not in listed for each in leases)
        await asyncio.gather(*(lease.abandon() for lease in leases))
    details = cost.of_each(2 * count)
    return [
        Figure(f"{name}: keepalive, µs of all nodes", details[CPU], details),
        Figure(f"{name}: lost leases of {count:,}", lost, is_fault=True),
    ]


def _through_kills(load: Load, trial: Trial) -> list[Figure]:
    """Hold the leases, and kill the leader after each third of the time.

    The cost of a keepalive is measured before the first kill.
    """
    resident = [load.resident_bytes(node) for node in NODES]
    granted = _grant(load, trial)
    interval_s = trial.sizes["seconds"] / (KILLS + 1)
    keepalive_us = _keepalive_us(load, interval_s)
    grown = max(load.resident_bytes(node) - resident[node] for node in NODES)
    for _ in range(KILLS):
        load.replace_leader()
        load.ask("move_holders", nodes=_nodes(load))
        time.sleep(interval_s)
    return [
        granted,
        Figure("keepalive, µs of all nodes", keepalive_us),
        Figure("memory per lease with its key, bytes", grown / granted.value),
        Figure("lost leases", load.ask("count_lost", node=load.leader())["lost"], is_fault=True),
    ]


def _on_busy_machine(load: Load, trial: Trial) -> list[Figure]:
    """Hold the leases beside a steady writer and processes that never wait."""
    granted = _grant(load, trial)
    with ExitStack() as stack:
        for _ in range(trial.sizes["processes"]):  # with its own session, each gets a node's share
            command = [sys.executable, "-c", "while True: pass"]
            stack.enter_context(started(load.cluster, command, start_new_session=True))
        load.ask("start_writer", rate=WRITES_PER_S, timeout=WRITE_TIMEOUT_S)
        keepalive_us = _keepalive_us(load, trial.sizes["seconds"])
        puts = load.ask("stop_writer")
    return [
        granted,
        Figure("keepalive with its share of the puts, µs of all nodes", keepalive_us),
        Figure("put, median ms", puts["completed"]["p50_ms"]),
        Figure("put, p99 ms", puts["completed"]["p99_ms"]),
        Figure("failed puts", puts["refused"]["count"] + puts["failed"]["count"]),
        Figure("lost leases", load.ask("count_lost", node=load.leader())["lost"], is_fault=True),
    ]


def _grant(load: Load, trial: Trial) -> Figure:
    count, ttl_s, clients = (trial.sizes[name] for name in ("count", "ttl_s", "clients"))
    leader, nodes = load.leader(), _nodes(load)
    load.ask("grant_leases", node=leader, count=count, ttl=ttl_s, clients=clients, nodes=nodes)
    return Figure(f"leases with a TTL of {ttl_s} s, for {trial.sizes['seconds']:g} s", count)


def _nodes(load: Load) -> list[int]:
    return [load.leader()] if load.cluster.is_etcd else list(NODES)


def _keepalive_us(load: Load, seconds: float) -> float:
    """Wait, and return the processor time of all nodes per keepalive answered meanwhile."""
    before, renewals = load.processor_s(), load.ask("count_renewals")["renewals"]
    time.sleep(seconds)
    renewals = load.ask("count_renewals")["renewals"] - renewals
    return sum(load.processor_s_since(before)) / max(renewals, 1) * 1e6


SIZES = {"count": (100_000, 100), "ttl_s": (60, 60), "clients": (100, 4), "seconds": (600.0, 9.0)}
PYTHON_SIZES = {"python_count": (20_000, 20), "python_ttl_s": (30.0, 5.0)}
PART = Part(_measure, SIZES | PYTHON_SIZES, ("clientv3", *PYTHON_CASES), rounds=1)
BUSY_SIZES = {
    "count": (10_000, 100),
    "ttl_s": (10, 10),
    "clients": (100, 4),
    "seconds": (300.0, 4.0),
    "processes": (8, 1),
}
BUSY = Part(partial(at_scale.run, _on_busy_machine), BUSY_SIZES, rounds=1)
