"""Negative controls: nodes and clients with a deliberate bug that the checkers must detect."""

import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import ClassVar

from kvraft_chaos.cluster.access import Access
from kvraft_chaos.cluster.local import KVRAFT
from kvraft_chaos.nemesis.plan import Step
from kvraft_chaos.workloads.keys import Append
from kvraft_chaos.workloads.locks import (
    COUNTER,
    COUNTER_TTL_MS,
    COUNTER_WAIT_MS,
    FencedCounter,
    acquired,
    increment,
)
from kvraft_chaos.workloads.perform import Performer
from kvraft_chaos.workloads.script import Answer, Call, Script, Workload
from kvraft_client import AsyncClient

Connect = Callable[[Access, Sequence[str], int], AsyncClient]
"""A function that creates a client from the connection settings, the endpoints and a client
index.
"""


def ordinary(access: Access, endpoints: Sequence[str], _number: int) -> AsyncClient:
    """Create a normal client, which uses all nodes and sends a request ID with each write."""
    return access.async_client(endpoints)


def without_request_ids(access: Access, endpoints: Sequence[str], _number: int) -> AsyncClient:
    """Create a client that sends no request IDs, so the store cannot detect duplicates."""
    return access.async_client(endpoints, exactly_once=False)


@dataclass(frozen=True, slots=True)
class Negative:
    """One deliberate bug, and a fixed fault plan that exposes the bug reliably."""

    name: str
    sentence: str
    """The description of the bug for `kvraft chaos run --list`."""
    workload: str
    duration_ms: int
    steps: tuple[Step, ...] = ()
    command: tuple[str, ...] = KVRAFT
    """The command that starts a node. The options of `kvraft serve` are appended to it."""
    connect: Connect = ordinary
    performer: Callable[[AsyncClient], Performer] = Performer
    variants: Mapping[str, type[Workload]] = field(default_factory=dict, hash=False)
    """Subclasses that the clients run instead of the named workloads, with the same checks."""


# -- Clients with deliberate bugs


LATE_WRITES = 3
"""Number of writes after a release. One suffices, unless a call times out."""


class BlindRetries(Performer):
    """A deliberately wrong client that resends a request whenever its outcome is unknown."""

    async def perform(self, call: Call) -> Answer:
        """Repeat a call whose outcome is unknown until the call succeeds."""
        answer = await super().perform(call)
        is_unknown = answer.type == "info"
        while is_unknown and not answer.ok:
            answer = await super().perform(call)
        return answer


class OnlyAppends(Append):
    """Makes no other calls, because a half-open link loses only one reply of each client."""

    frequencies: ClassVar[Mapping[str, int]] = {"append": 1}


class WritesAfterRelease(FencedCounter):
    """Ends with a write under a released lock, whose token is stale on a machine of any speed.

    The checker can blame a paused holder only if another client has taken its lock in time.
    """

    def finals(self) -> Script:
        counter, token = f"{COUNTER}released", None
        while token is None:
            token = yield from acquired(counter, COUNTER_WAIT_MS, COUNTER_TTL_MS, renewed=True)
        for each in range(LATE_WRITES):
            yield Call("release", counter, {"token": token})
            yield from increment(counter, token, f"late-{each}", stall_ms=0)
        yield from super().finals()


class CheckThenSet(Performer):
    """Emulates compare-and-set with a read followed by a write, which is not atomic."""

    async def perform(self, call: Call) -> Answer:
        """Perform a `cas` as a separate `get` and `put`, and deletes and other calls normally."""
        if call.f != "cas" or call.argument["value"] is None:
            return await super().perform(call)
        found = await super().perform(Call("get", call.key))
        if not found.ok:
            return found
        actual = {**found.result, "absent": found.result["value"] is None}
        if not call.argument["expect"].items() <= actual.items():
            current = found.result if found.result["value"] is not None else None
            return Answer("ok", {"succeeded": False, "current": current})
        written = await super().perform(Call("put", call.key, {"value": call.argument["value"]}))
        if not written.ok:
            return written
        return Answer("ok", {"succeeded": True, **written.result})


# -- The controls. Those with a bug in the nodes use the clients of an ordinary run


PAUSE_MS = 1_600
"""Duration of a client pause. It exceeds the workload's lock TTL of 1 s, so the lock expires."""


def _double(module: str, *arguments: str) -> tuple[str, ...]:
    return (sys.executable, "-P", "-m", f"kvraft_chaos.negatives.{module}", *arguments)


def _paused(*clients: int, at_ms: int) -> tuple[Step, ...]:
    """Return plan steps that pause the given clients, so that other clients take over their
    locks.
    """
    return tuple(Step(at_ms, PAUSE_MS, "pause-client", {"client": each}) for each in clients)


_ALL = (
    Negative(
        name="local-reads",
        sentence="nodes answer reads from their own state, without a quorum",
        workload="register",
        duration_ms=4_500,
        steps=(Step(600, 3_600, "isolate-leader"),),
        command=_double("local_reads"),
    ),
    Negative(
        name="minority-writes",
        sentence="nodes without a quorum acknowledge compare-and-set calls",
        workload="register",
        duration_ms=4_500,
        steps=(Step(600, 3_600, "isolate-leader"),),
        command=_double("minority", "writes"),
    ),
    Negative(
        name="minority-leases",
        sentence="nodes without a quorum grant leases",
        workload="register",
        duration_ms=4_500,
        steps=(Step(600, 3_600, "isolate-leader"),),
        command=_double("minority", "leases"),
    ),
    Negative(
        name="no-fence",
        sentence="nodes ignore fencing tokens, so a former lock holder can still write",
        workload="fenced-counter",
        duration_ms=4_500,
        steps=(*_paused(0, 1, 2, at_ms=600), *_paused(3, 4, 5, at_ms=2_500)),
        command=_double("no_fence"),
        variants={FencedCounter.name: WritesAfterRelease},
    ),
    Negative(
        name="no-identity",
        sentence="clients retry without a request ID",
        workload="append",
        duration_ms=5_500,
        # The fault hides the bug unless all clients have connected, which a busy machine delays.
        steps=(Step(2_200, 2_500, "half-open", {"node": "all", "where": "clients"}),),
        connect=without_request_ids,
        performer=BlindRetries,
        variants={Append.name: OnlyAppends},
    ),
    Negative(
        name="check-then-set",
        sentence="clients read, then write, instead of using compare-and-set",
        workload="register",
        duration_ms=3_000,
        performer=CheckThenSet,
    ),
    Negative(
        name="all-nodes",
        sentence="nodes serve only while all of them are up, and recover afterwards",
        workload="mix",
        duration_ms=10_000,
        steps=(Step(500, 8_500, "kill", {"node": "follower"}),),
        command=_double("all_nodes"),
    ),
    Negative(
        name="plain-pysyncobj",
        sentence="plain PySyncObj: its own transport and journal, without kvraft's checks",
        workload="register",
        duration_ms=7_000,
        steps=(Step(600, 6_000, "isolate-leader"),),
        command=_double("plain_pysyncobj"),
    ),
)

NEGATIVES: dict[str, Negative] = {each.name: each for each in _ALL}
