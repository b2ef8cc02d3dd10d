"""Partitions and heals a proxied local cluster, and waits until its nodes have noticed."""

import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from kvraft.cli.admin import local_proxy
from kvraft.cli.admin.local_cluster import ClusterError, LocalCluster, LocalNode
from kvraft.cli.admin.readiness import is_ready, responds, statuses
from kvraft_chaos.cluster.topology import across, peer_link
from kvraft_client import NodeStatus

LEADER = "leader"
ELECTION_WAIT_S = 20.0
"""Time limit for the nodes to notice changed links and elect a leader. It covers many elections."""
RESPONSE_WAIT_S = 3.0
"""A node that sends no status for this long, such as a paused one, is not waited for."""
POLL_S = 0.1

Statuses = Mapping[LocalNode, NodeStatus]


@dataclass(frozen=True, slots=True)
class Side:
    """A group of nodes whose links to each other are intact."""

    nodes: Sequence[LocalNode]
    responding: Sequence[LocalNode]
    has_quorum: bool
    leader: str | None = None
    """None if the group has no quorum, or if access control hides the leader."""

    def __str__(self) -> str:
        return ", ".join(node.name for node in self.nodes)


def partition(cluster: LocalCluster, names: Sequence[str]) -> tuple[Side, Side]:
    """Cut the named nodes off from the others, and return the minority and the majority."""
    for name in names:
        if name not in (LEADER, *cluster.names):
            raise ClusterError(
                f"unknown node {name}: expected {LEADER}, one of {', '.join(cluster.names)}, or a "
                "group such as n1,n2"
            )
    earlier = local_proxy.faults(cluster)
    found = _statuses(cluster, cluster.running_nodes())
    members = {name for each in found.values() for name in (*each.voters, *each.learners)}
    if added := sorted(members - {*cluster.names}):
        raise ClusterError(
            f"cannot partition the cluster, because the links of {', '.join(added)} bypass the "
            f"proxies; first remove each added member: kvraft member remove {added[0]} "
            f"--endpoints {cluster.endpoints}"
        )
    group = {_leader(cluster, found, earlier.cut) if name == LEADER else name for name in names}
    if len(group) == len(cluster.nodes):
        raise ClusterError("the group contains every node; name only the nodes of one side")
    links = across(group, cluster.names)
    replaced = [each for each in earlier.refusing if each not in links]
    local_proxy.change(cluster, cut=links, heal=replaced)
    inside = _side(cluster, [node for node in cluster.nodes if node.name in group], found)
    outside = _side(cluster, [node for node in cluster.nodes if node.name not in group], found)
    sides = _settled(cluster, [inside, outside], "cut")
    minority, majority = sorted(sides, key=lambda side: (side.has_quorum, len(side.nodes)))
    return minority, majority


def heal(cluster: LocalCluster) -> tuple[list[str], Side]:
    """Remove all faults. Return the links that had one, and the reunited nodes."""
    links = local_proxy.faults(cluster).links
    local_proxy.change(cluster, heal=links)
    whole = _side(cluster, cluster.nodes, _statuses(cluster, cluster.running_nodes()))
    return links, _settled(cluster, [whole], "healed")[0]


def _statuses(cluster: LocalCluster, nodes: Sequence[LocalNode]) -> Statuses:
    """Return the statuses of those of the nodes that respond."""
    answers = statuses(replace(cluster, nodes=tuple(nodes)), RESPONSE_WAIT_S) if nodes else []
    return {node: answer for node, answer in zip(nodes, answers, strict=True) if responds(answer)}


def _polls(cluster: LocalCluster, nodes: Sequence[LocalNode]) -> Iterator[Statuses]:
    deadline = time.monotonic() + ELECTION_WAIT_S
    while time.monotonic() < deadline:
        yield _statuses(cluster, nodes)
        time.sleep(POLL_S)


def _leader(cluster: LocalCluster, found: Statuses, cut: Sequence[str]) -> str:
    """Return the leader's name, after waiting for an election if one can succeed."""
    if any(each.access_denied for each in found.values()):
        raise ClusterError(
            "cannot find the leader, because access control is on; set $KVRAFT_TOKEN to a valid "
            "token, or name a node"
        )
    if not _side(cluster, cluster.nodes, found).has_quorum:
        raise ClusterError(
            "the cluster has no leader, because too few of its nodes respond; to start the stopped "
            f"nodes: {cluster.command('start')}"
        )
    if not any(_side(cluster, _linked(cluster, node, cut), found).has_quorum for node in found):
        raise ClusterError(
            "the cluster has no leader, because cut links leave no responding node with a quorum; "
            f"name a node, or run: {cluster.command('heal')}"
        )
    for polled in _polls(cluster, [*found]):
        leaders = [(it.term, node.name) for node, it in polled.items() if it.role == LEADER]
        if leaders:
            return max(leaders)[1]
    raise ClusterError(
        f"the cluster elected no leader within {ELECTION_WAIT_S:g} s; name a node, or run: "
        f"{cluster.command('heal' if cut else 'status')}"
    )


def _linked(cluster: LocalCluster, node: LocalNode, cut: Sequence[str]) -> list[LocalNode]:
    """Return a node, and the peers whose links with it are intact in both directions."""
    return [
        peer
        for peer in cluster.nodes
        if peer_link(node.name, peer.name) not in cut and peer_link(peer.name, node.name) not in cut
    ]


def _side(cluster: LocalCluster, nodes: Sequence[LocalNode], found: Statuses) -> Side:
    """Predict whether a group of nodes will have a quorum. Added members are assumed to run."""
    informed = [each for each in found.values() if each.voters]
    voters = max(informed, key=lambda it: it.commit_index).voters if informed else cluster.names
    responding = [node for node in nodes if node in found]
    absent = {*cluster.names} - {node.name for node in responding}
    return Side(nodes, responding, has_quorum=2 * len({*voters} - absent) > len(voters))


def _settled(cluster: LocalCluster, sides: Sequence[Side], action: str) -> list[Side]:
    """Wait until the nodes confirm the predicted quorums. Return the sides with their leaders.

    Until an isolated leader steps down, it accepts writes, whose outcome is then unknown.
    Afterwards it refuses them.
    """
    problems: list[str] = []
    for found in _polls(cluster, [node for side in sides for node in side.responding]):
        problems = [problem for side in sides for problem in _problems(cluster, side, found)]
        if not problems:
            return [replace(it, leader=next(iter(_leaders(it, found)), None)) for it in sides]
    raise ClusterError(
        f"the links are {action}, but after {ELECTION_WAIT_S:g} s, {' and '.join(problems)}; "
        f"to see the nodes' warnings: kvraft status --endpoints {cluster.endpoints}"
    )


def _leaders(side: Side, found: Statuses) -> set[str]:
    """Return the leaders that those nodes of a side follow that report a quorum."""
    answers = [found[node] for node in side.responding if node in found]
    return {each.leader for each in answers if each.leader and each.quorum_reachable}


def _problems(cluster: LocalCluster, side: Side, found: Statuses) -> Iterator[str]:
    for node in side.responding:
        if node not in found:
            yield f"{node.name} does not respond"
        elif is_ready(found[node]) != side.has_quorum:
            yield f"{node.name} {'has no' if side.has_quorum else 'still reports a'} quorum"
    leaders = _leaders(side, found)
    unreachable = {node.name for node in cluster.nodes if node not in side.responding}
    if side.has_quorum and (len(leaders) > 1 or leaders & unreachable):
        yield f"{side} have not agreed on a new leader"
