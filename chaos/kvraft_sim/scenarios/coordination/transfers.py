"""Contended transfers by real clients, whose user may only read and write the balances."""

import asyncio
from contextlib import suppress
from functools import partial

from kvraft.core.format.access_commands import (
    AddToken,
    AddUser,
    Grant,
    Mode,
    SetAccess,
    SetRole,
    Verb,
    token_digest,
)
from kvraft_client import AccessDenied, KvraftError
from kvraft_sim.checks.serving import ADMIN_TOKEN, ServingChecks
from kvraft_sim.clients.lifecycle import Clients
from kvraft_sim.clients.named_workloads import WorkloadClients
from kvraft_sim.cluster.nemesis import PlannedFault
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.rpc import Grpc
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.scenarios import closed_cluster
from kvraft_sim.scenarios.campaign import Campaign
from kvraft_sim.scenarios.coordination import balances
from kvraft_sim.scenarios.coordination.process import Process, Records
from kvraft_sim.scenarios.coordination.workload import SETTLE_S, count_turns, settings_for_clients

TRANSFERS = "transfers"
COUNTED = ("transfers", "turns", "turns_lapsed", "client_pauses", "client_outages")
HORIZON_S = 8.0
TASKS = 4
"""Number of tasks that share a client, enough for a line in which the second waits in the store."""
TELLER_TOKEN = "the-tellers-token"  # noqa: S105 - of a simulated user
SETUP = (
    AddUser("root", ("admin",)),
    AddToken("root", token_digest(ADMIN_TOKEN)),
    SetRole("teller", tuple(Grant.of_prefix(it, b"balance/") for it in (Verb.READ, Verb.WRITE))),
    AddUser("teller", ("teller",)),
    AddToken("teller", token_digest(TELLER_TOKEN.encode())),
    closed_cluster.CLOSE,
)


class TransferClients(Clients):
    """Processes whose tasks change the same three balances almost without a pause."""

    def __init__(self, world: World, seed: int, horizon: float) -> None:
        super().__init__(world, seed, horizon)
        self._network = Grpc(world.scheduler, world.front, world.nodes)
        self._admin, self._shared = ServingChecks(world), Records()
        self._processes: dict[str, tuple[Process, list[asyncio.Task[None]]]] = {}
        listeners = world.shared.applied_log.listeners
        listeners += [self._shared.timeline.on_applied, partial(count_turns, world)]

    @property
    def done(self) -> int:
        return self._world.shared.counters.get("transfers", 0)

    def prepare(self) -> None:
        """Create the users, and switch access control on."""
        closed_cluster.await_newest_version(self._world)
        for command in SETUP:
            closed_cluster.apply(self._world, self._admin, command)

    def _start(self, name: str) -> None:
        self._lives += 1
        rng = RandomStream(self._seed, f"{TRANSFERS} {name} {self._lives}")
        process = Process(name, self._world, self._network, rng, self._shared, token=TELLER_TOKEN)
        tasks = [process.begin(partial(self._run, process)) for _ in range(TASKS)]
        self._processes[name] = process, tasks

    async def _run(self, process: Process) -> None:
        while not process.is_stopped:
            with suppress(KvraftError):
                try:
                    await balances.contended_change(process)
                except AccessDenied as error:
                    self._world.invariants.report("transfer-denied", str(error))
                process.world.shared.count("transfers")
            await asyncio.sleep(process.rng.between(0.0, 0.1))

    def crash(self, name: str, seconds: float) -> None:
        """Kill a process, and start a new one after `seconds`."""
        if (found := self._processes.pop(name, None)) is not None:
            self.crashes += 1
            found[0].kill()
            self._world.scheduler.after(seconds, lambda: self._return(name))

    def _stop(self) -> None:
        super()._stop()
        for process, _ in self._processes.values():
            process.is_stopped = True

    def finish(self) -> None:
        """Check that all calls end, and switch access control off for the run's final writes."""
        world, end = self._world, self._world.now + SETTLE_S
        tasks = [task for _, tasks in self._processes.values() for task in tasks]
        while not all(each.done() for each in tasks) and world.now < end:
            world.run(0.2)
        for task in tasks:
            if not task.done():
                world.invariants.report("never-answered", f"{SETTLE_S:g} s after the recovery")
            elif task.exception() is not None:
                world.invariants.report("exception", repr(task.exception()))
        closed_cluster.apply(world, self._admin, SetAccess(Mode.OFF))
        for process, _ in self._processes.values():
            process.kill()
        self._admin.close()

    def _check_mutations(self) -> None:
        for check in self._shared.final_checks:
            check()


class TransfersCampaign(Campaign):
    def __init__(self, seed: int, size: int, plan: list[PlannedFault] | None = None) -> None:
        super().__init__(seed, size, plan, TRANSFERS, horizon=HORIZON_S)

    def _settings(self, drawn: Settings) -> Settings:
        return settings_for_clients(drawn, has_proxy=False)

    def _clients(self) -> Clients:
        return TransferClients(self._world, self._seed, self._horizon)

    def _judge(self, clients: Clients | WorkloadClients) -> None:
        assert isinstance(clients, TransferClients)
        clients.finish()
        super()._judge(clients)
