"""Measures a large store: put latency, restart, catch-up, backup and memory."""

import os
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count
from statistics import quantiles

import grpc

from benchmarks.loads.keys import STRIDE
from benchmarks.loads.programs import environment
from benchmarks.part import READY_S, Figure, Part, Trial
from benchmarks.process import memory_mib, process_s
from kvraft.etcd import kv_pb2, kv_pb2_grpc, maintenance_pb2, maintenance_pb2_grpc
from kvraft_chaos.cluster.observer import CHANNEL_OPTIONS
from tests.harness import tools
from tests.harness.cluster import Node
from tests.harness.waiting import until

QUOTA_MIB = 2048
"""etcd's default quota. With it, kvraft's history keeps the events of a million new keys."""
TXN_KEYS, TXN_BYTES = 125, 512 << 10
"""The size of the transactions that fill the store. etcd allows 128 operations."""
FILLERS, WRITERS = 4, 8
PUTS_PER_S = 300
CALL_S = 30.0
PROBE_S = 0.25
"""Timeout of the read that probes a node. etcd can lose a read that arrives while it starts."""
RESTART, CATCH_UP, BACKUP = "restart of a follower", "catch-up of an empty follower", "backup"
SETTLE_SHARE = 0.25
"""The pause between the fill and the puts, as a share of the time for which the puts run."""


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


class LargeStore:
    """A cluster that is filled once, and then measured in `rounds_per_fill` rounds."""

    def __init__(self, trial: Trial) -> None:
        quota_mib, keep = trial.sizes["quota_mib"], trial.kept.enter_context
        own, etcd = f"--state-mib={quota_mib}", f"--quota-backend-bytes={quota_mib << 20}"
        self._cluster = keep(trial.store.cluster(options=[etcd if trial.store.etcd else own]))
        self._leader = self._cluster.start().leader()
        self._follower = next(node for node in self._cluster if node is not self._leader)
        channel = keep(grpc.insecure_channel(self._leader.endpoint, CHANNEL_OPTIONS))
        self._load = Load(channel, trial.sizes["keys"], trial.sizes["value_bytes"])
        self._peak_mib = 0.0
        self.rounds = 0

    def measure(self, cases: list[str], seconds: float) -> Iterator[Figure]:
        load, leader, term = self._load, self._leader, _term(self._leader)
        if not self.rounds:
            yield self._timed("fill", leader, load.fill)
            time.sleep(seconds * SETTLE_SHARE)
        with load.puts() as took_ms:
            time.sleep(seconds)
        yield from _latencies(f"put at {PUTS_PER_S} a second", took_ms)
        yield Figure("resident memory of the largest node, MiB", self._memory_mib("VmRSS"))
        self._note_peak()
        if RESTART in cases:
            self._follower.kill()
            yield self._timed(RESTART, self._follower, self._start_follower)
        if CATCH_UP in cases:
            self._follower.kill()
            self._follower.wipe()
            with load.puts():
                yield self._timed(CATCH_UP, self._follower, self._start_follower)
        if BACKUP in cases:
            with load.puts() as took_ms:
                yield self._timed(BACKUP, leader, lambda: _back_up(leader))
            (leader.folder / "backup").unlink()
            yield from _latencies("put during the backup", took_ms)
        yield Figure("peak memory of the largest node, MiB", self._peak_mib)
        yield Figure("unprovoked elections", max(map(_term, self._cluster)) - term, is_fault=True)
        self.rounds += 1

    def _timed(self, name: str, node: Node, action: Callable[[], object]) -> Figure:
        began, used_s = time.monotonic(), process_s(node.pid) if node.is_running else 0.0
        action()
        took_s = time.monotonic() - began
        self._note_peak()
        return Figure(f"{name}, s", took_s, {"CPU s of the node": process_s(node.pid) - used_s})

    def _start_follower(self) -> None:
        self._follower.start()
        until(lambda: _serves(self._follower), READY_S, "the follower serves a read")

    def _note_peak(self) -> None:
        self._peak_mib = max(self._peak_mib, self._memory_mib("VmHWM"))

    def _memory_mib(self, field: str) -> float:
        return max(memory_mib(node.pid, field) for node in self._cluster)


def _measure(trial: Trial) -> Iterator[Figure]:
    tools.etcdctl()  # installs the program before anything is timed
    store = trial.kept.value = trial.kept.value or LargeStore(trial)
    yield from store.measure(trial.cases, trial.sizes["seconds"])
    if store.rounds == trial.sizes["rounds_per_fill"]:
        trial.kept.value = None
        trial.kept.close()


def _latencies(name: str, took_ms: list[float]) -> Iterator[Figure]:
    percentiles = quantiles(took_ms, n=100, method="inclusive")
    yield Figure(f"{name}, median ms", percentiles[49])
    yield Figure(f"{name}, p99 ms", percentiles[98])
    yield Figure(f"{name}, longest ms", max(took_ms))


def _serves(node: Node) -> bool:
    """Probe both stores with the same linearizable read, for which a node must have caught up."""
    with grpc.insecure_channel(node.endpoint, CHANNEL_OPTIONS) as channel, suppress(grpc.RpcError):
        request = kv_pb2.RangeRequest(key=b"x")
        kv_pb2_grpc.KVStub(channel).Range(request, timeout=PROBE_S, wait_for_ready=True)
        return True
    return False


def _term(node: Node) -> int:
    with grpc.insecure_channel(node.endpoint, CHANNEL_OPTIONS) as channel:
        stub = maintenance_pb2_grpc.MaintenanceStub(channel)
        return stub.Status(maintenance_pb2.StatusRequest(), timeout=CALL_S).raftTerm


def _back_up(node: Node) -> None:
    command = [tools.etcdctl(), f"--endpoints={node.endpoint}", f"--command-timeout={READY_S:.0f}s"]
    command += ["snapshot", "save", node.folder / "backup"]
    done = subprocess.run(command, env=environment(None), capture_output=True, check=False)
    assert not done.returncode, f"the backup failed: {done.stderr.decode()}"


SIZES = {
    "keys": (1_000_000, 1_001),
    "value_bytes": (256, 256),
    "seconds": (20.0, 0.5),
    "quota_mib": (QUOTA_MIB, QUOTA_MIB),
    "rounds_per_fill": (1, 1),
}
PART = Part(_measure, SIZES, (RESTART, CATCH_UP, BACKUP), rounds=3)
