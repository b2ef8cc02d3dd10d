"""Negative controls: nodes and clients with a deliberate bug that the checkers must detect."""

import asyncio
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from kvraft_chaos.access import Access
from kvraft_chaos.cluster import KVRAFT
from kvraft_chaos.nemesis.plan import Step
from kvraft_chaos.workloads.perform import Performer
from kvraft_chaos.workloads.script import Answer, Call
from kvraft_client import AsyncClient

Connect = Callable[[Access, Sequence[str], int], AsyncClient]
"""A function that creates a client from the connection settings, the endpoints and a client
index.
"""


def ordinary(access: Access, endpoints: Sequence[str], _number: int) -> AsyncClient:
    """Create a normal client, which uses all nodes and sends a request ID with each write."""
    return access.async_client(endpoints)


def pinned(access: Access, endpoints: Sequence[str], number: int) -> AsyncClient:
    """Create a client that uses only one node, so that it cannot fail over during a partition."""
    return access.async_client(endpoints[number % len(endpoints)])


def nameless(access: Access, endpoints: Sequence[str], _number: int) -> AsyncClient:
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


# -- Clients with deliberate bugs


class BlindRetries(Performer):
    """A deliberately wrong client that resends a request whenever its outcome is unknown."""

    async def perform(self, call: Call) -> Answer:
        """Repeat the call until its outcome is known."""
        answer = await super().perform(call)
        while answer.type == "info":
            answer = await super().perform(call)
        return answer


class CheckThenSet(Performer):
    """Emulates compare-and-set with a read followed by a write, which is not atomic."""

    async def perform(self, call: Call) -> Answer:
        """Perform a `cas` as a separate `get` and `put`, and other calls normally."""
        if call.f != "cas":
            return await super().perform(call)
        found = await super().perform(Call("get", call.key))
        if not found.ok:
            return found
        expect = call.argument["expect"]
        wanted = None if expect.get("absent") else expect["mod_revision"]
        if found.result.get("mod_revision") != wanted:
            current = found.result if found.result["value"] is not None else None
            return Answer("ok", {"succeeded": False, "current": current})
        written = await super().perform(Call("put", call.key, {"value": call.argument["value"]}))
        if not written.ok:
            return written
        return Answer("ok", {"succeeded": True, **written.result})


class Impatient(Performer):
    """A correct client with a short timeout, so that it makes many calls during a partition."""

    def __init__(self, client: AsyncClient, patience_s: float) -> None:
        """`patience_s` is the timeout. It must exceed the duration of a call without faults."""
        super().__init__(client)
        self._patience_s = patience_s

    async def perform(self, call: Call) -> Answer:
        """Perform a call with the short timeout. A write that times out may still take effect."""
        try:
            async with asyncio.timeout(self._patience_s):
                return await super().perform(call)
        except TimeoutError:
            told = f"no response within {self._patience_s} s"
            return Answer("fail" if self._handlers[call.f].reads else "info", error=told)


class PausingHolder(Performer):
    """A correct client that pauses before its first fenced write, until it has lost its lock.

    The client pauses itself because a pause from the fault plan might occur while it holds no lock.
    The plan still needs a `pause-client` step, because the runner otherwise puts all clients on one
    event loop.
    """

    _has_paused = False

    async def perform(self, call: Call) -> Answer:
        """Block the client's event loop once, which also stops the renewal of its leases."""
        if call.f == "fenced_put" and not self._has_paused:
            self._has_paused = True
            time.sleep(PAUSE_MS / 1000)  # noqa: ASYNC251 - blocking is the fault
        return await super().perform(call)


LOCAL_PATIENCE_S = 0.3
"""Client timeout in the test with nodes that serve stale local reads. It is far above the 0.01 s
that a call takes without faults.
"""
PLAIN_PATIENCE_S = 0.4
"""Client timeout in the test with unmodified PySyncObj. That library replicates every 0.1 s, so a
write takes about 0.2 s.
"""
PAUSE_MS = 1_600
"""Duration of a client pause. It exceeds the workload's lock TTL of 1 s, so the lock expires."""


def _double(module: str) -> tuple[str, ...]:
    return (sys.executable, "-m", f"kvraft_chaos.negatives.{module}")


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
        connect=pinned,
        performer=partial(Impatient, patience_s=LOCAL_PATIENCE_S),
    ),
    Negative(
        name="no-fence",
        sentence="nodes ignore fencing tokens, so a former lock holder can still write",
        workload="fenced-counter",
        duration_ms=4_500,
        steps=(*_paused(0, 1, 2, at_ms=600), *_paused(3, 4, 5, at_ms=2_500)),
        command=_double("no_fence"),
        performer=PausingHolder,
    ),
    Negative(
        name="no-identity",
        sentence="clients retry without a request ID",
        workload="append",
        duration_ms=4_000,
        steps=(Step(700, 2_500, "half-open", {"node": "all", "where": "clients"}),),
        connect=nameless,
        performer=BlindRetries,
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
        duration_ms=5_000,
        steps=(Step(600, 4_100, "isolate-leader"),),
        command=_double("plain_pysyncobj"),
        connect=pinned,
        performer=partial(Impatient, patience_s=PLAIN_PATIENCE_S),
    ),
)

NEGATIVES: dict[str, Negative] = {each.name: each for each in _ALL}
