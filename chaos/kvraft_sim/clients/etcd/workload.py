"""The `etcd` workload, in which clients use etcd's API.

Each client reads and writes, follows several watches, and contends for one lock. Their calls go
through the simulated network to the real handlers.

The nodes run under simulated processor load: the scheduler ends slices at random points, loop
iterations are delayed, and flow control blocks responses. Log entries are therefore applied, and
faults strike, in the middle of calls. After the faults have ended, every call must end and every
watch must catch up. The workload does not change the members.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

from kvraft.api.common.limits import ServiceLimits
from kvraft.api.etcd.services import EtcdServices
from kvraft.core.format.commands import LeaseRevoke, Mutation, SessionOpen
from kvraft.core.format.etcd_commands import EtcdLeaseGrant, EtcdRange, bounds
from kvraft.etcd.kv_pb2 import RangeRequest
from kvraft.etcd.watch_pb2 import WatchCreateRequest
from kvraft_sim.clients.etcd.calls import EtcdClient, Failed, Route
from kvraft_sim.clients.etcd.checks import EtcdChecks
from kvraft_sim.clients.etcd.messages import add_options, parts_of, request_of
from kvraft_sim.clients.etcd.queues import Queue
from kvraft_sim.clients.etcd.sessions import Session
from kvraft_sim.clients.etcd.traffic import EtcdCommands
from kvraft_sim.clients.etcd.watches import WatchClient
from kvraft_sim.clients.lifecycle import LEVEL, Clients
from kvraft_sim.clients.random_operations import KEYS, TIMEOUT
from kvraft_sim.cluster.nemesis import CLIENTS
from kvraft_sim.cluster.rpc import Grpc
from kvraft_sim.cluster.world import World
from kvraft_sim.model.locks import CHOSEN_IDS
from kvraft_sim.runtime.randomness import RandomStream

ETCD: Final = "etcd"
"""The `--workload` name that selects these clients."""
COUNTED: Final = (
    "etcd_results",
    "etcd_results_recovered",
    "etcd_unknown_outcomes",
    "etcd_reads",
    "etcd_watch_events",
    "etcd_watch_fragments",
    "etcd_watch_progress",
    "etcd_watches_compacted",
    "etcd_keepalives",
    "etcd_locks_granted",
    "etcd_leaders_observed",
)
NATIVE_EVERY: Final = 4
"""If the seed is a multiple of this number, the run also has a client of kvraft's native API, which
uses the same keys and leases as the etcd clients.
"""
LIMITS: Final = ServiceLimits(range_batch_keys=2, reply_bytes=160, etcd_progress_ms=1_500)
"""Limits with which a few keys make a long range, and a few events need several fragments."""
LEASE_IDS: Final = tuple(range(CHOSEN_IDS, CHOSEN_IDS + 4))
"""The lease IDs that the etcd clients request. The native API client's leases never have these
IDs.
"""
PAUSES: Final = (0.18, 0.4)
"""Mean intervals between two bursts of a client's requests, in seconds. Each run picks one."""
LOADS: Final = (0.02, 0.1, 0.25)
"""Values of `Load.fraction`. Each run picks one."""
MIX: Final = {"write": 24, "range": 8, "stream": 2, "lease": 1, "leader": 1}
WATCHES: Final = 3
"""The number of watches above which a client cancels one."""
SESSION_TTLS_S: Final = (2, 3, 5)


class EtcdClients(Clients):
    """Three clients of etcd's API, and in some seeds a client that runs the default operations."""

    def __init__(self, world: World, seed: int, horizon: float) -> None:
        super().__init__(world, seed, horizon, () if seed % NATIVE_EVERY else CLIENTS[:1])
        rng, model = RandomStream(seed, "etcd clients"), self.model.model
        world.shared.load.fraction = rng.pick(LOADS)
        self._network = Grpc(
            world.scheduler, world.front, world.nodes, etcd=EtcdServices, limits=LIMITS
        )
        world.front.stop_services = self._network.stop_services
        self._checks = EtcdChecks(world.shared, model, self.watch)
        self._queue = Queue(self._checks, world.shared.applied_log)
        self._commands = EtcdCommands(rng, model, KEYS, self._records.numbers.next, LEASE_IDS)
        self._pause = rng.pick(PAUSES)
        self._programs: dict[str, _Program] = {}

    @property
    def done(self) -> int:
        counters = self._world.shared.counters
        answered = ("etcd_results", "etcd_reads", "etcd_keepalives", "etcd_locks_granted")
        return super().done + sum(counters.get(name, 0) for name in answered)

    def start(self) -> None:
        """Start all clients. They stop when the fault injection phase is over."""
        super().start()
        for name in CLIENTS[1:]:
            self._start(name)

    def _start(self, name: str) -> None:
        if name in self._names:
            super()._start(name)
            return
        self._lives += 1
        client = EtcdClient(
            name, self._network, RandomStream(self._seed, f"etcd {name} {self._lives}")
        )
        self._programs[name] = _Program(
            client, self._checks, self._queue, self._commands, self._pause
        )

    def crash(self, name: str, seconds: float) -> None:
        """Kill a client, and restart it without its watches and sessions after `seconds`."""
        super().crash(name, seconds)
        if (program := self._programs.pop(name, None)) is not None:
            self.crashes += 1
            program.client.kill()
            self._world.scheduler.after(seconds, lambda: self._return(name))

    def _stop(self) -> None:
        super()._stop()
        for program in self._programs.values():
            program.is_stopped = True

    def judge(self) -> None:
        """Check that all calls end and all watches catch up, and then run the common checks."""
        world, programs = self._world, self._programs.values()
        end = world.now + LEVEL + max(SESSION_TTLS_S)
        while world.now < end and any(
            it.client.open_calls or it.watching.missing() for it in programs
        ):
            world.run(0.1)
        for program in programs:
            client = program.client
            if client.open_calls:
                queue = self._queue.keys(self.model.model.revision)
                detail = f"{client.name} has {client.open_calls} open calls; the queue is {queue}"
                world.invariants.report("never-answered", detail)
            if missing := program.watching.missing():
                world.invariants.report("watch-behind", f"{client.name}: {missing}")
        super().judge()
        for program in programs:
            program.client.loop.end()
        self._network.close()

    def _check_mutations(self) -> None:
        # Nodes open sessions too, so no client accounts for all of them.
        self.tally.unknown[SessionOpen()] += self.tally.applied_log.applied[SessionOpen()]
        super()._check_mutations()


class _Program:
    """The random behavior of one client process."""

    def __init__(
        self,
        client: EtcdClient,
        checks: EtcdChecks,
        queue: Queue,
        commands: EtcdCommands,
        pause: float,
    ) -> None:
        self.client, self._rng = client, client.rng
        self._checks, self._queue, self._commands = checks, queue, commands
        self.is_stopped = False
        self.watching = WatchClient(client, checks)
        self._kinds = self._rng.mix(MIX)
        client.begin(self.watching.run())
        self._create_watch()
        client.begin(self._repeat(pause, self._send_burst))
        client.begin(self._repeat(0.6, self._change_watches))
        for _ in range(self._rng.pick((1, 1, 2))):
            client.begin(self._contend())
        if self._rng.happens(0.5):
            client.begin(self._observe())

    async def _repeat(self, pause: float, step: Callable[[], None]) -> None:
        while not self.is_stopped:
            step()
            await asyncio.sleep(self._rng.waiting_time(pause))

    def _route(self, *, patient: float = 0.1, impatient: float = 0.03) -> Route:
        """Choose the node and timeout for a call. `patient` is the probability that the call has no
        deadline, and `impatient` is the probability that the client cancels it.
        """
        rng = self._rng
        route = self.client.route(None if rng.happens(patient) else rng.between(*TIMEOUT))
        if rng.happens(impatient):
            return route._replace(cancel_after=rng.spread(0.001, 1.0))
        return route

    # -- Reads and writes

    def _send_burst(self) -> None:
        """Send requests without waiting for earlier ones, so that they pile up during a fault."""
        client, checks, commands, route = self.client, self._checks, self._commands, self._route()
        for _ in range(self._rng.pick((1, 1, 1, 4))):
            match self._rng.pick(self._kinds):
                case "stream":
                    query = commands.range()
                    request = request_of(query)
                    request.limit = self._rng.pick((0, 0, 5))
                    client.begin(checks.stream_range(client, route, query, request))
                case "lease":
                    client.begin(checks.describe_lease(client, route, commands.etcd_lease()))
                case "leader":
                    client.begin(self._queue.ask_leader(client, route))
                case kind:
                    command = commands.range() if kind == "range" else self._mutation()
                    client.begin(checks.run(client, route, command, self._request(command)))

    def _mutation(self) -> Mutation:
        command = self._commands.mutation()
        if isinstance(command, EtcdLeaseGrant):  # etcd's API has whole seconds, and at least two
            return replace(command, ttl_ms=max(2, -(-command.ttl_ms // 1000)) * 1000)
        if isinstance(command, LeaseRevoke) and self._rng.happens(0.7):
            return LeaseRevoke(self._rng.pick(LEASE_IDS))  # spare most of the sessions
        return command

    def _request(self, command: Mutation | EtcdRange) -> Any:
        request, is_serializable = request_of(command), self._rng.happens(0.25)
        for part in parts_of(request):
            if isinstance(part, RangeRequest):
                part.serializable = is_serializable
                if self._rng.happens(0.7):
                    add_options(part, self._rng, self._checks.model.revision)
        return request

    # -- Watches

    def _change_watches(self) -> None:
        watching = self.watching
        change = self._create_watch if len(watching.watches) < WATCHES else watching.cancel_oldest
        self._rng.pick((*(change, watching.request_progress) * 3, watching.reconnect))()

    def _create_watch(self) -> None:
        """Watch keys from now on, or from a revision that may be compacted or in the future."""
        rng, query = self._rng, self._commands.range()
        if len(set(bounds(query.key, query.range_end))) == 1:
            return  # a node refuses to watch an empty range
        start = query.revision and max(1, query.revision + rng.pick((0, 0, -15, 5)))
        request = WatchCreateRequest(key=query.key, range_end=query.range_end, start_revision=start)
        request.prev_kv, request.fragment = rng.happens(0.5), rng.happens(0.5)
        request.progress_notify = rng.happens(0.4)
        if rng.happens(0.2):
            request.filters.append(rng.pick((request.NOPUT, request.NODELETE)))
        self.watching.create(request)

    # -- The lock

    async def _contend(self) -> None:
        client, checks, rng = self.client, self._checks, self._rng
        while not self.is_stopped:
            grant = EtcdLeaseGrant(1000 * rng.pick(SESSION_TTLS_S))
            if not isinstance(lease := await checks.run(client, self._route(), grant), Failed):
                session = Session(client, checks, lease.ID, lease.TTL)
                while not (self.is_stopped or session.is_over):
                    await self._take_turn(session)
                session.is_over = True
                if rng.happens(0.8):
                    await checks.run(client, self._route(), LeaseRevoke(lease.ID))
            await asyncio.sleep(rng.spread(0.1, 1.0))

    async def _take_turn(self, session: Session) -> None:
        """Wait for the lock, hold it, and release it. If the wait fails, the client's next attempt
        can reuse the session's lease.
        """
        queue, rng, value = self._queue, self._rng, self._commands.value
        route, campaigns = self._route(patient=0.6, impatient=0.2), rng.happens(0.4)
        waiting = (
            queue.campaign(session, route, value()) if campaigns else queue.lock(session, route)
        )
        if await waiting:
            await asyncio.sleep(rng.spread(0.02, 1.0))
            if campaigns and rng.happens(0.5):
                await queue.proclaim(session, self._route(), value())
            # After an unknown outcome, the release could still delete a later key of this lease.
            if not await queue.release(session, self._route(), resigns=campaigns):
                session.is_over = True
        await asyncio.sleep(rng.spread(0.005, 0.8))

    async def _observe(self) -> None:
        while not self.is_stopped:
            await self._queue.observe(self.client, self.client.route(self._rng.between(2, 8)))
            await asyncio.sleep(self._rng.spread(0.1, 1.0))
