"""Compares kvraft with etcd on a large store: put latency, restart, catch-up, backup and memory.

The exit status is 1 if kvraft has an unprovoked election or fails a call. A missed goal is only
reported.
"""

import argparse
import os
import sys
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from statistics import quantiles

import grpc

from benchmarks.clusters import CALL_S, NODES, Cluster, connect, etcd_cluster, kvraft_cluster
from benchmarks.peers import etcd
from benchmarks.process import memory_mib
from benchmarks.sizes import positive
from kvraft.cli.admin.local_cluster import ClusterError
from kvraft.etcd import kv_pb2, kv_pb2_grpc

QUOTA_MIB = 2048
"""etcd's default quota. With it, kvraft's history keeps the events of a million new keys."""
TXN_KEYS, TXN_BYTES = 125, 512 << 10
"""The size of the transactions that fill the store. etcd allows 128 operations."""
FILLERS, WRITERS = 4, 8
PUTS_PER_S = 300
STRIDE = 7919
"""A prime step between key numbers, so that successive puts are spread over all keys."""
SETTLE_SHARE = 0.25
"""The pause between the fill and the puts, as a share of the time for which the puts run."""

ELECTIONS = "unprovoked elections"
GOALS = {
    "put p99, ms": 1.5,
    "restart of a follower, s": 1.5,
    "catch-up of an empty follower, s": 1.5,
    "backup, s": 1.5,
    "resident memory, MiB": 1.0,
    "peak memory, MiB": 1.0,
}
"""The highest acceptable ratio of kvraft's figure to etcd's."""


class Load:
    """Writes to the leader. The keys are named like those of Kubernetes, in 500 namespaces."""

    def __init__(self, channel: grpc.Channel, keys: int, value_bytes: int) -> None:
        self._kv = kv_pb2_grpc.KVStub(channel)
        self._keys, self._value = keys, os.urandom(value_bytes)
        self._numbers = count(0, STRIDE)

    def _put(self, number: int) -> kv_pb2.PutRequest:
        key = b"/registry/pods/ns-%03d/pod-%08d" % (number % 500, number)
        return kv_pb2.PutRequest(key=key, value=self._value)

    def fill(self) -> None:
        """Write every key once."""
        size = max(min(TXN_KEYS, TXN_BYTES // len(self._value)), 1)

        def write(first: int) -> None:
            puts = map(self._put, range(first, min(first + size, self._keys)))
            operations = [kv_pb2.RequestOp(request_put=each) for each in puts]
            self._kv.Txn(kv_pb2.TxnRequest(success=operations), timeout=CALL_S)

        with ThreadPoolExecutor(FILLERS) as pool:
            list(pool.map(write, range(0, self._keys, size)))

    @contextmanager
    def puts(self) -> Iterator[list[float]]:
        """Overwrite keys at a steady rate during the block, and collect the latencies in ms."""
        took_ms: list[float] = []
        is_over, begun = threading.Event(), time.monotonic()

        def write(writer: int) -> None:
            for turn in count(writer, WRITERS):
                request = self._put(next(self._numbers) % self._keys)
                is_last = is_over.wait(begun + turn / PUTS_PER_S - time.monotonic())
                sent = time.monotonic()
                self._kv.Put(request, timeout=CALL_S)
                took_ms.append((time.monotonic() - sent) * 1000)
                if is_last:
                    return

        with ThreadPoolExecutor(WRITERS) as pool:
            writers = pool.map(write, range(WRITERS))
            try:
                yield took_ms
            finally:
                is_over.set()
            list(writers)


def measure(cluster: Cluster, keys: int, value_bytes: int, seconds: float) -> dict[str, float]:
    """Fill a cluster, and return its figures. Memory is that of the node that uses most.

    The backup comes last, so that the restart and the catch-up find no fresh snapshot.
    """
    figures: dict[str, float] = {}
    peaks: list[float] = []

    def memory(field: str) -> float:
        return max(memory_mib(cluster.pid(node), field) for node in NODES)

    @contextmanager
    def timed(name: str) -> Iterator[None]:
        begun = time.monotonic()
        yield
        figures[name] = time.monotonic() - begun
        peaks.append(memory("VmHWM"))
        print(f"  {name}: {figures[name]:.1f} (peak {memory('VmHWM'):.0f} MiB)", file=sys.stderr)

    for node in NODES:
        cluster.wait_until_serving(node)
    leader = cluster.leader()
    follower, term = (leader + 1) % len(NODES), cluster.status(leader).raftTerm
    empty_mib = memory("VmRSS")
    with connect(cluster.endpoints[leader]) as channel:
        load = Load(channel, keys, value_bytes)
        with timed("fill, s"):
            load.fill()
        time.sleep(seconds * SETTLE_SHARE)
        with load.puts() as took_ms:
            time.sleep(seconds)
        figures["put median, ms"], figures["put p99, ms"] = _median_and_p99(took_ms)
        resident_mib = memory("VmRSS")
        peaks.append(memory("VmHWM"))
        cluster.kill(follower)
        with timed("restart of a follower, s"):
            cluster.start(follower)
            cluster.wait_until_serving(follower)
        cluster.kill(follower)
        cluster.erase(follower)
        with load.puts(), timed("catch-up of an empty follower, s"):
            cluster.start(follower)
            cluster.wait_until_serving(follower)
        with load.puts() as took_ms, timed("backup, s"):
            cluster.etcdctl(leader, "snapshot", "save", str(cluster.directory / "backup"))
    return figures | {
        "put p99 during the backup, ms": _median_and_p99(took_ms)[1],
        "empty node's memory, MiB": empty_mib,
        "resident memory, MiB": resident_mib,
        "peak memory, MiB": max(peaks),
        ELECTIONS: max(cluster.status(node).raftTerm for node in NODES) - term,
    }


def _median_and_p99(took_ms: list[float]) -> tuple[float, float]:
    percentiles = quantiles(took_ms, n=100, method="inclusive")
    return percentiles[49], percentiles[98]


def table(own: Mapping[str, float], peer: Mapping[str, float], peer_name: str) -> Iterator[str]:
    """Yield the lines of a Markdown table with both stores' figures."""
    yield f"| | kvraft | {peer_name} | ratio | goal |"
    yield "|---|---|---|---|---|"
    for name, figure in own.items():
        ratio = f"{figure / peer[name]:.2f}" if peer[name] else ""
        goal = ""
        if name in GOALS:
            goal = f"{GOALS[name]}: {'met' if figure <= GOALS[name] * peer[name] else 'MISSED'}"
        yield f"| {name} | {round(figure, 1):g} | {round(peer[name], 1):g} | {ratio} | {goal} |"


def main(arguments: list[str] | None = None) -> int:
    """Measure kvraft and then etcd, and print the table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.large_store", description=__doc__)
    for option, default, text in (
        ("--keys", 1_000_000, "number of keys"),
        ("--value-bytes", 256, "size of each value"),
        ("--seconds", 20, "duration of the puts"),
    ):
        text += f" (default: {default})"  # noqa: PLW2901
        parser.add_argument(option, type=positive, default=default, metavar="N", help=text)
    options = parser.parse_args(arguments)
    binary = etcd.find_etcd()
    if not (binary and etcd.find_etcdctl()):
        parser.error("etcd and etcdctl are not on the PATH; install both in one directory")
    # Allow bytecode caching, or every node start would include compiling the server.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    stores = {
        "kvraft": kvraft_cluster(["--state-mib", str(QUOTA_MIB)]),
        "etcd": etcd_cluster(binary),
    }
    figures = {}
    for name, store in stores.items():
        print(f"measuring {name}", file=sys.stderr)
        try:
            with store as cluster:
                figures[name] = measure(cluster, options.keys, options.value_bytes, options.seconds)
        except (ClusterError, grpc.RpcError) as error:
            print(f"FAILED: {name}: {error}", file=sys.stderr)
            return 1
    print(f"{options.keys:,} keys with values of {options.value_bytes:,} bytes\n")
    print(*table(figures["kvraft"], figures["etcd"], etcd.version(binary)), sep="\n")
    if figures["kvraft"][ELECTIONS]:
        print("FAILED: kvraft had an unprovoked election", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
