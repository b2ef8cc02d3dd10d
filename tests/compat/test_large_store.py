"""A large store of 10 KB values loads, takes snapshots, restarts and refills an empty follower.

KVRAFT_TEST_MIB sets the size, and `pytest -s` shows the figures. The size of etcd's default quota
needs 12 GiB of memory and 25 GiB in the temporary directory:

    KVRAFT_TEST_MIB=2048 .venv/bin/pytest -s tests/compat/test_large_store.py
"""

import json
import os
import resource
import threading
import time
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

import grpc
import pytest

from benchmarks.process import memory_mib
from kvraft.etcd import kv_pb2, kv_pb2_grpc
from tests.compat.leader_kills import in_background
from tests.harness.cluster import Cluster
from tests.harness.waiting import until
from tests.support.processes.command_line import kvraft

MIB = int(os.environ.get("KVRAFT_TEST_MIB") or 48)
MEMORY_MIB = 256 + MIB * 15 // 8
"""The memory limit of each node, which is 4 GiB for a store of 2 GiB."""
VALUE_BYTES = 10_000
KEYS = (MIB << 20) // (VALUE_BYTES + len(b"key/00000000"))
BATCH = 100
"""Keys per transaction. The first batch is left to the writer of single keys."""
PAUSE_S = 0.01
CALL_S, LIMIT_S = 30.0, 600.0
FILLER = os.urandom(VALUE_BYTES)


def key_of(number):
    return b"key/%08d" % number


def value_of(number, version):
    return b"%08d/%08d" % (number, version) + FILLER[17:]


class Store:
    """Writes through etcd's API, and remembers the version of every value."""

    def __init__(self, channel):
        self.kv = kv_pb2_grpc.KVStub(channel)
        self.versions = [0] * KEYS
        self.failures = []
        self.single_s = []
        """The duration of each write of a single key."""
        self._batches = count()

    def write(self, numbers):
        request = kv_pb2.TxnRequest()
        for number in numbers:
            self.versions[number] += 1
            put = request.success.add().request_put
            put.key, put.value = key_of(number), value_of(number, self.versions[number])

        def is_written():
            try:
                return self.kv.Txn(request, timeout=CALL_S, wait_for_ready=True)
            except grpc.RpcError as error:
                self.failures.append(error.details())
                if "space exceeded" in error.details():
                    raise
                return None

        until(is_written, LIMIT_S)

    def write_batch(self):
        starts = range(BATCH, KEYS, BATCH)
        start = starts[next(self._batches) % len(starts)]
        self.write(range(start, min(start + BATCH, KEYS)))

    def write_share(self, share):
        for _ in range(int(share * len(range(BATCH, KEYS, BATCH)))):
            self.write_batch()

    def single_writes(self):
        is_over = threading.Event()

        def write():
            for number in count():
                if is_over.wait(PAUSE_S):
                    return
                begun = time.monotonic()
                self.write([number % BATCH])
                self.single_s.append(time.monotonic() - begun)

        return in_background(write, is_over)

    def verify(self):
        for start in range(0, KEYS, BATCH):
            request = kv_pb2.RangeRequest(key=key_of(start), range_end=key_of(start + BATCH))
            found = [each.value for each in self.kv.Range(request, timeout=CALL_S).kvs]
            numbers = range(start, min(start + BATCH, KEYS))
            is_right = found == [value_of(each, self.versions[each]) for each in numbers]
            assert is_right, f"the keys from {start} on are wrong"


@pytest.fixture
def cluster():
    """Yield a running cluster whose nodes have inherited the memory limit."""
    before = resource.getrlimit(resource.RLIMIT_RSS)
    resource.setrlimit(resource.RLIMIT_RSS, (MEMORY_MIB << 20, before[1]))
    try:
        with Cluster(fork=False, limit_s=LIMIT_S) as cluster:
            yield cluster.start()
    finally:
        resource.setrlimit(resource.RLIMIT_RSS, before)


def status_of(node):
    return until(lambda: [found] if not (found := node.status()).error else None, LIMIT_S)[0]


def memory_of(node):
    return memory_mib(node.pid, "VmRSS"), memory_mib(node.pid, "VmHWM")


def command(cluster, *words):
    done = kvraft("--endpoints", cluster.endpoints, *words, "-o", "json")
    assert done.exit_code == 0, done.output
    return json.loads(done.stdout)


def size_of(folder):
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                total += Path(parent, name).stat().st_size
    return total


@contextmanager
def largest_files(cluster):
    """Yield the largest sizes that any data directory and any log reach during the block."""
    largest, is_over = {".": 0, "wal": 0}, threading.Event()

    def measure():
        while not is_over.wait(0.5):
            for part, size in largest.items():
                largest[part] = max(size, *(size_of(node.data / part) for node in cluster.nodes))

    with in_background(measure, is_over):
        yield largest


@contextmanager
def phase(name, cluster, store):
    """Print the figures of the block, and check each node's peak memory."""
    store.failures.clear()
    store.single_s.clear()
    term, begun = max(status_of(node).term for node in cluster.nodes), time.monotonic()
    with largest_files(cluster) as largest:
        yield
    took_s, nodes = time.monotonic() - begun, [status_of(node) for node in cluster.nodes]
    memory = [memory_of(node) for node in cluster.nodes]
    longest = f"{max(store.single_s) * 1000:.0f} ms" if store.single_s else "none"
    print(
        f"\n{name}: {took_s:.1f} s, {max(node.term for node in nodes) - term} new terms, "
        f"{len(store.failures)} failed writes {sorted(set(store.failures))}, "
        f"longest of {len(store.single_s)} single writes: {longest}, "
        f"largest data directory {largest['.'] >> 20} MiB, largest log {largest['wal'] >> 20} MiB",
        *(
            f"  {node.name} ({node.role}): {now:.0f} MiB resident, {peak:.0f} at the peak, "
            f"{node.counters['memory_needed_bytes'] >> 20} of {MEMORY_MIB} demanded, "
            f"{node.counters['snapshots']} snapshots, "
            f"longest stall {node.counters['loop_longest_stall_us'] // 1000} ms"
            for node, (now, peak) in zip(nodes, memory, strict=True)
        ),
        sep="\n",
    )
    assert max(peak for _, peak in memory) < MEMORY_MIB


def refill_follower(cluster, store):
    leading = cluster.leader()
    follower = next(node for node in cluster.nodes[1:] if node != leading)
    with store.single_writes():
        follower.kill()
        follower.wipe()
        cluster.start()
        committed = status_of(leading).commit_index
        until(lambda: status_of(follower).applied_index >= committed, LIMIT_S)
    assert status_of(follower).counters["snapshots_installed"] >= 1


def restore_one_node(cluster, backup):
    """Replace the cluster with a single node that starts from the backup; return its status."""
    cluster.kill()
    for node in cluster.nodes:
        node.wipe()
    single, begun = cluster.add("single"), time.monotonic()
    single.serve("--single", "--restore", str(backup))
    cluster.wait_ready()
    now, peak = memory_of(single)
    print(f"\nrestore: {time.monotonic() - begun:.1f} s, {now:.0f} MiB, {peak:.0f} at the peak")
    assert peak < MEMORY_MIB
    return status_of(single)


@pytest.mark.timeout(1200 + MIB)
def test_a_large_store_loads_restarts_and_refills_a_follower(cluster):
    command(cluster, "limits", "set", f"state_bytes={(MIB + 1) << 20}")
    with grpc.insecure_channel(cluster.nodes[0].endpoint) as channel:
        store = Store(channel)
        store.write(range(BATCH))
        with phase("load", cluster, store), store.single_writes():
            store.write_share(1)
        full = status_of(cluster.leader())
        assert full.state_bytes >> 20 == MIB - 1
        with phase("overwrite until all have a snapshot", cluster, store), store.single_writes():
            while any(status_of(node).snapshot_index < full.commit_index for node in cluster.nodes):
                store.write_share(0.05)
        with phase("overwrite to lengthen the log", cluster, store), store.single_writes():
            store.write_share(0.25)
        with phase("kill and restart all nodes", cluster, store):
            cluster.kill()
            cluster.start()
        store.write([0])  # waits until the channel has connected again
        with phase("refill an empty follower", cluster, store):
            refill_follower(cluster, store)
        with phase("hash", cluster, store), store.single_writes():
            hashes = command(cluster, "hash")
        assert (len(hashes["hashes"]), hashes["equal"]) == (3, True)
        with phase("backup", cluster, store), store.single_writes():
            saved = command(cluster, "snapshot", "save", str(cluster.folder / "backup"))
        assert saved["bytes"] > full.state_bytes
        with phase("read all keys", cluster, store):
            store.verify()
    restored = restore_one_node(cluster, cluster.folder / "backup")
    assert (restored.keys, restored.state_bytes) == (KEYS, full.state_bytes)
