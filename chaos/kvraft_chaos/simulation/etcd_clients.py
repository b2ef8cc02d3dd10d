"""The `etcd` workload: clients of etcd's API share keys and leases with a client of kvraft's own.

These clients never retry, as most etcd clients do not. The node retries for them.
"""

from functools import partial
from typing import Final

from kvraft.core.commands import LeaseKeepAlive, Mutation, SessionOpen
from kvraft.core.etcd_commands import EtcdRange
from kvraft.core.results import LeaseResult
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft_chaos.model.locks import CHOSEN_IDS
from kvraft_chaos.simulation.chance import Chance
from kvraft_chaos.simulation.client_process import Answering
from kvraft_chaos.simulation.clients import Clients
from kvraft_chaos.simulation.etcd_frontend import ETCD_SINCE, EtcdFrontend
from kvraft_chaos.simulation.etcd_traffic import EtcdCommands
from kvraft_chaos.simulation.nemesis import CLIENTS
from kvraft_chaos.simulation.node import SimulatedNode
from kvraft_chaos.simulation.workload import KEYS, TIMEOUT
from kvraft_chaos.simulation.world import World

ETCD: Final = "etcd"
"""The `--workload` name that selects these clients."""
LEASE_IDS: Final = tuple(range(CHOSEN_IDS, CHOSEN_IDS + 4))
"""The lease IDs that these clients ask for. The leases of the other client never have them."""
PAUSES: Final = (0.04, 0.1)
"""Mean intervals between two bursts of requests, in seconds. Each run picks one value."""
READS, KEEPALIVES, CANCELLED = 0.2, 0.05, 0.03
"""Fractions of the requests that are reads, that are keepalives, and that the client cancels."""


class EtcdClients(Clients):
    """One client that runs the default operations, and requests of etcd's API from the others."""

    def __init__(self, world: World, seed: int, horizon: float) -> None:
        super().__init__(world, seed, horizon, CLIENTS[:1])
        model, self._chance = self.model.model, Chance(seed, "etcd clients")
        self._frontend = EtcdFrontend(world.shared, model)
        value = self._records.numbers.next
        self._commands = EtcdCommands(self._chance, model, KEYS, value, LEASE_IDS)
        self._pause = self._chance.pick(PAUSES)

    def start(self) -> None:
        """Start all clients. They stop when the fault injection phase is over."""
        super().start()
        self._send_burst()

    def judge(self) -> None:
        """Run the final checks. Nodes open sessions too, so no client accounts for all of them."""
        self.tally.unknown[SessionOpen()] += self.tally.applied_log.applied[SessionOpen()]
        super().judge()

    def _send_burst(self) -> None:
        """Send requests without waiting for earlier ones, so that they pile up during a fault."""
        world, chance = self._world, self._chance
        if self._horizon <= 0.0:
            return
        world.scheduler.after(chance.waiting_time(self._pause), self._send_burst)
        client, name = chance.pick(CLIENTS[1:]), chance.pick(world.names)
        for _ in range(chance.pick((1, 1, 1, 4))):
            serve = partial(self._serve, self._request(), world.now)
            world.front.ask(client, name, serve, chance.between(*TIMEOUT))

    def _request(self) -> EtcdRange | Mutation | LeaseKeepAlive:
        drawn, commands = self._chance.random(), self._commands
        if drawn < READS:
            return commands.range()
        if drawn < READS + KEEPALIVES:
            return LeaseKeepAlive(commands.etcd_lease())
        return commands.mutation()

    def _serve(
        self,
        request: EtcdRange | Mutation | LeaseKeepAlive,
        sent_at: float,
        node: SimulatedNode,
        deadline: float,
        respond: Answering[object],
    ) -> None:
        if node.command_version < ETCD_SINCE:  # an older release has no etcd frontend
            respond(None)
        elif isinstance(request, EtcdRange):
            self._frontend.read(node, request, deadline, respond)
        else:
            self._write(request, sent_at, node, deadline, respond)

    def _write(
        self,
        command: Mutation | LeaseKeepAlive,
        sent_at: float,
        node: SimulatedNode,
        deadline: float,
        respond: Answering[object],
    ) -> None:
        outcomes: list[Answer | RequestFailure] = []

        def done(outcome: Answer | RequestFailure) -> None:
            outcomes.append(outcome)
            if isinstance(outcome, Answer):
                self.tally.done += 1
                if isinstance(lease := outcome.result, LeaseResult):
                    self.watch.told(lease.lease_id, lease.ttl_ms, sent_at, outcome.index)
            respond(outcome)

        def cancel() -> None:
            if not outcomes:
                pending.cancel()
                respond(None)

        pending = self._frontend.write(node, command, deadline, done)
        if node.process is not None and self._chance.happens(CANCELLED):
            node.after(node.process, self._chance.spread(0.001, 1.0), cancel)
