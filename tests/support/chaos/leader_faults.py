"""Test helpers that run a workload while the leader is partitioned and then killed."""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import cycle, pairwise
from random import Random
from typing import Any, ParamSpec, Self, TypeVar

from kvraft_chaos.cluster.local import ChaosCluster
from kvraft_chaos.cluster.observer import NodeClient, NodeError
from kvraft_chaos.cluster.topology import around
from kvraft_chaos.history.events import EventType, Recorder
from kvraft_chaos.workloads.keys import Register
from kvraft_chaos.workloads.perform import CALL_SECONDS
from kvraft_chaos.workloads.script import Answer, Call, Script
from kvraft_client import (
    AsyncClient,
    OutcomeUnknown,
    Unavailable,
)
from kvraft_client._policy.retry import Outcome

# -- The register workload, with one thread per client and no retries
# These clients never switch nodes, so the history shows which node sent each response. The clients
# of `kvraft chaos run` follow the leader instead.


PAUSE_SECONDS = 0.005
"""Pause between a client's calls, which leaves CPU time for the nodes and proxies."""

Connect = Callable[[str], NodeClient]


def recorded(
    recorder: Recorder,
    process: int,
    f: str,
    key: str,
    argument: Any,
    node: str,
    call: Callable[[], Any],
) -> tuple[Any, NodeError | None]:
    """Make a call, and record its invocation and completion in the history.

    Returns (result, None) on success, or (None, error) on failure.
    """
    recorder.record(process, "invoke", f, key=key, value=argument, node=node)
    try:
        result = call()
    except NodeError as error:
        kind: EventType = "fail" if error.outcome is Outcome.NOT_APPLIED else "info"
        recorder.record(process, kind, f, key=key, error=str(error), node=node)
        return None, error
    recorder.record(process, "ok", f, key=key, value=result, node=node)
    return result, None


class RegisterWorkload:
    """Runs clients that read and write a few shared keys, until the `with` block exits.

    Each client has its own thread and uses only one node, so the clients of a healthy node never
    wait for a partitioned node.
    """

    def __init__(
        self, names: Sequence[str], connect: Connect, recorder: Recorder, *, clients: int, seed: int
    ) -> None:
        self.recorder = recorder
        self._names = tuple(names)
        self._connect = connect
        self._stop = threading.Event()
        self._lock = threading.Lock()
        self._register = Register()
        self._accepted: dict[str, int] = dict.fromkeys(names, 0)
        self._failure: BaseException | None = None
        self._threads = [
            threading.Thread(target=self._run, args=(node, f"{seed}/{number}"), daemon=True)
            for number, node in zip(range(clients), cycle(self._names), strict=False)
        ]

    def accepted_cas(self, names: Sequence[str] | None = None) -> int:
        """Return the number of successful compare-and-set calls that these nodes acknowledged."""
        with self._lock:
            return sum(self._accepted[name] for name in names or self._names)

    def keys(self) -> list[str]:
        """Return the keys of all registers used so far."""
        return self._register.keys()

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_exc: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()
        if self._failure is not None:
            raise self._failure

    def check(self) -> None:
        """If a client thread failed, raise its error."""
        if self._failure is not None:
            raise self._failure

    def _run(self, node: str, seed: str) -> None:
        try:
            with self._connect(node) as client:
                self._work(self._register.script(0, Random(seed)), client)
        except BaseException as error:  # noqa: BLE001  (raised again by the thread that waits)
            self._failure = error

    def _work(self, script: Script, client: NodeClient) -> None:
        process = self.recorder.process()
        call = next(script)
        while not self._stop.wait(PAUSE_SECONDS):
            if call.f == "cas":  # These clients have only one form of a conditional write.
                if call.argument["value"] is None:
                    call = script.send(Answer("fail"))
                    continue
                call = replace(call, argument={it: call.argument[it] for it in ("value", "expect")})
            result, error = recorded(
                self.recorder,
                process,
                call.f,
                call.key or "",
                call.argument,
                client.node,
                partial(_performed, client, call),
            )
            if error is None:
                answer = Answer("ok", result)
            elif error.outcome is Outcome.NOT_APPLIED:
                answer = Answer("fail")
            else:
                answer = Answer("info")
                process = self.recorder.process()
            if answer.ok and call.f == "cas" and result["succeeded"]:
                with self._lock:
                    self._accepted[client.node] += 1
            call = script.send(answer)


def _performed(client: NodeClient, call: Call) -> dict[str, Any]:
    assert call.key is not None
    match call.f:
        case "get":
            return client.get(call.key, CALL_SECONDS)
        case "put":
            return client.put(call.key, call.argument["value"], CALL_SECONDS)
    value, expect = call.argument["value"], call.argument["expect"]
    return client.cas(call.key, value, expect, CALL_SECONDS)


# -- Running any workload while the leader is partitioned and then killed


Result = TypeVar("Result")
Arguments = ParamSpec("Arguments")

HEALTHY_SECONDS = 0.3
"""Time for which the workload runs before and after each fault."""

Work = Callable[[AsyncClient, int, asyncio.Event], Awaitable[None]]
"""A worker function. It receives its client, its number and an event that tells it to stop."""
Naive = Callable[[AsyncClient, int, asyncio.Barrier], Awaitable[None]]
"""A worker function that uses no concurrency control. All workers wait at a barrier between reading
and writing, so that their race occurs regardless of timing.
"""


@dataclass(frozen=True, slots=True)
class Faults:
    """A record of the injected faults: the partitioned node, the killed node, and phase
    durations.
    """

    cut_off: str
    killed: str
    stages_s: tuple[float, ...]

    def __str__(self) -> str:
        stages = ", ".join(f"{each:.1f}" for each in self.stages_s)
        return f"cut {self.cut_off} off, then killed {self.killed}: {stages} s"


async def until_answered(
    call: Callable[Arguments, Awaitable[Result]], *given: Arguments.args, **named: Arguments.kwargs
) -> Result:
    """Retry a call with the same arguments until the store responds."""
    while True:
        try:
            return await call(*given, **named)
        except (OutcomeUnknown, Unavailable):
            await asyncio.sleep(0.01)


async def under_faults(cluster: ChaosCluster, work: Work, workers: int) -> Faults:
    """Run the workers through two faults: a partition of the leader, and later a leader crash.

    The crashed node is still restarting when this function returns. If a worker fails, this
    function raises the worker's error.
    """
    endpoints = endpoints_of(cluster)
    stop = asyncio.Event()

    async def with_its_own(number: int) -> None:
        async with AsyncClient(endpoints, token="") as client:
            await work(client, number, stop)

    async with asyncio.TaskGroup() as group:
        for number in range(workers):
            group.create_task(with_its_own(number))
        faults = await _strike(cluster)
        stop.set()
    return faults


async def undisturbed(cluster: ChaosCluster, work: Naive, workers: int) -> None:
    """Run workers that use no concurrency control, to show that they race even without faults."""
    barrier = asyncio.Barrier(workers)
    async with AsyncClient(endpoints_of(cluster), token="") as client:
        await asyncio.gather(*(work(client, each, barrier) for each in range(workers)))


async def values(client: AsyncClient, prefix: str) -> dict[str, str]:
    """Return the keys and values under a prefix, with the prefix removed from each key."""
    entries = client.list(prefix)
    return {each.key.decode().removeprefix(prefix): each.value.decode() async for each in entries}


def endpoints_of(cluster: ChaosCluster) -> str:
    """Return the proxied addresses of all nodes, separated by commas."""
    return ",".join(cluster.endpoint(name) for name in cluster.names)


async def _strike(cluster: ChaosCluster) -> Faults:
    """Partition the leader, heal the partition, then kill the current leader and restart it.

    The function does not wait until the restarted node is ready.
    """
    clock = asyncio.get_running_loop().time
    stages = [clock()]
    await asyncio.to_thread(cluster.wait_ready)
    await asyncio.sleep(HEALTHY_SECONDS)
    stages.append(clock())

    cut_off = await asyncio.to_thread(cluster.wait_for_leader)
    links = [cluster.link(name) for name in around(cut_off, cluster.names)]
    await asyncio.to_thread(cluster.proxies.cut_silent, *links)
    await asyncio.to_thread(
        cluster.wait_for_leader, [name for name in cluster.names if name != cut_off]
    )
    await asyncio.sleep(HEALTHY_SECONDS)
    stages.append(clock())
    await asyncio.to_thread(cluster.proxies.heal, *links)
    await asyncio.to_thread(cluster.wait_ready)
    stages.append(clock())

    await asyncio.sleep(HEALTHY_SECONDS)
    killed = await asyncio.to_thread(cluster.wait_for_leader)
    await asyncio.to_thread(cluster.kill, killed)
    await asyncio.to_thread(
        cluster.wait_for_leader, [name for name in cluster.names if name != killed]
    )
    cluster.start(killed)
    await asyncio.sleep(HEALTHY_SECONDS)
    stages.append(clock())
    return Faults(cut_off, killed, tuple(b - a for a, b in pairwise(stages)))
