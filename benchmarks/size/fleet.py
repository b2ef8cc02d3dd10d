"""Measures what idle watchers and lock waiters cost the leader, and how a fleet fails over."""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

import grpc

from benchmarks.loads import emulated_watchers, idle_clients
from benchmarks.part import READY_S, Figure, Part, Trial
from benchmarks.process import allow_many_files, process_s
from kvraft.etcd import kv_pb2
from kvraft.etcd.kv_pb2_grpc import KVStub
from kvraft_client import Client
from tests.harness.cluster import Cluster, Node, Tls
from tests.harness.releases import environment_of
from tests.harness.waiting import until
from tests.support.net.certificate_files import certificates

EVENTS_S = 60.0
"""An event that has not arrived after this time counts as missed."""
CROWD, SECURED = "crowd without TLS", "crowd with TLS"


def _endpoints(cluster: Cluster) -> str:
    leader = cluster.leader()
    return ",".join(it.endpoint for it in sorted(cluster, key=lambda it: it is not leader))


@contextmanager
def _running(cluster: Cluster, output: Path, release: str | None, *words: object) -> Iterator[Path]:
    """Run a program of idle clients, and yield its output file when all of them wait."""
    command, env = [sys.executable, *map(str, words)], environment_of(release)
    with (
        output.open("w") as file,
        subprocess.Popen(command, env=env, stdout=file, start_new_session=True) as process,
    ):
        try:
            cluster.reaper.watch(process.pid)
            until(lambda: output.read_text() or process.poll() is not None, READY_S)
            yield output
            assert process.poll() is None, "an idle client has failed"
        finally:
            process.kill()


@contextmanager
def _fleet(trial: Trial, cluster: Cluster, role: str, count: int) -> Iterator[Path]:
    """Run real clients of the store's own release at the leader, and let their start subside."""
    api = "etcd" if cluster.is_etcd else "native"
    words = idle_clients.__file__, api, _endpoints(cluster), role, count, *(cluster.tls or ())
    with _running(cluster, cluster.folder / "real", trial.store.release, *words) as output:
        time.sleep(trial.sizes["seconds"] / 2)
        yield output


def _load_ms(node: Node, trial: Trial) -> float:
    """Return the node's processor time in each second."""
    before, begun = process_s(node.pid), time.monotonic()
    time.sleep(trial.sizes["seconds"])
    return (process_s(node.pid) - before) / (time.monotonic() - begun) * 1_000


def _cost(trial: Trial, cluster: Cluster, role: str) -> Iterator[Figure]:
    leader, count = cluster.leader(), trial.sizes["few"]
    idle_ms = _load_ms(leader, trial)
    yield Figure("no clients: the leader's processor time, ms/s", idle_ms)
    with _fleet(trial, cluster, role, count):
        added_ms = _load_ms(leader, trial) - idle_ms
    yield Figure(f"{count:,} idle {role}: added processor time, ms/s", added_ms)


def _cas_rate(node: Node, key: bytes, trial: Trial) -> float:
    """Return the rate of one caller. It uses etcd's API, which both stores have."""
    with grpc.insecure_channel(node.endpoint) as channel:
        stub, version, begun = KVStub(channel), 0, time.monotonic()
        while (took_s := time.monotonic() - begun) < trial.sizes["seconds"]:
            request = kv_pb2.TxnRequest(
                compare=[{"key": key, "version": version}], success=[{"request_put": {"key": key}}]
            )
            version += stub.Txn(request, timeout=READY_S).succeeded
    return version / took_s


def _beside_cas(trial: Trial, cluster: Cluster) -> Iterator[Figure]:
    leader, count = cluster.leader(), trial.sizes["many"]
    before = _cas_rate(leader, b"before", trial)
    with _fleet(trial, cluster, "watchers", count):
        beside = _cas_rate(leader, b"beside", trial)
    alone = (before + _cas_rate(leader, b"after", trial)) / 2
    yield Figure(f"{count:,} idle watchers: share of its rate that CAS keeps", beside / alone)


def _delays(output: Path, count: int, begun: float) -> list[float]:
    """Wait for the clients' events, and return the time after `begun` of each that has arrived."""
    while output.read_text().count("\n") <= count and time.monotonic() < begun + EVENTS_S:
        time.sleep(0.2)
    return [float(line) - begun for line in output.read_text().split()[1:]]


def _crowd(trial: Trial, cluster: Cluster) -> Iterator[Figure]:
    """Freeze the leader of many emulated watchers. A few real ones show that they behave alike."""
    leader, real = cluster.leader(), trial.sizes["real"]
    most, secured = (trial.sizes["many"], " with TLS") if cluster.tls else (trial.sizes["most"], "")
    files: dict[str, Any] = cluster.tls._asdict() if cluster.tls else {}

    def term() -> int:
        with leader.client(**files) as kv:
            return kv.status()[0].term

    name, first_term = f"{most:,} emulated watchers{secured}", term()
    others = ",".join(each.endpoint for each in cluster if each is not leader)
    words = "-m", emulated_watchers.__name__, _endpoints(cluster), most, *files.values()
    with (
        _running(cluster, cluster.folder / "emulated", None, *words) as emulated,
        _fleet(trial, cluster, "watchers", real) as sample,
    ):
        yield Figure(f"{name}: the leader's processor time, ms/s", _load_ms(leader, trial))
        yield Figure(f"{name}: elections", term() - first_term, is_fault=True)
        leader.pause()
        begun = time.monotonic()
        with Client(others, timeout=READY_S, **files) as kv:
            kv.put(idle_clients.KEY, "")
        among = f"{real} real among them{secured}"
        for who, output, count in (name, emulated, most), (among, sample, real):
            delays = _delays(output, count, begun)
            yield Figure(f"{who}: missed events", count - len(delays), is_fault=True)
            for which, select in ("median", median), ("last", max):
                yield Figure(f"{who}: {which} event after SIGSTOP, s", select(delays or [EVENTS_S]))


def _measure(trial: Trial) -> Iterator[Figure]:
    allow_many_files()
    is_emulated = trial.store.release is None and not trial.store.etcd
    for case in trial.cases:
        if is_emulated or case not in (CROWD, SECURED):
            with trial.store.cluster(metrics=case == SECURED) as cluster:
                if case == SECURED:
                    cluster.tls = Tls(**certificates(cluster.folder))
                yield from CASES[case](trial, cluster.start())


CASES: dict[str, Callable[[Trial, Cluster], Iterator[Figure]]] = {
    "watchers": partial(_cost, role="watchers"),
    "waiters": partial(_cost, role="waiters"),
    "CAS": _beside_cas,
    CROWD: _crowd,
    SECURED: _crowd,
}
SIZES = {
    "few": (240, 4),
    "many": (1_000, 5),
    "most": (5_000, 6),
    "real": (50, 2),
    "seconds": (10.0, 0.3),
}
PART = Part(_measure, SIZES, CASES, rounds=1)
