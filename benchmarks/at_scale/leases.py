"""Leases that clientv3 keeps alive: many through leader kills, and short ones on a busy machine.

Each lease has one key. clientv3 renews a lease after a third of its TTL, and repeats an unanswered
keepalive every 500 ms.

kvraft's clients use all three nodes. etcd's clients use only the leader, which is etcd's best case:
its followers forward keepalives one at a time, and fall behind at these rates.
"""

import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from benchmarks.at_scale.figures import Figure, faults
from benchmarks.at_scale.stores import Store
from benchmarks.clusters import NODES

CLIENTS = 100
MANY, MANY_TTL_S, MANY_S = 100_000, 60, 600
KILLS = 2
KEEPALIVE_COST = 2.0
SHORT, SHORT_TTL_S, SHORT_S = 10_000, 10, 300
BUSY_PROCESSES = 8
WRITES_PER_S, WRITE_TIMEOUT_S = 100, 5.0
_SPIN = "import os\nparent = os.getppid()\nwhile os.getppid() == parent: sum(range(100_000))"


def through_kills(store: Store, count: int = MANY, seconds: int = MANY_S) -> list[Figure]:
    """Hold `count` leases for `seconds`, and kill the leader after each third of that time.

    The cost of a keepalive is measured before the first kill.
    """
    resident = [store.resident_bytes(node) for node in NODES]
    _grant(store, count, MANY_TTL_S)
    interval_s = seconds / (KILLS + 1)
    keepalive_us = _keepalive_us(store, interval_s)
    grown = max(store.resident_bytes(node) - resident[node] for node in NODES)
    for _ in range(KILLS):
        store.replace_leader()
        store.ask("move_holders", nodes=_nodes(store))
        time.sleep(interval_s)
    return [
        Figure(f"leases with a TTL of {MANY_TTL_S} s, for {seconds} s", count),
        Figure("keepalive, µs of all nodes", keepalive_us, most_times_peer=KEEPALIVE_COST),
        Figure("memory per lease with its key, bytes", grown / count),
        faults("lost leases", store.ask("count_lost", node=store.leader())["lost"]),
    ]


def on_busy_machine(store: Store, count: int = SHORT, seconds: int = SHORT_S) -> list[Figure]:
    """Hold `count` leases for `seconds`, beside a steady writer and processes that never wait."""
    _grant(store, count, SHORT_TTL_S)
    with _busy_processes():
        store.ask("start_writer", rate=WRITES_PER_S, timeout=WRITE_TIMEOUT_S)
        keepalive_us = _keepalive_us(store, seconds)
        puts = store.ask("stop_writer")
    return [
        Figure(f"leases with a TTL of {SHORT_TTL_S} s, for {seconds} s", count),
        Figure("keepalive with its share of the puts, µs of all nodes", keepalive_us),
        Figure("put, median ms", puts["completed"]["p50_ms"]),
        Figure("put, p99 ms", puts["completed"]["p99_ms"]),
        Figure("failed puts", puts["refused"]["count"] + puts["failed"]["count"], most=0),
        faults("lost leases", store.ask("count_lost", node=store.leader())["lost"]),
    ]


def _grant(store: Store, count: int, ttl_s: int) -> None:
    leader, nodes = store.leader(), _nodes(store)
    store.ask("grant_leases", node=leader, count=count, ttl=ttl_s, clients=CLIENTS, nodes=nodes)


def _nodes(store: Store) -> list[int]:
    return list(NODES) if store.is_own else [store.leader()]


def _keepalive_us(store: Store, seconds: float) -> float:
    """Wait, and return the processor time of all nodes per keepalive answered meanwhile."""
    before, renewals = store.processor_s(), store.ask("count_renewals")["renewals"]
    time.sleep(seconds)
    renewals = store.ask("count_renewals")["renewals"] - renewals
    return sum(store.processor_s_since(before)) / max(renewals, 1) * 1e6


@contextmanager
def _busy_processes() -> Iterator[None]:
    """Run processes that never wait. Each has its own session, and so the same share as a node."""
    with ExitStack() as stack:
        for _ in range(BUSY_PROCESSES):
            process = subprocess.Popen([sys.executable, "-c", _SPIN], start_new_session=True)
            stack.enter_context(process)
            stack.callback(process.kill)
        yield
