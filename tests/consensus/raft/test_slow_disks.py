"""Real nodes on disks that stay slow."""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count

import pytest

from benchmarks.process import memory_mib
from kvraft_client import KvraftError, operations
from tests.harness.cluster import Cluster
from tests.support.processes.slow_disk import COMMAND, set_speed

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="needs /proc"),
    pytest.mark.usefixtures("forked_nodes"),
]

LIMIT_MIB = 256


def repeat(seconds, *works):
    """Repeat each function in a thread of its own, and return how often each has succeeded."""
    end = time.monotonic() + seconds

    def loop(work):
        done = 0
        while time.monotonic() < end:
            with suppress(KvraftError):
                work()
                done += 1
        return done

    with ThreadPoolExecutor(len(works)) as pool:
        return list(pool.map(loop, works))


@pytest.mark.parametrize("fsync_s", [0.3, 0.6, 1.5])
def test_slow_disks_elect_a_leader_and_keep_it(tmp_path, fsync_s):
    with Cluster(tmp_path, command=COMMAND) as cluster, cluster.start().client(30.0) as kv:
        for node in cluster:
            set_speed(node.folder, fsync_s)
        kv.put("k", "before")
        cluster.leader().kill()

        kv.put("k", "within the client's timeout")

        term = cluster.leader().status().term
        assert all(repeat(60.0, *[lambda: kv.put("k", "v")] * 8))
        assert [node.status().term for node in cluster.running] == [term, term]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("value_bytes", [250, 50_000, 1_000_000])
def test_nearly_full_nodes_stay_within_their_memory(tmp_path, value_bytes):
    limited = ("sh", "-c", f'ulimit -m {LIMIT_MIB << 10} && exec "$@"', "sh", *COMMAND)
    value, keys = os.urandom(value_bytes), range(max(25_000 // value_bytes, 1))

    def write(group):
        kv.txn(then=[operations.put(f"{group:05}/{key}", value) for key in keys])

    def fill():
        for group in count():
            try:
                write(group)
            except KvraftError as error:
                return group, error.reason
        raise AssertionError

    with Cluster(tmp_path, command=limited) as cluster, cluster.start().client() as kv:
        written, reason = fill()
        assert reason == "NO_SPACE"
        groups, turns = written * 95 // 100, count()
        for group in range(groups, written):
            kv.delete_prefix(f"{group:05}/")
        for node in cluster:
            set_speed(node.folder, bytes_per_s=2 << 20)

        hashes, backups, *writes = repeat(
            120.0,
            kv.state_hash,
            lambda: kv.snapshot(tmp_path / "backup"),
            *[lambda: write(next(turns) % groups)] * 4,
        )

        peaks = [round(memory_mib(node.pid, "VmHWM")) for node in cluster]
        print(f"{peaks=} {hashes=} {backups=} {writes=}")  # noqa: T201 - shown with -s
        assert all((hashes, backups, *writes))
        assert max(peaks) <= LIMIT_MIB
