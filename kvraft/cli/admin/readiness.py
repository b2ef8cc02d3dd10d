"""Waits until a local cluster serves requests, and identifies the nodes that failed to start."""

import os
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib.metadata import version

import grpc

from kvraft import platforms
from kvraft.cli.admin.local_cluster import (
    POLL_S,
    ClusterError,
    LocalCluster,
    LocalNode,
    forget_restore,
    stop,
    stopped_on_failure,
)
from kvraft.cli.process_status import PROCESSES, status_of
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.problems import Code
from kvraft.storage.errors import REJOIN_TAG
from kvraft.v1 import cluster_pb2, cluster_pb2_grpc, kv_pb2, kv_pb2_grpc
from kvraft_client import Client, KvraftError, NodeStatus

START_WAIT_S = 30.0
"""Startup fails if no node makes progress for this long. Loading much data can take minutes."""
PROBE_S = 1.0
HEALTH_CHECK = "/grpc.health.v1.Health/Check"
SERVING = b"\x08\x01"
"""The encoded response to the health check of a voter that has a quorum."""
STEPS = {"busy": 1.0, "received": 1 << 20}
"""A starting node is considered to make progress if it uses another second of CPU time, or receives
another MiB from its peers. Heartbeats alone amount to less. A growing log index is progress too.
"""


def wait_until_ready(
    cluster: LocalCluster, started: list[LocalNode], timeout_s: float = START_WAIT_S
) -> list[str]:
    """Wait until all nodes have a quorum and a linearizable read succeeds, or raise ClusterError.

    The timeout restarts whenever a node makes progress. Nodes that fail to become ready are
    stopped. If the cluster cannot work without them, all nodes in `started` are stopped. Return the
    names of the nodes whose copied data directories were confirmed.
    """
    patience, copies = ProgressTimeout(timeout_s), set[str]()
    with stopped_on_failure(started):
        while True:
            answers = dict(zip(cluster.nodes, statuses(cluster), strict=True))
            _bootstrap_single(cluster, answers[cluster.nodes[0]])
            copies.update(_confirm_moves(answers))
            lacking = [node for node, answer in answers.items() if not is_ready(answer)]
            late = patience.is_over({node: answers[node] for node in lacking})
            starting = any(answers[node].error and node.pid() for node in lacking)
            counting = [node for node in cluster.nodes if node not in lacking]
            disks = None if starting and not late else _disks(counting)
            stalled_s = timeout_s if late else None
            reasons = {node: _failure(node, answers[node], disks, stalled_s) for node in lacking}
            failed = {node: why for node, why in reasons.items() if why is not None}
            if disks is not None and len(failed) == len(lacking):
                break
            if late or 2 * len(failed) > len(cluster.nodes):
                silent = f"the cluster served no read in time; logs are in {cluster.directory}"
                raise ClusterError("; ".join(failed.values()) or silent)
            time.sleep(POLL_S)
    if failed:
        lost = [node for node in failed if _needs_rejoin(node, answers[node], disks)]
        stop([node for node in failed if node in started])
        raise ClusterError(_partial_failure(cluster, failed, lost))
    forget_restore(cluster.directory)
    return sorted(copies)


def wait_until_responding(cluster: LocalCluster, started: list[LocalNode]) -> None:
    """Wait until the started nodes respond. During a partition, they may never have a quorum."""
    patience = ProgressTimeout(START_WAIT_S)
    with stopped_on_failure(started):
        while True:
            answers = zip(cluster.nodes, statuses(cluster), strict=True)
            silent = {node: it for node, it in answers if node in started and not responds(it)}
            if not silent:
                return
            stalled_s = START_WAIT_S if patience.is_over(silent) else None
            for node, answer in silent.items():
                if reason := _failure(node, answer, None, stalled_s):
                    raise ClusterError(reason)
            time.sleep(POLL_S)


def statuses(cluster: LocalCluster, timeout_s: float = PROBE_S) -> list[NodeStatus]:
    """Return the nodes' statuses. The shell's credential is sent only if a node demands one."""
    with Client(cluster.endpoints, token="") as client:
        found = client.status(timeout=timeout_s)
    if not any(each.access_denied for each in found):
        return found
    with Client(cluster.endpoints) as client:
        return client.status(timeout=timeout_s)


def responds(answer: NodeStatus) -> bool:
    return answer.error is None or answer.access_denied


def of_other_releases(cluster: LocalCluster) -> set[str]:
    """Return the names of the nodes that run another release than this command does.

    A checkout keeps its release number until it is reinstalled, so the cluster versions are
    compared too. Access control can hide both.
    """
    answers = zip(cluster.nodes, statuses(cluster), strict=True)
    names = {node.name for node, it in answers if it.version not in ("", version("kvraft"))}
    with Client(cluster.endpoints, token="") as client, suppress(KvraftError):
        members = client.members(timeout=PROBE_S)
        names |= {it.name for it in members if it.command_version not in (None, NEWEST_VERSION)}
    return names


def _bootstrap_single(cluster: LocalCluster, answer: NodeStatus) -> None:
    """Bootstrap a cluster of one node if that node waits on an empty data directory."""
    is_empty = any(each.code == Code.DIRECTORY_EMPTY.name for each in answer.warnings)
    if is_empty and len(cluster.nodes) == 1:
        # After a failure, the next poll tries again or reports the node's last log line.
        with Client(cluster.endpoints, token="") as client, suppress(KvraftError):
            client.begin_cluster(timeout=PROBE_S)


def _confirm_moves(answers: Mapping[LocalNode, NodeStatus]) -> list[str]:
    """Let the nodes vote again if the whole cluster directory is a copy of another one.

    Nodes on copied data directories wait for this confirmation. The copy and the original use the
    same loopback ports, so their nodes cannot form one cluster. An old copy repeats revisions and
    fencing tokens, which is accepted, because a local cluster holds test data. Return the names of
    the nodes that were asked.
    """
    code = Code.MOVE_UNCONFIRMED.name
    if not all(any(each.code == code for each in answer.warnings) for answer in answers.values()):
        return []
    for node in answers:
        with Client(node.endpoint, sessions=False) as client, suppress(KvraftError):
            client.confirm_move(node.name, timeout=START_WAIT_S)
    return [node.name for node in answers]


def is_ready(answer: NodeStatus) -> bool:
    if not answer.access_denied:
        return answer.quorum_reachable and answer.cluster_id != 0
    # The health check needs no credential.
    with _channel(answer.endpoint) as channel, suppress(grpc.RpcError):
        check: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(HEALTH_CHECK)
        return check(b"", timeout=PROBE_S) == SERVING
    return False


def _channel(endpoint: str) -> grpc.Channel:
    return grpc.insecure_channel(endpoint, (("grpc.enable_http_proxy", 0),))


def _disks(members: Sequence[LocalNode]) -> Mapping[str, str] | None:
    """Return the data directory ID that the cluster has recorded for each member, or None.

    The result is empty if access control hides the members.
    """
    for node in members:
        with _channel(node.endpoint) as channel:
            kv = kv_pb2_grpc.KVServiceStub(channel)
            cluster = cluster_pb2_grpc.ClusterServiceStub(channel)
            try:
                # A linearizable read ensures that this node's member list is up to date.
                kv.Get(kv_pb2.GetRequest(key=b"kvraft/ready"), timeout=PROBE_S)
                known = cluster.Members(cluster_pb2.MembersRequest(), timeout=PROBE_S)
            except grpc.RpcError as error:
                if error.code() is grpc.StatusCode.UNAUTHENTICATED:
                    return {}
                continue
            return {member.name: member.disk_id for member in known.members}
    return None


def _failure(
    node: LocalNode, answer: NodeStatus, disks: Mapping[str, str] | None, stalled_s: float | None
) -> str | None:
    """Return why a node failed to become ready, or None if it may still become ready.

    `stalled_s` is the time limit for progress, if that limit has passed.
    """
    if node.pid() is None:
        return f"{node.name} exited: {node.last_log_line()}"
    if _needs_rejoin(node, answer, disks):
        return f"{node.name} is refused, because its data was lost or replaced; it needs --rejoin"
    if stalled_s is None:
        return None
    return (
        f"{node.name} is not ready after {stalled_s:g} s without progress, perhaps because the "
        f"machine is busy; last log line: {node.last_log_line()}"
    )


def _needs_rejoin(node: LocalNode, answer: NodeStatus, disks: Mapping[str, str] | None) -> bool:
    """Return whether a node has lost its data, or its data directory has been replaced."""
    if node.pid() is None:
        return node.last_log_line().endswith(REJOIN_TAG)
    if any(each.code == Code.LOST_ENTRIES.name for each in answer.warnings):
        return True
    known = (disks or {}).get(node.name)
    # A node without warnings may have registered a new disk ID since it responded.
    is_refused = bool(known and answer.warnings) and answer.role != "rejoining"
    return is_refused and answer.disk_id not in ("", known)


def _partial_failure(
    cluster: LocalCluster, failed: Mapping[LocalNode, str], lost: Sequence[LocalNode]
) -> str:
    text = f"{'; '.join(failed.values())}. The other nodes are serving requests"
    if not lost:
        return text
    options = "".join(f" --rejoin {node.name}" for node in lost)
    return f"{text}; to copy the data from them: {cluster.command('start')}{options}"


class ProgressTimeout:
    """A timeout that restarts whenever a node makes progress."""

    def __init__(self, limit_s: float) -> None:
        self._limit_s = limit_s
        self._end = time.monotonic() + limit_s
        self._seen: dict[str, Mapping[str, float]] = {}

    def is_over(self, awaited: Mapping[LocalNode, NodeStatus]) -> bool:
        now = time.monotonic()
        for node, answer in awaited.items():
            work, before = _work(node, answer), self._seen.get(node.name, {})
            if any(
                after >= before.get(kind, 0.0) + STEPS.get(kind, 1) for kind, after in work.items()
            ):
                self._seen[node.name] = {**before, **work}
                self._end = now + self._limit_s
        return now >= self._end


def _work(node: LocalNode, answer: NodeStatus) -> Mapping[str, float]:
    """Return counters that grow only while a node makes progress."""
    if answer.error is not None:
        return {"busy": _processor_s(node.pid())}
    return {
        "last": answer.last_index,
        "applied": answer.applied_index,
        "snapshot": answer.snapshot_index,
        "received": answer.counters.get("bytes_received", 0),
    }


def _processor_s(pid: int | None) -> float:
    """Return a process's CPU time in seconds, or 0 if the system does not provide it."""
    if (status := status_of(PROCESSES / str(pid))) is None:
        return 0.0
    platforms.require_unix()
    return status.processor_ticks / os.sysconf("SC_CLK_TCK")
