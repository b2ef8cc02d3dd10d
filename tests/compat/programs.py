"""The environment, addresses and time limit of the programs that these tests run."""

import os
import re

from kvraft_chaos.machine import free_ports
from tests.harness import waiting
from tests.harness.cluster import Cluster, Node

LIMIT_S = 2 * waiting.LIMIT_S
"""Kubernetes and Patroni back off for many seconds after a failure."""
FOREIGN_VARIABLES = re.compile(r"(ETCD|KVRAFT_|KUBE|PATRONI|PG).*|.*_proxy", re.IGNORECASE)


def environment(**added: object) -> dict[str, str]:
    """Return a child's environment, without proxies and without the user's own settings."""
    kept = {name: os.environ[name] for name in os.environ if not FOREIGN_VARIABLES.fullmatch(name)}
    return kept | {name: str(value) for name, value in added.items()}


def addresses(count: int) -> list[str]:
    return [f"127.0.0.1:{port}" for port in free_ports(count)]


def endpoints_of(cluster: Cluster) -> list[str]:
    return [node.endpoint for node in cluster]


def follower_of(cluster: Cluster) -> Node:
    leader = cluster.leader()
    return next(node for node in cluster if node is not leader)
