"""The `access` workload: users write, read, watch and lock while their rights keep changing.

A run is short, and has its faults close together, so that thousands of seeds are affordable.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from kvraft.core.format import commands as c
from kvraft.core.format.access_commands import Mode, SetAccess, SetQuota
from kvraft.core.format.conditions import Clause, Operator, Target
from kvraft.core.format.results import AcquireResult, LeaseResult
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.replica.streams.topics import Kind, WatchSpec
from kvraft.v1 import kv_pb2
from kvraft_sim.checks.access import Secret
from kvraft_sim.clients.access_frontend import TIMEOUT, AccessFrontend, Read
from kvraft_sim.clients.access_traffic import ADMIN, MODES, USERS, AccessCommands
from kvraft_sim.clients.etcd.traffic import EtcdCommands
from kvraft_sim.clients.etcd.workload import LEASE_IDS
from kvraft_sim.clients.lifecycle import Clients
from kvraft_sim.clients.named_workloads import WorkloadClients
from kvraft_sim.cluster.client_network import Answering
from kvraft_sim.cluster.nemesis import CLIENTS, PlannedFault, draw_plan
from kvraft_sim.cluster.node import Settings, SimulatedNode
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.scenarios import campaign
from kvraft_sim.scenarios.campaign import Campaign

ACCESS: Final = "access"
"""The `--workload` name that selects these clients."""
HORIZON, QUIET = 3.0, 0.5
"""Seconds with faults, and seconds without them before the final checks begin."""
FAULT_SPEED: Final = 2
"""Factor by which faults follow each other and end faster than in other workloads."""
KEYS: Final = (b"a", b"b", b"ba", b"bb", b"c", b"d")
LOCKS: Final = (b"x", b"xa", b"y")
TTLS_MS: Final = (1_000, 2_000, 4_000)
PAUSE: Final = 0.09
"""Mean interval between two bursts of requests, in seconds."""
MIX: Final = {"change": 5, "write": 4, "etcd": 3, "lease": 1, "lock": 2, "read": 4, "watch": 2}


class AccessClients(Clients):
    """An administrator who changes rights, and users who send requests without retrying them."""

    def __init__(self, world: World, seed: int, horizon: float) -> None:
        super().__init__(world, seed, horizon, ())
        model, self._rng = self.model.model, RandomStream(seed, "access clients")
        self._frontend = AccessFrontend(world, self.model)
        self._number = self._records.numbers.next
        self._changes = AccessCommands(self._rng, model, KEYS, LOCKS)
        self._etcd = EtcdCommands(self._rng, model, KEYS, self._number, LEASE_IDS)
        self._kinds = (*self._rng.mix(MIX), *self._rng.mix({"change": 2}), *MIX)
        self._secrets: list[Secret] = [""]
        """The credentials that clients have used. Many of them are no longer valid."""

    def prepare(self) -> None:
        """Create the users and roles. Most runs begin with access control on."""
        world, model, mode = self._world, self.model.model, self._rng.pick(MODES)
        give_up_at = world.now + 4 * TIMEOUT
        while (self._changes.missing() or model.access.mode != mode) and world.now < give_up_at:
            commands = (self._changes.missing() or SetAccess(mode) for _ in range(8))
            for command in dict.fromkeys(commands):
                self._write(ADMIN, command)
            world.run(0.05)

    def start(self) -> None:
        """Start the clients. They stop when the fault injection phase is over."""
        super().start()
        self._send_burst()

    def open_store(self) -> None:
        """Periodically switch access control off and remove the store-wide quota, because either
        could reject the run's final writes.
        """
        model = self.model.model
        if model.access.mode != Mode.OFF:
            self._write(ADMIN, SetAccess(Mode.OFF))
        if b"" in model.quotas.limits:
            self._write(ADMIN, SetQuota(b""))
        self._world.scheduler.after(0.1, self.open_store)

    def judge(self) -> None:
        """Run the final checks."""
        super().judge()
        self._frontend.close()

    def _send_burst(self) -> None:
        rng = self._rng
        if self._horizon <= 0.0:
            self.open_store()
            return
        self._world.scheduler.after(rng.waiting_time(PAUSE), self._send_burst)
        actions: dict[str, Callable[[Secret], None]] = {
            "change": lambda _: self._write(ADMIN, self._changes.change()),
            "write": lambda secret: self._write(secret, self._identified(self._mutation())),
            "etcd": lambda secret: self._write(secret, self._etcd.mutation()),
            "lease": lambda secret: self._write(secret, self._lease_command()),
            "lock": self._lock,
            "read": self._read,
            "watch": self._watch,
        }
        for _ in range(rng.integer(2, 8)):
            actions[rng.pick(self._kinds)](self._secret())

    def _secret(self) -> Secret:
        """Return a credential that is usually valid."""
        rng = self._rng
        user = self.model.model.access.users.get(rng.pick(USERS))
        if user is None or not user.proofs or rng.happens(0.1):
            return rng.pick(("", *self._secrets[-20:]))
        self._secrets.append(rng.pick(user.proofs).secret)
        return self._secrets[-1]

    def _send(self, serve: Callable[[SimulatedNode], None]) -> None:
        """Send a request to a random node, which handles it by calling `serve`. The client ignores
        the response, because `AccessFrontend` checks it on the node.
        """

        def arrive(node: SimulatedNode, _deadline: float, respond: Answering[None]) -> None:
            serve(node)
            respond(None)

        world, rng = self._world, self._rng
        world.front.ask(rng.pick(CLIENTS), rng.pick(world.names), arrive, TIMEOUT)

    # -- Commands

    def _write(self, secret: Secret, command: c.Command) -> None:
        sent_at = self._world.now

        def done(outcome: Answer | RequestFailure) -> None:
            self.tally.done += 1
            if isinstance(outcome, Answer) and isinstance(lease := outcome.result, LeaseResult):
                self.watch.acknowledged(lease.lease_id, lease.ttl_ms, sent_at, outcome.index)

        self._send(lambda node: self._frontend.write(node, secret, command, done))

    def _identified(self, mutation: c.Mutation, *fences: c.Fence) -> c.Request:
        return c.Request(mutation, None, c.KeyRequestId(self._number()), fences)

    def _mutation(self) -> c.Mutation:
        first, second, third = self._rng.sample(KEYS, 3)
        if self._rng.happens(0.5):
            return self._operation(first)
        inner = c.Txn(self._condition(), (self._operation(second),), (c.Get(third),))
        return c.Txn(self._condition(), (self._operation(first), inner))

    def _operation(self, key: bytes) -> c.Put | c.Delete:
        rng = self._rng
        if rng.happens(0.2):
            return c.Delete(key, return_previous=rng.happens(0.3))
        lease_id = self._lease_id() if rng.happens(0.2) else None
        return c.Put(key, self._number(), lease_id, return_previous=rng.happens(0.3))

    def _condition(self) -> Clause | None:
        clause = Clause(self._rng.pick(KEYS), Target.EXISTS, Operator.EQ, (True,))
        return clause if self._rng.happens(0.5) else None

    def _lease_id(self) -> int:
        return self._rng.pick(sorted(self.model.model.leases) or (1,))

    def _lease_command(self) -> c.Command:
        lease_id, grant = self._lease_id(), c.LeaseGrant(self._rng.pick(TTLS_MS))
        commands = grant, c.LeaseKeepAlive(lease_id), c.LeaseRevoke(lease_id)
        return commands[self._rng.below(len(commands))]

    def _lock(self, secret: Secret) -> None:
        rng, key = self._rng, self._number()
        command = c.Acquire(key, (rng.pick(LOCKS),), ttl_ms=rng.pick(TTLS_MS))

        def hold(grant: AcquireResult) -> None:
            put = self._identified(c.Put(rng.pick(KEYS), self._number()), *grant.fences)
            steps: list[c.Command] = [c.Confirm(key), put, c.Release(key, end_lease=True)]
            pause = rng.spread(0.01, 0.3)
            for number, step in enumerate(steps, 1):
                sender = secret if rng.happens(0.9) else self._secret()
                self._world.scheduler.after(number * pause, partial(self._write, sender, step))

        self._send(lambda node: self._frontend.acquire(node, secret, command, hold))

    # -- Reads and watches

    def _span(self) -> tuple[bytes, bytes | None]:
        start, end = sorted(self._rng.sample((b"", *KEYS), 2))
        return start, None if self._rng.happens(0.2) else end

    def _recent_revision(self) -> int:
        return max(2, self.model.model.revision - self._rng.below(6))

    def _read(self, secret: Secret) -> None:
        rng, (start, end) = self._rng, self._span()
        request: Read = kv_pb2.GetRequest(key=rng.pick(KEYS))
        if rng.happens(0.5):
            request = kv_pb2.ListRequest(range={"start": start, "end": end})
        if rng.happens(0.3):
            request.consistency = kv_pb2.CONSISTENCY_SERIALIZABLE
        elif rng.happens(0.3):
            request.revision = self._recent_revision()
        self._send(lambda node: self._frontend.read(node, secret, request))

    def _watch(self, secret: Secret) -> None:
        rng = self._rng
        specs = WatchSpec(Kind.KEY, rng.pick(KEYS)), WatchSpec(Kind.RANGE, *self._span())
        spec, until = rng.pick(specs), self._world.now + rng.between(0.5, 2.0)
        start = self._recent_revision() if rng.happens(0.5) else None
        self._send(lambda node: self._frontend.watch(node, secret, spec, start, until))


class AccessCampaign(Campaign):
    """A run of `AccessClients` under the usual kinds of faults."""

    def __init__(self, seed: int, size: int, plan: list[PlannedFault] | None = None) -> None:
        super().__init__(seed, size, plan, ACCESS, horizon=HORIZON)
        self._quiet = QUIET
        if plan is None:
            self._plan = [
                fault._replace(time=fault.time / FAULT_SPEED, seconds=fault.seconds / FAULT_SPEED)
                for fault in draw_plan(seed, self._world.names, HORIZON * FAULT_SPEED)
            ]

    def _settings(self, drawn: Settings) -> Settings:
        return drawn

    def _boot(self) -> None:
        for node in self._world.nodes.values():
            node.start()
        self._world.run(QUIET)

    def _judge(self, clients: Clients | WorkloadClients) -> None:
        """Wait until all nodes are running, and then run the final checks. The wait is needed
        because a fault may restart a node only after this workload's short recovery phase.
        """
        world, give_up_at = self._world, self._world.now + campaign.QUIET
        while world.now < give_up_at and not all(node.process for node in world.nodes.values()):
            world.run(0.1)
        super()._judge(clients)

    def _clients(self) -> AccessClients:
        return AccessClients(self._world, self._seed, self._horizon)
