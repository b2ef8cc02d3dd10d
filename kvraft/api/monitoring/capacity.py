"""The limits at which a node or the cluster rejects work: one table for warnings and metrics."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from enum import StrEnum
from typing import Final, NamedTuple

from kvraft.api.execution.strangers import Strangers
from kvraft.core.format.limits import QUOTAS, ROLES, USERS
from kvraft.problems import Code, Problem
from kvraft.replica.interface import Node

NEARLY: Final = 0.85
"""The share of a limit above which a node warns. The alert rules use the same value."""
MISSED_MS: Final = 300_000
"""Time for which a node warns after a client has failed because the history is too short."""

Usage = Mapping[str, tuple[int, int]]
"""The current usage and the limit of each resource, by name. A limit of 0 means that the limit is
unknown.
"""


class Scope(StrEnum):
    NODE = "node"
    CLUSTER = "cluster"
    """A limit of the replicated state. Every node measures it, and the leader warns."""
    STRANGERS = "strangers"
    """An allowance of the callers without a valid credential, which may be full without harm."""


class Resource(NamedTuple):
    scope: Scope
    what: str
    advice: str
    has_own_warning: bool = False
    """Whether another warning takes over when the limit is reached."""


_SPREAD: Final = "find the clients that open too many, or spread the clients over more nodes"
_FILES: Final = "close idle clients, or raise the node's limit on open files"
_LOAD: Final = "reduce the load, and check the disks and the network"
_RAISE: Final = "reduce the use, or raise the limit (`kvraft limits`)"
_REMOVE: Final = "remove those that are unused"
NODE, CLUSTER = Scope.NODE, Scope.CLUSTER
RESOURCES: Final[Mapping[str, Resource]] = {
    "client_connections": Resource(NODE, "connections to the client port", _FILES),
    "http_connections": Resource(NODE, "connections to the HTTP port", _FILES),
    "metrics_connections": Resource(NODE, "connections to the metrics port", _FILES),
    "calls": Resource(NODE, "unary calls", _SPREAD),
    "streams": Resource(NODE, "streams", _SPREAD),
    "grpc_calls": Resource(NODE, "gRPC calls of any kind", _SPREAD),
    "watches": Resource(NODE, "watches", _SPREAD),
    "health_watches": Resource(NODE, "health watches", _SPREAD),
    "member_watches": Resource(NODE, "watches of the members", _SPREAD),
    "lock_streams": Resource(NODE, "waiting lock requests", _SPREAD),
    "backups": Resource(NODE, "concurrent backups", "take backups one after another"),
    "buffer_bytes": Resource(
        NODE,
        "bytes of unfinished requests and unread responses",
        "find the clients that have stalled, or give the node more memory",
    ),
    "readers": Resource(NODE, "reads that wait for a quorum", _LOAD),
    "forwarded": Resource(NODE, "writes that wait for the leader's response", _LOAD),
    "retry_requests": Resource(NODE, "requests of etcd clients that wait for a retry", _LOAD),
    "queue_commands": Resource(NODE, "commands in the write queue", _LOAD),
    "queue_bytes": Resource(NODE, "bytes in the write queue", _LOAD),
    "state_bytes": Resource(CLUSTER, "bytes of keys and values", _RAISE, has_own_warning=True),
    "memory_bytes": Resource(
        CLUSTER,
        "bytes that the smallest member has for the store's contents",
        "delete keys, or give that member more memory",
        has_own_warning=True,
    ),
    "leases": Resource(CLUSTER, "leases", _RAISE),
    "ttl_leases": Resource(CLUSTER, "keys with a TTL", _RAISE),
    "sessions": Resource(CLUSTER, "sessions", _RAISE, has_own_warning=True),
    "outcome_records": Resource(CLUSTER, "stored results of writes", _RAISE, has_own_warning=True),
    "outcome_bytes": Resource(CLUSTER, "bytes of stored results", _RAISE, has_own_warning=True),
    "ended_places": Resource(CLUSTER, "active and recent lock requests", "take locks less often"),
    "invariants": Resource(CLUSTER, "invariants", _RAISE),
    "guards": Resource(CLUSTER, "guarded prefixes", _RAISE),
    "users": Resource(CLUSTER, "users", _REMOVE),
    "roles": Resource(CLUSTER, "roles", _REMOVE),
    "quotas": Resource(CLUSTER, "quotas", _REMOVE),
}
"""The resources by the name that warnings and metrics give them. These names never change."""


class Use(NamedTuple):
    scope: Scope
    resource: str
    used: int
    limit: int

    @property
    def is_near_limit(self) -> bool:
        return self.used > NEARLY * self.limit


class Capacity:
    """Measures the resources of one node. The cost does not grow with the store."""

    def __init__(self, node: Node, strangers: Strangers) -> None:
        self._node, self._strangers = node, strangers
        self._sources: list[Callable[[], Usage]] = [self._of_state]

    def add(self, source: Callable[[], Usage]) -> None:
        """Include the resources that a part of the node measures. They must be in `RESOURCES`."""
        self._sources.append(source)

    def uses(self) -> list[Use]:
        """Return the present use of each resource whose limit is known."""
        found = {name: use for source in self._sources for name, use in source().items()}
        uses = [Use(RESOURCES[name].scope, name, *use) for name, use in found.items() if use[1]]
        allowances = self._strangers.allowances.items()
        return uses + [Use(Scope.STRANGERS, name, it.used, it.limit) for name, it in allowances]

    def problems(self) -> Iterator[Problem]:
        """Yield a warning for each limit that is nearly reached."""
        yield from self._history_problems()
        near = [use for use in self.uses() if use.is_near_limit]
        if crowded := [use.resource for use in near if use.scope is Scope.STRANGERS]:
            yield Code.STRANGERS_LIMITED.of(resources=", ".join(crowded))
        leads = self._node.leader == self._node.name
        for scope, name, used, limit in near:
            if scope is Scope.NODE or (scope is Scope.CLUSTER and leads):
                _, what, advice, has_own_warning = RESOURCES[name]
                if used < limit or not has_own_warning:
                    problem = Code.LIMIT_NEAR.of(resource=name, used=used, limit=limit, detail=what)
                    yield replace(problem, advice=advice)

    def _history_problems(self) -> Iterator[Problem]:
        node, store = self._node, self._node.store
        if (missed_ms := node.history_missed_ms) is None:
            return
        now_ms = store.cluster_time_ms + int((node.now() - node.applied_at) * 1000)
        if now_ms - missed_ms < MISSED_MS:
            oldest_ms = store.history.oldest_ms()
            age_s = 0 if oldest_ms is None else (now_ms - oldest_ms) // 1000
            yield Code.HISTORY_SHORT.of(age_s=age_s, limit_bytes=store.limits.history_bytes)

    def _of_state(self) -> Usage:
        store = self._node.store
        limits, amounts, access = store.limits, store.amounts(), store.access
        return {name: (used, getattr(limits, name)) for name, used in store.totals().items()} | {
            "ended_places": (
                amounts.lock_requests + amounts.ended_lock_requests,
                limits.ended_places,
            ),
            "users": (len(access.users), USERS),
            "roles": (len(access.roles), ROLES),
            "quotas": (len(store.quotas.rows()), QUOTAS),
        }
