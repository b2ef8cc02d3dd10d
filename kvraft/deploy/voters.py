"""Decides whether a cluster can spare a node: the other voters must be up and connected."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager

from kvraft.problems import Code
from kvraft_client._results.cluster import NodeStatus
from kvraft_client.errors import KvraftError, cause_of
lazy from kvraft_client import Client

READ_S = 2.0
"""Time in which a voter that has caught up completes a linearizable read."""


def best_informed(nodes: Iterable[NodeStatus]) -> NodeStatus | None:
    """Return the node with the most recent member list, or None if no node has a list."""
    knowing = (node for node in nodes if node.voters)
    return max(
        knowing, key=lambda node: (node.quorum_reachable, node.term, node.last_index), default=None
    )


def certificate_problem(nodes: Iterable[NodeStatus]) -> str | None:
    """Return why a node's certificate keeps clients or peers from connecting, or None."""
    for node in nodes:
        if node.error and "CERTIFICATE_VERIFY_FAILED" in node.error:  # gRPC has no code for this
            return f"{node.endpoint}: {cause_of(node.error)}"
        for warning in node.warnings:
            if warning.code == Code.CERTIFICATE_EXPIRED.name:
                return f"{node.name}: {warning.fact}; {warning.advice}"
    return None


def voter_problem(
    nodes: Sequence[NodeStatus],
    connect: Callable[[str], AbstractContextManager[Client]],
    leaving: str = "",
) -> str | None:
    """Return why some voter other than `leaving` is not healthy, or None if all of them are.

    A healthy voter responds, has a quorum and a working disk, has caught up, and is connected to
    the other voters. Connections are checked because a member may still be dialling a restarted
    peer's old address.
    `nodes` are the statuses of all members, and `connect` opens a client for one endpoint.
    """
    informed = best_informed(nodes)
    cause = certificate_problem(nodes)
    because = f" ({cause})" if cause else ""
    if informed is None:
        return cause or next((it.error for it in nodes if it.error), "no node knows the members")
    voters = sorted(set(informed.voters) - {leaving})
    up = {node.name: node for node in nodes if node.cluster_id == informed.cluster_id}
    if down := [name for name in voters if name not in up]:
        state = "are unavailable" if cause else "do not respond, or have no data"
        return f"these voters {state}: {', '.join(down)}{because}"
    for name in voters:
        node = up[name]
        if problem := _status_problem(node, voters):
            return problem + because
        try:
            with connect(node.endpoint) as kv:
                kv.limits(timeout=READ_S)  # a linearizable read that needs no grant
        except KvraftError as error:
            return f"{name} has not caught up: {error}"
    return None


def _status_problem(node: NodeStatus, voters: Iterable[str]) -> str | None:
    """Return why a voter cannot help the other `voters` to commit, judged by its status."""
    name = node.name
    if node.role == "rejoining" or not node.quorum_reachable:
        return f"{name} is not part of a quorum"
    # In a quiet cluster, a node with a hung disk still has a quorum and completes reads.
    if hung := next((it for it in node.warnings if it.code == Code.DISK_HUNG.name), None):
        return f"{name} cannot store entries: {hung.fact}"
    connected = {name, *(peer.name for peer in node.peers if peer.connected)}
    missing = [each for each in voters if each not in connected]
    return f"{name} is not connected to {', '.join(missing)}" if missing else None
