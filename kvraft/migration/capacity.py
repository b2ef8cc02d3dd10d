"""Checks that kvraft can take all writes of an import, before the first one is sent."""

from collections.abc import Iterator, Sequence

from kvraft.core.format.limits import Amounts, RequestLimits
from kvraft.formats.printable import count_of_keys
from kvraft.migration.comparison import Comparison, Order, Step
from kvraft.migration.plan import Keys, Plan
from kvraft.migration.reading import Entry
from kvraft.replica.disk_estimate import disk_size, planned_snapshot_bytes
from kvraft.replica.limits import KEY_BYTES, ReplicaLimits, log_memory_bytes
from kvraft_client._config.connection import DEFAULT_TIMEOUT_S
from kvraft_client._results.cluster import NodeStatus
lazy from kvraft_client import Client

_LIMITS = RequestLimits()


class CapacityCheck:
    """Measures the writes of an import, to check them against kvraft's limits."""

    def __init__(self, comparison: Comparison, guarded: Sequence[bytes]) -> None:
        """`guarded` has the prefixes under which the import may not write."""
        self._comparison, self._guarded_prefixes = comparison, tuple(guarded)
        self._long, self._large, self._guarded = Keys(), Keys(), Keys()
        self._growth = self._peak_growth = 0

    def _add(self, step: Step) -> None:
        key, source = step.key, step.source
        self._growth += _size(source) - _size(step.target)
        self._peak_growth = max(self._peak_growth, self._growth)
        if key.startswith(self._guarded_prefixes):
            self._guarded.add(key)
        if len(key) > _LIMITS.key_bytes:
            self._long.add(key)
        if source is not None and source.size > _LIMITS.value_bytes:
            self._large.add(key)

    def obstacles(self, kv: Client, plan: Plan) -> Iterator[str]:
        """Yield each reason why kvraft would reject a write of the import."""
        for step in plan.writes:
            self._add(step)
        for keys, fact in (
            (self._long, f"a name of more than {_LIMITS.key_bytes} bytes"),
            (self._large, f"a value of more than {_LIMITS.value_bytes} bytes"),
        ):
            if keys:
                yield (
                    f"etcd has {count_of_keys(keys.count)} with {fact}, which is kvraft's limit "
                    f"({keys}): delete such keys in etcd, or leave them out with --prefix"
                )
        if self._guarded:
            yield (
                f"kvraft guards {count_of_keys(self._guarded.count)} with a lock "
                f"({self._guarded}): pass --fence, or remove the guard"
            )
        limits = {each.name: each for each in kv.limits()}
        room = limits["leases"].value - (limits["leases"].used or 0)
        yield from self._lease_obstacles(room, plan)
        if self._peak_growth:
            used, limit = limits["state_bytes"].used or 0, limits["state_bytes"].value
            if (needed := used + self._peak_growth) >= limit:
                yield (
                    f"the keys and values need {needed} bytes, but kvraft's size limit is {limit}: "
                    f"raise it, for example with `kvraft limits set state_bytes={2 * needed}`"
                )
            for node in kv.status(timeout=DEFAULT_TIMEOUT_S):
                yield from self._node_obstacles(node, plan, limits["history_bytes"].value)

    def _lease_obstacles(self, room: int, plan: Plan) -> Iterator[str]:
        leases = self._comparison.leases
        if (lease_id := min(leases.ttls, default=0)) < 0:
            yield (
                f"the lease {lease_id:x} has a negative ID, which kvraft does not allow: attach "
                "its keys to other leases in etcd, and revoke it"
            )
            return
        is_admin = self._comparison.order is Order.REVISIONS
        missing = leases.missing_in(self._comparison.target, plan.copied_leases, sees_all=is_admin)
        if missing > max(room, 0):
            yield (
                f"the import needs {missing} more leases, but kvraft has room for {max(room, 0)}: "
                "raise the limit with `kvraft limits set leases=NUMBER`"
            )

    def _node_obstacles(self, node: NodeStatus, plan: Plan, history_limit: int) -> Iterator[str]:
        """Check the memory and the disk of a node, with the estimate that the leader will use."""
        limits, growth = ReplicaLimits(), self._peak_growth
        allowed = node.counters.get("memory_limit_bytes", 0)
        needed = node.counters.get("memory_needed_bytes", 0) + growth + KEY_BYTES * plan.new
        needed += log_memory_bytes(limits, node.state_bytes + growth)
        needed -= log_memory_bytes(limits, node.state_bytes)
        if allowed and needed > allowed:
            yield (
                f"{node.name} would need about {(needed >> 20) + 1} MiB of memory, but may use "
                f"{allowed >> 20} MiB: give every node more memory"
            )
        added = Amounts(plan.new, growth, 0, 0, 0, 0, events=0, history_bytes=0)
        empty = disk_size(limits, 0).needed_bytes
        more = disk_size(limits, planned_snapshot_bytes(added, history_limit)).needed_bytes - empty
        free = node.disk_free_bytes
        needed = node.counters.get("disk_needed_bytes", 0) + more
        if free is not None and needed > free:
            yield (
                f"{node.name} would need at least {(needed >> 20) + 1} MiB of free disk space, but "
                f"has {free >> 20} MiB: free some space, or use a larger disk"
            )


def _size(entry: Entry | None) -> int:
    return 0 if entry is None else len(entry.key) + entry.size
