"""Measures what an outage of all nodes costs the clients, and how soon they are served again.

Each client holds a lock, watches a key, and from the outage on writes that key until it succeeds.
The clients run in child processes (`python -m benchmarks.outage`), so that the processor time of a
process includes all of gRPC's threads, and nothing of the benchmark itself.
"""

import asyncio
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from itertools import islice

from benchmarks.private_cluster import bury, kill, pid_of, private_cluster, start
from benchmarks.processor_time import process_s
from benchmarks.releases import ROOT
from benchmarks.report import Progress, Row, spread
from benchmarks.sizes import Sizes
from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.local_cluster import ClusterError, LocalCluster
from kvraft_client import AsyncClient, Client, KvraftError
from kvraft_client.policy.progress import CONFIRM_AFTER_S

LONE_GOAL_MS = 3.0
CROWD_GOAL_MS = 100.0
COMEBACK_GOAL_S = 20.0
PROCESSES = 4
"""Number of client processes in the comeback measurement."""
GIVE_UP_S = 60.0
TTL_S = 120.0
AT_ONCE = 5
"""Number of clients of a process that connect at the same time before the outage."""
RETRY_S = 0.1
"""Pause of the application after a failed write."""


# -- A child process. It prints a line when a client holds its lock, and the time when it is served.


def _say(line: object) -> None:
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


async def _run_async(keys: Sequence[str], endpoints: str) -> None:
    starting, outage = asyncio.Semaphore(AT_ONCE), asyncio.Event()

    async def run(key: str) -> None:
        await starting.acquire()
        kv = AsyncClient(endpoints)
        async with kv.watch(key) as watch, kv.lock(key, ttl=TTL_S) as lock:
            change = asyncio.ensure_future(anext(watch))
            starting.release()
            _say("ready")
            await outage.wait()
            while True:
                with suppress(KvraftError):
                    await kv.put(key, "back", fence=lock)
                    break
                await asyncio.sleep(RETRY_S)
            await change
            _say(time.monotonic())
            await asyncio.Event().wait()

    async with asyncio.TaskGroup() as group:
        for key in keys:
            group.create_task(run(key))
        await asyncio.to_thread(sys.stdin.readline)
        outage.set()


def _run_sync(keys: Sequence[str], endpoints: str) -> None:
    starting, outage = threading.Semaphore(AT_ONCE), threading.Event()

    def run(key: str) -> None:
        starting.acquire()
        kv = Client(endpoints)
        with kv.watch(key) as watch, kv.lock(key, ttl=TTL_S) as lock, ThreadPoolExecutor() as pool:
            change = pool.submit(next, watch)
            starting.release()
            _say("ready")
            outage.wait()
            while True:
                with suppress(KvraftError):
                    kv.put(key, "back", fence=lock)
                    break
                time.sleep(RETRY_S)
            change.result()
            _say(time.monotonic())
            threading.Event().wait()

    for key in keys:
        threading.Thread(target=run, args=(key,)).start()
    sys.stdin.readline()
    outage.set()
    threading.Event().wait()


# -- The measurements


class ClientProcess:
    """A child process with clients of one kind, "async" or "sync"."""

    def __init__(self, kind: str, clients: int, cluster: LocalCluster) -> None:
        self.kind, self.clients = kind, clients
        endpoints = ",".join(node.endpoint for node in cluster.nodes)
        self.process = subprocess.Popen(
            [sys.executable, "-m", __name__, kind, str(clients), endpoints],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=ROOT,
        )

    def lines(self) -> list[str]:
        """Return the next line of every client. Raises ClusterError after `GIVE_UP_S`."""
        timer = threading.Timer(GIVE_UP_S, self.process.kill)
        timer.start()
        lines = list(islice(self.process.stdout or (), self.clients))
        timer.cancel()
        if len(lines) < self.clients:
            raise ClusterError(
                f"only {len(lines)} of {self.clients} clients were served within {GIVE_UP_S:.0f} s"
            )
        return lines


@contextmanager
def _outage(
    groups: Sequence[tuple[str, int]], sizes: Sizes, *, silent: bool
) -> Iterator[tuple[LocalCluster, list[ClientProcess]]]:
    """Start a cluster and a process for each group of clients, then kill or suspend all nodes."""
    with private_cluster() as cluster, ExitStack() as stack:
        start(cluster)
        children = []
        for kind, clients in groups:
            children.append(child := ClientProcess(kind, clients, cluster))
            stack.enter_context(child.process)
            stack.callback(child.process.kill)
            child.lines()
        # A lock that its client has not confirmed would not survive the outage.
        time.sleep(min(CONFIRM_AFTER_S + 1, sizes.outage_s))
        for node in cluster.nodes:
            if silent:
                os.kill(pid_of(node), signal.SIGSTOP)
            else:
                kill(node)
                bury(node)
        for child in children:
            print(file=child.process.stdin, flush=True)
        time.sleep(sizes.outage_s)
        yield cluster, children


def _served_s(
    cluster: LocalCluster, children: Sequence[ClientProcess], *, silent: bool
) -> list[list[float]]:
    """End the outage, and return the seconds until each client of each process was served."""
    begun = time.monotonic()
    if silent:
        for node in cluster.nodes:
            os.kill(pid_of(node), signal.SIGCONT)
    else:
        local_cluster.start(cluster, ())
    return [[float(line) - begun for line in child.lines()] for child in children]


def costs(groups: Sequence[tuple[str, int]], sizes: Sizes, *, silent: bool) -> list[Row]:
    """Measure the processor time that each group of clients uses per second of an outage."""
    with _outage(groups, sizes, silent=silent) as (cluster, children):
        span_s = 3 * sizes.outage_s
        before = [process_s(child.process.pid) for child in children]
        time.sleep(span_s)
        after = [process_s(child.process.pid) for child in children]
        served = _served_s(cluster, children, silent=silent)
    fault = "SIGSTOP" if silent else "kill -9"
    return [
        Row(
            f"outage, {fault} of all nodes, {child.kind} clients: {child.clients}",
            "CPU ms per second",
            spread([(end - begin) / span_s * 1_000]),
            {"high": LONE_GOAL_MS if child.clients == 1 else CROWD_GOAL_MS},
            f"from {sizes.outage_s:g} s on; all served {max(waits):.1f} s after the outage",
        )
        for child, begin, end, waits in zip(children, before, after, served, strict=True)
    ]


def comeback(processes: int, sizes: Sizes) -> Row:
    """Measure the time from the start of the nodes' processes until each client is served."""
    groups = [("async", sizes.outage_clients)] * processes
    with _outage(groups, sizes, silent=False) as (cluster, children):
        waits = [each for found in _served_s(cluster, children, silent=False) for each in found]
    return Row(
        f"restart of all nodes to serving, {len(waits):,} clients",
        "s",
        spread(waits),
        {"high": COMEBACK_GOAL_S},
        f"{processes} processes; each client has a lock, a watch and a write",
    )


def run(progress: Progress, sizes: Sizes) -> list[Row]:
    """Measure outages with killed and with suspended nodes, and the comeback of many clients."""
    step, rows = progress("outages", 5), []
    for silent in (False, True):
        for groups in ([("async", 1), ("sync", 1)], [("async", sizes.outage_clients)]):
            rows += costs(groups, sizes, silent=silent)
            step()
    rows.append(comeback(PROCESSES, sizes))
    step()
    return rows


if __name__ == "__main__":
    _keys = [f"{os.getpid()}/{number}" for number in range(int(sys.argv[2]))]
    if sys.argv[1] == "sync":
        _run_sync(_keys, sys.argv[3])
    else:
        asyncio.run(_run_async(_keys, sys.argv[3]))
