"""Overload in simulated time: more writes, keepalives and events than the nodes can handle.

The processors are about 50 times slower than real ones, and log entries are smaller in proportion,
so a few hundred clients overload the cluster. The cluster may slow down and refuse writes, but must
keep its leader, its leases and its watches, and must serve both writes and keepalives.
"""

import asyncio
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count
from typing import Final

from kvraft.api.etcd.services import EtcdServices
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.etcd.kv_pb2 import PutRequest
from kvraft.etcd.lease_pb2 import LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse
from kvraft.etcd.watch_pb2 import WatchRequest, WatchResponse
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.writes.admission import Cause
from kvraft_sim.clients.etcd.calls import EtcdClient, Failed, Route, received
from kvraft_sim.cluster.application import Bounds, Store
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.rpc import Grpc
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.processor import Costs
from kvraft_sim.runtime.randomness import RandomStream

COSTS: Final = Costs(entry_s=0.008, command_s=0.003, renewal_s=0.0002, response_s=0.003)
FOLLOWER_COSTS: Final = COSTS._replace(entry_s=0.004, command_s=0.0015)
"""A follower neither proposes nor replicates, which is half of the leader's work for a command."""
LIMITS: Final = ReplicaLimits(batch_commands=8, command_ms=8)
SETTINGS: Final = Settings(replica=True, bounds=Bounds(replica=LIMITS))
PREFIX, PREFIX_END = b"w/", b"w0"
TTL_S: Final = 2
RENEWAL_S: Final = TTL_S / 3
"""As with etcd's Go client, this is the interval between the keepalives of a lease."""
RETRY_S: Final = 0.1
STARVED_S: Final = 1.0
"""The longest time without any successful write, and the longest wait for a keepalive's answer."""
RECOVERY_S: Final = 5.0
"""After the load, the nodes have this long to answer all writes and to send all events."""
LEAST_BUSY: Final = 0.8
"""A run proves nothing unless a node works for this share of the time."""
CHECK_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class Crowd:
    """The clients of a run."""

    writers: int
    """Clients that each send a put as soon as the previous one has ended."""
    holders: int
    """Leases that are renewed every `RENEWAL_S`."""
    eager_holders: int
    """Leases that are also renewed as soon as the previous keepalive is answered."""
    watches: int
    """Number of watches on one stream to the leader. Each follower serves one additional watch.
    Every watch gets an event for every put.
    """
    write_timeout_s: float = 5.0


class Overload:
    """One run on a cluster that A leads. Violations are reported to the world's invariants."""

    def __init__(self, world: World, crowd: Crowd) -> None:
        self._world, self._crowd, self._report = world, crowd, world.invariants.report
        self._rng = RandomStream(world.shared.seed, "overload")
        self._network = Grpc(world.scheduler, world.front, world.nodes, etcd=EtcdServices)
        self._network.separates_clients = True
        self._clients = [self._connect(name) for name in ("writer", "holder", "eager", "watcher")]
        self._writer, self._holder, self._eager_holder, self._watcher = self._clients
        self._is_over = False
        self._leases = range(1, crowd.holders + crowd.eager_holders + 1)
        self._unanswered: list[deque[float]] = []
        """For each keepalive stream, the send times of its unanswered keepalives. The streams of
        `Crowd.eager_holders` are excluded.
        """
        self._revisions: list[list[int]] = []
        """For each watch, the revisions of its events."""
        self._written_at = 0.0
        self._values = (b"%d" % number for number in count())
        self._refused: set[bytes] = set()
        """The values of the puts that have failed with a known outcome."""
        self._applied: set[bytes] = set()

    def run(self, seconds: float) -> None:
        """Overload the cluster for `seconds`, or until the first violation, and let it recover."""
        try:
            self._prepare()
            self._overload(seconds)
            if not self._world.invariants.violations:
                self._recover()
        finally:
            for client in self._clients:
                client.loop.end()
            self._network.close()

    def _connect(self, name: str) -> EtcdClient:
        self._world.front.add_client(name)
        return EtcdClient(name, self._network, self._rng)

    def _prepare(self) -> None:
        world, client, crowd = self._world, self._holder, self._crowd
        world.boot("A")
        world.until(
            lambda: all(self._store(it).machine.store.version == NEWEST_VERSION for it in "ABC")
        )
        self._term, self._start = world["A"].term, self._store("A").machine.store.revision + 1
        for name in world.names:
            self._watcher.begin(self._watch(name, crowd.watches if name == "A" else 1))
        grants = [LeaseGrantRequest(ID=each, TTL=TTL_S) for each in self._leases]
        calls = [client.begin(client.call("Lease/LeaseGrant", Route("A"), it)) for it in grants]
        world.until(lambda: all(each.done() for each in calls))
        for node in world.nodes.values():
            slowness = self._rng.between(0.8, 1.2)
            costs = COSTS if node.leads else FOLLOWER_COSTS
            node.processor.costs = Costs(*(slowness * each for each in costs))

    def _overload(self, seconds: float) -> None:
        world = self._world
        steady, eager = self._leases[: self._crowd.holders], self._leases[self._crowd.holders :]
        for client, leases in ((self._holder, steady), (self._eager_holder, eager)):
            for first, name in enumerate(world.names):
                client.begin(self._hold(client, name, leases[first :: len(world.names)]))
        for number in range(self._crowd.writers):
            self._writer.begin(self._write(PREFIX + b"%d" % number))
        self._written_at, end = world.now, world.now + seconds
        while world.now < end and not world.invariants.violations:
            world.run(CHECK_S)
            self._check_promises()
            if world.now - self._written_at > STARVED_S:
                self._report("writes-starved", f"no put has succeeded for {STARVED_S} s")
        busy = max(node.processor.worked_s for node in world.nodes.values()) / seconds
        if busy < LEAST_BUSY and not world.invariants.violations:
            self._report("not-overloaded", f"no node worked for more than {busy:.0%} of the time")

    def _recover(self) -> None:
        world, self._is_over = self._world, True
        end = world.now + RECOVERY_S
        while world.now < end and (self._writer.open_calls or self._lagging_watches()):
            world.run(CHECK_S)
            self._check_promises()
        if self._writer.open_calls:
            self._report("no-recovery", f"{self._writer.open_calls} puts have not ended")
        if lagging := self._lagging_watches():
            self._report("missed-event", f"{lagging} watches lack the newest events")
        if wrong := self._refused & self._applied:
            self._report("refused-but-applied", f"{len(wrong)} refused puts have been applied")

    def require_rejections(self, *causes: Cause) -> None:
        """Report a run in which the admission policy has rejected no write for one of `causes`."""
        counts = [self._store(name).admission.rejected for name in self._world.names]
        for cause in causes:
            if not any(each[cause] for each in counts) and not self._world.invariants.violations:
                self._report("not-overloaded", f"no write was rejected as {cause}")

    def _check_promises(self) -> None:
        world = self._world
        if any(node.term != self._term for node in world.nodes.values()) or not world["A"].leads:
            self._report("unprovoked-election", world.summary())
        if lost := [it for it in self._leases if it not in self._store("A").machine.store.leases]:
            self._report("lost-lease", f"the leases {lost} expired although they were renewed")
        if any(sent and world.now - sent[0] > STARVED_S for sent in self._unanswered):
            self._report("keepalives-starved", f"a keepalive has waited for {STARVED_S} s")

    def _lagging_watches(self) -> int:
        """Return the number of watches that lack events. Every revision of the run is a put, so
        each watch must receive one event per revision.
        """
        puts = self._store("A").machine.store.revision + 1 - self._start
        return sum(len(each) < puts for each in self._revisions)

    def _store(self, name: str) -> Store:
        store = self._world[name].ledger
        assert isinstance(store, Store)
        return store

    # -- The clients

    async def _write(self, key: bytes) -> None:
        route = Route(self._rng.pick(self._world.names), self._crowd.write_timeout_s)
        await asyncio.sleep(self._rng.between(0.0, RETRY_S))
        while not self._is_over:
            put = PutRequest(key=key, value=next(self._values))
            response = await self._writer.call("KV/Put", route, put)
            if not isinstance(response, Failed):
                self._written_at = self._world.now
            elif response.is_temporary:
                if not response.is_unknown:
                    self._refused.add(put.value)
                await asyncio.sleep(RETRY_S)
            else:
                self._report("wrong-error", f"a put failed: {response}")
                return

    async def _hold(self, client: EtcdClient, node: str, lease_ids: Sequence[int]) -> None:
        """Renew leases on one stream, as etcd's Go client does."""
        stream, sent = client.open("Lease/LeaseKeepAlive", Route(node)), deque[float]()
        is_eager = client is self._eager_holder
        if not is_eager:  # an eager holder waits for its own flood
            self._unanswered.append(sent)

        def renew(lease_id: int) -> None:
            sent.append(self._world.now)
            stream.send(LeaseKeepAliveRequest(ID=lease_id))

        def renew_regularly(lease_id: int) -> None:
            renew(lease_id)
            client.loop.call_later(RENEWAL_S, renew_regularly, lease_id)

        for lease_id in lease_ids:
            client.loop.call_later(self._rng.between(0.0, RENEWAL_S), renew_regularly, lease_id)
        while isinstance(response := await received(stream), LeaseKeepAliveResponse):
            sent.popleft()
            if is_eager and len(sent) < len(lease_ids) and not self._is_over:
                renew(response.ID)
        self._report("keepalives-starved", f"a keepalive was refused: {response}")

    async def _watch(self, node: str, number: int) -> None:
        stream = self._watcher.open("Watch/Watch", Route(node))
        request = {"key": PREFIX, "range_end": PREFIX_END, "start_revision": self._start}
        watches: list[list[int]] = [[] for _ in range(number)]
        self._revisions += watches
        for _ in watches:
            stream.send(WatchRequest(create_request=request))
        while isinstance(response := await received(stream), WatchResponse):
            if response.canceled:
                break
            revisions = watches[response.watch_id]
            for event in response.events:
                if event.kv.mod_revision != (due := self._start + len(revisions)):
                    self._report("missed-event", f"got {event.kv.mod_revision} instead of {due}")
                revisions.append(event.kv.mod_revision)
                self._applied.add(event.kv.value)
        self._report("missed-event", f"the watches on {node} have ended: {response}")
