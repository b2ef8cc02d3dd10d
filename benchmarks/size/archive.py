"""Measures what an archiver costs the nodes, whether it keeps up, and how long a restore takes."""

import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benchmarks.loads.callers import PYTHON, RATE, Callers
from benchmarks.loads.programs import environment
from benchmarks.part import Figure, Part, Trial
from benchmarks.process import CPU, memory_mib, process_s
from kvraft.archive.bases import LOG_BYTES
from kvraft.v1.cluster_pb2 import SnapshotRequest
from kvraft_client._sync.backups import download_backup
from tests.harness.cluster import Cluster
from tests.support.processes.archiver import ArchiverProcess

LAG_POLL_S = 1.0
BASE_S = 600.0


def _measure(trial: Trial) -> Iterator[Figure]:
    callers = Callers(PYTHON, "cas", trial.sizes["callers"])
    with trial.store.cluster(metrics=True) as cluster, ArchiverProcess(cluster.start()) as archiver:
        archiver.catch_up()
        yield from _sustained(cluster, archiver, callers, trial.sizes["seconds"])
        yield _catching_up(cluster, archiver, callers, trial.sizes["pair_seconds"])
        yield from _pairs(cluster, archiver, callers, trial)


def _sustained(
    cluster: Cluster, archiver: ArchiverProcess, callers: Callers, seconds: float
) -> Iterator[Figure]:
    done, pid = threading.Event(), archiver.process.pid
    before_s, own_s = _nodes_s(cluster), process_s(pid)
    with ThreadPoolExecutor(1) as thread:
        lag = thread.submit(_longest_lag_s, cluster, done)
        try:
            details = callers.measure(cluster, seconds)
        finally:
            done.set()
    nodes_s, own_s = _nodes_s(cluster) - before_s, process_s(pid) - own_s
    archiver.catch_up()
    bases = archiver.log.count("stored the base") - 1
    yield Figure("CAS per second with the archiver", details[RATE], details)
    yield Figure("gaps", archiver.log.count("has a gap"), is_fault=True)
    yield Figure("longest lag, s", lag.result())
    yield Figure("archiver's CPU time, % of the nodes'", 100 * own_s / nodes_s)
    yield Figure("archiver's peak memory, MiB", memory_mib(pid, "VmHWM"))
    yield Figure("bases", bases)
    yield Figure("bases, % of the nodes' CPU time", 100 * bases * _base_s(cluster) / nodes_s)


def _nodes_s(cluster: Cluster) -> float:
    return sum(process_s(node.pid) for node in cluster)


def _longest_lag_s(cluster: Cluster, done: threading.Event) -> float:
    longest_s = 0.0
    while not done.wait(LAG_POLL_S):
        now, name = time.time(), "kvraft_last_archive_timestamp_seconds"
        longest_s = max(longest_s, now - max(node.metric(name) or 0 for node in cluster))
    return longest_s


def _base_s(cluster: Cluster) -> float:
    """Return the nodes' CPU seconds for one base."""
    with cluster.client() as kv:
        before_s, request = _nodes_s(cluster), SnapshotRequest(with_history=True)
        download_backup(kv._caller, request, cluster.folder / "base", BASE_S, BASE_S)
        return _nodes_s(cluster) - before_s


def _catching_up(
    cluster: Cluster, archiver: ArchiverProcess, callers: Callers, seconds: float
) -> Figure:
    """Separate the writes from the reading of their log, which is less noisy than `_pairs`."""
    archiver.process.send_signal(signal.SIGSTOP)
    before_s = _nodes_s(cluster)
    callers.measure(cluster, seconds)
    written_s = _nodes_s(cluster)
    archiver.process.send_signal(signal.SIGCONT)
    archiver.catch_up()
    share = (_nodes_s(cluster) - written_s) / (written_s - before_s)
    return Figure("reading the log afterwards, % of the writes' CPU time", 100 * share)


def _pairs(
    cluster: Cluster, archiver: ArchiverProcess, callers: Callers, trial: Trial
) -> Iterator[Figure]:
    """Alternate in short pairs, because the machine's speed drifts by more than the cost."""
    modes, cost = ["with", "without"], {}
    for _ in range(trial.sizes["pairs"]):
        for mode in modes:
            archiver.process.send_signal(signal.SIGCONT)
            archiver.catch_up()
            if mode == "without":
                archiver.process.send_signal(signal.SIGSTOP)
            cost[mode] = callers.measure(cluster, trial.sizes["pair_seconds"])[CPU]
            yield Figure(f"CPU µs per CAS {mode} the archiver", cost[mode])
        yield Figure("ratio of with to without", cost["with"] / cost["without"])
        modes.reverse()


RESTORES = {f"{keys:,} keys": keys for keys in (100_000, 1_000_000)}


def _measure_restores(trial: Trial) -> Iterator[Figure]:
    for name in trial.cases:
        keys = min(RESTORES[name], trial.sizes["max_keys"])
        with tempfile.TemporaryDirectory(prefix="kvraft-archive-") as folder:
            sizes = str(keys), str(trial.sizes["least_log_bytes"])
            build = [sys.executable, "-m", "benchmarks.loads.bulk_archive", folder, *sizes]
            puts = int(subprocess.check_output(build, env=environment(None)))
            mib = {
                f"{kind} MiB": sum(it.stat().st_size for it in Path(folder).rglob(f"*.{kind}"))
                / 2**20
                for kind in ("base", "log")
            }
            seconds, peak_mib = _restore(folder, keys)
        yield Figure(f"restore of {name}, s", seconds, {"puts": puts, **mib})
        yield Figure(f"restore of {name}, peak MiB", peak_mib)


def _restore(folder: str, keys: int) -> tuple[float, float]:
    command = [sys.executable, "-m", "kvraft", "archive", "restore", folder, f"{folder}/backup"]
    began = time.monotonic()
    with subprocess.Popen([*command, "--json"], stdout=subprocess.PIPE) as process:
        assert json.load(process.stdout)["keys"] == keys
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
    return time.monotonic() - began, usage.ru_maxrss / 1024


PART = Part(
    _measure,
    {"callers": (256, 2), "seconds": (300.0, 1.0), "pairs": (12, 1), "pair_seconds": (3.0, 0.1)},
    rounds=1,
    runs_on_etcd=False,
    runs_on_releases=False,
)
RESTORE = Part(
    _measure_restores,
    {"max_keys": (1_000_000, 500), "least_log_bytes": (LOG_BYTES, 1)},
    RESTORES,
    columns=("puts", "base MiB", "log MiB"),
    rounds=1,
    runs_on_etcd=False,
    runs_on_releases=False,
)
