"""The names of nodes and links, shared by all kinds of clusters, histories, logs and plans.

Each ordered pair of nodes has its own link, because a node sends messages only on the connection
that it opened itself. Cutting one link therefore creates a one-way partition.
"""

from collections.abc import Collection, Sequence
from itertools import permutations

NODES = ("n1", "n2", "n3")


def peer_link(dialler: str, listener: str) -> str:
    """Return the name of the network link that carries messages from `dialler` to `listener`."""
    return f"{dialler}-to-{listener}"


def client_link(node: str) -> str:
    """Return the name of the link through which all clients reach a node."""
    return f"client-to-{node}"


def peer_links(nodes: Sequence[str] = NODES) -> list[tuple[str, str]]:
    """Return every ordered pair of distinct nodes. Each pair has its own network link."""
    return list(permutations(nodes, 2))


def across(side: Collection[str], nodes: Sequence[str] = NODES) -> list[str]:
    """Return all peer links between the nodes of `side` and the other nodes."""
    return [peer_link(a, b) for a, b in peer_links(nodes) if (a in side) != (b in side)]


def around(node: str, nodes: Sequence[str] = NODES) -> list[str]:
    """Return all peer links to and from a node. Cutting them isolates the node."""
    return across([node], nodes)
