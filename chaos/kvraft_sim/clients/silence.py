"""Silences one node under real clients, and bounds the time until each client is served again.

No connection closes, and no ping fails within the limits, so each client must find out by itself.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from kvraft_client import AsyncClient, KvraftError
from kvraft_sim.clients.real_client import RealClientProcess
from kvraft_sim.cluster.grpc_proxy import GrpcProxy
from kvraft_sim.cluster.rpc import Grpc
from kvraft_sim.cluster.world import STEP, World
from kvraft_sim.runtime.randomness import RandomStream

SHORT_TIMEOUT_S = 0.8
"""The timeout of a new client, which is shorter than the usual limit of one health check."""
PROXY_LIMIT_S = 5.0
"""The manual's limit for clients behind a proxy, which needs time to notice the fault too."""
LOCK_TTL_S = 60.0
"""Long enough that no renewal tells a waiter about the fault."""


@dataclass(frozen=True, slots=True)
class Silence:
    """A fault of one node, with the limits that count from the moment the others have a leader."""

    is_frozen: bool
    reaches_clients: bool
    call_s: float
    stream_s: float
    """The limit for a grant or an event. It includes the interval of the node's heartbeats."""


SILENCES = {
    "frozen": Silence(is_frozen=True, reaches_clients=False, call_s=1.0, stream_s=1.8),
    "dropped": Silence(is_frozen=False, reaches_clients=False, call_s=1.0, stream_s=1.8),
    # This node still responds, and needs up to a second to notice that it is alone.
    "isolated": Silence(is_frozen=False, reaches_clients=True, call_s=1.5, stream_s=2.8),
}


class SilenceTrial:
    """One silence of a healthy cluster's node, and the clients that use the node."""

    def __init__(self, world: World, network: Grpc, rng: RandomStream, name: str) -> None:
        """`name` must be unique in the run. It names the clients, the lock and the keys."""
        self._world, self._network, self._rng, self._name = world, network, rng, name
        self._processes: list[RealClientProcess] = []
        self._served_at: dict[str, float] = {}
        self._go = {"caller": asyncio.Event(), "holder": asyncio.Event()}
        self._ready = 0
        self._proxy = network if isinstance(network, GrpcProxy) else None

    def run(
        self,
        fault: str,
        *,
        of_leader: bool,
        others: Sequence[tuple[RealClientProcess, AsyncClient]] = (),
    ) -> None:
        """Inject a fault of `SILENCES`, report the clients that are late, and heal the fault.

        Args:
            fault: The name of the fault.
            of_leader: Whether the node still leads when it falls silent.
            others: More clients whose next call must meet the limit.
        """
        world, silence = self._world, SILENCES[fault]
        victim = self._prepare(of_leader=of_leader)
        if self._proxy is not None:
            self._proxy.only = None
            silence = replace(silence, call_s=PROXY_LIMIT_S, stream_s=PROXY_LIMIT_S)
        world.log.append(f"{world.now:9.4f} {victim} is {fault}")
        self._switch(victim, silence, on=True)
        world.until(lambda: any(world.leads(each) for each in world.nodes if each != victim))
        begun, limits = world.now, self._let_go(victim, silence, others)
        while world.now < begun + silence.stream_s and limits.keys() - self._served_at.keys():
            world.run(STEP)
        self._judge(f"while {victim} was {fault}", begun, limits)
        self._switch(victim, silence, on=False)
        for process in self._processes:
            process.kill()
        world.shared.count("silences")

    def _prepare(self, *, of_leader: bool) -> str:
        """Let all clients settle at the leader, and return that node."""
        world = self._world
        victim = world.leader()
        assert victim is not None, "the cluster must be healthy"
        if self._proxy is not None:
            self._proxy.only = victim
        for count, (role, work) in enumerate(
            [("holder", self._hold), ("watcher", self._watch), ("caller", self._call_later)], 1
        ):
            self._start(role, work)
            world.until(lambda: self._ready == count)  # noqa: B023 - called at once
        for role in ("first waiter", "second waiter"):
            self._start(role, self._wait)
            world.run(0.3)
        if not of_leader:
            world.lead(self._rng.pick([each for each in world.nodes if each != victim]))
        world.run(self._rng.between(0.0, 1.0))
        return victim

    def _let_go(
        self, victim: str, silence: Silence, others: Sequence[tuple[RealClientProcess, AsyncClient]]
    ) -> dict[str, float]:
        """Start the calls that must now succeed, and return the limit of each role."""
        limits = dict.fromkeys(("watcher", "first waiter", "second waiter"), silence.stream_s)
        for process in self._processes:
            if (role := process.name.partition("/")[2]) in self._go:
                process.loop.run(self._go[role].set)
                limits[role] = silence.call_s
        for process, kv in others:
            process.begin(partial(self._timed, process.name, self._call, kv))
            limits[process.name] = silence.call_s
        if not silence.reaches_clients:
            timeout_s = SHORT_TIMEOUT_S if self._proxy is None else PROXY_LIMIT_S
            self._start("newcomer", self._call_once, first=victim, timeout=timeout_s)
            self._switch(victim, silence, on=True)
            limits["newcomer"] = silence.call_s
        return limits

    def _judge(self, when: str, begun: float, limits: dict[str, float]) -> None:
        report, served_at = self._world.invariants.report, self._served_at
        for role, limit_s in limits.items():
            if role not in served_at or served_at[role] > begun + limit_s:
                kind = {"watcher": "event", "waiter": "grant", "newcomer": "first-call"}.get(
                    role.rpartition(" ")[2], "call"
                )
                report(f"late-{kind}", f"{role} was not served within {limit_s:g} s, {when}")
        if [it for it in served_at if it.endswith("waiter")][:1] == ["second waiter"]:
            report("position-lost", f"the second waiter got the lock first, {when}")

    def _switch(self, victim: str, silence: Silence, *, on: bool) -> None:
        world = self._world
        if silence.is_frozen:
            (world[victim].pause if on else world[victim].resume)()
            return
        (world.cut_off if on else world.heal)(victim)
        for (_, node), link in world.front.links.items():
            if node == victim:
                link.cut = on and not silence.reaches_clients

    def _start(
        self,
        role: str,
        work: Callable[[AsyncClient], Awaitable[None]],
        first: str = "",
        **options: float,
    ) -> None:
        name = f"{self._name}/{role}"
        self._world.front.add_client(name)
        process = RealClientProcess(name, self._network, self._rng)
        self._processes.append(process)
        kv = process.loop.run(lambda: process.client(None, first, **options))
        process.begin(partial(self._timed, role, work, kv))

    async def _timed(
        self, role: str, work: Callable[[AsyncClient], Awaitable[None]], kv: AsyncClient
    ) -> None:
        with suppress(KvraftError):  # The role then counts as never served.
            await work(kv)
            self._served_at[role] = self._world.now

    async def _hold(self, kv: AsyncClient) -> None:
        async with kv.lock(self._name, ttl=LOCK_TTL_S):
            self._ready += 1
            await self._go["holder"].wait()

    async def _wait(self, kv: AsyncClient) -> None:
        async with kv.lock(self._name, ttl=LOCK_TTL_S):
            pass

    async def _watch(self, kv: AsyncClient) -> None:
        async with kv.watch(self._name) as watch:
            self._ready += 1
            await watch.next()

    async def _call_later(self, kv: AsyncClient) -> None:
        await kv.put(f"{self._name}/connected", "")
        self._ready += 1
        await self._go["caller"].wait()
        await self._call_once(kv)

    async def _call_once(self, kv: AsyncClient) -> None:
        await kv.put(self._name, "")

    async def _call(self, kv: AsyncClient) -> None:
        """Repeat a call, because the client's timeout may be shorter than the limit."""
        while True:
            with suppress(KvraftError):
                return await self._call_once(kv)
            await asyncio.sleep(STEP)
