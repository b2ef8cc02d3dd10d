"""Measures what an outage of all nodes costs the clients, and how soon they are served again.

The clients run in child processes, so that their processor time includes all of gRPC's threads, and
nothing of the benchmark itself.
"""

import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack

from benchmarks.loads.programs import Program, started
from benchmarks.part import Figure, Part, Trial
from benchmarks.process import process_s
from tests.harness.cluster import Node

GIVE_UP_S = 60.0
FAULTS = {"`kill -9`": (Node.kill, Node.start), "SIGSTOP": (Node.pause, Node.resume)}
CLIENTS = {
    "1 async client": ("async", 1, 1),
    "1 sync client": ("sync", 1, 1),
    "250 clients": ("async", 250, 1),
    "4 processes of 250 clients": ("async", 250, 4),
}
"""The kind of the clients, their number in each process, and the number of processes."""
CASES = {f"{fault}, {name}": (FAULTS[fault], CLIENTS[name]) for fault in FAULTS for name in CLIENTS}


def _measure(trial: Trial) -> Iterator[Figure]:
    seconds = trial.sizes["seconds"]
    for name in trial.cases:
        (fail, recover), (kind, clients, processes) = CASES[name]
        clients, programs = min(clients, trial.sizes["max_clients"]), []
        with trial.store.cluster() as cluster, ExitStack() as stack:
            command = [sys.executable, "-m", "benchmarks.loads.outage_clients", kind, clients]
            cluster.start()
            for _ in range(processes):
                programs.append(
                    stack.enter_context(started(cluster, [*command, cluster.endpoints]))
                )
                _last_time(programs[-1], clients)
            for node in cluster:
                fail(node)
            for program in programs:
                program.send()
            time.sleep(seconds / 3)  # the clients back off
            before = process_s(programs[0].pid)
            time.sleep(seconds)
            used_s, ended = process_s(programs[0].pid) - before, time.monotonic()
            for node in cluster:
                recover(node)
            served = max(_last_time(program, clients) for program in programs)
        yield Figure(f"{name}: CPU ms of a process per second", 1_000 * used_s / seconds)
        yield Figure(f"{name}: time until all are served again, s", served - ended)


def _last_time(program: Program, clients: int) -> float:
    """Wait until each client has printed a time, and return the latest."""
    timer = threading.Timer(GIVE_UP_S, program.kill)
    timer.start()
    try:
        return max(program.receive() for _ in range(clients))
    finally:
        timer.cancel()


SIZES = {"seconds": (15.0, 0.6), "max_clients": (250, 2)}
PART = Part(_measure, SIZES, CASES, rounds=1, runs_on_etcd=False, runs_on_releases=False)
