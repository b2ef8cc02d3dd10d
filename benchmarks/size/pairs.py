"""Runs every pair of heavy loads on nodes with 1 GiB, beside well-behaved clients.

go_client/at_scale/disturbances.go describes the loads. The leader and one follower each have a
well-behaved client, which holds a lease and a lock, and watches a key that it writes.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from itertools import combinations

from benchmarks.loads.at_scale import NODES, driving
from benchmarks.loads.programs import go_program, relayed
from benchmarks.part import Figure, Part, Trial
from benchmarks.process import memory_mib
from kvraft_chaos.cluster.local import KVRAFT

SLOW_FOLLOWER = "slow follower"
LOADS = (
    "write flood",
    "read flood",
    "large lists",
    "large delete",
    "large values",
    "leaked streams",
    "backup",
    SLOW_FOLLOWER,
)
CASES = {" + ".join(pair): pair for pair in combinations(LOADS, 2)}
MEMORY_MIB = 1024
LIMITED = ("sh", "-c", f'ulimit -m {MEMORY_MIB << 10} && exec "$@"', "sh", *KVRAFT)
"""A node keeps to this limit although Linux does not enforce it. etcd has no such limit."""
SLOW_BYTES_PER_S = 400_000
BYSTANDER = {"ttl": 10, "rate": 10, "timeout": 10}
ANSWER_S = 2.0
"""A write is late unless it succeeds or is refused within this time."""
FLOODED_FOLLOWER, FLOODED_ANSWER_S = ("write flood", SLOW_FOLLOWER), 3.0
"""The limit for one pair. A write through the slow follower can wait up to 1 s for a retry, and
then more than 1 s for its forwarded attempt.
"""
EVENTS_S = 60.0
"""An event that has not arrived this long after the loads counts as missed."""
FAULTS = {
    "lost leases": "leases",
    "lost locks": "locks",
    "missed events": "missed",
    "late writes": "late",
}
COLUMNS = ("elections", *FAULTS, "refused writes", "peak MiB", "first load", "second load")
"""The last two columns count the successful operations of the loads."""


def _measure(trial: Trial) -> Iterator[Figure]:
    go_program("at_scale")  # a build beside running nodes could cause an election
    for name in trial.cases:
        yield from _pair(name, trial)


def _pair(name: str, trial: Trial) -> list[Figure]:
    loads = CASES[name]
    with trial.store.cluster(command=LIMITED) as cluster, ExitStack() as stack:
        relay = stack.enter_context(relayed(cluster, "slow")) if SLOW_FOLLOWER in loads else None
        cluster.start()
        # In one process, the loads would delay the well-behaved clients.
        heavy, calm = (stack.enter_context(driving(cluster)) for _ in range(2))
        leader = calm.leader()
        follower = next(node for node in NODES if node != leader)
        for load in loads:
            heavy.ask("prepare_disturbance", name=load, node=leader, **trial.sizes)
        for node in (leader, follower):
            calm.ask("start_bystander", node=node, **BYSTANDER)
        if relay:
            relay.send(cluster[follower].relay, SLOW_BYTES_PER_S)
        first, second = heavy.ask("disturb", seconds=trial.sizes["seconds"])["succeeded"]
        if relay:
            relay.send(cluster[follower].relay, 0)
        answer_s = FLOODED_ANSWER_S if loads == FLOODED_FOLLOWER else ANSWER_S
        seen = calm.ask("stop_bystanders", node=leader, seconds=answer_s, timeout=EVENTS_S)
        faults = {column: seen[key] for column, key in FAULTS.items()}
        faults["elections"] = calm.unprovoked_elections()
        peak_mib = max(memory_mib(node.pid, "VmHWM") for node in cluster)
    is_too_large = peak_mib > MEMORY_MIB and not trial.store.etcd
    details = {"refused writes": seen["refused"], "completed writes": seen["completed"]}
    details |= {"peak MiB": peak_mib, "first load": first, "second load": second}
    return [
        Figure(f"{name}: longest write, ms", seen["longest_ms"], details),
        Figure(f"{name}: faults", sum(faults.values()) + is_too_large, faults, is_fault=True),
    ]


PART = Part(_measure, {"seconds": (20.0, 0.5), "scale": (1.0, 0.02)}, CASES, COLUMNS, rounds=1)
