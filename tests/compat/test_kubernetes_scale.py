"""Kubernetes' API server carries a large cluster, while the store's leader is killed.

Both stores have TLS and access control, and their figures are printed. Only kvraft must also
answer every request that is not in flight on a killed node, and must never cause a second list.
CONTRIBUTING.md lists the variables that set the size and the duration.
"""

import os
import re
import shlex
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from benchmarks.process import memory_mib, process_s
from tests.compat import kubernetes_load as load
from tests.compat.access import tls_options
from tests.compat.kubernetes_control_plane import (
    LOST_CONNECTION,
    STORE_FAILURE,
    ControlPlane,
    api_server_access,
    store_flags,
)
from tests.compat.kubernetes_load import Informer, Update
from tests.compat.leader_kills import Kill, in_background, leaders_killed
from tests.compat.programs import LIMIT_S
from tests.harness import tools
from tests.harness.cluster import Cluster, Node
from tests.harness.paths import ROOT
from tests.harness.waiting import until
from tests.support.manual.doc_examples import blocks

NODES = int(os.environ.get("KVRAFT_TEST_KUBE_NODES", "1000"))
PODS = int(os.environ.get("KVRAFT_TEST_KUBE_PODS", "20000"))
POD_UPDATES = float(os.environ.get("KVRAFT_TEST_KUBE_UPDATES", "50"))
DURATION_S = float(os.environ.get("KVRAFT_TEST_KUBE_S", "1200"))
KILL_EVERY_S = float(os.environ.get("KVRAFT_TEST_KUBE_KILL_S", "120"))
COMPACTION_S = float(os.environ.get("KVRAFT_TEST_KUBE_COMPACTION_S", "300"))
"""The default is that of Kubernetes."""
NOTICE_S = 1.0
"""The API server may still send calls to a killed node until it notices the closed connection."""
OPTIONS = {"kvraft": [], "etcd": ["--watch-progress-notify-interval=5s"]}
"""etcd gets the option that kubeadm gives it."""
LISTS = {
    "by the API server's caches": "apiserver_watch_cache_initializations_total",
    "by informers": 'apiserver_request_total{.*resource="(?:pods|nodes|leases)".*verb="LIST"',
}
"""The informers include the API server's own, with which it authorizes nodes."""


class Meter:
    """Measures the processor time and the peak memory of nodes, including those that it kills."""

    def __init__(self, cluster: Cluster) -> None:
        self._nodes = cluster.nodes
        self._ended_s, self._peak_mib = -self._running_s(), 0.0

    def kill(self, node: Node) -> None:
        self._ended_s += process_s(node.pid)
        self._peak_mib = max(self._peak_mib, memory_mib(node.pid, "VmHWM"))
        node.kill()

    def report(self, updates: int) -> str:
        used_s = self._ended_s + self._running_s()
        now, peaks = (self._memory_mib(field) for field in ("VmRSS", "VmHWM"))
        return (
            f"processor time of all nodes: {used_s / DURATION_S * 60:.1f} s per minute, "
            f"{used_s / updates * 1000:.2f} ms per update\n"
            f"resident memory of a node: {min(now):.0f} to {max(now):.0f} MiB at the end, "
            f"at most {max(self._peak_mib, *peaks):.0f} MiB"
        )

    def _running_s(self) -> float:
        return sum(process_s(node.pid) for node in self._nodes)

    def _memory_mib(self, field: str) -> list[float]:
        return [memory_mib(node.pid, field) for node in self._nodes]


def size_the_history_as_in_the_manual(cluster, access):
    examples = blocks((ROOT / "docs/sizing.md").read_text(), "sh")
    (command,) = [each for each in examples if "history_bytes" in each]
    options = [f"--endpoints={cluster[0].endpoint}", f"--timeout={LIMIT_S}"]
    options += tls_options(access.tls, "root", "--ca --cert --key")
    subprocess.run([sys.executable, "-m", *shlex.split(command), *options], check=True)


@pytest.fixture(params=["kvraft", "etcd"])
def name(request):
    return request.param


@pytest.fixture
def access(name, tmp_path_factory):
    return api_server_access(tmp_path_factory.mktemp("certificates"), is_etcd=name == "etcd")


@pytest.fixture
def store(name, start_cluster, access):
    cluster = start_cluster(name, options=OPTIONS[name], tls=access.tls, fork=False)
    access.close(cluster)
    if name == "kvraft":
        size_the_history_as_in_the_manual(cluster, access)
    return cluster


@pytest.fixture
def plane(store, access, tmp_path):
    with closing(ControlPlane(tools.kubernetes(), tmp_path, store_flags(store, access))) as plane:
        flags = ("--authorization-mode=Node,RBAC", f"--etcd-compaction-interval={COMPACTION_S}s")
        plane.start_server(*flags)
        yield plane


def was_in_flight(update: Update, kills: list[Kill]) -> bool:
    is_at_a_kill = any(
        update.began_at - NOTICE_S <= kill.killed_at <= update.ended_at for kill in kills
    )
    return is_at_a_kill and bool(LOST_CONNECTION.search(update.error))


def latencies(updates: list[Update]) -> str:
    took = sorted(1000 * (each.ended_at - each.began_at) for each in updates)
    median, p99 = took[len(took) // 2], took[len(took) * 99 // 100]
    return f"median {median:.0f} ms, p99 {p99:.0f} ms, longest {took[-1]:.0f} ms"


def run_the_load(plane, cluster, meter, informers):
    """Return the updates of each resource, and the kills, once the informers have caught up."""
    loads = {
        load.LEASES: (load.renewal, NODES, NODES / load.RENEWAL_S),
        load.PODS: (load.pod_change, PODS, POD_UPDATES),
    }
    with ExitStack() as stack, ThreadPoolExecutor(len(loads)) as threads:
        is_over = threading.Event()
        for informer in informers.values():
            stack.enter_context(in_background(lambda each=informer: each.run(is_over), is_over))
        with leaders_killed(cluster, KILL_EVERY_S, meter.kill) as kills:
            running = {
                path: threads.submit(load.update_steadily, plane, *each, DURATION_S)
                for path, each in loads.items()
            }
            updates = {path: each.result() for path, each in running.items()}
        for path, done in updates.items():
            last, informer = max(each.version for each in done), informers[path]
            until(lambda last=last, it=informer: it.error or it.version >= last, LIMIT_S)
    return updates, kills


@pytest.mark.long
@pytest.mark.timeout(DURATION_S + 1800)
def test_a_large_cluster_works_through_leader_kills(name, store, plane):
    began_at = time.monotonic()
    load.create_objects(plane, NODES, PODS)
    print(f"\n{name}: {NODES:,} nodes and {PODS:,} pods in {time.monotonic() - began_at:.0f} s")
    informers = {path: Informer(plane, path) for path in (load.NODES, load.LEASES, load.PODS)}
    lists = Counter({who: plane.metric(pattern) for who, pattern in LISTS.items()})
    assert all(lists.values()), lists
    meter = Meter(store)

    updates, kills = run_the_load(plane, store, meter, informers)

    update_count = sum(map(len, updates.values()))
    print(meter.report(update_count))
    relists = Counter({who: plane.metric(pattern) for who, pattern in LISTS.items()}) - lists
    failed = [each for done in updates.values() for each in done if each.error]
    unexcused = [each for each in failed if not was_in_flight(each, kills)]
    for path, done in updates.items():
        print(
            f"{path.rpartition('/')[2]}: {len(done) / DURATION_S:.1f} updates/s,", latencies(done)
        )
    print(f"leaders killed: {len(kills)}; repeated lists: {dict(relists) or 0}")
    print(f"failed requests: {len(failed)}, of which {len(unexcused)} were not on a killed node")
    assert len(kills) >= DURATION_S // (2 * KILL_EVERY_S), "the nodes were slow to restart"
    for path, done in updates.items():
        changes = informers[path].changes
        assert changes == sorted(set(changes))
        assert informers[path].error or {each.version for each in done} <= {0, *changes}
    if name == "kvraft":
        assert unexcused == []
        assert [each.error for each in informers.values() if each.error] == []
        assert relists == {}
        assert STORE_FAILURE.findall(plane.log()) == []
        terms = re.findall(r"leads term \d+", "".join(node.log for node in store))
        assert len(terms) == 1 + len(kills), terms
        wanted = (NODES / load.RENEWAL_S + POD_UPDATES) * DURATION_S
        assert update_count >= 0.95 * wanted, "the load fell behind"
