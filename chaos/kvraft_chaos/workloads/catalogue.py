"""The table of all chaos workloads, by name."""

from kvraft_chaos.workloads.keys import Append, Bank, Mix, Register, UniqueSet, Watch
from kvraft_chaos.workloads.locks import FencedCounter, HotKey, Lease, Lock
from kvraft_chaos.workloads.recipes import Recipe
from kvraft_chaos.workloads.script import Workload

WORKLOADS: dict[str, type[Workload]] = {
    each.name: each
    for each in (
        Register,
        Mix,
        Bank,
        Append,
        UniqueSet,
        FencedCounter,
        HotKey,
        Lock,
        Lease,
        Watch,
        Recipe,
    )
}
