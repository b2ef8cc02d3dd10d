"""Measures operations per second of processes that each make one blocking call at a time."""

import sys
from collections.abc import Iterator
from functools import partial
from statistics import mean
from typing import Any, NamedTuple

import grpc

from benchmarks import one_loop
from benchmarks.loads.callers import P99, RATE, added, details_of, meter, reports_of
from benchmarks.loads.programs import Program, relayed, started
from benchmarks.loads.sync_client import COUNTER, TIMEOUT_S
from benchmarks.part import Figure, Part, Trial
from benchmarks.process import CLIENT_CPU, CPU
from kvraft.cli.testing.closed_loop import Measured
from kvraft.etcd.kv_pb2 import PutRequest, RangeRequest
from kvraft.etcd.kv_pb2_grpc import KVStub
from kvraft_chaos.cluster.observer import CHANNEL_OPTIONS
from kvraft_client._config.connection import DEFAULT_TIMEOUT_S
from tests.harness.cluster import Cluster, Tls
from tests.support.net.certificate_files import certificates

FAIRNESS = "fairness"


class Case(NamedTuple):
    workload: str
    processes: int
    increments: bool = False
    """Whether all processes increment one counter. The case then runs for `shared_seconds`."""
    is_hot: bool = False
    """Whether calls give up after `limit_s`."""
    is_patient: bool = False
    """Whether a call on a hot key has the default timeout instead."""
    round_trip_ms: int = 0
    """The delay that a relay adds between the nodes."""
    threads: int = 1
    has_tls: bool = False

    @property
    def setup(self) -> tuple[int, bool]:
        """The cases with the same setup share their nodes and clients."""
        return self.round_trip_ms, self.has_tls


_WITH_LOCK = partial(Case, processes=16, increments=True, is_patient=True)
_CHANGE = "`modify(lock=)` and 3 ms of work"
CASES = {
    "CAS, 1 sync client": Case("cas", 1),
    "CAS, 16 sync clients": Case("cas", 16),
    "CAS by 16 threads of one client": Case("cas", 1, threads=16),
    "CAS with mutual TLS": Case("cas", 1, has_tls=True),
    "lock and unlock, 1 sync client": Case("lock", 1),
    "`with kv.lock()` and 3 ms of work, 16 sync clients": Case("locked-work", 16, increments=True),
    f"{_CHANGE}, 16 sync clients": _WITH_LOCK("modify-locked-work"),
    f"{_CHANGE}, beside etcd's short form": _WITH_LOCK("shortest-work"),
    f"round trip of 20 ms: {_CHANGE}, 16 sync clients": _WITH_LOCK(
        "modify-locked-work", round_trip_ms=20
    ),
    f"round trip of 20 ms: {_CHANGE}, beside etcd's short form": _WITH_LOCK(
        "shortest-work", round_trip_ms=20
    ),
    "hot key by update, 16 sync clients": Case("update", 16, increments=True, is_hot=True),
    "hot key by modify, 16 sync clients": Case("modify", 16, increments=True, is_hot=True),
    "hot key by run_transaction, 16 sync clients": Case(
        "transact", 16, increments=True, is_hot=True, is_patient=True
    ),
    "hot key by `with kv.lock()`, 16 sync clients": Case(
        "locked", 16, increments=True, is_hot=True
    ),
    "hot key by `modify(lock=)`, 16 sync clients": _WITH_LOCK("modify-locked", is_hot=True),
}


def _start(trial: Trial, case: Case) -> tuple[Cluster, list[Program], KVStub]:
    """Start the nodes and clients for all rounds, because that takes longer than a round."""
    keep = trial.kept.enter_context
    cluster, files = keep(trial.store.cluster(metrics=case.has_tls)), []
    if case.has_tls:
        cluster.tls = tls = Tls(**certificates(cluster.folder))
        files = [tls.ca, tls.cert, tls.key]
    if case.round_trip_ms:
        keep(relayed(cluster, f"{case.round_trip_ms / 2}ms"))
    cluster.start()
    kind, endpoint = "etcd" if cluster.is_etcd else "kvraft", cluster.leader().endpoint
    command = [sys.executable, "-m", "benchmarks.loads.sync_client", kind, endpoint, *files]
    alike = [CASES[name] for name in trial.cases if CASES[name].setup == case.setup]
    count = min(max(each.processes for each in alike), trial.sizes["max_callers"])
    programs = [keep(started(cluster, command)) for _ in range(count)]
    for program in programs:
        program.receive()
    return cluster, programs, KVStub(keep(grpc.insecure_channel(endpoint, CHANNEL_OPTIONS)))


def _measure_case(name: str, trial: Trial) -> Iterator[Figure]:
    case, running = CASES[name], trial.kept.value
    if case.setup not in running:
        running[case.setup] = _start(trial, case)
    cluster, programs, kv = running[case.setup]
    programs, reports = programs[: case.processes], []
    hot_limit_s = DEFAULT_TIMEOUT_S if case.is_patient else trial.sizes["limit_s"]
    words = case.workload, hot_limit_s if case.is_hot else TIMEOUT_S, case.threads

    async def loop(seconds: float, **options: Any) -> Measured:
        if case.increments:
            kv.Put(PutRequest(key=COUNTER, value=b"0"), TIMEOUT_S)
        reports[:] = await reports_of(programs, seconds, *words, **options)
        return added([Measured(seconds, each["took_ms"]) for each in reports])

    seconds = trial.sizes["shared_seconds" if case.increments else "seconds"]
    details = one_loop.run(details_of(loop, meter(cluster, [it.pid for it in programs]), seconds))
    successes = [each["succeeded"] for each in reports]
    gave_up, unknown = (sum(each[key] for each in reports) for key in ("gave_up", "unknown"))
    if case.increments:
        counter = int(kv.Range(RangeRequest(key=COUNTER), TIMEOUT_S).kvs[0].value)
        excess = counter - sum(successes)
        assert 0 <= excess <= unknown, f"{name}: the counter is wrong by {excess}"
        details[FAIRNESS] = min(successes) / mean(successes)
    assert case.is_hot or not gave_up, f"{name}: {gave_up} calls failed"
    yield Figure(name, details[RATE], details)
    if case.is_hot:
        yield Figure(f"{name}: calls that gave up, %", 100 * gave_up / (gave_up + sum(successes)))
        yield Figure(f"{name}: slowest call, ms", max(each["slowest_ms"] for each in reports))
    if case.is_hot and case.workload.startswith(("modify", "transact")):
        runs = sum(each["runs"] for each in reports)
        yield Figure(f"{name}: runs of the function per commit", runs / sum(successes))
        yield Figure(f"{name}: share of the least served client", details[FAIRNESS])


def _measure(trial: Trial) -> Iterator[Figure]:
    trial.kept.value = trial.kept.value or {}
    for name in trial.cases:
        yield from _measure_case(name, trial)


SIZES = {
    "seconds": (0.5, 0.1),
    "shared_seconds": (1.0, 0.1),
    "limit_s": (0.5, TIMEOUT_S),
    "max_callers": (16, 2),
}
PART = Part(_measure, SIZES, CASES, columns=(P99, CPU, CLIENT_CPU, FAIRNESS), rounds=15)
