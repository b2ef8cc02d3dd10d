"""Drill: the leader is partitioned from its peers, but its clients can still reach it.

The other nodes elect a new leader. A program that reads the old leader's local state acts on stale
data, whereas linearizable reads and writes fail on that side. After healing, all nodes have the
same state, including every acknowledged write.
"""

import contextlib
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from kvraft_chaos.drills.environment import Environment
from kvraft_chaos.drills.output import Drill, Output
from kvraft_client import Client, KvraftError, Outcome

QUESTION = (
    "A partition isolates the leader in the east from the west. Both sides have clients. "
    "How many sides sell order 1?"
)
KEY = "primary"
ORDERS = 5
EAST_TIMEOUT_S = 0.7
"""Timeout of the client that is connected to the isolated leader. Once the other nodes have elected
a new leader, the isolated leader notices within 0.5 s that it has lost its quorum.
"""
TIMEOUT_S = 5.0
"""Timeout of the calls that must succeed: local reads, and calls outside the partition."""

MaySell = Callable[[Client, str], bool]


@dataclass(frozen=True, slots=True)
class _Sides:
    """One client on each side of the partition.

    `east` connects only to the old leader, and `west` to the other two nodes.
    """

    old_leader: str
    east: Client
    west: Client


def run(out: Output, environment: Environment) -> None:
    """Isolate the leader, sell orders on both sides, heal the partition, and compare the nodes."""
    with _sides(environment) as sides:
        sides.east.put(KEY, "east", timeout=TIMEOUT_S)
        out.act("the leader is cut off, and the other nodes elect a new leader")
        with environment.isolated(sides.old_leader):
            out.say("the network", f"cuts {sides.old_leader}, the leader, off from its peers")
            leader, elected_s = environment.elected_without(sides.old_leader)
            out.say("west", f"{leader} is the new leader after {elected_s:.2f} s")
            sides.west.put(KEY, "west")
            out.say("west", "writes: the primary is now west (acknowledged by a majority)")
            out.act("the naive program: read the nearest node's local state")
            naive = _sell(out, sides, naive_may_sell)
            out.act("with kvraft: use a linearizable read, which needs a quorum")
            store = _sell(out, sides, store_may_sell)
            refusal, refused_s = _write_in_the_east(out, sides)
            written = _write_in_the_west(out, sides)
        out.act("the partition is healed")
        lost, hashes = _compare(out, environment, sides, written)

    out.figure(f"orders sold twice, of {ORDERS}", naive=naive, store=store)
    out.figure("until the west had a leader", store=elected_s)
    out.figure("until the east was refused", store=refused_s)
    out.figure(f"acknowledged writes lost, of {len(written)}", store=lost)
    out.figure("different states afterwards", store=hashes)
    out.check_naive(naive == ORDERS, "both sides believe that they are the primary, and both sell")
    out.check_store(store == 0, "only one side sells, because the other side's read fails")
    out.check_store(refusal is not None, "a write without a majority is never acknowledged")
    out.check_store(lost == 0, "the west's acknowledged writes all survive the partition")
    out.check_store(hashes == 1, "all three nodes have the same state afterwards")
    out.close(
        "An isolated node can have stale data: base decisions on linearizable reads.",
        "kv.get(key) is linearizable; consistency='serializable' is for data that may be stale",
    )


@contextlib.contextmanager
def _sides(environment: Environment) -> Iterator[_Sides]:
    leader = environment.leader()
    others = [name for name in environment.cluster.names if name != leader]
    west_endpoints = ",".join(environment.cluster.endpoint(name) for name in others)
    with (
        Client(
            environment.cluster.endpoint(leader), timeout=EAST_TIMEOUT_S, sessions=False, token=""
        ) as east,
        Client(west_endpoints, sessions=False, token="") as west,
    ):
        yield _Sides(leader, east, west)


def naive_may_sell(side: Client, name: str) -> bool:
    """Whether this side of the partition is the primary, based on a possibly stale local read."""
    entry = side.get(KEY, consistency="serializable", timeout=TIMEOUT_S)
    return entry is not None and entry.value.decode() == name


def store_may_sell(side: Client, name: str) -> bool:
    """Whether this side of the partition is the primary, according to a linearizable read.

    Returns False if the read fails.
    """
    try:
        entry = side.get(KEY)
    except KvraftError:
        return False
    return entry is not None and entry.value.decode() == name


def _sell(out: Output, sides: _Sides, may_sell: MaySell) -> int:
    """Sell the orders on each side of the partition that believes it is the primary.

    Returns the number of orders that were sold twice.
    """
    sold: dict[str, set[int]] = {}
    for name, side in (("east", sides.east), ("west", sides.west)):
        is_primary = may_sell(side, name)
        sold[name] = set(range(1, ORDERS + 1)) if is_primary else set()
        does = f"is the primary: sells orders 1 to {ORDERS}" if is_primary else "may not sell"
        out.say(name, does)
    return len(sold["east"] & sold["west"])


def _write_in_the_east(out: Output, sides: _Sides) -> tuple[Outcome | None, float]:
    begun = time.monotonic()
    outcome = None
    try:
        sides.east.put("east/order", b"1")
    except KvraftError as refused:
        outcome = refused.outcome
        kind = type(refused).__name__
        took = time.monotonic() - begun
        out.say("east", f"tries to write: {kind} ({outcome}) after {took:.2f} s")
    else:
        out.say("east", "writes: done")
    return outcome, time.monotonic() - begun


def _write_in_the_west(out: Output, sides: _Sides) -> dict[bytes, int]:
    """Write orders on the majority side, and return the revision of each key."""
    keys = [f"west/order/{number}" for number in range(1, ORDERS + 1)]
    written = {key.encode(): sides.west.put(key, b"sold").mod_revision for key in keys}
    out.say("west", f"writes {ORDERS} orders: done")
    return written


def _compare(
    out: Output, environment: Environment, sides: _Sides, written: dict[bytes, int]
) -> tuple[int, int]:
    """Return the number of lost writes, and the number of distinct state hashes among the nodes."""
    took = environment.cluster.wait_ready()
    out.say("the cluster", f"follows one leader again after {took:.2f} s")
    orders = sides.east.list("west/order/", timeout=TIMEOUT_S)
    found = {each.key: each.mod_revision for each in orders}
    lost = len(written.items() - found.items())
    out.say("east", f"reads {len(found)} orders of the west")
    digests = {each.digest for each in sides.west.state_hash().hashes}
    out.say("the cluster", f"distinct state hashes among the nodes: {len(digests)}")
    return lost, len(digests)


DRILL = Drill("split-brain", QUESTION, run)
