"""A temporary cluster of real processes for one measurement."""

import contextlib
import os
import shutil
import signal
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks import process
from benchmarks.process import Meter
from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.local_cluster import ClusterError, LocalCluster, LocalNode
from kvraft.cli.admin.readiness import wait_until_ready
from kvraft.config import PORT_STEP
from kvraft_chaos.machine import free_base_port
from kvraft_client import Client, NodeStatus

READY_S = 300.0
"""Timeout for cluster startup, long enough for three nodes to restore two million keys each."""
LEADER_S = 10.0
POLL_S = 0.01

NODES = 3


@contextlib.contextmanager
def private_cluster() -> Iterator[LocalCluster]:
    """Yield a temporary cluster that is not yet started; stop it and delete its data on exit."""
    directory = Path(tempfile.mkdtemp(prefix="kvraft-bench-"))
    cluster = local_cluster.describe(directory, NODES, free_base_port(NODES, PORT_STEP))
    try:
        yield cluster
    finally:
        for node in cluster.nodes:  # a suspended node would not react to SIGTERM
            with contextlib.suppress(ProcessLookupError, AssertionError):
                os.kill(pid_of(node), signal.SIGCONT)
        local_cluster.stop(list(cluster.nodes))
        shutil.rmtree(directory, ignore_errors=True)


def start(cluster: LocalCluster, extra: Sequence[str] = ()) -> None:
    """Start all stopped nodes, and wait until the cluster is ready."""
    wait_until_ready(cluster, local_cluster.start(cluster, extra), READY_S)


def pid_of(node: LocalNode) -> int:
    """Return the process ID of a running node."""
    pid = node.pid()
    assert pid is not None, f"{node.name} is not running: {node.last_log_line()}"
    return pid


def kill(node: LocalNode) -> None:
    """Send SIGKILL to a node and return immediately, so that the caller can time the failover."""
    os.kill(pid_of(node), signal.SIGKILL)


def bury(node: LocalNode) -> None:
    """Reap the process of a killed node."""
    pid = int((node.directory / "pid").read_text())
    with contextlib.suppress(ChildProcessError):
        os.waitpid(pid, 0)


def status(node: LocalNode) -> NodeStatus:
    """Return a node's status. Its `error` field is set if the node does not respond."""
    with Client(node.endpoint) as client:
        return client.status(timeout=1.0)[0]


def leader(cluster: LocalCluster) -> tuple[LocalNode, NodeStatus]:
    """Return the leader and its status. Raises ClusterError if none is elected within
    `LEADER_S`.
    """
    end = time.monotonic() + LEADER_S
    while time.monotonic() < end:
        for node in cluster.nodes:
            if node.pid() is not None and (found := status(node)).role == "leader":
                return node, found
        time.sleep(POLL_S)
    raise ClusterError(f"no leader was elected within {LEADER_S:.0f} s; logs: {cluster.directory}")


def meter(cluster: LocalCluster) -> Meter:
    """Return a CPU meter for the cluster's nodes, with this process as the client."""
    node, _ = leader(cluster)
    return Meter([pid_of(each) for each in cluster.nodes], cluster.nodes.index(node))


def wait_caught_up(cluster: LocalCluster) -> None:
    """Wait until every node has applied the leader's current commit index."""
    _, leading = leader(cluster)
    end = time.monotonic() + READY_S
    while time.monotonic() < end:
        if all(status(node).applied_index >= leading.commit_index for node in cluster.nodes):
            return
        time.sleep(POLL_S)
    raise ClusterError(f"a follower still lags after {READY_S:.0f} s; logs: {cluster.directory}")


def memory_mib(node: LocalNode) -> tuple[float, float]:
    """Return the current and the highest resident memory of a node's process."""
    pid = pid_of(node)
    return process.memory_mib(pid, "VmRSS"), process.memory_mib(pid, "VmHWM")
